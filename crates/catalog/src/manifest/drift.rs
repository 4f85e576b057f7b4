//! Detects drift: differences between the catalog and the last applied manifests.

use super::plan::FieldChange;
use super::revert;
use crate::object_fields::{dead_letter_topics, fields, has_value};
use crate::{AppliedRecord, Catalog, ObjectKey, TrailEntry};
use danube_core::name::{NamespaceName, TopicName};
use danube_core::pattern::TopicPattern;
use std::collections::BTreeSet;

/// How an object differs from its last applied manifest.
#[derive(Debug, Clone, PartialEq)]
pub enum DriftKind {
    /// Some fields differ: `old` is the declared value, `new` the current one.
    Changed(Vec<FieldChange>),
    /// The declared object no longer exists.
    Missing,
    /// No manifest declares the object, although a manifest declares other objects in the same
    /// namespace. A role binding is unmanaged if a manifest declares other role bindings.
    Unmanaged,
}

/// An object whose state differs from the applied manifests.
#[derive(Debug, Clone, PartialEq)]
pub struct Drift {
    /// Owner of the declaring manifest; empty for an unmanaged object.
    pub owner: String,
    pub object: ObjectKey,
    pub how: DriftKind,
    /// The latest audit trail entry for the object since it was applied, if still retained.
    pub last: Option<TrailEntry>,
}

/// Compares the catalog with the manifest last applied by `owner`, or by all owners if `None`.
pub fn drift(catalog: &Catalog, owner: Option<&str>) -> Vec<Drift> {
    let mut found = Vec::new();
    let mut namespaces = BTreeSet::new();
    let mut has_bindings = false;
    let owners = catalog.owners().filter(|(name, _)| owner.is_none_or(|owner| owner == *name));
    for (owner, objects) in owners {
        for (key, record) in objects.iter() {
            namespaces.extend(namespace_of(key));
            has_bindings |= matches!(key, ObjectKey::Binding(_));
            if let Some(how) = compare(catalog, key, record) {
                let owner = owner.to_owned();
                let object = key.clone();
                let last = last_change(catalog, key, Some(record));
                found.push(Drift { owner, object, how, last });
            }
        }
    }
    found.extend(unmanaged(catalog, &namespaces, has_bindings));
    found
}

/// Returns a warning for each subject whose applied manifest declares an earlier version than the
/// latest. That is not drift, because applying the manifest again would change nothing.
pub fn reverted_schemas(catalog: &Catalog, owner: Option<&str>) -> Vec<String> {
    let owners = catalog.owners().filter(|(name, _)| owner.is_none_or(|owner| owner == *name));
    let warnings = owners.flat_map(|(_, objects)| objects.iter()).filter_map(|(key, record)| {
        let ObjectKey::Schema(subject) = key else { return None };
        let warning = revert::warning(catalog, subject, revert::recorded_version(&record.fields)?)?;
        Some(format!("schema `{subject}`: {warning}"))
    });
    warnings.collect()
}

/// Returns whether a manifest had reverted a subject to a version that has since become its latest.
fn is_revert_complete(catalog: &Catalog, key: &ObjectKey, record: &AppliedRecord) -> bool {
    let ObjectKey::Schema(name) = key else { return false };
    let latest = catalog.subject(name.as_str()).and_then(|subject| subject.latest());
    latest.is_some_and(|(number, _)| revert::recorded_version(&record.fields) == Some(number))
}

fn compare(catalog: &Catalog, key: &ObjectKey, record: &AppliedRecord) -> Option<DriftKind> {
    let Some(live) = fields(catalog, key) else { return Some(DriftKind::Missing) };
    let is_compared = |field: &str| match field {
        revert::VERSION_FIELD => false,
        "fingerprint" => !is_revert_complete(catalog, key, record),
        _ => true,
    };
    let compared = record.fields.iter().filter(|(field, _)| is_compared(field));
    let differing = compared.filter(|(field, value)| !has_value(&live, field, value));
    let mut changes: Vec<FieldChange> = differing
        .map(|(field, value)| FieldChange {
            field: field.clone(),
            old: Some(value.clone()),
            new: live.get(field).cloned(),
        })
        .collect();
    if matches!(key, ObjectKey::Subscription(..)) {
        // These decide what is delivered, and a subscription has them only while they are on.
        for field in ["filter", "ordered"] {
            if let Some(value) = live.get(field).filter(|_| !record.fields.contains_key(field)) {
                let field = field.to_owned();
                changes.push(FieldChange { field, old: None, new: Some(value.clone()) });
            }
        }
    }
    (!changes.is_empty()).then_some(DriftKind::Changed(changes))
}

fn namespace_of(key: &ObjectKey) -> Option<NamespaceName> {
    match key {
        ObjectKey::Namespace(name) => Some(name.clone()),
        ObjectKey::Topic(topic) | ObjectKey::Subscription(topic, _) => Some(topic.namespace()),
        ObjectKey::Template(pattern) => pattern.namespace(),
        ObjectKey::Schema(_)
        | ObjectKey::Role(_)
        | ObjectKey::Binding(_)
        | ObjectKey::Tokens(_)
        | ObjectKey::Broker(_)
        | ObjectKey::LoadManager
        | ObjectKey::WriteBuffer
        | ObjectKey::Storage => None,
    }
}

/// Returns the templates, topics and bindings that no manifest declares, excluding dead-letter
/// topics and topics created from a template.
fn unmanaged(
    catalog: &Catalog,
    namespaces: &BTreeSet<NamespaceName>,
    has_bindings: bool,
) -> Vec<Drift> {
    let topics = namespaces.iter().flat_map(|namespace| catalog.topics_in(namespace));
    let implied_dlqs = dead_letter_topics(catalog);
    let is_regular = |base: &TopicName| !base.is_dead_letter() && !implied_dlqs.contains(base);
    let explicit = topics.filter(|(_, topic)| topic.template.is_none());
    let bases: BTreeSet<_> = explicit.map(|(name, _)| name.base()).filter(is_regular).collect();
    let is_in_managed_namespace = |pattern: &&TopicPattern| {
        pattern.namespace().is_some_and(|name| namespaces.contains(&name))
    };
    let templates = catalog.templates().map(|(pattern, _)| pattern).filter(is_in_managed_namespace);
    let keys = templates.cloned().map(ObjectKey::Template);
    let bindings = catalog.bindings().filter(|_| has_bindings);
    let bindings = bindings.map(|binding| ObjectKey::Binding(binding.key()));
    let keys = keys.chain(bases.into_iter().map(ObjectKey::Topic)).chain(bindings);
    keys.filter(|key| catalog.owner_of(key).is_none())
        .map(|object| Drift {
            owner: String::new(),
            last: last_change(catalog, &object, None),
            object,
            how: DriftKind::Unmanaged,
        })
        .collect()
}

fn last_change(
    catalog: &Catalog,
    key: &ObjectKey,
    since: Option<&AppliedRecord>,
) -> Option<TrailEntry> {
    let mut entries = catalog.trail().rev();
    entries
        .find(|entry| entry.is_about(key))
        .filter(|entry| since.is_none_or(|record| entry.at >= record.at))
        .cloned()
}
