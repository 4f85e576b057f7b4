//! Keeps a topic's own dead-letter topic (`<topic>-dlq`) as durable as the topic. From
//! [`SPREAD_LEVEL`] on, a partition's dead letters may be in another broker's log, where only the
//! dead-letter topic's persistence level protects them. A level that was set on it explicitly is
//! kept. From format level 23 on, `persistence.rs` applies this rule.

use crate::placement::SPREAD_LEVEL;
use crate::{Catalog, Topic};

use danube_core::intent::Persistence;
use danube_core::name::TopicName;
use std::collections::BTreeSet;

impl Catalog {
    /// Updates the dead-letter topics of all topics that are new, or have another persistence
    /// level, since the catalog `before`.
    pub(crate) fn align_dead_letter_persistence(&mut self, before: &Catalog) {
        if self.level < SPREAD_LEVEL || self.has_safe_defaults() {
            return;
        }
        let is_upgrade = before.level < SPREAD_LEVEL;
        let candidates: Vec<_> = if is_upgrade {
            self.topics().collect()
        } else {
            let touched = self.topics.changed_since(&before.topics);
            touched.into_iter().filter_map(|id| self.topic_by_id(id)).collect()
        };
        let changed = candidates.into_iter().filter(|(name, topic)| {
            let previous = before.topic_by_id(topic.id).map(|(_, topic)| topic.persistence());
            let is_configured_directly = previous.is_some()
                && name.source_of_dead_letters().is_some()
                && topic.overrides.persistence.is_some();
            is_upgrade || (previous != Some(topic.persistence()) && !is_configured_directly)
        });
        let sources: BTreeSet<_> = changed.map(|(name, _)| name.placement_group()).collect();
        sources.iter().for_each(|source| self.align_dead_letter_topic_of(source));
    }

    fn align_dead_letter_topic_of(&mut self, source: &TopicName) {
        let (Ok(name), Some(level)) = (source.dead_letter(), self.highest_persistence(source))
        else {
            return;
        };
        // A topic that merely has the matching name is never made less durable.
        let is_default_target = self.is_default_dead_letter_topic(source, &name);
        let must_change = self.topic(&name).is_some_and(|topic| {
            let follows_down = is_default_target && topic.overrides.persistence.is_none();
            let current = topic.persistence();
            // A topic without an intent has no other place for its level than the override.
            let follows_up = topic.overrides.persistence.is_none() || topic.settings.is_none();
            !topic.is_stateless()
                && ((current < level && follows_up) || (current > level && follows_down))
        });
        if must_change && let Some(topic) = self.topic_mut(&name) {
            match topic.settings {
                Some(_) => topic.set_persistence(level),
                None => topic.overrides.persistence = Some(level),
            }
        }
    }

    /// Returns whether a partition of `source` sends its dead letters to `name` by default.
    pub(crate) fn is_default_dead_letter_topic(
        &self,
        source: &TopicName,
        name: &TopicName,
    ) -> bool {
        self.partitions(source).iter().any(|partition| {
            let target = self.topic(partition).and_then(|topic| topic.dead_letter_topic(source));
            target.as_ref() == Some(name)
        })
    }

    /// Returns the highest persistence level among the partitions of `name` that store messages.
    pub(crate) fn highest_persistence(&self, name: &TopicName) -> Option<Persistence> {
        let partitions = self.partitions(name);
        let topics = partitions.iter().filter_map(|partition| self.topic(partition));
        topics.filter(|topic| !topic.is_stateless()).map(Topic::persistence).max()
    }
}
