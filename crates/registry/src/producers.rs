//! Finds the producers that a new schema version stops.
//!
//! A producer without a pinned version encodes with the latest one. A compatible version can still
//! refuse its values, for example by dropping a field.

use crate::cache::SchemaCache;
use crate::verdict::SchemaCheckResult;
use danube_catalog::Catalog;
use danube_core::{SubjectName, TopicName};
use danube_schema::refusal_of_values;
use danube_wire::proto::control::StoppedProducers;

/// Compares a checked definition with the version before it, if it is or can become the latest
/// version and a visible topic uses the subject.
pub(crate) fn stopped_by(
    compiled: &SchemaCache,
    catalog: &Catalog,
    name: &SubjectName,
    result: &SchemaCheckResult,
    is_visible: impl Fn(&TopicName) -> bool,
) -> Option<StoppedProducers> {
    let version = match (result.same, result.versions.as_slice()) {
        (None, [.., latest]) if result.verdict.is_compatible() => *latest,
        (Some((_, same)), [.., previous, latest]) if same == *latest => *previous,
        _ => return None,
    };
    let topics = catalog.topics_writing(name.as_str(), is_visible);
    if topics.is_empty() {
        return None;
    }
    // A stored version that no longer parses must not keep its successor from being registered.
    let old =
        compiled.get(catalog, name.as_str(), catalog.subject(name.as_str())?, version).ok()?;
    let why = refusal_of_values(&old, &result.schema)?;
    Some(StoppedProducers { version, why, topics })
}
