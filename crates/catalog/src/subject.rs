//! The schema registry's record of a subject: its versions, compatibility settings and history.
//!
//! The broker checks compatibility before it proposes a new version; the catalog only verifies that
//! the subject has not changed since then ([`Subject::revision`]).
//!
//! Invariant: version numbers are never reused, and a version's definition never changes.

use super::Map;
use danube_core::ids::{SchemaId, WallMs};
use danube_core::schema::{Compatibility, CompatibilityLevels, SchemaType, SubjectName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum number of schema subjects.
pub const SUBJECTS_MAX: usize = 10_000;
/// Maximum number of versions of one schema subject.
pub const VERSIONS_MAX: usize = 1_000;
/// Maximum total size of all schema definitions, in bytes. They are held in memory and in every
/// snapshot.
pub const DEFINITIONS_LEN_MAX: u64 = 256 << 20;
/// Maximum number of entries in the schema history of one subject or topic; the oldest is evicted
/// first.
pub const HISTORY_LEN_MAX: usize = 200;

/// A schema subject with its versions. A subject without versions is hidden, but keeps its ID,
/// version counter and history in case it is registered again.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Subject {
    /// The subject's ID, which is never reused.
    pub id: SchemaId,
    /// A counter that increases with every change that could invalidate a compatibility check.
    pub revision: u64,
    /// The compatibility mode that new schema versions must satisfy.
    pub compatibility: Compatibility,
    /// How strictly compatibility is checked for JSON Schema and Protobuf.
    pub levels: CompatibilityLevels,
    /// The number that the next registered version will get.
    pub(crate) next_version: u32,
    pub versions: Map<u32, SchemaVersion>,
    /// The latest [`HISTORY_LEN_MAX`] changes to the subject, with their authors.
    pub history: Vec<SubjectRecord>,
}

impl Subject {
    pub(crate) fn new(id: SchemaId) -> Subject {
        Subject {
            id,
            revision: 0,
            compatibility: Compatibility::default(),
            levels: CompatibilityLevels::default(),
            next_version: 1,
            versions: Map::new_sync(),
            history: Vec::new(),
        }
    }

    /// Returns the latest schema version and its number.
    pub fn latest(&self) -> Option<(u32, &SchemaVersion)> {
        self.versions.iter().next_back().map(|(number, version)| (*number, version))
    }

    /// Returns the number of the existing version that has this schema type and fingerprint.
    pub fn find_version(&self, schema_type: SchemaType, fingerprint: &str) -> Option<u32> {
        let mut versions = self.versions.iter();
        let found = versions.find(|(_, version)| {
            version.schema_type == schema_type && *version.fingerprint == *fingerprint
        });
        found.map(|(number, _)| *number)
    }

    pub(crate) fn record_event(&mut self, at: WallMs, by: &str, what: SubjectEvent) {
        push_history(&mut self.history, SubjectRecord { at, by: by.into(), what });
    }
}

/// One registered version of a schema subject.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SchemaVersion {
    pub schema_type: SchemaType,
    /// The schema text exactly as it was registered.
    pub definition: Arc<str>,
    /// A hash of the schema's canonical form, so that equivalent definitions have the same
    /// fingerprint.
    pub fingerprint: Arc<str>,
    /// The version that each subject referenced by this schema is pinned to.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub references: BTreeMap<SubjectName, u32>,
    pub description: Arc<str>,
    /// The author named in the registration request; not verified.
    pub created_by: Arc<str>,
    pub created_at: WallMs,
    /// Free-form tags from the registration request.
    pub tags: Vec<String>,
}

/// One entry in the history of a schema subject.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubjectRecord {
    pub at: WallMs,
    /// The caller that made the change, as identified by the broker.
    pub by: String,
    #[serde(flatten)]
    pub what: SubjectEvent,
}

/// A change to a schema subject, as recorded in its history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum SubjectEvent {
    /// A schema version was registered.
    Registered { version: u32, schema_type: SchemaType, fingerprint: String },
    /// A schema version was deleted.
    Deleted { version: u32, fingerprint: String },
    /// The subject's compatibility settings were changed.
    CompatibilitySet { from: CompatibilitySettings, to: CompatibilitySettings },
}

/// A schema compatibility mode together with the strictness level for each schema language.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompatibilitySettings {
    pub mode: Compatibility,
    #[serde(flatten)]
    pub levels: CompatibilityLevels,
}

/// Appends an entry to a history, evicting the oldest entry if the history has reached
/// [`HISTORY_LEN_MAX`].
pub(crate) fn push_history<T>(history: &mut Vec<T>, line: T) {
    if history.len() >= HISTORY_LEN_MAX {
        history.remove(0);
    }
    history.push(line);
}
