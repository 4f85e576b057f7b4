//! Adds a version to a schema subject, creating the subject if needed.

use super::{Outcome, Stamp};
use crate::{Catalog, SchemaVersion, SubjectEvent, VERSIONS_MAX};
use danube_core::fault::Fault;
use danube_core::schema::{SchemaType, SubjectName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &[
    "first version",
    "next version",
    "already registered",
    "subject recreated",
    "concurrent change: retry",
    "reference gone: retry",
    "text too long: invalid",
    "too many versions: precondition",
];

/// Longest description, in bytes.
pub const DESCRIPTION_LEN_MAX: usize = 4096;
/// Maximum length of an author name or tag, in bytes.
pub const LABEL_LEN_MAX: usize = 255;
/// Maximum number of tags per schema version.
pub const TAGS_MAX: usize = 64;

/// Adds a version to a schema subject, or returns an existing equivalent version.
///
/// The proposer checks compatibility against revision `expects`. If the subject has changed since,
/// the change fails and must be checked again.
///
/// ```
/// # use danube_core::{FaultKind, SchemaType, SubjectName, WallMs};
/// # use danube_catalog::{Catalog, change::*};
/// let register = RegisterSchema {
///     subject: SubjectName::parse("greetings")?,
///     schema_type: SchemaType::String,
///     definition: "".into(),
///     fingerprint: "sha256:473287f8298dba7163a897908958f7c0eae733e25d2e027992ea2edc9bed2fa8"
///         .into(),
///     references: Default::default(),
///     description: "".into(),
///     created_by: "docs".into(),
///     tags: vec![],
///     by: "docs".into(),
///     expects: 0, // the subject is new
/// };
/// let mut catalog = Catalog::default();
/// catalog.apply(&Command::new(register.into(), WallMs(5)))?;
/// let latest = catalog.subject("greetings").and_then(|subject| subject.latest());
/// assert_eq!(latest.map(|(version, _)| version), Some(1));
/// # Ok::<(), danube_core::Fault>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RegisterSchema {
    pub subject: SubjectName,
    /// The language of the definition.
    pub schema_type: SchemaType,
    /// The schema text exactly as submitted.
    pub definition: Arc<str>,
    /// Hash of the definition's canonical form.
    pub fingerprint: Arc<str>,
    /// The version of each subject that the schema references.
    pub references: BTreeMap<SubjectName, u32>,
    /// Free-form description of at most [`DESCRIPTION_LEN_MAX`] bytes.
    pub description: Arc<str>,
    /// Self-reported author, at most [`LABEL_LEN_MAX`] bytes.
    pub created_by: Arc<str>,
    /// Free-form tags: at most [`TAGS_MAX`], each of at most [`LABEL_LEN_MAX`] bytes.
    pub tags: Vec<String>,
    /// Identity of the requester, as determined by the broker.
    pub by: String,
    /// The subject's revision when the proposer checked compatibility; 0 for a new subject.
    pub expects: u64,
}

impl RegisterSchema {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        let name = &self.subject;
        self.check_lengths()?;
        if let Some(subject) = catalog.subject_record(name.as_str())
            && let Some(version) = subject.find_version(self.schema_type, &self.fingerprint)
        {
            return Ok(Outcome::SchemaRegistered { id: subject.id, version, is_new: false });
        }
        let revision = catalog.subject_record(name.as_str()).map_or(0, |record| record.revision);
        if revision != self.expects {
            return Err(Fault::retry(format!(
                "schema subject `{name}` was modified concurrently; check compatibility again"
            )));
        }
        for (referenced, version) in &self.references {
            let record = catalog.subject_record(referenced.as_str());
            if record.is_none_or(|record| !record.versions.contains_key(version)) {
                return Err(Fault::retry(format!(
                    "version {version} of `{referenced}`, which a new version of `{name}` refers \
                     to, was deleted concurrently; resolve the reference again"
                )));
            }
        }
        catalog.add_definition(self.definition.len())?;
        if catalog.subject_record(name.as_str()).is_none() {
            catalog.insert_subject(name)?;
        }
        let subject = catalog.subject_mut(name.as_str()).expect("the subject exists by now");
        if subject.versions.size() >= VERSIONS_MAX {
            return Err(Fault::at_limit(format!(
                "schema subject `{name}` has {VERSIONS_MAX} versions; delete unused versions"
            )));
        }
        let version = subject.next_version;
        subject.next_version = version.checked_add(1).ok_or_else(|| {
            Fault::at_limit(format!("all versions of schema subject `{name}` have been used"))
        })?;
        let registered = self.version(stamp);
        subject.versions.insert_mut(version, registered.clone());
        subject.revision += 1;
        let event = SubjectEvent::Registered {
            version,
            schema_type: self.schema_type,
            fingerprint: self.fingerprint.as_ref().into(),
        };
        subject.record_event(stamp.at, &self.by, event);
        let id = subject.id;
        let is_only = subject.versions.size() == 1;
        catalog.footprints.add_version(name, &registered, is_only);
        catalog.subject_uses.add_version(name, version, &registered);
        catalog.schema_changed();
        Ok(Outcome::SchemaRegistered { id, version, is_new: true })
    }

    fn version(&self, stamp: Stamp) -> SchemaVersion {
        SchemaVersion {
            schema_type: self.schema_type,
            definition: Arc::clone(&self.definition),
            fingerprint: Arc::clone(&self.fingerprint),
            references: self.references.clone(),
            description: Arc::clone(&self.description),
            created_by: Arc::clone(&self.created_by),
            created_at: stamp.at,
            tags: self.tags.clone(),
        }
    }

    fn check_lengths(&self) -> Result<(), Fault> {
        let name = &self.subject;
        let too_long = |what: &str, len: usize, max: usize| {
            Err(Fault::invalid(format!(
                "a version of schema subject `{name}` has {what} of {len} bytes; at most {max} are \
                 allowed"
            )))
        };
        if self.description.len() > DESCRIPTION_LEN_MAX {
            return too_long("a description", self.description.len(), DESCRIPTION_LEN_MAX);
        }
        if self.created_by.len() > LABEL_LEN_MAX {
            return too_long("a created_by", self.created_by.len(), LABEL_LEN_MAX);
        }
        if let Some(tag) = self.tags.iter().find(|tag| tag.len() > LABEL_LEN_MAX) {
            return too_long("a tag", tag.len(), LABEL_LEN_MAX);
        }
        if self.tags.len() > TAGS_MAX {
            return Err(Fault::invalid(format!(
                "a version of schema subject `{name}` has {} tags; at most {TAGS_MAX} are allowed",
                self.tags.len()
            )));
        }
        Ok(())
    }
}
