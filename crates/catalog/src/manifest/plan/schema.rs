//! Plans changes to schema subjects.

use super::SchemaFacts;
use super::planner::{ObjectDiff, PlannedChanges};
use crate::change::{RegisterSchema, SetCompatibility};
use crate::manifest::DeclaredObject;
use danube_core::fault::Fault;
use danube_core::schema::{Compatibility, SubjectName};
use serde_json::Value;

/// Returns the compatibility mode that the manifest declares, if any.
pub(super) fn declared_mode(declared: &DeclaredObject) -> Option<Compatibility> {
    declared.fields.get("compatibility").and_then(Value::as_str)?.parse().ok()
}

/// Removes the change that would reset a compatibility mode which is the default already.
pub(super) fn forget_default_mode(difference: &mut ObjectDiff<'_>) {
    let default = Some(Value::from(Compatibility::default().as_str()));
    difference.changes.retain(|change| {
        change.field != "compatibility" || change.new.is_some() || change.old != default
    });
}

pub(super) fn plan(
    subject: &SubjectName,
    difference: &ObjectDiff<'_>,
    facts: Option<&SchemaFacts>,
    by: &str,
) -> Result<PlannedChanges, Fault> {
    let mut planned = PlannedChanges::default();
    if let (true, Some(facts), Some(source)) =
        (difference.has("fingerprint"), facts, &difference.declared.schema)
    {
        let register = RegisterSchema {
            subject: subject.clone(),
            schema_type: source.schema_type,
            definition: source.definition.as_str().into(),
            fingerprint: facts.fingerprint.as_str().into(),
            references: facts.references.clone(),
            description: source.description.as_str().into(),
            created_by: by.into(),
            tags: source.tags.clone(),
            by: by.to_owned(),
            expects: facts.expects,
        };
        planned.changes.push(register.into());
        planned.warnings.extend(facts.warnings.iter().cloned());
    }
    if difference.has("compatibility") {
        let set = SetCompatibility {
            subject: subject.clone(),
            mode: Some(declared_mode(difference.declared).unwrap_or_default()),
            json: None,
            protobuf: None,
            by: by.to_owned(),
        };
        planned.changes.push(set.into());
    }
    Ok(planned)
}
