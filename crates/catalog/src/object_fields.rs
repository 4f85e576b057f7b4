//! Renders a catalog object as named fields, using the names that manifests use, and hashes them
//! into a revision.
//!
//! Invariant: every property that a manifest can declare is a field here, so that declared and live
//! state can be compared field by field.

use crate::{
    Catalog, Fields, LoadManager, ObjectKey, SchemaConfig, Storage, Template, Topic,
    TopicOverrides, WriteBuffer,
};
use danube_core::ids::{FNV_OFFSET_BASIS, fnv1a_64};
use danube_core::name::{SubscriptionName, TopicName};
use danube_core::secret::REDACTED;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Returns the current fields of a catalog object, or `None` if the object does not exist.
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
        ObjectKey::Subscription(name, subscription) => {
            subscription_fields(catalog, name, subscription)
        }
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

/// Returns the effective load balancing settings as manifest fields.
pub(crate) fn load_manager(set: &LoadManager) -> Fields {
    json!(set.rules()).as_object().cloned().into_iter().flatten().collect()
}

/// Returns the remote storage configuration as manifest fields, with a fingerprint in place of each
/// secret option.
///
/// Invariant: these values are stored, and their [`revision`] decides how a stored change replays,
/// so they must not change. Credentials in an endpoint URL are therefore redacted only when the
/// fields are displayed.
pub(crate) fn storage(storage: &Storage) -> Fields {
    let options = storage.options.iter().map(|(name, value)| {
        let text = if Storage::is_secret_option(name) && value != REDACTED {
            redacted(value)
        } else {
            value.clone()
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

/// Returns the write buffer configuration as manifest fields, including whether it is enabled.
pub(crate) fn write_buffer(buffer: Option<&WriteBuffer>) -> Fields {
    let shown = buffer.map(WriteBuffer::without_credentials);
    let mut fields: Fields = json!(shown).as_object().cloned().into_iter().flatten().collect();
    fields.insert("enabled".to_owned(), json!(buffer.is_some()));
    if let Some(buffer) = buffer.filter(|_| buffer != shown.as_ref()) {
        fields.insert("credentials".to_owned(), json!(redacted(&buffer.endpoints.join(","))));
    }
    fields
}

/// Returns a short fingerprint of a secret, so that a change can be detected without showing the
/// value.
fn redacted(secret: &str) -> String {
    format!("<redacted {:08x}>", fnv1a_64(FNV_OFFSET_BASIS, secret.as_bytes()) >> 32)
}

/// Returns a hash of the object's fields, used to detect concurrent changes, or `None` if the
/// object does not exist.
pub fn revision(catalog: &Catalog, key: &ObjectKey) -> Option<u64> {
    let fields = fields(catalog, key)?;
    let text = serde_json::to_vec(&fields).expect("plain data with text keys is JSON");
    Some(fnv1a_64(FNV_OFFSET_BASIS, &text))
}

/// Returns whether an object whose fields are `live` has the `declared` value of `field`. An object
/// lacks `ordered` and `filter` while they are off, which keeps its revision in older Raft logs.
pub(crate) fn has_value(live: &Fields, field: &str, declared: &Value) -> bool {
    match (live.get(field), field) {
        (Some(value), _) => value == declared,
        (None, "ordered") => *declared == json!(false),
        (None, "filter") => *declared == json!({}),
        (None, _) => false,
    }
}

/// Returns the manifest field name of a limit.
pub(crate) fn policy(limit: &str) -> String {
    format!("policies.{limit}")
}

/// Returns a topic's partition count: 0 if it is not partitioned, `None` if it does not exist.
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

/// Returns the topic, or its first partition if it is partitioned.
pub(crate) fn first<'a>(catalog: &'a Catalog, name: &TopicName) -> Option<&'a Topic> {
    catalog.topic(catalog.partitions(name).first()?)
}

/// Returns the dead-letter topics that existing topics imply, which manifests therefore need not
/// declare.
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
    fields.extend(override_fields(&topic.overrides));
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
    fields.extend(override_fields(&template.overrides));
    fields.extend(template.schema.as_ref().map(schema).into_iter().flatten());
    fields
}

/// Returns a topic's overrides as manifest fields.
fn override_fields(own: &TopicOverrides) -> Fields {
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
    if let Some(is_ordered) = own.ordered {
        put("ordered", json!(is_ordered));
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

fn subscription_fields(
    catalog: &Catalog,
    name: &TopicName,
    subscription: &SubscriptionName,
) -> Option<Fields> {
    // The subscription counts as existing only if every partition has it.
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
    if record.is_ordered || record.is_unordered {
        fields.insert("ordered".to_owned(), json!(record.is_ordered));
    }
    if let Some(filter) = &record.filter {
        fields.insert("filter".to_owned(), json!(filter));
    }
    Some(fields)
}

/// Returns a failure policy as manifest fields.
pub(crate) fn policy_fields(policy: &danube_core::policy::FailurePolicy) -> Fields {
    let document = serde_json::to_value(policy).expect("plain data");
    let document = document.as_object().cloned().unwrap_or_default();
    let named = |(key, value)| (format!("failure_policy.{key}"), value);
    document.into_iter().map(named).collect()
}
