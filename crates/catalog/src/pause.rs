//! Which topics and subscriptions an operator has paused.
//!
//! A pause is stored under the topic's name and not with its partitions, so it also covers the
//! partitions and subscriptions that are created later, and other topics pay nothing for it.
//!
//! Invariant: an entry is not empty, and names only a topic and subscriptions that exist.

use crate::{Catalog, Map, Topic};
use danube_core::{SubscriptionName, TopicName, WallMs};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The format level from which delivery can be paused.
pub const PAUSE_LEVEL: u32 = 20;

/// The pauses of each topic, by its name without a partition suffix.
pub(crate) type Pauses = Map<TopicName, Pause>;

/// The pauses of one topic. That of the whole topic and those of its subscriptions are independent.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pause {
    /// When the whole topic was paused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<WallMs>,
    /// When each single subscription was paused.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub subscriptions: BTreeMap<SubscriptionName, WallMs>,
    /// Whether the topic's schedules wait for it to be resumed. Set only in the copy of a broker,
    /// which is standalone. Needs format level 23.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub schedules: bool,
}

impl Pause {
    /// Pauses the subscriptions of `topic` that have a webhook.
    pub(crate) fn add_webhooks(&mut self, topic: &Topic, now: WallMs) {
        for (name, subscription) in &topic.subscriptions {
            if subscription.webhook.is_some() {
                self.subscriptions.entry(name.clone()).or_insert(now);
            }
        }
    }

    pub fn covers(&self, subscription: &SubscriptionName) -> bool {
        self.since.is_some() || self.subscriptions.contains_key(subscription)
    }
}

impl Catalog {
    /// Returns the pauses of a topic or of a partition's topic, if it has any.
    pub fn pause(&self, name: &TopicName) -> Option<&Pause> {
        if self.pauses.is_empty() {
            return None;
        }
        self.pauses.get(&name.base())
    }

    pub fn is_paused(&self, name: &TopicName, subscription: &SubscriptionName) -> bool {
        self.pause(name).is_some_and(|pause| pause.covers(subscription))
    }

    /// Pauses all schedules and webhooks in the copy of a broker, whose original still runs them.
    pub fn pause_schedules_and_webhooks(&mut self, now: WallMs) {
        let mut pauses: BTreeMap<TopicName, Pause> = BTreeMap::new();
        for (name, topic) in self.topics() {
            let stored = || self.pause(name).cloned().unwrap_or_default();
            let pause = pauses.entry(name.base()).or_insert_with(stored);
            pause.add_webhooks(topic, now);
            pause.schedules |= !topic.overrides.schedules.is_empty();
        }
        for (base, pause) in pauses {
            self.set_pause(&base, pause);
        }
    }

    /// Replaces the pauses of the topic `base`.
    pub(crate) fn set_pause(&mut self, base: &TopicName, pause: Pause) {
        if pause == Pause::default() {
            self.pauses.remove_mut(base);
        } else {
            self.pauses.insert_mut(base.clone(), pause);
        }
        // Mark the partitions as changed, so that their owners resolve their settings again.
        for partition in self.partitions(base) {
            self.topic_mut(&partition);
        }
    }

    /// Forgets the pauses of what no longer exists. Call it after deleting the topic or partition
    /// `name`, or one of its subscriptions.
    pub(crate) fn prune_pause(&mut self, name: &TopicName) {
        let Some(mut pause) = self.pause(name).cloned() else { return };
        let base = name.base();
        if self.partitions(&base).is_empty() {
            pause.since = None;
            pause.schedules = false;
        }
        pause.subscriptions.retain(|subscription, _| self.has_subscription(&base, subscription));
        self.set_pause(&base, pause);
    }

    /// Returns whether any partition of the topic `base` has the subscription.
    pub(crate) fn has_subscription(
        &self,
        base: &TopicName,
        subscription: &SubscriptionName,
    ) -> bool {
        let partitions = self.partitions(base);
        let mut topics = partitions.iter().filter_map(|name| self.topic(name));
        topics.any(|topic| topic.subscriptions.contains_key(subscription))
    }
}
