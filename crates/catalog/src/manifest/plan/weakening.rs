//! Finds the checks that a step of a plan weakens, and the producers and messages that it strands.

use crate::object_fields::first;
use crate::schema_warnings::{
    changed_subject, deleted_template, unreadable_messages, weakened_compatibility,
    weakened_validation,
};
use crate::{Catalog, CompatibilitySettings, ObjectKey, SchemaConfig, Subject};

/// Compares the object `key` in the catalogs before and after its step.
pub(super) fn warning(before: &Catalog, after: &Catalog, key: &ObjectKey) -> Option<String> {
    match key {
        ObjectKey::Topic(name) => {
            let old = first(before, name)?.schema_config();
            let new = first(after, name)?.schema_config();
            let warnings = [changed_subject(&old, &new), weakened_validation(&old, &new)];
            warnings.into_iter().flatten().reduce(|one, other| format!("{one}; also, {other}"))
        }
        ObjectKey::Template(pattern) => {
            let old = before.template(pattern)?.schema.as_ref()?;
            let Some(template) = after.template(pattern) else {
                return deleted_template(old.validation_policy);
            };
            let unchecked =
                SchemaConfig { subject: None, enable_payload_validation: false, ..old.clone() };
            weakened_validation(old, template.schema.as_ref().unwrap_or(&unchecked))
        }
        ObjectKey::Schema(name) => {
            let old = before.subject(name.as_str())?;
            let Some(new) = after.subject(name.as_str()) else {
                let topics = before.topics_storing(name.as_str(), |_| true);
                return Some(unreadable_messages(None, &topics));
            };
            weakened_compatibility(settings(old), settings(new))
        }
        _ => None,
    }
}

fn settings(subject: &Subject) -> CompatibilitySettings {
    CompatibilitySettings { mode: subject.compatibility, levels: subject.levels }
}
