//! Resolves the effective settings of a topic, and the origin of each.
//!
//! There are four layers: the broker's defaults, the namespace's policies, the topic's intent and
//! the topic's overrides. The last layer that sets a value wins, except that a limit never exceeds
//! one set with a wider [`Authority`]. Both the broker and `explain` use this resolution, so they
//! cannot disagree.

mod explain;
mod retention;
mod start;
#[cfg(test)]
mod tests;
mod unsubscribed;

pub use crate::limits::{Authority, LIMITS, Limit, Limits, ScopedLimits};
pub use explain::{Explanation, SettingExplanation, explain};
pub use unsubscribed::UnsubscribedOutcome;

use crate::limits::{ScopedLimit, exceeds};
use crate::{Catalog, Pause, Topic, is_audit_topic};
use danube_core::SubscriptionId;
use danube_core::intent::{Delivery, Persistence, WalSyncMode};
use danube_core::name::{NamespaceName, TopicName};
use danube_core::retention::Retention;
use danube_core::task::QueuePolicy;
use std::sync::Arc;

/// The configuration layer that a setting's effective value comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// The broker's configuration or a built-in default, because no other layer sets the value.
    BrokerDefault,
    /// The policies of the topic's namespace.
    NamespacePolicy,
    /// The intent (the preset for a use case, such as `task_queue`) that the topic was created
    /// with.
    Intent,
    /// The current version of the template that created the topic.
    Template,
    /// An explicit setting on this topic or subscription, including one that its template applied
    /// at creation.
    Override,
}

impl Origin {
    /// Returns the origin's name as shown in command output and API responses.
    pub fn as_str(self) -> &'static str {
        match self {
            Origin::BrokerDefault => "broker default",
            Origin::NamespacePolicy => "namespace policy",
            Origin::Intent => "intent",
            Origin::Template => "template",
            Origin::Override => "override",
        }
    }
}

/// The effective value of a setting and the configuration layer that it comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Setting<T> {
    pub value: T,
    pub origin: Origin,
}

impl<T> Setting<T> {
    fn new(value: T, origin: Origin) -> Setting<T> {
        Setting { value, origin }
    }
}

/// The part of the broker's configuration that topics inherit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerDefaults {
    /// The default limits; a missing limit is unlimited.
    pub limits: Limits,
    /// Default maximum number of in-flight (delivered but unacknowledged) messages per
    /// subscription.
    pub max_unacked_messages: u32,
    /// Default maximum number of in-flight messages for a subscription that a native protocol
    /// client has consumed from.
    pub max_unacked_messages_native: u32,
    /// The largest message that every client can receive, in bytes. Higher message size limits are
    /// capped to this value.
    pub message_len_max: u32,
}

impl BrokerDefaults {
    /// Returns the configured `value` of `limit`, capped by the broker's hard maximum. Only the
    /// message size has one.
    pub fn capped(&self, limit: Limit, value: u32) -> u32 {
        match limit {
            Limit::MaxMessageSize => value.min(self.message_len_max),
            _ => value,
        }
    }
}

impl Catalog {
    /// Returns the effective value of `limit` for a topic in `namespace` that does not override it.
    pub fn namespace_policy(
        &self,
        namespace: &NamespaceName,
        limit: Limit,
        broker: &BrokerDefaults,
    ) -> Setting<u32> {
        let policy = self.namespace_limit(namespace, limit);
        resolve_limit(limit, broker, policy, ScopedLimit::default())
    }
}

/// The effective settings of one topic partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicSettings {
    /// Whether delivery is reliable (stored and redelivered) or best effort.
    pub delivery: Setting<Delivery>,
    /// How far a publish or an ack must be flushed locally before the broker confirms it.
    pub wal_sync_mode: Setting<WalSyncMode>,
    /// Whether a publish is stored only on the broker's disk or also in remote storage.
    pub persistence: Setting<Persistence>,
    /// Age after which messages may be deleted, in milliseconds; 0 keeps them forever.
    pub retention_time_ms: Setting<u64>,
    /// Topic size above which the oldest messages may be deleted, in bytes; 0 is unlimited.
    pub retention_bytes: Setting<u64>,
    /// Whether a message may be deleted as soon as every subscription has finished it.
    pub drop_finished: Setting<bool>,
    /// The task queue settings, which control how tasks are dispatched to workers.
    pub queue: Arc<QueuePolicy>,
    /// Whether a deduplication key covers the topic's other partitions too, and so must select the
    /// partition.
    pub dedups_across_partitions: bool,
    /// What an operator has paused, if anything.
    pub pause: Option<Box<Pause>>,
    /// The order that the topic gives its subscriptions.
    pub order: crate::Order,
    /// The configured partition count of the topic to which this partition belongs, or 0.
    pub partition_count: u32,
    /// Whether retention limits are suspended while the topic has no subscription.
    waits_for_subscription: bool,
    /// Whether the topic is a broker's audit log, in which missing messages would look like
    /// tampering.
    is_audit_log: bool,
    /// Whether the limits spare dead letters that have been neither replayed nor discarded.
    pub keeps_pending: bool,
    limits: [Setting<u32>; LIMITS.len()],
}

impl TopicSettings {
    /// Resolves the effective settings of topic `name` from its overrides, intent, namespace and
    /// the broker's defaults.
    pub fn resolve(
        catalog: &Catalog,
        name: &TopicName,
        topic: &Topic,
        broker: &BrokerDefaults,
    ) -> TopicSettings {
        use Origin::{BrokerDefault, Intent, Override};
        let profile = if topic.settings.is_some() { Intent } else { BrokerDefault };
        let own = &topic.overrides;
        let layered = |own: Option<u64>, given: Option<u64>| match own {
            Some(value) => Setting::new(value, Override),
            None => Setting::new(given.unwrap_or(0), profile),
        };
        let is_audit_log = is_audit_topic(name);
        let default_retention = catalog.default_retention(name, topic);
        // The queue settings were validated when they were set.
        let mut queue = QueuePolicy::parse(&own.queue).unwrap_or_default();
        queue.dedup_scope = topic.dedup_scope(&queue);
        // `keep_finished_ms` must not shorten retention on a topic that already keeps finished
        // messages.
        let finished_ms = queue.keep_finished_ms.filter(|_| default_retention.drop_finished);
        let namespace = catalog.namespace(&name.namespace());
        let limit = |limit: Limit| match limit {
            // Only the broker publishes here, and a throttled audit log would lose entries.
            Limit::MaxPublishRate if is_audit_log => Setting::new(0, BrokerDefault),
            _ => {
                let policy = namespace.map(|found| found.scoped_limit(limit)).unwrap_or_default();
                resolve_limit(limit, broker, policy, own.scoped_limit(limit))
            }
        };
        TopicSettings {
            delivery: Setting::new(
                topic.delivery,
                if profile == Intent { Intent } else { Override },
            ),
            wal_sync_mode: match own.wal_sync_mode {
                Some(mode) => Setting::new(mode, Override),
                None => Setting::new(topic.wal_sync_mode(), profile),
            },
            persistence: Setting::new(
                topic.persistence(),
                match own.persistence {
                    Some(_) => Override,
                    None if topic.persistence().needs_object_store() => BrokerDefault,
                    None => profile,
                },
            ),
            retention_time_ms: layered(
                own.retention_time_ms.or(finished_ms),
                default_retention.time_ms,
            ),
            retention_bytes: layered(own.retention_bytes, default_retention.bytes),
            drop_finished: match finished_ms {
                Some(_) => Setting::new(false, Override),
                None => Setting::new(default_retention.drop_finished, profile),
            },
            waits_for_subscription: topic
                .settings
                .as_ref()
                .is_some_and(|settings| settings.intent.waits_for_subscription()),
            is_audit_log,
            dedups_across_partitions: catalog.dedups_across_partitions(name, topic, &queue),
            keeps_pending: default_retention.keeps_pending,
            queue: Arc::new(QueuePolicy { copies_end: topic.copies_end(), ..queue }),
            pause: catalog.pause(name).cloned().map(Box::new),
            order: catalog.topic_order(topic),
            partition_count: catalog.partition_count(&name.base()).unwrap_or(0),
            limits: LIMITS.map(limit),
        }
    }

    /// Returns the effective value of `limit`; 0 is unlimited.
    pub fn limit(&self, limit: Limit) -> Setting<u32> {
        self.limits[limit as usize]
    }

    /// Decides what `topic` retains, for its own log and for every copy of it.
    ///
    /// Some topic presets (intents) keep all messages until the topic has its first subscription.
    /// An exporter's subscription does not count. Others count once `is_protected` confirms that
    /// the log knows them and keeps their unfinished messages.
    pub fn retention(
        &self,
        topic: &Topic,
        is_protected: impl Fn(SubscriptionId) -> bool,
        has_trees: bool,
    ) -> Retention {
        let mut subscriptions = topic.subscriptions.iter();
        let is_subscribed = subscriptions
            .any(|(name, record)| !topic.is_for_export(name) && is_protected(record.id));
        let waits = self.waits_for_subscription && !is_subscribed;
        let limited = |value: u64| (value > 0 && !waits).then_some(value);
        Retention {
            time_ms: limited(self.retention_time_ms.value),
            bytes: limited(self.retention_bytes.value),
            drop_finished: self.drop_finished.value && !waits,
            past_unfinished: false,
            is_contiguous: self.is_audit_log,
            stays_readable: false,
            keeps_pending: self.keeps_pending,
        }
        .with_trees(is_subscribed && has_trees)
    }
}

/// Resolves a limit from the broker's default, the namespace's policy and the topic's override.
///
/// Among values set with the same administrator scope, the topic's wins over the namespace's. A
/// value set with a narrower scope applies only while it does not exceed the one set with a wider
/// scope, regardless of which was set first.
pub(crate) fn resolve_limit(
    limit: Limit,
    broker: &BrokerDefaults,
    namespace: ScopedLimit,
    topic: ScopedLimit,
) -> Setting<u32> {
    let setting = |value: u32, origin| Setting::new(broker.capped(limit, value), origin);
    let of_topic = |value: Option<u32>| value.map(|value| setting(value, Origin::Override));
    let policy = |value: Option<u32>| value.map(|value| setting(value, Origin::NamespacePolicy));
    let default = setting(broker.limits.get(limit).unwrap_or(0), Origin::BrokerDefault);
    let by_cluster = of_topic(topic.cluster).or(policy(namespace.cluster)).unwrap_or(default);
    let own_policy = policy(namespace.namespace).filter(|_| topic.cluster.is_none());
    let narrower = [of_topic(topic.namespace).or(own_policy), of_topic(topic.topic)];
    narrower.into_iter().flatten().fold(by_cluster, |ceiling, own| {
        if exceeds(own.value, ceiling.value) { ceiling } else { own }
    })
}
