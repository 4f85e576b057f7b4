//! Parses the topics, subscriptions and templates of a manifest.

use super::parser::{MapEntries, Parser};
use super::scalars::{boolean, one_of, topic_name, topic_pattern};
use super::upstream;
use crate::manifest::node::{Node, NodeValue};
use crate::{Fields, ObjectKey};
use danube_core::fault::Fault;
use danube_core::intent::{Delivery, Intent, Persistence, WalSyncMode};
use danube_core::name::{SubscriptionName, TopicName};
use danube_core::policy::SubscriptionType;
use danube_core::quantity::{Unit, duration_ms, size};
use danube_core::schema::{SubjectName, ValidationPolicy};
use danube_core::{AttributeFilter, choice, input};
use serde_json::json;

/// Keys that topics and templates have in common.
const SETTINGS: [&str; 11] = [
    "intent",
    "delivery",
    "schema",
    "policies",
    "retention",
    "wal_sync",
    "persistence",
    "dlq",
    "ordered",
    "labels",
    "queue",
];

impl<'a> Parser<'a> {
    pub(super) fn topic(&mut self, node: &'a Node) {
        let own = ["name", "partitions", "subscriptions", "schedules"];
        let keys = [&SETTINGS[..], &own, &upstream::TOPIC].concat();
        let Some(mut keys) = self.keys(node, "topic", &keys) else { return };
        let Some(name) = self.required(&keys, "name", topic_name) else { return };
        keys.entry = format!("topic `{name}`");
        let (mut fields, makes_dead_letters) = self.settings(&keys);
        let partitions =
            self.optional(&keys, "partitions", |text| match Unit::Count.parse::<u32>(text)? {
                0 => Err(Fault::invalid(
                    "must be at least 1; omit it for a topic without partitions",
                )),
                count => Ok(count),
            });
        self.put(&mut fields, "partitions", Some(partitions.unwrap_or(0)));
        self.schedules(&keys, &mut fields);
        let subscriptions = self.list(&keys, "subscriptions");
        let declared = self.declare(ObjectKey::Topic(name.clone()), &node.at, fields);
        declared.makes_dead_letters = makes_dead_letters;
        let mode = keys.pairs.get("storage_mode").and_then(|(_, node)| super::scalar_text(node));
        declared.is_cloud_tiered = mode.is_some_and(|mode| choice::matches(mode, "cloud_tiered"));
        for node in subscriptions {
            self.subscription(&name, node);
        }
    }

    pub(super) fn template(&mut self, node: &'a Node) {
        let keys = [&SETTINGS[..], &["pattern", "expires_after_idle"]].concat();
        let Some(mut keys) = self.keys(node, "template", &keys) else { return };
        let Some(pattern) = self.required(&keys, "pattern", topic_pattern) else { return };
        keys.entry = format!("template `{pattern}`");
        let (mut fields, makes_dead_letters) = self.settings(&keys);
        let idle = self.optional(&keys, "expires_after_idle", |text| match duration_ms(text)? {
            0 => {
                Err(Fault::invalid("must be greater than 0; omit it for topics that never expire"))
            }
            ms => Ok(ms),
        });
        self.put(&mut fields, "expires_after_idle_ms", idle);
        let declared = self.declare(ObjectKey::Template(pattern), &node.at, fields);
        declared.makes_dead_letters = makes_dead_letters;
    }

    /// Parses the settings shared by topics and templates. Also returns whether to create a missing
    /// dead-letter topic.
    fn settings(&mut self, keys: &MapEntries<'a>) -> (Fields, bool) {
        let mut fields = Fields::new();
        let intent = self.optional(keys, "intent", Intent::parse);
        let delivery = self.delivery(keys);
        if let (Some(intent), Some(delivery)) = (intent, delivery)
            && intent.delivery() != delivery
        {
            let why = format!(
                "intent `{intent}` means delivery {}, and {} is declared; remove one",
                intent.delivery().as_str(),
                delivery.as_str()
            );
            self.report_at(keys.at, &keys.entry, why);
        }
        self.put(&mut fields, "intent", intent.map(Intent::as_str));
        self.put(&mut fields, "delivery", delivery.map(Delivery::as_str));
        let sync = self.optional(keys, "wal_sync", WalSyncMode::parse);
        self.put(&mut fields, "wal_sync", sync.map(WalSyncMode::as_str));
        let level = self.persistence(keys);
        self.put(&mut fields, "persistence", level.map(Persistence::as_str));
        let is_ordered = self.optional(keys, "ordered", boolean);
        self.put(&mut fields, "ordered", is_ordered);
        self.policies(keys, &mut fields);
        self.retention(keys, &mut fields);
        self.topic_schema(keys, &mut fields);
        self.labels(keys, &mut fields);
        self.queue(keys, &mut fields);
        let makes_dead_letters = self.dead_letters(keys, &mut fields);
        (fields, makes_dead_letters)
    }

    fn retention(&mut self, keys: &MapEntries<'a>, fields: &mut Fields) {
        let Some((_, node)) = keys.pairs.get("retention") else { return };
        let Some(retention) = self.keys(node, &keys.entry, &["time", "bytes"]) else { return };
        let time = self.optional(&retention, "time", duration_ms);
        let bytes = self.optional(&retention, "bytes", size);
        self.put(fields, "retention.time_ms", time);
        self.put(fields, "retention.bytes", bytes);
    }

    /// Parses `dlq`, given as a name or a map. Returns whether to create the topic if it is
    /// missing.
    fn dead_letters(&mut self, keys: &MapEntries<'a>, fields: &mut Fields) -> bool {
        let Some((_, node)) = keys.pairs.get("dlq") else { return true };
        let (target, create) = match &node.value {
            NodeValue::Map(_) => {
                let Some(dlq) = self.keys(node, &keys.entry, &["topic", "create"]) else {
                    return true;
                };
                (self.required(&dlq, "topic", topic_name), self.optional(&dlq, "create", boolean))
            }
            _ => (self.optional(keys, "dlq", topic_name), None),
        };
        self.put(fields, "dlq.topic", target.map(|name| name.to_string()));
        create.unwrap_or(true)
    }

    fn topic_schema(&mut self, keys: &MapEntries<'a>, fields: &mut Fields) {
        const KEYS: [&str; 3] = ["subject", "validation", "payload_validation"];
        let mut subject = self.schema_subject(keys);
        let mut validation = None;
        let mut payload = None;
        if let Some((_, node)) = keys.pairs.get("schema") {
            let Some(schema) = self.keys(node, &keys.entry, &KEYS) else { return };
            subject = self.required(&schema, "subject", SubjectName::parse);
            validation = self.optional(&schema, "validation", str::parse::<ValidationPolicy>);
            payload = self.optional(&schema, "payload_validation", boolean);
        }
        let Some(subject) = subject else { return };
        self.put(fields, "schema.subject", Some(subject.to_string()));
        let validation = validation.unwrap_or_default();
        self.put(fields, "schema.validation", Some(validation.as_str()));
        self.put(fields, "schema.payload_validation", Some(payload.unwrap_or(false)));
    }

    fn labels(&mut self, keys: &MapEntries<'a>, fields: &mut Fields) {
        let Some((_, node)) = keys.pairs.get("labels") else { return };
        let Some(labels) = self.keys(node, &keys.entry, &[]) else { return };
        for name in labels.pairs.keys().copied().collect::<Vec<_>>() {
            let value = self.optional(&labels, name, |text| Ok(text.to_owned()));
            self.put(fields, &format!("labels.{name}"), value);
        }
    }

    fn subscription(&mut self, topic: &TopicName, node: &'a Node) {
        const KEYS: [&str; 7] =
            ["name", "type", "start", "ordered", "filter", "failure_policy", "dispatch"];
        let entry = format!("topic `{topic}`, subscription");
        let Some(mut keys) = self.keys(node, &entry, &KEYS) else { return };
        let Some(name) = self.required(&keys, "name", SubscriptionName::parse) else { return };
        keys.entry = format!("topic `{topic}`, subscription `{name}`");
        let mut fields = Fields::new();
        let kind = self.optional(&keys, "type", SubscriptionType::parse);
        let kind = kind.unwrap_or(SubscriptionType::Shared);
        self.put(&mut fields, "type", Some(kind.as_str()));
        let start = self.optional(&keys, "start", |text| input::position(text, None));
        let is_ordered = self.optional(&keys, "ordered", boolean);
        self.put(&mut fields, "ordered", is_ordered);
        let filter = self.filter(&keys);
        self.put(&mut fields, "filter", filter.map(|filter| json!(filter)));
        self.failure_policy(&keys, &mut fields);
        if let Some((_, node)) = keys.pairs.get("dispatch")
            && let Some(dispatch) = self.keys(node, &keys.entry, &["max_unacked_messages"])
        {
            let max = self.number::<u32>(&dispatch, "max_unacked_messages");
            self.put(&mut fields, "dispatch.max_unacked_messages", max);
        }
        let key = ObjectKey::Subscription(topic.clone(), name);
        self.declare(key, &node.at, fields).start = start;
    }

    /// Parses `filter`, a map from attribute names to their accepted values.
    fn filter(&mut self, keys: &MapEntries<'a>) -> Option<AttributeFilter> {
        let (_, node) = keys.pairs.get("filter")?;
        if !matches!(node.value, NodeValue::Map(_) | NodeValue::Null) {
            let kind = node.value.kind();
            let why = format!("`filter` is {kind}; write it like `{{type: [paid, refunded]}}`");
            self.report_at(&node.at, &keys.entry, why);
        }
        super::pairs(node)?;
        let mut filter = AttributeFilter::default();
        for (name, (_, values)) in self.keys(node, &keys.entry, &[])?.pairs {
            let parsed = match &values.value {
                NodeValue::List(nodes) => {
                    nodes.iter().map(|node| super::scalar_text(node).map(str::to_owned)).collect()
                }
                // As on the command line, commas separate the values.
                _ => super::scalar_text(values)
                    .map(|text| text.split(',').map(|value| value.trim().to_owned()).collect()),
            };
            match parsed {
                Some(parsed) => drop(filter.0.insert(name.to_owned(), parsed)),
                None => {
                    let name = name.escape_debug();
                    let why = format!("the filter on `{name}` needs a value or a list of values");
                    self.report_at(&values.at, &keys.entry, why);
                }
            }
        }
        if let Err(fault) = filter.check() {
            self.report_at(&node.at, &keys.entry, fault.message);
        }
        Some(filter)
    }

    fn failure_policy(&mut self, keys: &MapEntries<'a>, fields: &mut Fields) {
        const NUMBERS: [&str; 4] = [
            "max_redelivery_count",
            "ack_timeout_ms",
            "base_redelivery_delay_ms",
            "max_redelivery_delay_ms",
        ];
        const WORDS: [&str; 2] = ["backoff_strategy", "poison_policy"];
        let allowed_keys = [&NUMBERS[..], &WORDS[..], &["dead_letter_topic"]].concat();
        let Some((_, node)) = keys.pairs.get("failure_policy") else { return };
        let Some(policy) = self.keys(node, &keys.entry, &allowed_keys) else { return };
        for name in NUMBERS {
            let value = self.number::<u64>(&policy, name);
            self.put(fields, &format!("failure_policy.{name}"), value);
        }
        let choices: [&[&str]; 2] = [&["fixed", "exponential"], &["dead_letter", "block", "drop"]];
        for (name, choices) in WORDS.into_iter().zip(choices) {
            let value = self.optional(&policy, name, |text| one_of(text, choices));
            self.put(fields, &format!("failure_policy.{name}"), value);
        }
        let target = self.optional(&policy, "dead_letter_topic", topic_name);
        let target = target.map(|name| name.to_string());
        self.put(fields, "failure_policy.dead_letter_topic", target);
    }
}
