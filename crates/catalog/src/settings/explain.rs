//! Describes a topic's effective settings for operators: each value, its origin, and the resulting
//! guarantees. The values come from the same resolution that the broker uses.

use super::{BrokerDefaults, LIMITS, Origin, Setting, TopicSettings};
use crate::{Catalog, Subscription, Topic};
use danube_core::intent::{Delivery, PoisonPolicy};
use danube_core::name::{SubscriptionName, TopicName};
use danube_core::policy::{Backoff, FailurePolicy, PolicySource};
use danube_core::task::DEDUP_SCOPE;

/// One effective setting, with its value and origin, formatted for display.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SettingExplanation {
    /// The subscription that the setting belongs to; `None` for a topic-level setting.
    pub subscription: Option<SubscriptionName>,
    /// The setting's name, for example `wal_sync_mode`.
    pub name: &'static str,
    /// The effective value, for example `fsync_batch`, `no limit` or `30000`.
    pub value: String,
    /// The value's unit; empty if it has none.
    pub unit: &'static str,
    /// The configuration layer that the value comes from.
    pub origin: Origin,
}

/// All effective settings of a topic, and a description of its guarantees.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Explanation {
    /// The topic's settings, followed by those of each subscription in name order.
    pub settings: Vec<SettingExplanation>,
    /// A sentence that says which failures an acknowledged publish survives.
    pub publish: String,
    /// A sentence that says which failures a confirmed consumer ack survives.
    pub ack: String,
    /// For each subscription, a sentence that describes its retry and dead-letter behaviour.
    pub failures: Vec<(SubscriptionName, String)>,
}

/// Returns the effective settings and guarantees of the topic `name`, formatted for display.
pub fn explain(
    catalog: &Catalog,
    name: &TopicName,
    topic: &Topic,
    broker: &BrokerDefaults,
) -> Explanation {
    let settings = TopicSettings::resolve(catalog, name, topic, broker);
    let mut lines = topic_lines(catalog, &settings, name, topic);
    let mut failures = Vec::new();
    for (subscription, record) in topic.subscriptions.iter() {
        lines.extend(order_and_filter_lines(subscription, record, settings.order));
        lines.extend(window_lines(subscription, record, broker));
        if let Some(policy) = &record.failure_policy {
            lines.extend(policy_lines(subscription, policy, name, topic));
            failures.push((subscription.clone(), failure_sentence(policy)));
        }
    }
    for (subscription, policy) in topic.pending_policies.iter() {
        lines.extend(policy_lines(subscription, policy, name, topic));
        failures.push((subscription.clone(), failure_sentence(policy)));
    }
    let (publish, ack) = durability_sentences(&settings);
    Explanation { settings: lines, publish, ack, failures }
}

fn topic_lines(
    catalog: &Catalog,
    settings: &TopicSettings,
    name: &TopicName,
    topic: &Topic,
) -> Vec<SettingExplanation> {
    let line = |name: &'static str, value: String, unit, origin| SettingExplanation {
        subscription: None,
        name,
        value,
        unit,
        origin,
    };
    let limited = |setting: Setting<u64>, none: &str| match setting.value {
        0 => none.to_owned(),
        value => value.to_string(),
    };
    let Setting { value: sync, origin: sync_origin } = settings.wal_sync_mode;
    let mut lines = vec![line(
        "delivery",
        settings.delivery.value.as_str().to_owned(),
        "",
        settings.delivery.origin,
    )];
    if let Some(pattern) = &topic.template {
        lines.push(line("template", pattern.to_string(), "", Origin::Template));
        let idle = catalog.unpaused_expiry_ms(name);
        let shown = idle.map_or_else(|| "never".to_owned(), |ms| ms.to_string());
        lines.push(line("expires_after_idle_ms", shown, "ms", Origin::Template));
    }
    if let Some(profile) = &topic.settings {
        lines.push(line("intent", profile.intent.to_string(), "", Origin::Override));
    }
    if settings.delivery.value == Delivery::Reliable {
        let age = settings.retention_time_ms;
        let size = settings.retention_bytes;
        lines.push(line("wal_sync_mode", sync.as_str().to_owned(), "", sync_origin));
        let Setting { value, origin } = settings.persistence;
        lines.push(line("persistence", value.as_str().to_owned(), "", origin));
        lines.push(line("retention_time_ms", limited(age, "for ever"), "ms", age.origin));
        lines.push(line("retention_bytes", limited(size, "no limit"), "bytes", size.origin));
        if settings.keeps_pending {
            lines.push(line("pending_dead_letters", "kept".to_owned(), "", Origin::BrokerDefault));
        }
        if let Some(target) = topic.dead_letter_topic(name) {
            let is_set = topic.overrides.dead_letter_topic.is_some();
            let origin = if is_set { Origin::Override } else { Origin::Intent };
            lines.push(line("dead_letter_topic", target.to_string(), "", origin));
        }
        if settings.order.is_ordered {
            lines.push(line("ordered", true.to_string(), "", Origin::Override));
        }
        let Setting { value, origin } = settings.drop_finished;
        lines.push(line("drop_finished", value.to_string(), "", origin));
    }
    for (name, ..) in danube_core::task::QUEUE_SETTINGS {
        let set = topic.overrides.queue.get(name);
        lines.extend(set.map(|value| line(name, value.clone(), "", Origin::Override)));
    }
    if topic.dedups_by_routing_key && !topic.overrides.queue.contains_key(DEDUP_SCOPE) {
        lines.push(line(DEDUP_SCOPE, "routing_key".to_owned(), "", Origin::BrokerDefault));
    }
    for limit in LIMITS {
        let Setting { value, origin } = settings.limit(limit);
        let shown = limited(Setting { value: value.into(), origin }, "no limit");
        lines.push(line(limit.as_str(), shown, limit.unit(), origin));
    }
    if let Some(subject) = &topic.schema_subject {
        lines.push(line("schema_subject", subject.clone(), "", Origin::Override));
    }
    let is_set = topic.schema.validation_policy != danube_core::schema::ValidationPolicy::default();
    let origin = if is_set { Origin::Override } else { Origin::BrokerDefault };
    lines.push(line("validation_policy", topic.schema.validation_policy.to_string(), "", origin));
    let checks = topic.schema.enable_payload_validation;
    let origin = if checks { Origin::Override } else { Origin::BrokerDefault };
    lines.push(line("payload_validation", checks.to_string(), "", origin));
    lines
}

fn order_and_filter_lines(
    subscription: &SubscriptionName,
    record: &Subscription,
    topic_order: crate::Order,
) -> impl Iterator<Item = SettingExplanation> {
    let line = |name, value| SettingExplanation {
        subscription: Some(subscription.clone()),
        name,
        value,
        unit: "",
        origin: Origin::Override,
    };
    let order = topic_order.of_subscription(record.kind, record.declared_order());
    let mut ordered = line("ordered", order.is_ordered.to_string());
    if !topic_order.is_ordered && !record.is_ordered && !record.is_unordered {
        ordered.origin = Origin::Intent;
    }
    let ordered = (order.is_ordered || record.is_unordered).then_some(ordered);
    let filter = record.filter.as_ref().map(|filter| line("filter", filter.to_string()));
    ordered.into_iter().chain(filter)
}

fn window_lines(
    subscription: &SubscriptionName,
    record: &Subscription,
    broker: &BrokerDefaults,
) -> Vec<SettingExplanation> {
    let line = |name, value: u32, origin| SettingExplanation {
        subscription: Some(subscription.clone()),
        name,
        value: value.to_string(),
        unit: "messages",
        origin,
    };
    match record.max_unacked_messages {
        Some(own) => vec![line("max_unacked_messages", own, Origin::Override)],
        None => vec![
            line("max_unacked_messages", broker.max_unacked_messages, Origin::BrokerDefault),
            line(
                "max_unacked_messages_native",
                broker.max_unacked_messages_native,
                Origin::BrokerDefault,
            ),
        ],
    }
}

fn policy_lines(
    subscription: &SubscriptionName,
    policy: &FailurePolicy,
    name: &TopicName,
    topic: &Topic,
) -> Vec<SettingExplanation> {
    let inherited = topic.default_failure_policy(name).unwrap_or_default();
    let mut sources = policy.sources(&inherited, topic.settings.is_some());
    if topic.overrides.dead_letter_topic.is_some() {
        sources.dead_letter_topic = PolicySource::Override;
    }
    let line = |name, value: String, unit, source| SettingExplanation {
        subscription: Some(subscription.clone()),
        name,
        value,
        unit,
        origin: match source {
            PolicySource::Fallback => Origin::BrokerDefault,
            PolicySource::Intent => Origin::Intent,
            PolicySource::Override => Origin::Override,
        },
    };
    let target = policy.dead_letter_topic.as_ref();
    vec![
        line(
            "max_redelivery_count",
            policy.max_redelivery_count.to_string(),
            "re-deliveries",
            sources.max_redelivery_count,
        ),
        line("ack_timeout_ms", policy.ack_timeout_ms.to_string(), "ms", sources.ack_timeout_ms),
        line(
            "base_redelivery_delay_ms",
            policy.base_redelivery_delay_ms.to_string(),
            "ms",
            sources.base_redelivery_delay_ms,
        ),
        line(
            "max_redelivery_delay_ms",
            policy.max_redelivery_delay_ms.to_string(),
            "ms",
            sources.max_redelivery_delay_ms,
        ),
        line(
            "backoff_strategy",
            policy.backoff_strategy.as_str().to_owned(),
            "",
            sources.backoff_strategy,
        ),
        line(
            "dead_letter_topic",
            target.map_or_else(|| "none".to_owned(), ToString::to_string),
            "",
            sources.dead_letter_topic,
        ),
        line("poison_policy", policy.poison_policy.as_str().to_owned(), "", sources.poison_policy),
    ]
}

/// Returns two sentences that describe the durability of an acknowledged publish and of a confirmed
/// ack.
fn durability_sentences(settings: &TopicSettings) -> (String, String) {
    if settings.delivery.value == Delivery::NonReliable {
        return (
            "an acknowledged publish was offered to the consumers connected at that moment; \
             it is kept in memory only, is never delivered again, and survives nothing"
                .to_owned(),
            "an ack has no effect: nothing is delivered again".to_owned(),
        );
    }
    let survives = settings.persistence.value.survives(settings.wal_sync_mode.value);
    (
        format!("an acknowledged publish survives {survives}"),
        format!("a confirmed ack survives {survives}"),
    )
}

fn failure_sentence(policy: &FailurePolicy) -> String {
    let FailurePolicy { max_redelivery_count: count, base_redelivery_delay_ms: base, .. } = policy;
    let growth = match policy.backoff_strategy {
        Backoff::Fixed => format!("each after {base} ms"),
        Backoff::Exponential => format!(
            "the first after {base} ms, then with the delay doubling up to {} ms",
            policy.max_redelivery_delay_ms
        ),
    };
    let end = match (policy.poison_policy, &policy.dead_letter_topic) {
        (PoisonPolicy::DeadLetter, Some(target)) => {
            format!("a copy goes to `{target}` and the cursor moves on")
        }
        (PoisonPolicy::Drop | PoisonPolicy::None, _) => "it is discarded".to_owned(),
        (PoisonPolicy::Block | PoisonPolicy::DeadLetter, _) => {
            "delivery halts on it (KeyShared: on its key) until an ack, another policy or a seek"
                .to_owned()
        }
    };
    let timeout = policy.ack_timeout_ms;
    match count {
        0 => format!(
            "a message that is nacked, or not acked within {timeout} ms, is not retried: {end}"
        ),
        _ => format!(
            "a message that is nacked, or not acked within {timeout} ms, is delivered again up to \
             {count} times, {growth}; then {end}"
        ),
    }
}
