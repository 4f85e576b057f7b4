//! An object of the catalog as fields, in the names that manifests use.
//!
//! Law: what a manifest can declare of an object is a field here, so that what was declared and
//! what is there can be compared field by field.

use crate::{
    Catalog, Fields, LoadManager, ObjectKey, SchemaConfig, Storage, Template, Topic,
    TopicOverrides, WriteBuffer,
};
use danube_core::ids::{FNV_OFFSET_BASIS, fnv1a_64};
use danube_core::name::{SubscriptionName, TopicName};
use danube_core::secret::REDACTED;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The fields of an object; `None` when it does not exist.
pub fn fields(catalog: &Catalog, key: &ObjectKey) -> Option<Fields> {
    match key {
        ObjectKey::Namespace(name) => {
            let policies = &catalog.namespace(name)?.policies;
            let named =
                policies.iter().map(|(limit, value)| (policy(limit.as_str()), json!(value)));
            Some(named.collect())
        }
        ObjectKey::Schema(name) => {
            let subject = catalog.subject(name.as_str())?;
            let (_, latest) = subject.latest()?;
            Some(Fields::from([
                ("type".to_owned(), json!(latest.schema_type.as_str())),
                ("fingerprint".to_owned(), json!(latest.fingerprint)),
                ("compatibility".to_owned(), json!(subject.compatibility.as_str())),
            ]))
        }
        ObjectKey::Template(pattern) => catalog.template(pattern).map(template),
        ObjectKey::Topic(name) => topic(catalog, name),
        ObjectKey::Subscription(name, subscription) => of_subscription(catalog, name, subscription),
        ObjectKey::Role(name) => {
            let role = catalog.role(name)?;
            Some(Fields::from([("permissions".to_owned(), json!(role.permissions))]))
        }
        ObjectKey::Binding(key) => {
            let binding = catalog.binding(key)?;
            Some(Fields::from([
                ("principal".to_owned(), json!(binding.principal.to_string())),
                ("roles".to_owned(), json!(binding.roles)),
            ]))
        }
        ObjectKey::Tokens(_) | ObjectKey::Broker(_) => None,
        ObjectKey::Storage => catalog.storage().map(storage),
        ObjectKey::WriteBuffer => Some(write_buffer(catalog.write_buffer())),
        ObjectKey::LoadManager => Some(load_manager(catalog.load_manager())),
    }
}

/// All that holds for the load manager, which is always there.
pub(crate) fn load_manager(set: &LoadManager) -> Fields {
    json!(set.rules()).as_object().cloned().into_iter().flatten().collect()
}

/// Returns the fields of a store, with a fingerprint in place of each secret option.
///
/// Invariant: these values are stored, and [`revision`] of them decides how a stored change
/// replays. The credentials of an endpoint URL are therefore redacted where fields are shown.
pub(crate) fn storage(storage: &Storage) -> Fields {
    let options = storage.options.iter().map(|(name, value)| {
        let text = match Storage::is_secret_option(name) && value != REDACTED {
            true => redacted(value),
            false => value.clone(),
        };
        (format!("options.{name}"), json!(text))
    });
    let own = [
        ("mode".to_owned(), json!(storage.mode.as_str())),
        ("backend".to_owned(), json!(storage.backend)),
        ("root".to_owned(), json!(storage.root)),
    ];
    own.into_iter().chain(options).collect()
}

/// Whether there is a write buffer, and which.
pub(crate) fn write_buffer(buffer: Option<&WriteBuffer>) -> Fields {
    let shown = buffer.map(WriteBuffer::shown);
    let mut fields: Fields = json!(shown).as_object().cloned().into_iter().flatten().collect();
    fields.insert("enabled".to_owned(), json!(buffer.is_some()));
    if let Some(buffer) = buffer.filter(|_| buffer != shown.as_ref()) {
        fields.insert("credentials".to_owned(), json!(redacted(&buffer.endpoints.join(","))));
    }
    fields
}

/// What tells one secret from another, and no more.
fn redacted(secret: &str) -> String {
    format!("<redacted {:08x}>", fnv1a_64(FNV_OFFSET_BASIS, secret.as_bytes()) >> 32)
}

/// A number that changes with the fields of an object; `None` when it does not exist.
pub fn revision(catalog: &Catalog, key: &ObjectKey) -> Option<u64> {
    let fields = fields(catalog, key)?;
    let text = serde_json::to_vec(&fields).expect("plain data with text keys is JSON");
    Some(fnv1a_64(FNV_OFFSET_BASIS, &text))
}

/// The name of a limit's field.
pub(crate) fn policy(limit: &str) -> String {
    format!("policies.{limit}")
}

/// How many partitions a topic has; 0 for a plain one.
pub(crate) fn partitions(catalog: &Catalog, name: &TopicName) -> Option<u32> {
    if let Some(count) = catalog.partition_count(name) {
        return Some(count);
    }
    let found = catalog.partitions(name);
    match found.first() {
        None => None,
        Some(first) if first == name => Some(0),
        Some(_) => u32::try_from(found.len()).ok(),
    }
}

/// The topic, or the first partition of it.
pub(crate) fn first<'a>(catalog: &'a Catalog, name: &TopicName) -> Option<&'a Topic> {
    catalog.topic(catalog.partitions(name).first()?)
}

/// The topics that dead letters go to by themselves, so that nobody need declare them.
pub(crate) fn dead_letter_topics(catalog: &Catalog) -> BTreeSet<TopicName> {
    let topics = catalog.topics();
    topics.filter_map(|(name, topic)| topic.dead_letter_topic(&name.base())).collect()
}

fn topic(catalog: &Catalog, name: &TopicName) -> Option<Fields> {
    let topic = first(catalog, name)?;
    let mut fields = Fields::from([
        ("delivery".to_owned(), json!(topic.delivery.as_str())),
        ("partitions".to_owned(), json!(partitions(catalog, name)?)),
    ]);
    if let Some(settings) = &topic.settings {
        fields.insert("intent".to_owned(), json!(settings.intent.as_str()));
    }
    fields.extend(own(&topic.overrides));
    if topic.schema_subject.is_some() {
        fields.extend(schema(&topic.schema_config()));
    }
    Some(fields)
}

fn template(template: &Template) -> Fields {
    let mut fields = Fields::from([("delivery".to_owned(), json!(template.delivery().as_str()))]);
    if let Some(intent) = template.intent {
        fields.insert("intent".to_owned(), json!(intent.as_str()));
    }
    if let Some(ms) = template.expires_after_idle_ms {
        fields.insert("expires_after_idle_ms".to_owned(), json!(ms));
    }
    fields.extend(own(&template.overrides));
    fields.extend(template.schema.as_ref().map(schema).into_iter().flatten());
    fields
}

/// What is set beside an intent.
fn own(own: &TopicOverrides) -> Fields {
    let mut fields = Fields::new();
    let mut put = |field: &str, value: Value| drop(fields.insert(field.to_owned(), value));
    if let Some(mode) = own.wal_sync_mode {
        put("wal_sync", json!(mode.as_str()));
    }
    if let Some(level) = own.persistence {
        put("persistence", json!(level.as_str()));
    }
    if let Some(ms) = own.retention_time_ms {
        put("retention.time_ms", json!(ms));
    }
    if let Some(bytes) = own.retention_bytes {
        put("retention.bytes", json!(bytes));
    }
    if let Some(target) = &own.dead_letter_topic {
        put("dlq.topic", json!(target));
    }
    for (limit, value) in own.limits.iter() {
        put(&policy(limit.as_str()), json!(value));
    }
    for (name, value) in &own.queue {
        put(&format!("queue.{name}"), json!(value));
    }
    for (name, schedule) in &own.schedules {
        put(&format!("schedules.{name}"), json!(schedule));
    }
    for (label, value) in &own.labels {
        put(&format!("labels.{label}"), json!(value));
    }
    fields
}

fn schema(config: &SchemaConfig) -> Fields {
    Fields::from([
        ("schema.subject".to_owned(), json!(config.subject)),
        ("schema.validation".to_owned(), json!(config.validation_policy.as_str())),
        ("schema.payload_validation".to_owned(), json!(config.enable_payload_validation)),
    ])
}

fn of_subscription(
    catalog: &Catalog,
    name: &TopicName,
    subscription: &SubscriptionName,
) -> Option<Fields> {
    // On all partitions, or it is not there.
    let partitions = catalog.partitions(name);
    let mut found = None;
    for partition in &partitions {
        let record = catalog.topic(partition)?.subscriptions.get(subscription)?;
        found = found.or(Some(record));
    }
    let record = found?;
    let mut fields = Fields::from([("type".to_owned(), json!(record.kind.as_str()))]);
    if let Some(policy) = &record.failure_policy {
        fields.extend(policy_fields(policy));
    }
    if let Some(max) = record.max_unacked_messages {
        fields.insert("dispatch.max_unacked_messages".to_owned(), json!(max));
    }
    Some(fields)
}

/// A failure policy as fields.
pub(crate) fn policy_fields(policy: &danube_core::policy::FailurePolicy) -> Fields {
    let document = serde_json::to_value(policy).expect("plain data");
    let document = document.as_object().cloned().unwrap_or_default();
    let named = |(key, value)| (format!("failure_policy.{key}"), value);
    document.into_iter().map(named).collect()
}
