//! An index from each dead-letter topic with a custom name to the topics and templates that name
//! it. It is derived from the catalog and never stored. Names that end in `-dlq` are left out,
//! because their role needs no lookup.

use crate::index::Index;
use crate::topic_table::TopicTable;
use crate::{Catalog, Map, Template, Topic};
use danube_core::ids::TopicId;
use danube_core::name::TopicName;
use danube_core::pattern::TopicPattern;
use std::collections::BTreeSet;

#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct DeadLetterSources {
    /// For each dead-letter topic, its source topics and partitions, keyed by their names as text
    /// to allow a prefix search.
    topics: Index<TopicName, String, TopicName>,
    templates: Index<TopicName, TopicPattern>,
}

impl DeadLetterSources {
    pub(crate) fn build(
        topics: &TopicTable,
        templates: &Map<TopicPattern, Template>,
    ) -> DeadLetterSources {
        let mut sources = DeadLetterSources::default();
        for (name, topic) in topics.iter() {
            sources.add_topic(name, topic);
        }
        sources.set_templates(templates);
        sources
    }

    fn add_topic(&mut self, name: &TopicName, topic: &Topic) {
        for target in custom_targets(topic) {
            self.topics.insert(target.clone(), name.to_string(), name.clone());
        }
    }

    fn remove_topic(&mut self, name: &TopicName, topic: &Topic) {
        for target in custom_targets(topic) {
            self.topics.remove(target, &name.to_string());
        }
    }

    fn set_templates(&mut self, templates: &Map<TopicPattern, Template>) {
        self.templates = Index::default();
        for (pattern, template) in templates.iter() {
            if let Some(target) = &template.overrides.dead_letter_topic
                && !target.is_dead_letter()
            {
                self.templates.insert(target.clone(), pattern.clone(), ());
            }
        }
    }

    /// Returns the topics and partitions that have `target` as their dead-letter topic and whose
    /// names begin with `prefix`.
    pub(crate) fn topics<'a>(
        &'a self,
        target: &'a TopicName,
        prefix: &'a str,
    ) -> impl Iterator<Item = &'a TopicName> {
        let entries = self.topics.group(target).into_iter();
        entries
            .flat_map(move |sources| sources.range(prefix.to_owned()..))
            .take_while(move |(text, _)| text.starts_with(prefix))
            .map(|(_, source)| source)
    }

    /// Returns the patterns of the templates that name `target`.
    pub(crate) fn templates<'a>(
        &'a self,
        target: &'a TopicName,
    ) -> impl Iterator<Item = &'a TopicPattern> {
        self.templates.entries(target).map(|(pattern, ())| pattern)
    }

    /// Returns whether any topic or template has `target` as its dead-letter topic.
    pub(crate) fn contains(&self, target: &TopicName) -> bool {
        self.topics.group(target).is_some() || self.templates.group(target).is_some()
    }
}

/// Returns the dead-letter topics that `topic` names in its overrides, its subscriptions' failure
/// policies and its pending policies. That includes policies that no longer dead-letter, because
/// their topic may still hold earlier dead letters.
pub(crate) fn named_targets(topic: &Topic) -> impl Iterator<Item = &TopicName> {
    let policies = topic.subscriptions.values().filter_map(|record| record.failure_policy.as_ref());
    policies
        .chain(topic.pending_policies.values())
        .filter_map(|policy| policy.dead_letter_topic.as_ref())
        .chain(&topic.overrides.dead_letter_topic)
}

fn custom_targets(topic: &Topic) -> BTreeSet<&TopicName> {
    named_targets(topic).filter(|target| !target.is_dead_letter()).collect()
}

impl Catalog {
    /// Returns the other topics that may have dead letters of `topic`, some more than once.
    pub fn dead_letter_targets<'a>(
        &'a self,
        name: &TopicName,
        topic: &'a Topic,
    ) -> impl Iterator<Item = &'a Topic> {
        let own = name.base().dead_letter().ok().and_then(|own| self.topic(&own));
        let named = named_targets(topic).filter_map(|target| self.topic(target));
        named.chain(own).filter(|target| target.id != topic.id)
    }

    /// Returns the topics whose default retention differs from that in `before`, because of the
    /// format level or of the topics that send dead letters to them.
    pub(crate) fn retained_differently_since(&self, before: &Catalog) -> Vec<TopicId> {
        let mut candidates = BTreeSet::new();
        if self.has_safe_defaults() != before.has_safe_defaults() {
            candidates.extend(self.topics().map(|(name, _)| name));
        }
        for id in self.topics.changed_since(&before.topics) {
            for (_, topic) in before.topic_by_id(id).into_iter().chain(self.topic_by_id(id)) {
                candidates.extend(custom_targets(topic));
            }
        }
        let changed = |name: &TopicName| {
            let topic = self.topic(name)?;
            let earlier = before.default_retention(name, before.topic(name)?);
            (self.default_retention(name, topic) != earlier).then_some(topic.id)
        };
        candidates.into_iter().filter_map(changed).collect()
    }

    /// Returns the topics that wildcard patterns must be matched against again: those that have
    /// changed since `before`, and their dead-letter topics. Returns `None` if any topic may be
    /// affected.
    pub fn reselected_since(&self, before: &Catalog) -> Option<BTreeSet<TopicId>> {
        if !self.templates.ptr_eq(&before.templates) {
            return None;
        }
        let mut ids = BTreeSet::new();
        for id in self.topics.changed_since(&before.topics) {
            ids.insert(id);
            for (_, topic) in before.topic_by_id(id).into_iter().chain(self.topic_by_id(id)) {
                ids.extend(named_targets(topic).filter_map(|target| self.topics.id_of(target)));
            }
        }
        Some(ids)
    }

    /// Updates the index for the topics and templates that have changed since `before`.
    pub(crate) fn index_dead_letter_sources(&mut self, before: &Catalog) {
        let mut sources = before.dead_letter_sources.clone();
        // Topics are visited in ID order, so a deleted topic leaves the index before a new one of
        // the same name enters it.
        for id in self.topics.changed_since(&before.topics) {
            if let Some((name, topic)) = before.topic_by_id(id) {
                sources.remove_topic(name, topic);
            }
            if let Some((name, topic)) = self.topic_by_id(id) {
                sources.add_topic(name, topic);
            }
        }
        if !self.templates.ptr_eq(&before.templates) {
            sources.set_templates(&self.templates);
        }
        self.dead_letter_sources = sources;
    }
}
