//! The configuration of remote storage for the log: an object store or a shared file system.
//!
//! Invariant: credentials never appear in catalog documents or debug output.

use crate::Catalog;
use danube_core::fault::Fault;
use danube_core::intent::{Delivery, Persistence};
use danube_core::secret::{REDACTED, redact_url};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// The option that sets the persistence level of the topics that name none. It is not an
/// option of the storage backend.
const PERSISTENCE_OPTION: &str = "persistence";
/// The option whose value is a URL, which may hold a password or a signature.
const ENDPOINT_OPTION: &str = "endpoint";
/// The storage options that may be displayed; all others are treated as secrets.
const NON_SECRET_OPTIONS: [&str; 10] = [
    PERSISTENCE_OPTION,
    "region",
    ENDPOINT_OPTION,
    "profile",
    "role_arn",
    "session_name",
    "anonymous",
    "virtual_host_style",
    "account_name",
    "project",
];
/// Maximum length of the storage root (bucket and prefix, or directory), in bytes.
const ROOT_LEN_MAX: usize = 1024;
/// Maximum length of an option's name or value, in bytes.
const OPTION_LEN_MAX: usize = 16 << 10;
const OPTIONS_MAX: usize = 32;

/// The kind of remote storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StorageMode {
    /// A directory that is mounted on all brokers.
    SharedFs,
    /// An object store such as S3.
    ObjectStore,
}

impl StorageMode {
    /// Returns the mode's name as it is stored and shown.
    pub fn as_str(self) -> &'static str {
        match self {
            StorageMode::SharedFs => "shared_fs",
            StorageMode::ObjectStore => "object_store",
        }
    }
}

/// The configuration that brokers use to connect to remote storage.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Storage {
    pub mode: StorageMode,
    /// The storage backend: `s3`, `gcs`, `azblob` or `filesystem`.
    pub backend: String,
    /// The bucket and key prefix, or the directory path.
    pub root: String,
    /// Backend options, such as the region, the endpoint and credentials.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub options: BTreeMap<String, String>,
}

impl Storage {
    /// Returns the storage options with all possible secrets redacted.
    pub fn redacted_options(&self) -> BTreeMap<String, String> {
        let shown = |(name, value): (&String, &String)| {
            (name.clone(), Storage::redacted_option(name, value))
        };
        self.options.iter().map(shown).collect()
    }

    /// Returns the value of one storage option for display, with secrets redacted.
    pub fn redacted_option(name: &str, value: &str) -> String {
        match name {
            ENDPOINT_OPTION => redact_url(value),
            _ if Storage::is_secret_option(name) => REDACTED.to_owned(),
            _ => value.to_owned(),
        }
    }

    /// Returns whether `text` has the form of an option name. Other text may be a mistyped secret
    /// key, and must not be quoted in errors.
    pub fn is_option_name(text: &str) -> bool {
        (1..=32).contains(&text.len()) && text.bytes().all(|b| matches!(b, b'a'..=b'z' | b'_'))
    }

    /// Returns whether the whole value of this option is a secret.
    pub(crate) fn is_secret_option(name: &str) -> bool {
        !NON_SECRET_OPTIONS.contains(&name)
    }

    /// Redacts this configuration's secrets from `text`, because a storage server's error may echo
    /// the request.
    pub fn redact(&self, text: &str) -> String {
        // Replacing a shorter value would garble ordinary words, and thereby reveal it.
        const LEN_MIN: usize = 6;
        let options = self.options.iter().filter(|(_, value)| value.len() >= LEN_MIN);
        options.fold(text.to_owned(), |text, (name, value)| {
            text.replace(value, &Storage::redacted_option(name, value))
        })
    }

    /// Returns the level that the `persistence` option gives to the topics that name none.
    pub(crate) fn named_persistence(&self) -> Option<Persistence> {
        self.options.get(PERSISTENCE_OPTION).and_then(|text| Persistence::parse(text).ok())
    }

    /// Validates the size of the configuration and its `persistence` option.
    ///
    /// # Errors
    /// [`Invalid`](crate::FaultKind::Invalid), describing the problem.
    pub fn check(&self) -> Result<(), Fault> {
        let texts = self.options.iter().flat_map(|(name, value)| [name, value]);
        let longest = texts.map(String::len).max().unwrap_or(0);
        if self.root.len() > ROOT_LEN_MAX
            || self.options.len() > OPTIONS_MAX
            || longest > OPTION_LEN_MAX
        {
            return Err(Fault::invalid(format!(
                "the storage configuration is too large: the root may have at most \
                 {ROOT_LEN_MAX} bytes, and there may be at most {OPTIONS_MAX} options of \
                 {OPTION_LEN_MAX} bytes each"
            )));
        }
        match self
            .options
            .get(PERSISTENCE_OPTION)
            .map(|text| Persistence::parse(text))
            .transpose()?
        {
            Some(Persistence::WalBuffered) => Err(Fault::invalid(
                "wal_buffered cannot be the default persistence of topics, because the \
                 write buffer can be disabled; use wal, wal_shipped or tier",
            )),
            _ => Ok(()),
        }
    }
}

impl Catalog {
    /// Checks that a topic with this delivery mode can use the persistence `level`.
    ///
    /// # Errors
    /// [`Precondition`](crate::FaultKind::Precondition) if the topic stores no messages, or the
    /// level needs remote storage or a write buffer that is not configured.
    pub fn check_persistence(&self, level: Persistence, delivery: Delivery) -> Result<(), Fault> {
        let level = match () {
            () if delivery == Delivery::NonReliable => {
                return Err(Fault::precondition(
                    "a NonReliable topic has no persistence level, because it stores no \
                     messages",
                ));
            }
            () if level.needs_object_store() && !self.has_remote_logs() => level.as_str(),
            () if level == Persistence::WalBuffered && self.write_buffer().is_none() => {
                return Err(Fault::precondition(
                    "persistence wal_buffered needs a write buffer, but none is configured; \
                     enable one with danube ctl cluster write-buffer enable",
                ));
            }
            () => return Ok(()),
        };
        Err(Fault::precondition(format!(
            "persistence {level} needs shared storage, but none is configured; set it up \
             with danube ctl cluster storage object-store, or shared-fs. The brokers can also \
             replicate the topic, but {}",
            self.why_not_replicating().unwrap_or_default()
        )))
    }
}

/// Redacts every option that may be a secret.
impl fmt::Debug for Storage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Storage")
            .field("backend", &self.backend)
            .field("root", &self.root)
            .field("options", &self.redacted_options())
            .finish_non_exhaustive()
    }
}
