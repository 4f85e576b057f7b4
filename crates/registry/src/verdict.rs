//! The compatibility check of a schema definition against its subject, shared by registration and
//! dry runs.

use crate::cache::SchemaCache;
use crate::references::LatestReferences;
use danube_catalog::Catalog;
use danube_catalog::security::Principal;
use danube_core::{Compatibility, CompatibilityLevels, Fault, SchemaId, SchemaType, SubjectName};
use danube_schema::{Schema, Verdict, check};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A schema definition to check against a subject. `mode` and `levels`, if set, override the
/// subject's settings.
pub struct SchemaCheckInput {
    pub(crate) subject: SubjectName,
    pub(crate) schema_type: SchemaType,
    pub(crate) definition: Vec<u8>,
    pub(crate) mode: Option<Compatibility>,
    pub(crate) levels: Option<CompatibilityLevels>,
    /// If set, the definition may refer only to the subjects that this principal may use.
    pub(crate) author: Option<Principal>,
}

/// The result of a schema compatibility check against one catalog snapshot.
pub struct SchemaCheckResult {
    pub(crate) schema: Arc<Schema>,
    /// The definition as UTF-8 text, which keeps it readable in the catalog.
    pub(crate) text: Arc<str>,
    /// The version that each referenced subject resolved to.
    pub(crate) references: BTreeMap<SubjectName, u32>,
    /// The schema id and version of an equivalent schema that is already registered, if any.
    pub(crate) same: Option<(SchemaId, u32)>,
    pub(crate) verdict: Verdict,
    pub(crate) mode: Compatibility,
    pub(crate) levels: CompatibilityLevels,
    /// The subject's existing version numbers at the time of the check.
    pub(crate) versions: Vec<u32>,
    /// The subject's revision at the time of the check; 0 for a new subject.
    pub(crate) revision: u64,
}

/// Parses a schema definition and checks its compatibility with the existing versions of its
/// subject.
///
/// # Errors
/// `Invalid` if the definition does not parse or is not UTF-8.
pub(crate) fn check_definition(
    compiled: &SchemaCache,
    catalog: &Catalog,
    input: SchemaCheckInput,
) -> Result<SchemaCheckResult, Fault> {
    let SchemaCheckInput { subject: name, schema_type, definition, mode, levels, author } = input;
    let record = catalog.subject_record(name.as_str());
    let mode = mode.or_else(|| record.map(|record| record.compatibility)).unwrap_or_default();
    let levels = levels.or_else(|| record.map(|record| record.levels)).unwrap_or_default();
    let revision = record.map_or(0, |record| record.revision);
    let references = LatestReferences::new(catalog, name.as_str(), author);
    let schema = Schema::parse(schema_type, &definition, &references)
        .map_err(|error| Fault::invalid(format!("schema subject `{name}`: {error}")))?;
    let text: Arc<str> = String::from_utf8(definition)
        .map_err(|error| {
            Fault::invalid(format!(
                "schema subject `{name}`: the definition is not UTF-8 text: bad byte at offset {}",
                error.utf8_error().valid_up_to()
            ))
        })?
        .into();
    let mut result = SchemaCheckResult {
        schema: Arc::new(schema),
        text,
        references: references.into_used(),
        same: None,
        verdict: Verdict::default(),
        mode,
        levels,
        versions: Vec::new(),
        revision,
    };
    let Some(record) = record else { return Ok(result) };
    result.versions = record.versions.keys().copied().collect();
    // An already registered schema needs no compatibility check.
    if let Some(version) = record.find_version(schema_type, result.schema.fingerprint().as_str()) {
        result.same = Some((record.id, version));
        return Ok(result);
    }
    result.verdict = compare_with_versions(compiled, catalog, &name, &result)?;
    Ok(result)
}

/// Compares the definition of `result` with the other versions of the subject `name`.
pub(crate) fn compare_with_versions(
    compiled: &SchemaCache,
    catalog: &Catalog,
    name: &SubjectName,
    result: &SchemaCheckResult,
) -> Result<Verdict, Fault> {
    let record = catalog.subject_record(name.as_str());
    let Some(record) = record.filter(|_| result.mode != Compatibility::None) else {
        return Ok(Verdict::default());
    };
    let existing: Result<Vec<(u32, Arc<Schema>)>, Fault> = result
        .versions
        .iter()
        .map(|version| {
            let schema = compiled.get(catalog, name.as_str(), record, *version)?;
            Ok((*version, schema))
        })
        .collect();
    let existing = existing?;
    let existing: Vec<(u32, &Schema)> =
        existing.iter().map(|(version, schema)| (*version, schema.as_ref())).collect();
    Ok(check(result.mode, result.levels, &existing, &result.schema))
}
