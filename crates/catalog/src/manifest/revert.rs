//! Tracks a manifest that declares an earlier version of a subject than the latest.
//!
//! Applying it registers nothing, and records the latest version's fingerprint. The record also
//! gets the declared version, so that `drift` can report it.

use crate::{Catalog, Fields, schema_warnings};
use danube_core::schema::SubjectName;

/// The field of an applied record that holds the declared version. The subject has no such field.
pub(super) const VERSION_FIELD: &str = "declared_version";
/// The format level from which that field is recorded. Earlier brokers would take it for drift.
pub(super) const VERSION_FIELD_LEVEL: u32 = 22;

/// Returns the declared version in an applied record, if it was not the latest.
pub(super) fn recorded_version(fields: &Fields) -> Option<u32> {
    u32::try_from(fields.get(VERSION_FIELD)?.as_u64()?).ok()
}

/// Returns the warning for a manifest that declares `version`, if a later one exists too.
pub(super) fn warning(catalog: &Catalog, subject: &SubjectName, version: u32) -> Option<String> {
    let versions = &catalog.subject(subject.as_str())?.versions;
    versions.get(&version)?;
    let numbers: Vec<u32> = versions.keys().copied().collect();
    schema_warnings::not_latest(subject.as_str(), version, &numbers)
}
