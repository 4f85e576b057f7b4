//! Computes what a change would add to the catalog, so that a broker can limit each namespace
//! before it proposes the change.

use super::{
    AddPartitions, AttachConsumer, CancelTree, Change, ConfigureTopic, CreateTopic, UpdateQueue,
};
use crate::footprint::{SUBSCRIPTION_BYTES, consumer_bytes, namespace_of_subject, schema_bytes};
use crate::{Catalog, Footprint, SYSTEM_NAMESPACE, Topic};
use danube_core::WallMs;
use danube_core::name::{NamespaceName, SubscriptionName, TopicName};
use std::collections::BTreeSet;

/// What a change adds to one namespace's usage of the catalog.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Growth {
    pub namespace: NamespaceName,
    pub added: Footprint,
}

impl Catalog {
    /// Returns what `change` would add to a tenant's namespace `now`, apart from a
    /// [dead-letter topic](Self::dead_letter_growth). Returns `None` for what only brokers and the
    /// cluster's administrators can add: system topics, subjects without a namespace, and
    /// manifests.
    pub fn growth(&self, change: &Change, now: WallMs) -> Option<Growth> {
        let growth = match change {
            Change::CreateTopic(create) if self.partitions(&create.name).is_empty() => {
                self.growth_of_topic(create)
            }
            Change::BranchTopic(branch) => {
                let mut growth = of_topics(&branch.target, self.partitions(&branch.source).len());
                let copied = self
                    .first_partition(&branch.source)
                    .map_or(0, |first| first.overrides.bytes_of(|group, _| group != "schedules"));
                growth.added.state_bytes = growth.added.topics * copied;
                growth
            }
            Change::ConfigureTopic(configure) => self.growth_of_overrides(configure),
            Change::AddPartitions(add) => self.growth_of_partitions(add),
            Change::CancelTree(cancel) => self.growth_of_cancellation(cancel, now),
            Change::AttachConsumer(attach) => self.growth_of_consumer(attach)?,
            Change::CreateSubscription(create) => {
                self.growth_of_subscription(&create.topic, &create.subscription)
            }
            Change::SetWebhook(set) if set.set.is_some() => {
                self.growth_of_subscription(&set.topic, &set.subscription)
            }
            Change::UpdateQueue(UpdateQueue::Subscribe { topic, subscription, .. }) => {
                self.growth_of_subscription(self.topic_by_id(*topic)?.0, subscription)
            }
            Change::RegisterSchema(new) => Growth {
                namespace: namespace_of_subject(&new.subject)?,
                added: Footprint {
                    subjects: self.subject(new.subject.as_str()).is_none().into(),
                    schema_bytes: schema_bytes(&new.definition, &new.description, &new.tags),
                    ..Footprint::default()
                },
            },
            _ => return None,
        };
        (growth.namespace.as_str() != SYSTEM_NAMESPACE).then_some(growth)
    }

    /// Returns the catalog usage of a dead-letter topic that `change` would create. That topic can
    /// be in another namespace than its source.
    pub fn dead_letter_growth(&self, change: &Change) -> Option<Growth> {
        let target = match change {
            Change::CreateTopic(create) if self.partitions(&create.name).is_empty() => {
                let origin = create.origin(self);
                let by_intent = || origin.settings?.dead_letter_topic(&create.name);
                origin.overrides.dead_letter_topic.or_else(by_intent)
            }
            Change::BranchTopic(branch) => {
                self.first_partition(&branch.source)?.dead_letter_topic(&branch.target)
            }
            Change::ConfigureTopic(configure) => configure.set.dead_letter_topic.clone(),
            Change::SetIntent(set) => {
                let named = self.first_partition(&set.topic)?.overrides.dead_letter_topic.clone();
                named.or_else(|| set.intent.expand(&set.topic).dead_letter_topic(&set.topic))
            }
            _ => None,
        }?;
        self.topic(&target).is_none().then(|| of_topics(&target, 1))
    }

    /// Returns whether `change` would add a subscription to a partition that already has one.
    pub fn adds_further_subscription(&self, change: &Change) -> bool {
        let by_id = |id| self.topic_by_id(id).map(|(_, topic)| topic).into_iter().collect();
        let by_name =
            |base| self.partitions(base).iter().filter_map(|name| self.topic(name)).collect();
        let (topics, name): (Vec<&Topic>, _) = match change {
            Change::AttachConsumer(attach) => (by_id(attach.topic), &attach.subscription),
            Change::CreateSubscription(create) => (by_name(&create.topic), &create.subscription),
            Change::SetWebhook(set) if set.set.is_some() => {
                (by_name(&set.topic), &set.subscription)
            }
            Change::UpdateQueue(UpdateQueue::Subscribe { topic, subscription, .. }) => {
                (by_id(*topic), subscription)
            }
            _ => return false,
        };
        topics
            .iter()
            .any(|topic| !topic.subscriptions.is_empty() && !topic.subscriptions.contains_key(name))
    }

    /// Returns the catalog usage that a new topic adds. A partition that a producer creates also
    /// gets the webhook subscriptions of the first partition.
    fn growth_of_topic(&self, create: &CreateTopic) -> Growth {
        let mut growth = of_topics(&create.name, create.partitions.unwrap_or(1) as usize);
        growth.added.state_bytes = growth.added.topics * create.origin(self).overrides.bytes();
        if let Some((base, _)) = create.name.partition()
            && let Some(first) = self.first_partition(&base)
        {
            let webhooks = first.subscriptions.values().filter(|record| record.webhook.is_some());
            growth.added.subscription_bytes = webhooks.count() as u64 * SUBSCRIPTION_BYTES;
        }
        growth
    }

    /// Returns the catalog usage that new topic settings add. Replaced and cleared settings are
    /// deducted, so a change that frees memory adds nothing.
    fn growth_of_overrides(&self, configure: &ConfigureTopic) -> Growth {
        let ConfigureTopic { topic: base, set, clear } = configure;
        let cleared = clear.iter().filter_map(|name| name.split_once('.'));
        let mut removed: BTreeSet<(&str, &str)> = cleared.collect();
        removed.extend(set.labels.keys().map(|name| ("labels", name.as_str())));
        removed.extend(set.queue.keys().map(|name| ("queue", name.as_str())));
        removed.extend(set.schedules.keys().map(|name| ("schedules", name.as_str())));
        let set_bytes = set.bytes();
        let mut added = Footprint::default();
        for partition in self.partitions(base) {
            let Some(topic) = self.topic(&partition) else { continue };
            let freed = topic.overrides.bytes_of(|group, name| removed.contains(&(group, name)));
            added.state_bytes += set_bytes.saturating_sub(freed);
        }
        Growth { namespace: base.namespace(), added }
    }

    /// Returns the catalog usage that a subscription adds: it counts once for each partition that
    /// lacks it.
    fn growth_of_subscription(&self, base: &TopicName, name: &SubscriptionName) -> Growth {
        let partitions = self.partitions(base);
        let topics = partitions.iter().filter_map(|partition| self.topic(partition));
        let missing = topics.filter(|topic| !topic.subscriptions.contains_key(name)).count();
        of_subscriptions(base, missing as u64 * SUBSCRIPTION_BYTES)
    }

    /// Returns the catalog usage that an attaching consumer adds. The record that it replaces is
    /// deducted, so a known consumer can always reconnect.
    fn growth_of_consumer(&self, attach: &AttachConsumer) -> Option<Growth> {
        let (name, topic) = self.topic_by_id(attach.topic)?;
        let consumer = consumer_bytes(&attach.key_filters);
        let bytes = match topic.subscriptions.get(&attach.subscription) {
            Some(subscription) => consumer.saturating_sub(attach.replaced_bytes(subscription)),
            None => SUBSCRIPTION_BYTES + consumer,
        };
        Some(of_subscriptions(name, bytes))
    }

    /// Returns the catalog usage that new partitions add. Each gets the tombstones, overrides and
    /// subscriptions of the first partition, without consumers.
    fn growth_of_partitions(&self, add: &AddPartitions) -> Growth {
        let existing = self.partitions(&add.topic);
        let count = (add.partitions as usize).saturating_sub(existing.len());
        let first = existing.first().and_then(|name| self.topic(name));
        let mut growth = of_topics(&add.topic, count);
        growth.added.cancellation_bytes =
            growth.added.topics * first.map_or(0, |topic| topic.cancelled.bytes());
        growth.added.state_bytes =
            growth.added.topics * first.map_or(0, |topic| topic.overrides.bytes());
        let subscriptions = first.map_or(0, |topic| topic.subscriptions.size() as u64);
        growth.added.subscription_bytes = growth.added.topics * subscriptions * SUBSCRIPTION_BYTES;
        growth
    }

    /// Returns the catalog usage that a cancellation adds. The old tombstones that it evicts are
    /// deducted, because only a new cancellation ever frees them.
    fn growth_of_cancellation(&self, cancel: &CancelTree, now: WallMs) -> Growth {
        let mut added = Footprint::default();
        for name in self.partitions(&cancel.topic) {
            let Some(topic) = self.topic(&name) else { continue };
            let after = cancel.tombstones_after(&name, topic, now).bytes();
            added.cancellation_bytes += after.saturating_sub(topic.cancelled.bytes());
        }
        Growth { namespace: cancel.topic.namespace(), added }
    }
}

fn of_subscriptions(topic: &TopicName, subscription_bytes: u64) -> Growth {
    let added = Footprint { subscription_bytes, ..Footprint::default() };
    Growth { namespace: topic.namespace(), added }
}

/// Returns the catalog usage that `count` topics add. A count above the limit on partitions adds
/// nothing, so that the change itself refuses it as invalid.
fn of_topics(name: &TopicName, count: usize) -> Growth {
    let is_valid = count <= super::create_topic::PARTITIONS_MAX as usize;
    let topics = if is_valid { count as u64 } else { 0 };
    Growth { namespace: name.namespace(), added: Footprint { topics, ..Footprint::default() } }
}
