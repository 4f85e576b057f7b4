//! Tracks how long topics created from a template have been unused, for automatic deletion.
//!
//! A topic is due once its template's idle timeout has elapsed since its last use, never earlier.
//! The caller decides what counts as use, and checks whether a due topic still has data to keep.

use crate::ids::Tick;
use crate::name::TopicName;
use crate::pattern::TopicPattern;
use std::collections::{BTreeMap, BTreeSet};

/// Tracks unused topics, grouped by the template that created them.
#[derive(Debug, Default)]
pub struct IdleTopics(BTreeMap<TopicPattern, TemplateTopics>);

/// The idle timeout and the unused topics of one template.
#[derive(Debug)]
struct TemplateTopics {
    /// Idle time after which a topic is due for deletion, in milliseconds.
    timeout_ms: u64,
    /// When each topic was last used, keyed by its name without the partition suffix.
    idle_since: BTreeMap<TopicName, Tick>,
    /// The entries of `idle_since`, oldest first.
    by_age: BTreeSet<(Tick, TopicName)>,
}

impl TemplateTopics {
    fn set(&mut self, name: TopicName, since: Tick) {
        if let Some(earlier) = self.idle_since.insert(name.clone(), since) {
            self.by_age.remove(&(earlier, name.clone()));
        }
        self.by_age.insert((since, name));
    }

    fn pop_due(&mut self, now: Tick) -> Option<TopicName> {
        self.by_age.first().filter(|(since, _)| since.after_ms(self.timeout_ms) <= now)?;
        let (_, name) = self.by_age.pop_first()?;
        self.idle_since.remove(&name);
        Some(name)
    }
}

impl IdleTopics {
    /// Sets the idle timeout of each topic template, in milliseconds. Topics of templates that are
    /// not listed are no longer tracked.
    ///
    /// Returns the templates that were not tracked before. The caller must report their existing
    /// topics with [`mark_idle`](Self::mark_idle).
    pub fn set_timeouts(
        &mut self,
        timeouts: BTreeMap<TopicPattern, u64>,
    ) -> BTreeSet<TopicPattern> {
        self.0.retain(|pattern, _| timeouts.contains_key(pattern));
        let mut new = BTreeSet::new();
        for (pattern, timeout_ms) in timeouts {
            let topics = self.0.entry(pattern).or_insert_with_key(|pattern| {
                new.insert(pattern.clone());
                TemplateTopics { timeout_ms, idle_since: BTreeMap::new(), by_age: BTreeSet::new() }
            });
            topics.timeout_ms = timeout_ms;
        }
        new
    }

    /// Records that `topic`, created from `template`, has been unused since `now`.
    pub fn mark_idle(&mut self, now: Tick, template: &TopicPattern, topic: &TopicName) {
        if let Some(topics) = self.0.get_mut(template) {
            topics.set(topic.base(), now);
        }
    }

    /// Makes a topic that [was due](Self::take_due) due again at `due`, unless it has been used
    /// since.
    pub fn postpone(&mut self, template: &TopicPattern, topic: &TopicName, due: Tick) {
        if let Some(topics) = self.0.get_mut(template)
            && !topics.idle_since.contains_key(&topic.base())
        {
            topics.set(topic.base(), Tick(due.0.saturating_sub(topics.timeout_ms)));
        }
    }

    /// Returns the time until `topic` is due, or 0 if it is due or not tracked.
    pub fn remaining_ms(&self, now: Tick, template: &TopicPattern, topic: &TopicName) -> u64 {
        let due = |topics: &TemplateTopics| {
            Some(topics.idle_since.get(&topic.base())?.after_ms(topics.timeout_ms))
        };
        self.0.get(template).and_then(due).map_or(0, |due| due.0.saturating_sub(now.0))
    }

    /// Removes and returns up to `limit` topics whose idle timeout has elapsed. A returned topic
    /// that the caller keeps is not tracked until it is [marked idle](IdleTopics::mark_idle) again.
    pub fn take_due(&mut self, now: Tick, limit: usize) -> Vec<TopicName> {
        let mut due = Vec::new();
        for topics in self.0.values_mut() {
            let capacity = limit - due.len();
            due.extend(std::iter::from_fn(|| topics.pop_due(now)).take(capacity));
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(name: &str) -> TopicName {
        TopicName::parse(name).expect("well formed")
    }

    fn pattern(text: &str) -> TopicPattern {
        TopicPattern::parse(text).expect("well formed")
    }

    #[test]
    fn a_topic_is_due_once_its_idle_timeout_has_elapsed() {
        let all = pattern("/a/**");
        let other = pattern("/b/**");
        let mut idle = IdleTopics::default();
        let timeouts = BTreeMap::from([(all.clone(), 100)]);
        assert_eq!(idle.set_timeouts(timeouts.clone()), BTreeSet::from([all.clone()]));
        assert!(idle.set_timeouts(timeouts).is_empty(), "the template is already tracked");
        idle.mark_idle(Tick(0), &all, &topic("/a/x-part-0"));
        idle.mark_idle(Tick(10), &all, &topic("/a/y"));
        idle.mark_idle(Tick(10), &other, &topic("/b/z"));
        // Using another partition of the topic resets its idle time.
        idle.mark_idle(Tick(50), &all, &topic("/a/x-part-1"));
        assert!(idle.take_due(Tick(109), 9).is_empty());
        assert_eq!(idle.take_due(Tick(110), 9), [topic("/a/y")]);
        assert_eq!(idle.take_due(Tick(150), 9), [topic("/a/x")]);
        assert!(idle.take_due(Tick(1_000), 9).is_empty(), "a topic is returned only once");
        assert_eq!(idle.remaining_ms(Tick(1_000), &all, &topic("/a/x")), 0);
        idle.postpone(&all, &topic("/a/x"), Tick(1_030));
        assert_eq!(idle.remaining_ms(Tick(1_000), &all, &topic("/a/x-part-1")), 30);
        assert_eq!(idle.take_due(Tick(1_030), 9), [topic("/a/x")]);
    }

    #[test]
    fn a_templates_timeout_can_be_changed_or_removed() {
        let all = pattern("/a/**");
        let mut idle = IdleTopics::default();
        idle.set_timeouts(BTreeMap::from([(all.clone(), 100)]));
        for name in ["/a/x", "/a/y", "/a/z"] {
            idle.mark_idle(Tick(0), &all, &topic(name));
        }
        idle.set_timeouts(BTreeMap::from([(all.clone(), 10)]));
        assert_eq!(idle.take_due(Tick(10), 2), [topic("/a/x"), topic("/a/y")]);
        idle.set_timeouts(BTreeMap::new());
        assert!(idle.take_due(Tick(1_000), 2).is_empty());
        assert_eq!(idle.set_timeouts(BTreeMap::from([(all.clone(), 10)])), BTreeSet::from([all]));
    }
}
