//! Finds the live workers that pull from a partition, by its name, its topic's name or a pattern.

use super::{PatternMap, PullConsumer};
use crate::pull_source::PullSource;
use danube_catalog::Catalog;
use danube_catalog::access::Permission;
use danube_catalog::security::{Principal, Target};
use danube_core::{Delivery, SubscriptionName, TopicName};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// The workers of one subscription, by their identity.
type Members = BTreeMap<String, Arc<PullConsumer>>;

/// The workers of one topic or pattern, by principal and then by subscription. One permission check
/// thus covers all workers of a principal.
type Groups = HashMap<Option<Principal>, HashMap<SubscriptionName, Members>>;

/// A snapshot of the live workers that pull, at this broker or another.
#[derive(Debug, Default)]
pub struct PullCoverage {
    topics: HashMap<TopicName, Groups>,
    patterns: PatternMap<Groups>,
}

impl PullCoverage {
    pub(super) fn add(&mut self, consumer: &Arc<PullConsumer>) {
        let groups = match &consumer.source {
            PullSource::Topic(name) => self.topics.entry(name.clone()).or_default(),
            PullSource::Pattern(pattern) => self.patterns.get_or_default(pattern),
        };
        let subscriptions = groups.entry(consumer.principal.clone()).or_default();
        let workers = subscriptions.entry(consumer.subscription.clone()).or_default();
        workers.entry(consumer.identity.clone()).or_insert_with(|| Arc::clone(consumer));
    }

    /// Returns the workers of one subscription of `partition`, each once.
    pub fn workers(
        &self,
        view: &Catalog,
        partition: &TopicName,
        subscription: &SubscriptionName,
    ) -> Vec<&Arc<PullConsumer>> {
        let mut workers = BTreeMap::new();
        self.for_each_group(view, partition, |name, members| {
            if name == subscription {
                workers.extend(members);
            }
        });
        workers.into_values().collect()
    }

    /// Counts the workers of each subscription of `partition` that has any.
    pub fn counts(&self, view: &Catalog, partition: &TopicName) -> HashMap<SubscriptionName, u64> {
        let mut counts = HashMap::new();
        self.for_each_group(view, partition, |name, members| {
            *counts.entry(name.clone()).or_default() += members.len() as u64;
        });
        counts
    }

    fn for_each_group<'a>(
        &'a self,
        view: &Catalog,
        partition: &TopicName,
        mut visit: impl FnMut(&'a SubscriptionName, &'a Members),
    ) {
        if self.topics.is_empty() && self.patterns.is_empty() {
            return;
        }
        if view.topic(partition).is_none_or(|topic| topic.delivery != Delivery::Reliable) {
            return;
        }
        let base = partition.base();
        let names = std::iter::once(partition).chain((base != *partition).then_some(&base));
        for groups in names.filter_map(|name| self.topics.get(name)) {
            groups.values().flatten().for_each(|(name, members)| visit(name, members));
        }
        for (pattern, groups) in self.patterns.matching(&base) {
            if view.pattern_selects(pattern, partition) {
                for (principal, subscriptions) in groups {
                    if may_consume(view, principal.as_ref(), partition) {
                        subscriptions.iter().for_each(|(name, members)| visit(name, members));
                    }
                }
            }
        }
    }
}

/// Returns whether the role bindings of a worker's `principal` let it consume from `topic`. `None`
/// is unrestricted.
pub fn may_consume(view: &Catalog, principal: Option<&Principal>, topic: &TopicName) -> bool {
    principal.is_none_or(|own| view.allows(own, Permission::Consume, Target::Topic(topic)))
}
