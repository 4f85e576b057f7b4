//! The settings that hold for a topic, each with where it comes from.
//!
//! Four layers: the broker's default, the policies of the namespace, the intent, and what somebody
//! set for the topic itself; the last one that speaks wins, except that a limit never exceeds what a wider
//! [`Authority`] has set. Who asks for messages, acks, limits or
//! retention asks here, and `explain` prints the same values, so the two cannot differ.
//!
//! Law: a setting is resolved from the catalog and the broker's defaults alone, the same way for
//! whoever asks.

mod explain;
#[cfg(test)]
mod tests;
mod unheard;

pub use crate::limits::{Authority, LIMITS, Limit, Limits, ScopedLimits};
pub use explain::{Explained, Explanation, explain};
pub use unheard::Unheard;

use crate::limits::{ScopedLimit, exceeds};
use crate::{Catalog, Topic, is_audit_topic};
use danube_core::intent::{Delivery, Persistence, WalSyncMode};
use danube_core::name::{NamespaceName, TopicName};
use danube_core::retention::Retention;
use danube_core::task::QueuePolicy;
use std::sync::Arc;

/// Which layer a value comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// Nobody said anything: the broker's configuration, or what the product does by itself.
    BrokerDefault,
    /// The policies of the topic's namespace.
    NamespacePolicy,
    /// The intent that the topic was made with.
    Intent,
    /// The template that made the topic, as it is now.
    Template,
    /// Somebody set it for this topic or subscription, or the template did when it made the topic.
    Override,
}

impl Origin {
    /// The word that people and programs read.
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

/// A value and the layer it comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Setting<T> {
    /// What holds.
    pub value: T,
    /// Who says so.
    pub origin: Origin,
}

impl<T> Setting<T> {
    fn new(value: T, origin: Origin) -> Setting<T> {
        Setting { value, origin }
    }
}

/// What the broker was started with, as far as topics inherit it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerDefaults {
    /// Its limits; one that is missing is no limit.
    pub limits: Limits,
    /// Deliveries of one subscription that may be unsettled.
    pub max_unacked_messages: u32,
    /// The same once a native client has consumed from it.
    pub max_unacked_messages_native: u32,
    /// The largest message that every client can receive, in bytes: a topic that may have larger ones
    /// has these.
    pub message_len_max: u32,
}

impl BrokerDefaults {
    /// What holds of a limit for which some layer says `value`.
    pub fn capped(&self, limit: Limit, value: u32) -> u32 {
        match limit {
            Limit::MaxMessageSize => value.min(self.message_len_max),
            _ => value,
        }
    }
}

impl Catalog {
    /// Resolves `limit` for a topic of `namespace` that has no override.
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

/// Everything that holds for one topic partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicSettings {
    /// How messages travel.
    pub delivery: Setting<Delivery>,
    /// What an acknowledged publish, and an acknowledged ack, survive.
    pub wal_sync_mode: Setting<WalSyncMode>,
    /// Whether that is the broker's disk alone, or a shared store as well.
    pub persistence: Setting<Persistence>,
    /// Age from which on messages may go, in milliseconds; 0 is for ever.
    pub retention_time_ms: Setting<u64>,
    /// Size above which the oldest messages may go, in bytes; 0 is no limit.
    pub retention_bytes: Setting<u64>,
    /// Whether messages that every subscription has finished may go at once.
    pub drop_finished: Setting<bool>,
    /// How its tasks are handed out.
    pub queue: Arc<QueuePolicy>,
    /// Whether messages stay, whatever their age, until there is a subscription.
    waits_for_subscription: bool,
    limits: [Setting<u32>; LIMITS.len()],
}

impl TopicSettings {
    /// Resolves the layers for the topic `name`.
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
        // Earlier versions could create an audit log as a dead-letter topic, with another intent.
        let keeps = match is_audit_log {
            true => Retention::FOREVER,
            false => Retention::by_default(name, topic.settings.as_ref()),
        };
        // It was checked when it was set.
        let queue = QueuePolicy::parse(&own.queue).unwrap_or_default();
        // A topic that keeps finished messages anyway must not lose them sooner by it.
        let finished_ms = queue.keep_finished_ms.filter(|_| keeps.drop_finished);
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
                if own.persistence.is_some() { Override } else { profile },
            ),
            retention_time_ms: layered(own.retention_time_ms.or(finished_ms), keeps.time_ms),
            retention_bytes: layered(own.retention_bytes, keeps.bytes),
            drop_finished: match finished_ms {
                Some(_) => Setting::new(false, Override),
                None => Setting::new(keeps.drop_finished, profile),
            },
            waits_for_subscription: topic
                .settings
                .as_ref()
                .is_some_and(|settings| settings.intent.waits_for_subscription()),
            queue: Arc::new(queue),
            limits: LIMITS.map(limit),
        }
    }

    /// One of the limits; 0 is no limit.
    pub fn limit(&self, limit: Limit) -> Setting<u32> {
        self.limits[limit as usize]
    }

    /// What the log keeps of a topic that has subscriptions, or has none.
    pub fn retention(&self, is_subscribed: bool) -> Retention {
        let waits = self.waits_for_subscription && !is_subscribed;
        let limited = |value: u64| (value > 0 && !waits).then_some(value);
        Retention {
            time_ms: limited(self.retention_time_ms.value),
            bytes: limited(self.retention_bytes.value),
            drop_finished: self.drop_finished.value,
            past_unfinished: false,
        }
    }
}

/// Resolves a limit from the broker's default, the namespace's policy and the topic's override.
///
/// Within one authority the topic wins over the namespace. The value of a narrower authority counts
/// only while it does not exceed that of a wider one, whichever was set first.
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
