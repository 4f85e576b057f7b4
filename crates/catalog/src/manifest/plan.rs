//! Computes the steps that bring a catalog to the state that a manifest declares.
//!
//! Each object is planned against a copy of the catalog with all earlier steps applied. A change
//! that would lose data is a conflict, unless the user asked to replace that topic.

mod namespace;
mod planner;
mod reclaim;
mod schema;
mod security;
mod subscription;
mod template;
mod topic;
mod weakening;

use self::planner::Planner;
use super::{Manifest, SchemaSource, SourceLocation};
use crate::change::ApplyStep;
use crate::object_fields::fields;
use crate::{Catalog, OBJECT_KINDS, ObjectKey};
use danube_core::fault::Fault;
use danube_core::name::{PrincipalName, TopicName};
use danube_core::position::Position;
use danube_core::schema::{Compatibility, SubjectName};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The action that a manifest plan takes on one object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// The object does not exist and will be created.
    Create,
    /// Some of the object's fields will change.
    Update,
    /// The object already matches the manifest.
    Unchanged,
    /// The object cannot be changed to match the manifest.
    Conflict,
    /// The object will be deleted and recreated, losing its data.
    Replace,
    /// The object is no longer declared and will be deleted.
    Prune,
    /// The object is no longer declared but cannot be deleted, for example because it is in use.
    Blocked,
}

impl Action {
    /// Returns the action's name in text and JSON output.
    pub fn as_str(self) -> &'static str {
        match self {
            Action::Create => "create",
            Action::Update => "update",
            Action::Unchanged => "unchanged",
            Action::Conflict => "conflict",
            Action::Replace => "replace",
            Action::Prune => "prune",
            Action::Blocked => "blocked",
        }
    }
}

/// The old and new value of one field of an object.
#[derive(Debug, Clone, PartialEq)]
pub struct FieldChange {
    /// Field name, for example `retention.time_ms`.
    pub field: String,
    /// Previous value; `None` if it was unset.
    pub old: Option<Value>,
    /// New value; `None` if the field reverts to its inherited default.
    pub new: Option<Value>,
}

/// The planned action for one object.
#[derive(Debug, Clone, PartialEq)]
pub struct PlanItem {
    pub action: Action,
    pub object: ObjectKey,
    /// Location of the declaration; `None` if the manifest does not declare the object.
    pub at: Option<SourceLocation>,
    /// The fields that change.
    pub fields: Vec<FieldChange>,
    /// Reason for a conflict or blocked deletion; otherwise empty.
    pub why: String,
    /// Warnings to show to the user.
    pub warnings: Vec<String>,
    /// The step to propose to the catalog; `None` if there is nothing to apply.
    pub step: Option<ApplyStep>,
    /// Start position of a new subscription, which the proposer resolves to offsets.
    pub start: Option<Position>,
}

impl PlanItem {
    /// Returns the topic's name if this item may change the failure policy that its subscriptions
    /// inherit.
    fn topic_with_new_policy(&self) -> Option<&TopicName> {
        let ObjectKey::Topic(name) = &self.object else { return None };
        let is_new = |change: &FieldChange| matches!(change.field.as_str(), "intent" | "dlq.topic");
        (self.action == Action::Update && self.fields.iter().any(is_new)).then_some(name)
    }
}

/// Options for planning a manifest.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PlanOptions {
    /// Whether to delete objects that this manifest's owner applied earlier and no longer declares.
    pub prune: bool,
    /// Object kinds that may be pruned, as named by [`ObjectKey::kind`]; empty means all.
    pub prune_kinds: BTreeSet<String>,
    /// Topics that may be deleted and recreated if they cannot be updated in place.
    pub replace: BTreeSet<TopicName>,
    /// Prune and replace objects even if they have data or clients.
    pub force: bool,
    /// Identity of the requester, as determined by the broker.
    pub by: String,
    /// Super admins from the broker's configuration.
    pub super_admins: Vec<PrincipalName>,
}

impl PlanOptions {
    /// Validates the options against `manifest`.
    ///
    /// # Errors
    /// [`Invalid`](crate::FaultKind::Invalid) for an unknown prune kind, or a topic to replace that
    /// is not declared.
    pub fn check(&self, manifest: &Manifest) -> Result<(), Fault> {
        if let Some(kind) =
            self.prune_kinds.iter().find(|kind| !OBJECT_KINDS.contains(&kind.as_str()))
        {
            return Err(Fault::invalid(format!(
                "objects of kind `{}` cannot be pruned; known are {}",
                kind.escape_debug(),
                OBJECT_KINDS.join(", ")
            )));
        }
        let declared: BTreeSet<&ObjectKey> =
            manifest.objects.iter().map(|found| &found.key).collect();
        let is_declared = |name: &TopicName| declared.contains(&ObjectKey::Topic(name.clone()));
        match self.replace.iter().find(|name| !is_declared(name)) {
            Some(name) => Err(Fault::invalid(format!(
                "topic `{name}` cannot be replaced: it is not in the manifest; declare it there"
            ))),
            None => Ok(()),
        }
    }

    /// Returns whether these options allow pruning objects of the same kind as `key`.
    fn prunes(&self, key: &ObjectKey) -> bool {
        self.prune && (self.prune_kinds.is_empty() || self.prune_kinds.contains(key.kind()))
    }
}

/// The ordered actions that bring the catalog in line with a manifest.
#[derive(Debug, Clone, PartialEq)]
pub struct Plan {
    /// Owner name of the manifest.
    pub owner: String,
    pub items: Vec<PlanItem>,
    /// Objects that the owner no longer declares and that were not selected for pruning.
    pub undeclared: Vec<ObjectKey>,
}

impl Plan {
    /// Returns whether any item is a conflict or blocked, in which case nothing is applied.
    pub fn is_refused(&self) -> bool {
        self.items.iter().any(|item| matches!(item.action, Action::Conflict | Action::Blocked))
    }

    /// Returns whether the plan deletes an undeclared object, or would if that were not blocked.
    pub fn prunes(&self) -> bool {
        self.items.iter().any(|item| matches!(item.action, Action::Prune | Action::Blocked))
    }

    /// Returns the topics that are deleted and created again.
    pub fn replaced(&self) -> BTreeSet<&TopicName> {
        let replaced = self.items.iter().filter(|item| item.action == Action::Replace);
        let topics = replaced.filter_map(|item| match &item.object {
            ObjectKey::Topic(name) => Some(name),
            _ => None,
        });
        topics.collect()
    }

    /// Returns whether the plan creates, updates, replaces or prunes any object.
    pub fn has_changes(&self) -> bool {
        let changes = [Action::Create, Action::Update, Action::Replace, Action::Prune];
        self.items.iter().any(|item| changes.contains(&item.action))
    }
}

/// Results of parsing a declared schema, supplied by the caller because the catalog has no schema
/// parsers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SchemaFacts {
    /// Hash of the schema's canonical form.
    pub fingerprint: String,
    /// The version of each subject that the schema references.
    pub references: BTreeMap<SubjectName, u32>,
    /// The revision of the subject that compatibility was checked against.
    pub expects: u64,
    /// Whether an equivalent version, not necessarily the latest, is already registered.
    pub is_known: bool,
    /// The warnings about risky changes, and about the producers that registering the schema stops.
    pub warnings: Vec<String>,
}

/// Callback that parses a declared schema and checks its compatibility, or fails if it cannot be
/// registered.
pub type SchemaResolver<'a> = dyn FnMut(
        &Catalog,
        &SubjectName,
        &SchemaSource,
        Option<Compatibility>,
    ) -> Result<SchemaFacts, Fault>
    + 'a;

/// Returns the objects that the caller must check for data or clients before planning: those to
/// prune or replace, and subscriptions whose type changes.
pub fn candidates(catalog: &Catalog, manifest: &Manifest, options: &PlanOptions) -> Vec<ObjectKey> {
    let retyped = manifest.objects.iter().filter(|declared| {
        let is_subscription = matches!(declared.key, ObjectKey::Subscription(..));
        let live = is_subscription.then(|| fields(catalog, &declared.key)).flatten();
        live.is_some_and(|live| live.get("type") != declared.fields.get("type"))
    });
    let mut found: Vec<ObjectKey> = retyped.map(|declared| declared.key.clone()).collect();
    let replaced = options.replace.iter().map(|name| ObjectKey::Topic(name.clone()));
    found.extend(replaced.filter(|key| fields(catalog, key).is_some()));
    found.extend(undeclared(catalog, manifest).into_iter().filter(|key| options.prunes(key)));
    found
}

/// Returns the objects that the owner applied earlier and no longer declares, in deletion order.
fn undeclared(catalog: &Catalog, manifest: &Manifest) -> Vec<ObjectKey> {
    let declared: BTreeSet<&ObjectKey> =
        manifest.objects.iter().map(|object| &object.key).collect();
    let Some(applied) = catalog.applied_by(&manifest.owner) else { return Vec::new() };
    let mut removed: Vec<ObjectKey> =
        applied.keys().filter(|key| !declared.contains(key)).cloned().collect();
    removed.sort_by(|left, right| right.cmp(left));
    removed
}

/// Computes the plan for `manifest`. `busy` maps each of the [`candidates`] that has data or
/// clients to a description of that use.
pub fn plan(
    catalog: &Catalog,
    manifest: &Manifest,
    options: &PlanOptions,
    busy: &BTreeMap<ObjectKey, String>,
    resolve_schema: &mut SchemaResolver<'_>,
) -> Plan {
    let mut planner = Planner::new(catalog, &manifest.owner, options, busy);
    let mut items: Vec<PlanItem> = manifest
        .objects
        .iter()
        .map(|declared| planner.declared(declared, resolve_schema))
        .collect();
    let declared = manifest.objects.iter().map(|declared| (&declared.key, declared)).collect();
    let inherited: Vec<PlanItem> = items
        .iter()
        .filter_map(PlanItem::topic_with_new_policy)
        .flat_map(|name| planner.inherit(catalog, &declared, name))
        .collect();
    items.extend(inherited);
    let removed = undeclared(catalog, manifest).into_iter();
    let (pruned, undeclared): (Vec<_>, Vec<_>) = removed.partition(|key| options.prunes(key));
    items.extend(pruned.into_iter().map(|key| planner.prune(key)));
    Plan { owner: manifest.owner.clone(), items, undeclared }
}
