//! The configuration of the write buffer: Valkey servers that hold a second copy of published
//! messages until they reach remote storage.
//!
//! Invariant: the write buffer's credentials never appear in catalog documents and are never
//! uploaded to remote storage.

use danube_core::fault::Fault;
use danube_core::secret::redact_url;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Maximum number of write buffer endpoints.
const ENDPOINTS_MAX: usize = 16;
const ENDPOINT_LEN_MAX: usize = 1024;
/// Maximum time that a publish may wait for the write buffer's replicas, in milliseconds.
const WAIT_MS_MAX: u64 = 10_000;

/// What happens to a publish when the write buffer's replicas do not confirm it in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnWaitTimeout {
    /// The publish fails.
    Fail,
    /// The publish is acknowledged without the replicas' confirmation.
    Ack,
}

impl OnWaitTimeout {
    /// Parses `fail` or `ack`.
    ///
    /// # Errors
    /// [`Invalid`](crate::FaultKind::Invalid), listing the valid names.
    pub fn parse(text: &str) -> Result<OnWaitTimeout, Fault> {
        match text {
            "fail" => Ok(OnWaitTimeout::Fail),
            "ack" => Ok(OnWaitTimeout::Ack),
            other => Err(Fault::invalid(format!(
                "unknown action `{}` for a write buffer wait timeout; expected fail or ack",
                other.escape_debug()
            ))),
        }
    }
}

/// The configuration that brokers use to connect to the write buffer (Valkey).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WriteBuffer {
    /// The `redis://` or `rediss://` URLs of the write buffer's servers.
    pub endpoints: Vec<String>,
    /// The preset that these settings came from: `ha`, `dev` or `custom`.
    pub profile: String,
    /// Number of write buffer replicas that must confirm a publish before it is acknowledged.
    pub wait_replicas: u32,
    /// How long to wait for the replicas' confirmation, in milliseconds.
    pub wait_timeout_ms: u64,
    /// What happens to a publish that the replicas do not confirm in time.
    pub on_wait_timeout: OnWaitTimeout,
}

impl WriteBuffer {
    /// Creates a write buffer configuration from a profile of the upstream Danube project, `ha` or
    /// `dev`. Without a profile the name is `custom` and the values are those of `ha`.
    ///
    /// # Errors
    /// [`Invalid`](crate::FaultKind::Invalid), listing the valid profiles.
    pub fn of_profile(endpoints: Vec<String>, profile: Option<&str>) -> Result<WriteBuffer, Fault> {
        let (wait_replicas, wait_timeout_ms, on_wait_timeout) = match profile {
            Some("ha") | None => (1, 100, OnWaitTimeout::Fail),
            Some("dev") => (0, 50, OnWaitTimeout::Ack),
            Some(other) => {
                return Err(Fault::invalid(format!(
                    "unknown write buffer profile `{}`; expected ha or dev",
                    other.escape_debug()
                )));
            }
        };
        let profile = profile.unwrap_or("custom").to_owned();
        Ok(WriteBuffer { endpoints, profile, wait_replicas, wait_timeout_ms, on_wait_timeout })
    }

    /// Returns a copy with user names and passwords removed from the endpoint URLs.
    #[must_use]
    pub fn without_credentials(&self) -> WriteBuffer {
        let bare = |endpoint: &String| match (endpoint.split_once("://"), endpoint.rsplit_once('@'))
        {
            (Some((scheme, _)), Some((_, host))) => format!("{scheme}://{host}"),
            _ => endpoint.clone(),
        };
        WriteBuffer { endpoints: self.endpoints.iter().map(bare).collect(), ..self.clone() }
    }

    /// Returns a copy for display, with the credentials removed from the endpoint URLs and their
    /// query strings redacted. [`without_credentials`](Self::without_credentials) must keep the
    /// query strings, because its result is stored with applied manifests.
    #[must_use]
    pub fn redacted(&self) -> WriteBuffer {
        let shown = self.without_credentials();
        WriteBuffer {
            endpoints: shown.endpoints.iter().map(|url| redact_url(url)).collect(),
            ..shown
        }
    }

    /// Validates the write buffer's endpoints and wait timeout.
    pub(crate) fn check(&self) -> Result<(), Fault> {
        let is_url = |text: &String| {
            ["redis://", "rediss://"].iter().any(|scheme| text.starts_with(scheme))
                && text.len() <= ENDPOINT_LEN_MAX
        };
        if self.endpoints.is_empty()
            || self.endpoints.len() > ENDPOINTS_MAX
            || !self.endpoints.iter().all(is_url)
        {
            return Err(Fault::invalid(format!(
                "a write buffer needs 1 to {ENDPOINTS_MAX} endpoints such as \
                 redis://buffer.example:6379, or rediss:// with TLS"
            )));
        }
        if !(1..=WAIT_MS_MAX).contains(&self.wait_timeout_ms) {
            return Err(Fault::invalid(format!(
                "write buffer wait timeout of `{}` ms is out of range; give 1 to {WAIT_MS_MAX}",
                self.wait_timeout_ms
            )));
        }
        Ok(())
    }
}

/// Redacts the credentials in the endpoint URLs.
impl fmt::Debug for WriteBuffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let WriteBuffer { endpoints, profile, .. } = self.redacted();
        f.debug_struct("WriteBuffer")
            .field("endpoints", &endpoints)
            .field("profile", &profile)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_not_displayed() {
        let endpoints = ["redis://ann:pw@b@host:1/2", "rediss://host"].map(str::to_owned);
        let buffer = WriteBuffer::of_profile(endpoints.into(), Some("dev")).expect("a profile");
        assert_eq!(buffer.without_credentials().endpoints, ["redis://host:1/2", "rediss://host"]);
        assert!(buffer.check().is_ok() && !format!("{buffer:?}").contains("pw"));
        let other = WriteBuffer { endpoints: vec!["host:6379".into()], ..buffer };
        assert!(other.check().is_err());
    }
}
