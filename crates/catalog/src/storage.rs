//! Where the log has its second home: an object store, or a file system that several machines share.
//!
//! Law: what opens it is shown to nobody who reads documents.

use crate::Catalog;
use danube_core::fault::Fault;
use danube_core::intent::{Delivery, Persistence};
use danube_core::secret::{REDACTED, redact_url};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// The option that is none of the store: what new topics with an intent promise.
const LEVEL: &str = "persistence";
/// The option whose value is a URL, which may hold a password or a signature.
const ENDPOINT: &str = "endpoint";
/// Options that are shown; all others may be secrets.
const OPEN_OPTIONS: [&str; 10] = [
    LEVEL,
    "region",
    ENDPOINT,
    "profile",
    "role_arn",
    "session_name",
    "anonymous",
    "virtual_host_style",
    "account_name",
    "project",
];
/// Longest root, name and value, in bytes, and most options.
const ROOT_LEN_MAX: usize = 1024;
const OPTION_LEN_MAX: usize = 16 << 10;
const OPTIONS_MAX: usize = 32;

/// What kind of home it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StorageMode {
    /// A directory that all brokers see.
    SharedFs,
    /// An object store.
    ObjectStore,
}

impl StorageMode {
    /// The stored spelling.
    pub fn as_str(self) -> &'static str {
        match self {
            StorageMode::SharedFs => "shared_fs",
            StorageMode::ObjectStore => "object_store",
        }
    }
}

/// A shared store, as the brokers open it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Storage {
    /// What kind it is.
    pub mode: StorageMode,
    /// `s3`, `gcs`, `azblob` or `filesystem`.
    pub backend: String,
    /// The bucket with a prefix, or the directory.
    pub root: String,
    /// How to get in.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub options: BTreeMap<String, String>,
}

impl Storage {
    /// Its options, without what is a secret or may be one.
    pub fn shown_options(&self) -> BTreeMap<String, String> {
        let shown =
            |(name, value): (&String, &String)| (name.clone(), Storage::shown_option(name, value));
        self.options.iter().map(shown).collect()
    }

    /// Returns the value of one option as it may be shown.
    pub fn shown_option(name: &str, value: &str) -> String {
        match name {
            ENDPOINT => redact_url(value),
            _ if Storage::is_secret_option(name) => REDACTED.to_owned(),
            _ => value.to_owned(),
        }
    }

    /// Returns whether `text` has the form of an option name. Anything else may be a mistyped key,
    /// and must not be quoted.
    pub fn is_option_name(text: &str) -> bool {
        (1..=32).contains(&text.len()) && text.bytes().all(|b| matches!(b, b'a'..=b'z' | b'_'))
    }

    /// Returns whether the whole value of this option is a secret.
    pub(crate) fn is_secret_option(name: &str) -> bool {
        !OPEN_OPTIONS.contains(&name)
    }

    /// Removes this store's secrets from `text`. The error of a server may echo the request.
    pub fn redact(&self, text: &str) -> String {
        // Replacing a shorter value would garble ordinary words, and thereby reveal it.
        const LEN_MIN: usize = 6;
        let options = self.options.iter().filter(|(_, value)| value.len() >= LEN_MIN);
        options.fold(text.to_owned(), |text, (name, value)| {
            text.replace(value, &Storage::shown_option(name, value))
        })
    }

    /// What new topics with an intent promise, unless somebody says so.
    pub fn level(&self) -> Persistence {
        let said = self.options.get(LEVEL).and_then(|text| Persistence::parse(text).ok());
        said.unwrap_or(Persistence::WalShipped)
    }

    /// Refuses what no store has.
    ///
    /// # Errors
    /// [`Invalid`](crate::FaultKind::Invalid), naming it.
    pub fn check(&self) -> Result<(), Fault> {
        let texts = self.options.iter().flat_map(|(name, value)| [name, value]);
        let longest = texts.map(String::len).max().unwrap_or(0);
        if self.root.len() > ROOT_LEN_MAX
            || self.options.len() > OPTIONS_MAX
            || longest > OPTION_LEN_MAX
        {
            return Err(Fault::invalid(format!(
                "a store has a root of at most {ROOT_LEN_MAX} bytes, and at most {OPTIONS_MAX} options of \
                 {OPTION_LEN_MAX} bytes"
            )));
        }
        match self.options.get(LEVEL).map(|text| Persistence::parse(text)).transpose()? {
            Some(Persistence::WalBuffered) => Err(Fault::invalid(
                "new topics cannot promise a write buffer, which may be taken away; give wal, wal_shipped or tier",
            )),
            _ => Ok(()),
        }
    }
}

impl Catalog {
    /// Whether a topic that delivers so can have this level.
    ///
    /// # Errors
    /// [`Precondition`](crate::FaultKind::Precondition): nothing is stored, or there is no shared store.
    pub fn check_persistence(&self, level: Persistence, delivery: Delivery) -> Result<(), Fault> {
        let level = match () {
            () if delivery == Delivery::NonReliable => {
                return Err(Fault::precondition(
                    "a NonReliable topic has no persistence: nothing is stored there",
                ));
            }
            () if level.needs_store() && self.storage().is_none() => level.as_str(),
            () if level == Persistence::WalBuffered && self.write_buffer().is_none() => {
                return Err(Fault::precondition(
                    "persistence wal_buffered needs a write buffer, and there is none; give the log one with danube ctl \
                     cluster write-buffer enable",
                ));
            }
            () => return Ok(()),
        };
        Err(Fault::precondition(format!(
            "persistence {level} needs a shared store, and there is none; give the log one with danube ctl cluster \
             storage object-store, or shared-fs"
        )))
    }
}

/// Without what may be a secret.
impl fmt::Debug for Storage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Storage")
            .field("backend", &self.backend)
            .field("root", &self.root)
            .field("options", &self.shown_options())
            .finish_non_exhaustive()
    }
}
