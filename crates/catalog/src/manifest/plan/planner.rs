//! Plans objects one by one against a scratch copy of the catalog.
//!
//! Invariant: a step enters the plan only after it has succeeded on the copy.

use super::{
    Action, FieldChange, PlanItem, PlanOptions, SchemaFacts, SchemaResolver, namespace, reclaim,
    schema, security, subscription, template, topic, weakening,
};
use crate::change::{
    ApplyStep, Change, ConfigureLoadManager, ConfigureStorage, ConfigureWriteBuffer, DeleteBinding,
    DeleteNamespace, DeleteRole, DeleteSchema, DeleteSubscription, DeleteTemplate, DeleteTopic,
    RemoveBroker, RevokeSubject, Stamp,
};
use crate::manifest::{DeclaredObject, revert};
use crate::object_fields::{fields, first, has_value, policy_fields, revision};
use crate::security::BUILT_IN_ROLES;
use crate::{BUILT_IN_NAMESPACES, Catalog, Fields, LoadManager, ObjectKey, is_audit_topic};
use danube_core::fault::Fault;
use danube_core::ids::WallMs;
use danube_core::intent::Persistence;
use danube_core::name::TopicName;
use danube_core::schema::Compatibility;
use serde_json::Value;
use std::collections::BTreeMap;

pub(super) struct Planner<'a> {
    /// The catalog after all earlier steps.
    scratch: Catalog,
    owner: &'a str,
    options: &'a PlanOptions,
    busy: &'a BTreeMap<ObjectKey, String>,
}

/// The catalog changes and warnings planned for one object.
#[derive(Default)]
pub(super) struct PlannedChanges {
    pub(super) changes: Vec<Change>,
    pub(super) warnings: Vec<String>,
}

/// A declared schema that is an earlier version of its subject.
struct RevertedSchema {
    version: u32,
    warning: String,
}

/// The difference between an object's current and declared state.
pub(super) struct ObjectDiff<'a> {
    pub(super) declared: &'a DeclaredObject,
    /// Current field values; `None` if the object does not exist.
    pub(super) live: Option<Fields>,
    /// Desired field values, including the fingerprint for a schema.
    pub(super) wanted: Fields,
    pub(super) changes: Vec<FieldChange>,
}

impl ObjectDiff<'_> {
    pub(super) fn has(&self, prefix: &str) -> bool {
        self.changes.iter().any(|change| change.field.starts_with(prefix))
    }

    /// Returns a changed field's new value; `None` if it is unchanged or cleared.
    pub(super) fn new_value(&self, field: &str) -> Option<&Value> {
        self.changes.iter().find(|change| change.field == field)?.new.as_ref()
    }
}

impl<'a> Planner<'a> {
    pub(super) fn new(
        catalog: &Catalog,
        owner: &'a str,
        options: &'a PlanOptions,
        busy: &'a BTreeMap<ObjectKey, String>,
    ) -> Planner<'a> {
        Planner { scratch: catalog.clone(), owner, options, busy }
    }

    pub(super) fn declared(
        &mut self,
        declared: &DeclaredObject,
        resolve_schema: &mut SchemaResolver<'_>,
    ) -> PlanItem {
        match self.plan_object(declared, resolve_schema) {
            Ok(item) => item,
            Err(fault) => PlanItem {
                action: Action::Conflict,
                object: declared.key.clone(),
                at: Some(declared.at.clone()),
                fields: Vec::new(),
                why: fault.message,
                warnings: Vec::new(),
                step: None,
                start: None,
            },
        }
    }

    fn plan_object(
        &mut self,
        declared: &DeclaredObject,
        resolve_schema: &mut SchemaResolver<'_>,
    ) -> Result<PlanItem, Fault> {
        let key = &declared.key;
        if let Some(other) = self.scratch.owner_of(key)
            && other != self.owner
        {
            return Err(Fault::precondition(format!(
                "it is declared by the manifest of owner `{other}`; change it there, or remove it \
                 there and prune"
            )));
        }
        let expects = revision(&self.scratch, key);
        let mut wanted = declared.fields.clone();
        if declared.is_cloud_tiered {
            let level = self.scratch.of_storage_mode(Persistence::WalShipped);
            wanted.insert("persistence".to_owned(), level.as_str().into());
        }
        let record = self.scratch.applied_by(self.owner).and_then(|applied| applied.get(key));
        let facts = match (key, &declared.schema) {
            (ObjectKey::Schema(subject), Some(source)) => {
                let had_mode =
                    record.is_some_and(|record| record.fields.contains_key("compatibility"));
                let mode =
                    schema::declared_mode(declared).or(had_mode.then(Compatibility::default));
                let facts = resolve_schema(&self.scratch, subject, source, mode)?;
                let live = fields(&self.scratch, key).filter(|_| facts.is_known);
                let latest = live.and_then(|mut live| live.remove("fingerprint"));
                let fingerprint = latest.unwrap_or_else(|| facts.fingerprint.clone().into());
                wanted.insert("fingerprint".to_owned(), fingerprint);
                Some(facts)
            }
            _ => None,
        };
        let mut difference = differences(
            declared,
            fields(&self.scratch, key),
            wanted,
            record.map(|record| &record.fields),
        );
        if matches!(key, ObjectKey::Schema(_)) {
            schema::forget_default_mode(&mut difference);
        }
        subscription::note_exemption(&self.scratch, &mut difference);
        let reclaimed = reclaim::fields(&self.scratch, &mut difference, &self.options.super_admins);
        let reverted = facts.as_ref().and_then(|facts| self.reverted(declared, facts));
        if let Some(reverted) = &reverted
            && self.scratch.accepts_level(revert::VERSION_FIELD_LEVEL)
        {
            difference.wanted.insert(revert::VERSION_FIELD.to_owned(), reverted.version.into());
        }
        let is_recorded = record.is_some_and(|record| record.fields == difference.wanted);
        let mut action = match (&difference.live, difference.changes.is_empty()) {
            (None, _) => Action::Create,
            (Some(_), true) => Action::Unchanged,
            (Some(_), false) => Action::Update,
        };
        let planned = match (self.changes(&difference, facts.as_ref()), key) {
            (Err(_), ObjectKey::Topic(name))
                if action == Action::Update && self.options.replace.contains(name) =>
            {
                action = Action::Replace;
                self.replacement(name, &difference)?
            }
            (planned, _) => planned?,
        };
        let ObjectDiff { wanted, changes, live, .. } = difference;
        let has_step = action != Action::Unchanged || !is_recorded;
        let step = has_step.then(|| ApplyStep {
            object: key.clone(),
            expects,
            changes: planned.changes,
            record: Some(wanted),
        });
        let mut warnings = [planned.warnings, reclaimed].concat();
        warnings.extend(reverted.map(|reverted| reverted.warning));
        if let Some(step) = &step {
            warnings.extend(self.apply_to_scratch(step)?);
        }
        Ok(PlanItem {
            action,
            object: key.clone(),
            at: Some(declared.at.clone()),
            fields: changes,
            why: String::new(),
            warnings,
            start: declared.start.filter(|_| live.is_none()),
            step,
        })
    }

    /// Returns the version that a declared schema is registered as, unless that is the latest.
    fn reverted(&self, declared: &DeclaredObject, facts: &SchemaFacts) -> Option<RevertedSchema> {
        let ObjectKey::Schema(name) = &declared.key else { return None };
        let schema_type = declared.schema.as_ref()?.schema_type;
        let subject = self.scratch.subject(name.as_str())?;
        let version = subject.find_version(schema_type, &facts.fingerprint)?;
        Some(RevertedSchema { version, warning: revert::warning(&self.scratch, name, version)? })
    }

    /// Returns the changes that bring an object to its declared state, or an error if that is
    /// impossible.
    fn changes(
        &self,
        difference: &ObjectDiff<'_>,
        facts: Option<&SchemaFacts>,
    ) -> Result<PlannedChanges, Fault> {
        let key = &difference.declared.key;
        match key {
            ObjectKey::Namespace(name) => namespace::plan(name, difference),
            ObjectKey::Schema(subject) => {
                schema::plan(subject, difference, facts, &self.options.by)
            }
            ObjectKey::Template(pattern) => template::plan(&self.scratch, pattern, difference),
            ObjectKey::Topic(name) => topic::plan(&self.scratch, name, difference, self.options),
            ObjectKey::Subscription(name, subscription) => {
                let busy = self.busy.get(key).map(String::as_str);
                subscription::plan(&self.scratch, name, subscription, difference, busy)
            }
            ObjectKey::Role(name) => security::role(name, difference, &self.options.super_admins),
            ObjectKey::Binding(key) => {
                security::binding(key, difference, &self.options.super_admins)
            }
            ObjectKey::Tokens(_) | ObjectKey::Broker(_) => Ok(PlannedChanges::default()),
            ObjectKey::Storage => Ok(storage(difference, self.options)),
            ObjectKey::WriteBuffer => Ok(write_buffer(difference)),
            ObjectKey::LoadManager => Ok(load_manager(difference)),
        }
    }

    /// Plans deleting and recreating a topic that cannot be updated in place.
    fn replacement(
        &self,
        name: &TopicName,
        difference: &ObjectDiff<'_>,
    ) -> Result<PlannedChanges, Fault> {
        let declared = difference.declared;
        if let (Some(why), false) = (self.in_use(&declared.key), self.options.force) {
            return Err(Fault::precondition(format!(
                "{why}, which would be lost; give --force to replace it anyway"
            )));
        }
        let fresh = differences(declared, None, difference.wanted.clone(), None);
        let mut planned = topic::plan(&self.scratch, name, &fresh, self.options)?;
        planned.changes.insert(0, DeleteTopic { name: name.clone() }.into());
        planned.warnings.push("the old topic's messages and subscriptions are deleted".to_owned());
        Ok(planned)
    }

    /// Plans the failure policy updates for the subscriptions of a topic whose intent or
    /// dead-letter topic changes. Values inherited in the catalog `before` follow the topic; values
    /// set by an operator or the manifest are kept.
    pub(super) fn inherit(
        &mut self,
        before: &Catalog,
        manifest: &BTreeMap<&ObjectKey, &DeclaredObject>,
        name: &TopicName,
    ) -> Vec<PlanItem> {
        let mut items = Vec::new();
        for (subscription, policy) in subscription::inherit(before, &self.scratch, name) {
            let key = ObjectKey::Subscription(name.clone(), subscription.clone());
            let declared = manifest.get(&key).copied();
            let is_declared =
                |field: &str| declared.is_some_and(|declared| declared.fields.contains_key(field));
            let live = fields(&self.scratch, &key).unwrap_or_default();
            let wanted =
                policy_fields(&policy).into_iter().filter(|(field, _)| !is_declared(field));
            let changes: Vec<FieldChange> = wanted
                .filter(|(field, new)| live.get(field) != Some(new))
                .map(|(field, new)| FieldChange {
                    old: live.get(&field).cloned(),
                    new: Some(new),
                    field,
                })
                .collect();
            if changes.is_empty() {
                continue;
            }
            let set =
                subscription::failure_policy_changes(&self.scratch, name, &subscription, &changes);
            // Preserve the applied record that an earlier step of this plan writes.
            let applied = || self.scratch.applied_by(self.owner)?.get(&key);
            let record = declared.map(|declared| &declared.fields);
            let record = record.or_else(|| Some(&applied()?.fields)).cloned();
            let step = ApplyStep {
                object: key.clone(),
                expects: revision(&self.scratch, &key),
                record,
                changes: set.unwrap_or_default(),
            };
            let refused = self.apply_to_scratch(&step).err();
            items.push(PlanItem {
                action: if refused.is_some() { Action::Conflict } else { Action::Update },
                object: key,
                at: declared.map(|declared| declared.at.clone()),
                fields: changes,
                step: refused.is_none().then_some(step),
                why: refused.map(|fault| fault.message).unwrap_or_default(),
                warnings: Vec::new(),
                start: None,
            });
        }
        items
    }

    /// Applies a step's changes atomically to the scratch catalog. Returns a warning if they weaken
    /// a check or make messages unreadable.
    fn apply_to_scratch(&mut self, step: &ApplyStep) -> Result<Option<String>, Fault> {
        let mut next = self.scratch.clone();
        for change in &step.changes {
            if !next.accepts_level(change.level()) {
                return Err(Fault::precondition(format!(
                    "it needs format level {}, and the cluster is at level {}; once all brokers \
                     run this version, raise it: danube ctl cluster finalize-upgrade",
                    change.level(),
                    next.level()
                )));
            }
            next.admit(change)?;
            change.apply(&mut next, Stamp::at(WallMs(0)))?;
        }
        let warning = weakening::warning(&self.scratch, &next, &step.object);
        self.scratch = next;
        Ok(warning)
    }

    pub(super) fn prune(&mut self, key: ObjectKey) -> PlanItem {
        let expects = revision(&self.scratch, &key);
        let busy = self.in_use(&key).or_else(|| self.subscribed(&key));
        let is_built_in = match &key {
            ObjectKey::Namespace(name) => BUILT_IN_NAMESPACES.contains(&name.as_str()),
            ObjectKey::Role(name) => BUILT_IN_ROLES.iter().any(|(own, _)| *own == name.as_str()),
            ObjectKey::Topic(name) => is_audit_topic(name),
            _ => false,
        };
        let changes = match (&expects, busy.filter(|_| !self.options.force)) {
            (None, _) => Ok(Vec::new()),
            _ if is_built_in => Ok(Vec::new()),
            (Some(_), Some(why)) => Err(format!("{why}; give --force to remove it anyway")),
            (Some(_), None) => Ok(vec![removal(&key, self.options)]),
        };
        let step = changes.map(|changes| ApplyStep {
            object: key.clone(),
            expects,
            changes,
            record: None,
        });
        let step = step.and_then(|step| match self.apply_to_scratch(&step) {
            Ok(warning) => Ok((step, warning)),
            Err(fault) => Err(fault.message),
        });
        let weakening = step.as_ref().ok().and_then(|(_, warning)| warning.clone());
        let (action, why, step) = match step {
            Ok((step, _)) if is_built_in => (Action::Unchanged, String::new(), Some(step)),
            Ok((step, _)) => (Action::Prune, String::new(), Some(step)),
            Err(why) => (Action::Blocked, why, None),
        };
        let warnings = match &step {
            Some(_) if is_built_in => vec!["it is built in and is not deleted".to_owned()],
            Some(step) if step.changes.is_empty() => vec!["it was already deleted".to_owned()],
            _ => weakening.into_iter().collect(),
        };
        PlanItem {
            action,
            object: key,
            at: None,
            fields: Vec::new(),
            why,
            warnings,
            step,
            start: None,
        }
    }

    /// Returns why deleting an object needs `--force`. No manifest could bring a webhook back.
    fn in_use(&self, key: &ObjectKey) -> Option<String> {
        let has_webhook = match key {
            ObjectKey::Subscription(topic, name) => self.scratch.webhook(topic, name).is_some(),
            ObjectKey::Topic(name) => first(&self.scratch, name).is_some_and(|topic| {
                topic.subscriptions.values().any(|record| record.webhook.is_some())
            }),
            _ => false,
        };
        let webhook = has_webhook.then(|| "it has a webhook".to_owned());
        match (self.busy.get(key), webhook) {
            (Some(busy), Some(webhook)) => Some(format!("{webhook}, and {busy}")),
            (busy, webhook) => busy.cloned().or(webhook),
        }
    }

    /// Describes a topic's remaining subscriptions, which block pruning it. Returns `None` if there
    /// are none.
    fn subscribed(&self, key: &ObjectKey) -> Option<String> {
        let ObjectKey::Topic(name) = key else { return None };
        let names = first(&self.scratch, name)?.subscriptions.keys();
        let names: Vec<String> = names.map(|name| format!("`{name}`")).collect();
        match names.as_slice() {
            [] => None,
            [only] => Some(format!("it has the subscription {only}")),
            [one, ..] => Some(format!("it has {} subscriptions, such as {one}", names.len())),
        }
    }
}

/// Compares current and desired fields. Fields that were declared `before` and are now absent count
/// as cleared.
fn differences<'a>(
    declared: &'a DeclaredObject,
    live: Option<Fields>,
    wanted: Fields,
    before: Option<&Fields>,
) -> ObjectDiff<'a> {
    let empty = Fields::new();
    let now = live.as_ref().unwrap_or(&empty);
    let mut changes = Vec::new();
    for (field, new) in &wanted {
        let old = now.get(field);
        // Do not report `partitions: 0` for a new plain topic.
        let is_default = live.is_none() && field == "partitions" && new == 0;
        if !has_value(now, field, new) && !is_default {
            let field = field.clone();
            changes.push(FieldChange { field, old: old.cloned(), new: Some(new.clone()) });
        }
    }
    for field in before.into_iter().flat_map(Fields::keys) {
        if let (false, Some(old)) = (wanted.contains_key(field), now.get(field)) {
            changes.push(FieldChange { field: field.clone(), old: Some(old.clone()), new: None });
        }
    }
    ObjectDiff { declared, live, wanted, changes }
}

/// Plans a change to the remote storage configuration.
fn storage(difference: &ObjectDiff<'_>, options: &PlanOptions) -> PlannedChanges {
    let mut planned = PlannedChanges::default();
    if let Some(declared) = difference.declared.storage.clone()
        && !difference.changes.is_empty()
    {
        let force = declared.force || options.force;
        planned.changes.push(ConfigureStorage { force, ..declared }.into());
    }
    planned
}

/// Plans enabling, reconfiguring or disabling the write buffer.
fn write_buffer(difference: &ObjectDiff<'_>) -> PlannedChanges {
    let mut planned = PlannedChanges::default();
    let buffer = difference.declared.write_buffer.as_deref().cloned();
    if !difference.changes.is_empty() {
        planned.changes.push(ConfigureWriteBuffer { buffer }.into());
    }
    planned
}

/// Plans a change to the load manager settings.
fn load_manager(difference: &ObjectDiff<'_>) -> PlannedChanges {
    let set = difference.declared.load_manager.clone().filter(|_| !difference.changes.is_empty());
    let changes = set.map(|set| ConfigureLoadManager { set: *set }.into());
    PlannedChanges { changes: changes.into_iter().collect(), ..PlannedChanges::default() }
}

fn removal(key: &ObjectKey, options: &PlanOptions) -> Change {
    let super_admins = || options.super_admins.clone();
    match key {
        ObjectKey::Namespace(name) => DeleteNamespace { name: name.clone() }.into(),
        ObjectKey::Schema(subject) => {
            DeleteSchema { subject: subject.clone(), version: None, by: options.by.clone() }.into()
        }
        ObjectKey::Template(pattern) => DeleteTemplate { pattern: pattern.clone() }.into(),
        ObjectKey::Topic(name) => DeleteTopic { name: name.clone() }.into(),
        ObjectKey::Subscription(topic, name) => DeleteSubscription {
            topic: topic.clone(),
            subscription: name.clone(),
            ends: BTreeMap::new(),
        }
        .into(),
        ObjectKey::Role(role) => DeleteRole { role: role.clone() }.into(),
        ObjectKey::Binding(binding) => {
            DeleteBinding { binding: binding.clone(), super_admins: super_admins() }.into()
        }
        ObjectKey::Tokens(subject) => {
            RevokeSubject { subject: subject.clone(), super_admins: super_admins() }.into()
        }
        ObjectKey::Storage => ConfigureStorage { storage: None, force: options.force }.into(),
        ObjectKey::WriteBuffer => ConfigureWriteBuffer { buffer: None }.into(),
        ObjectKey::LoadManager => ConfigureLoadManager { set: LoadManager::default() }.into(),
        ObjectKey::Broker(broker) => RemoveBroker { broker: *broker }.into(),
    }
}
