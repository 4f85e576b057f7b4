//! Records where a pattern's new topics begin, which must outlast the topics that it matches.
//!
//! Invariant: each namespace has its own bounded list, so one tenant cannot evict the records of
//! another.

use crate::{Catalog, Map};
use danube_core::{Delivery, NamespaceName, SubscriptionName, TopicId, TopicName, TopicPattern};
use serde::{Deserialize, Serialize};

/// Maximum number of patterns that one namespace records; the oldest is forgotten first.
pub const PATTERN_RECORDS_MAX: usize = 1_000;
/// The key of the records that belong to no namespace. It is not a valid name of one.
const CLUSTER_KEY: &str = "*";

/// The records of each namespace and of the cluster, oldest first. No list is empty.
pub(crate) type PatternRecords = Map<String, Vec<PatternRecord>>;

/// A pattern that a consumer has subscribed to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PatternRecord {
    pub(crate) pattern: TopicPattern,
    pub(crate) subscription: SubscriptionName,
    /// Topics with this ID or a higher one are new to the pattern.
    pub(crate) first_new_topic: TopicId,
}

impl PatternRecord {
    fn selects(&self, catalog: &Catalog, topic: &TopicName, name: &SubscriptionName) -> bool {
        self.subscription == *name && catalog.pattern_selects(&self.pattern, topic)
    }
}

fn key(namespace: Option<&NamespaceName>) -> &str {
    namespace.map_or(CLUSTER_KEY, NamespaceName::as_str)
}

impl Catalog {
    /// Returns the records of `namespace`, or those of the cluster for `None`.
    pub(crate) fn pattern_records(&self, namespace: Option<&NamespaceName>) -> &[PatternRecord] {
        self.pattern_records.get(key(namespace)).map_or(&[], Vec::as_slice)
    }

    /// Returns whether another record would evict one of `namespace`, or of the cluster for `None`.
    pub fn has_full_pattern_records(&self, namespace: Option<&NamespaceName>) -> bool {
        self.pattern_records(namespace).len() >= PATTERN_RECORDS_MAX
    }

    /// Adds a record, unless there is one for its pattern and subscription.
    pub(crate) fn add_pattern_record(
        &mut self,
        namespace: Option<&NamespaceName>,
        record: PatternRecord,
    ) {
        let earlier = self.pattern_records(namespace);
        let is_same = |other: &PatternRecord| {
            other.subscription == record.subscription && other.pattern == record.pattern
        };
        if earlier.iter().any(is_same) {
            return;
        }
        let evicted = (earlier.len() + 1).saturating_sub(PATTERN_RECORDS_MAX);
        let records = earlier.iter().skip(evicted).cloned().chain([record]).collect();
        self.pattern_records.insert_mut(key(namespace).to_owned(), records);
    }

    /// Returns the lowest first new topic in the records of `subscription` that select `topic`.
    pub(crate) fn recorded_first_new_topic(
        &self,
        topic: &TopicName,
        subscription: &SubscriptionName,
    ) -> Option<TopicId> {
        if self.pattern_records.is_empty() {
            return None;
        }
        let own = self.pattern_records(Some(&topic.namespace()));
        let records = own.iter().chain(self.pattern_records(None));
        let selecting = records.filter(|record| record.selects(self, topic, subscription));
        selecting.map(|record| record.first_new_topic).min()
    }

    /// Removes the records of a `subscription` that is deleted from `topic`. A non-reliable topic
    /// removes none, because its subscriptions end with their consumers.
    pub(crate) fn end_pattern_records(
        &mut self,
        topic: &TopicName,
        subscription: &SubscriptionName,
    ) {
        if self.topic(topic).is_some_and(|found| found.delivery == Delivery::Reliable) {
            for owner in [Some(&topic.namespace()), None] {
                self.remove_pattern_records(owner, |catalog, record| {
                    record.selects(catalog, topic, subscription)
                });
            }
        }
    }

    /// Removes the records of a deleted namespace, and those of the cluster that name it.
    pub(crate) fn forget_pattern_records(&mut self, namespace: &NamespaceName) {
        self.pattern_records.remove_mut(namespace.as_str());
        self.remove_pattern_records(None, |_, record| {
            record.pattern.namespace().as_ref() == Some(namespace)
        });
    }

    fn remove_pattern_records(
        &mut self,
        namespace: Option<&NamespaceName>,
        is_removed: impl Fn(&Catalog, &PatternRecord) -> bool,
    ) {
        let records = self.pattern_records(namespace);
        if !records.iter().any(|record| is_removed(self, record)) {
            return;
        }
        let kept = Vec::from_iter(records.iter().filter(|it| !is_removed(self, it)).cloned());
        if kept.is_empty() {
            self.pattern_records.remove_mut(key(namespace));
        } else {
            self.pattern_records.insert_mut(key(namespace).to_owned(), kept);
        }
    }
}
