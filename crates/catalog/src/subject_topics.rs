//! Finds the topics that a change to a schema subject affects.

use crate::{Catalog, Topic};
use danube_core::name::TopicName;
use std::collections::BTreeSet;

/// Maximum number of topics that are listed for a subject.
const TOPICS_MAX: usize = 100;

impl Catalog {
    /// Returns the first visible topics whose producers encode with `subject`. A partitioned topic
    /// is listed once.
    pub fn topics_writing(
        &self,
        subject: &str,
        is_visible: impl Fn(&TopicName) -> bool,
    ) -> Vec<String> {
        base_names(self.topics_of_subject(subject).filter(|name| is_visible(name)).cloned())
    }

    /// Returns the first visible topics that may store messages of `subject`: those that use it or
    /// have used it, and their dead-letter topics. A topic that is not visible has no effect on the
    /// result.
    pub fn topics_storing(
        &self,
        subject: &str,
        is_visible: impl Fn(&TopicName) -> bool,
    ) -> Vec<String> {
        let mut found = Vec::new();
        for (name, topic) in self.topics() {
            if !has_used(topic, subject) || !is_visible(name) {
                continue;
            }
            found.push(name.clone());
            let policies = topic.subscriptions.values().filter_map(|s| s.failure_policy.as_ref());
            let targets = policies.filter_map(|policy| policy.dead_letter_topic.clone());
            let targets = targets.chain(topic.dead_letter_topic(&name.base()));
            found.extend(targets.filter(|name| self.topic(name).is_some() && is_visible(name)));
        }
        base_names(found.into_iter())
    }
}

fn has_used(topic: &Topic, subject: &str) -> bool {
    let earlier = topic.schema.history.iter().map(|change| &change.from.subject);
    earlier.chain([&topic.schema_subject]).any(|used| used.as_deref() == Some(subject))
}

fn base_names(names: impl Iterator<Item = TopicName>) -> Vec<String> {
    let bases: BTreeSet<TopicName> = names.map(|name| name.base()).collect();
    bases.iter().take(TOPICS_MAX).map(TopicName::to_string).collect()
}
