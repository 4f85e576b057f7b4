//! The limits that can be set on a topic, and sets of limit values. The names match the admin API
//! and the configuration file; the broker enforces the limits.
//!
//! A value of 0 means unlimited. A limit that is not set is inherited: a topic inherits from its
//! namespace, and a namespace from the broker's defaults.

mod authority;

pub use authority::{Authority, ScopedLimits};
pub(crate) use authority::{ScopedLimit, exceeds};

use danube_core::fault::Fault;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A kind of limit on a topic's clients, rates or message size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Limit {
    /// Maximum number of producers on one topic partition.
    MaxProducersPerTopic,
    /// Maximum number of subscriptions on one topic partition.
    MaxSubscriptionsPerTopic,
    /// Maximum number of consumers on one topic partition, across all subscriptions.
    MaxConsumersPerTopic,
    /// Maximum number of consumers on one subscription.
    MaxConsumersPerSubscription,
    /// Maximum messages per second published to one topic partition.
    MaxPublishRate,
    /// Maximum messages per second delivered by one subscription.
    MaxSubscriptionDispatchRate,
    /// Maximum message size, in bytes.
    MaxMessageSize,
}

/// Every [`Limit`], in discriminant order.
pub const LIMITS: [Limit; 7] = [
    Limit::MaxProducersPerTopic,
    Limit::MaxSubscriptionsPerTopic,
    Limit::MaxConsumersPerTopic,
    Limit::MaxConsumersPerSubscription,
    Limit::MaxPublishRate,
    Limit::MaxSubscriptionDispatchRate,
    Limit::MaxMessageSize,
];

impl Limit {
    /// Returns the limit's name as it is stored and shown.
    pub fn as_str(self) -> &'static str {
        match self {
            Limit::MaxProducersPerTopic => "max_producers_per_topic",
            Limit::MaxSubscriptionsPerTopic => "max_subscriptions_per_topic",
            Limit::MaxConsumersPerTopic => "max_consumers_per_topic",
            Limit::MaxConsumersPerSubscription => "max_consumers_per_subscription",
            Limit::MaxPublishRate => "max_publish_rate",
            Limit::MaxSubscriptionDispatchRate => "max_subscription_dispatch_rate",
            Limit::MaxMessageSize => "max_message_size",
        }
    }

    /// Returns the limit's unit for display; empty for plain counts.
    pub fn unit(self) -> &'static str {
        match self {
            Limit::MaxPublishRate | Limit::MaxSubscriptionDispatchRate => "messages per second",
            Limit::MaxMessageSize => "bytes",
            _ => "",
        }
    }

    /// Parses a limit name, ignoring case and treating `-` as `_`.
    ///
    /// # Errors
    /// [`Invalid`](crate::FaultKind::Invalid), listing the valid names.
    pub fn parse(text: &str) -> Result<Limit, Fault> {
        let normalized = text.to_ascii_lowercase().replace('-', "_");
        LIMITS.into_iter().find(|limit| limit.as_str() == normalized).ok_or_else(|| {
            Fault::invalid(format!(
                "unknown limit `{}`; expected one of {}",
                text.escape_debug(),
                LIMITS.map(Limit::as_str).join(", ")
            ))
        })
    }
}

/// The limit values set at one configuration layer: broker, namespace or topic.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Limits(BTreeMap<Limit, u32>);

impl Limits {
    /// Returns the value set for `limit`, or `None` if it is inherited.
    pub fn get(&self, limit: Limit) -> Option<u32> {
        self.0.get(&limit).copied()
    }

    /// Sets the value of `limit`. `None` unsets it, so that it is inherited.
    pub fn set(&mut self, limit: Limit, value: Option<u32>) {
        match value {
            Some(value) => drop(self.0.insert(limit, value)),
            None => drop(self.0.remove(&limit)),
        }
    }

    /// Returns the limits that are set, in the order of [`LIMITS`].
    pub fn iter(&self) -> impl Iterator<Item = (Limit, u32)> {
        self.0.iter().map(|(limit, value)| (*limit, *value))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Validates the limit values.
    ///
    /// # Errors
    /// [`Invalid`](crate::FaultKind::Invalid) if the maximum message size is 0.
    pub fn check(&self) -> Result<(), Fault> {
        match self.get(Limit::MaxMessageSize) {
            Some(0) => Err(Fault::invalid(
                "max_message_size is 0, so no message could be published; give a size in bytes",
            )),
            _ => Ok(()),
        }
    }
}

impl FromIterator<(Limit, u32)> for Limits {
    fn from_iter<I: IntoIterator<Item = (Limit, u32)>>(limits: I) -> Limits {
        Limits(limits.into_iter().collect())
    }
}
