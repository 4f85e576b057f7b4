//! A write buffer: where what was published is beside the broker's disk until the shared store has it.
//!
//! Law: what opens it is shown to nobody who reads documents, and is not in the shared store.

use danube_core::fault::Fault;
use danube_core::secret::redact_url;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Most servers, and the longest name of one, in bytes.
const ENDPOINTS_MAX: usize = 16;
const ENDPOINT_LEN_MAX: usize = 1024;
/// Longest time that a publish may wait for replicas, in milliseconds.
const WAIT_MS_MAX: u64 = 10_000;

/// What becomes of a publish that its replicas did not have in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnWaitTimeout {
    /// It is refused.
    Fail,
    /// It is accepted as it is.
    Ack,
}

impl OnWaitTimeout {
    /// Reads its name.
    ///
    /// # Errors
    /// [`Invalid`](crate::FaultKind::Invalid), with the names that there are.
    pub fn parse(text: &str) -> Result<OnWaitTimeout, Fault> {
        match text {
            "fail" => Ok(OnWaitTimeout::Fail),
            "ack" => Ok(OnWaitTimeout::Ack),
            other => Err(Fault::invalid(format!(
                "`{}` does not say what becomes of a publish; there are fail and ack",
                other.escape_debug()
            ))),
        }
    }
}

/// A write buffer, as the brokers use it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WriteBuffer {
    /// Its servers.
    pub endpoints: Vec<String>,
    /// `ha`, `dev` or `custom`.
    pub profile: String,
    /// How many replicas must have a publish before it is answered.
    pub wait_replicas: u32,
    /// How long they may take, in milliseconds.
    pub wait_timeout_ms: u64,
    /// What becomes of a publish that they did not have by then.
    pub on_wait_timeout: OnWaitTimeout,
}

impl WriteBuffer {
    /// One of a profile of the official product; without one it is `custom`, which asks for as much as `ha`.
    ///
    /// # Errors
    /// [`Invalid`](crate::FaultKind::Invalid), with the profiles that there are.
    pub fn of_profile(endpoints: Vec<String>, profile: Option<&str>) -> Result<WriteBuffer, Fault> {
        let (wait_replicas, wait_timeout_ms, on_wait_timeout) = match profile {
            Some("ha") | None => (1, 100, OnWaitTimeout::Fail),
            Some("dev") => (0, 50, OnWaitTimeout::Ack),
            Some(other) => {
                return Err(Fault::invalid(format!(
                    "`{}` is no profile of a write buffer; there are ha and dev",
                    other.escape_debug()
                )));
            }
        };
        let profile = profile.unwrap_or("custom").to_owned();
        Ok(WriteBuffer { endpoints, profile, wait_replicas, wait_timeout_ms, on_wait_timeout })
    }

    /// The same without names and passwords.
    #[must_use]
    pub fn shown(&self) -> WriteBuffer {
        let bare = |endpoint: &String| match (endpoint.split_once("://"), endpoint.rsplit_once('@'))
        {
            (Some((scheme, _)), Some((_, host))) => format!("{scheme}://{host}"),
            _ => endpoint.clone(),
        };
        WriteBuffer { endpoints: self.endpoints.iter().map(bare).collect(), ..self.clone() }
    }

    /// Returns [`shown`](Self::shown) with the queries of its endpoints redacted too. Output uses
    /// this one; `shown` cannot change, because manifests store its result.
    #[must_use]
    pub fn redacted(&self) -> WriteBuffer {
        let shown = self.shown();
        WriteBuffer {
            endpoints: shown.endpoints.iter().map(|url| redact_url(url)).collect(),
            ..shown
        }
    }

    /// Refuses what no buffer has.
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
                "a write buffer has 1 to {ENDPOINTS_MAX} endpoints such as redis://buffer.example:6379, or rediss:// with TLS"
            )));
        }
        if !(1..=WAIT_MS_MAX).contains(&self.wait_timeout_ms) {
            return Err(Fault::invalid(format!(
                "a publish cannot wait for `{}` ms; give 1 to {WAIT_MS_MAX}",
                self.wait_timeout_ms
            )));
        }
        Ok(())
    }
}

/// Without names and passwords.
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
    fn what_opens_a_buffer_is_not_shown() {
        let endpoints = ["redis://ann:pw@b@host:1/2", "rediss://host"].map(str::to_owned);
        let buffer = WriteBuffer::of_profile(endpoints.into(), Some("dev")).expect("a profile");
        assert_eq!(buffer.shown().endpoints, ["redis://host:1/2", "rediss://host"]);
        assert!(buffer.check().is_ok() && !format!("{buffer:?}").contains("pw"));
        let other = WriteBuffer { endpoints: vec!["host:6379".into()], ..buffer };
        assert!(other.check().is_err());
    }
}
