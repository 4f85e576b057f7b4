//! Decides what a topic is for, and what follows from that for patterns and producers.
//!
//! Invariant: a topic's role is computed from the catalog, and never affects how a catalog change
//! is applied. Brokers of different versions therefore reach the same state, and using a topic for
//! dead letters does not change its placement.

use crate::dead_letter_sources::named_targets;
use crate::{Catalog, Companion, Topic, is_audit_topic, is_companion_topic};
use danube_core::fault::{Fault, FaultKind};
use danube_core::intent::{Intent, PoisonPolicy};
use danube_core::name::TopicName;
use danube_core::pattern::TopicPattern;

/// What a topic or partition is for. See [`Catalog::topic_role`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TopicRole {
    /// An ordinary queue or stream.
    Queue,
    /// Holds copies of the messages that have failed on other topics.
    DeadLetters,
    /// Holds the history, steps or output of a queue's tasks. Only brokers write to it.
    Companion,
    /// A broker's audit log. Only that broker writes to it.
    Audit,
}

impl Catalog {
    /// Returns the role of the topic or partition `name`, which need not exist yet.
    ///
    /// A topic holds dead letters if its name ends in `-dlq`, if the broker created it for dead
    /// letters, or if a topic or template of its own namespace names it as its dead-letter topic.
    /// Naming a topic requires only `Produce` on it, so another namespace cannot change its role.
    pub fn topic_role(&self, name: &TopicName) -> TopicRole {
        if is_audit_topic(name) {
            return TopicRole::Audit;
        }
        let topic = self.topic(name);
        // Earlier versions let users create dead-letter topics in the system namespace. Those have
        // settings, which a queue's internal companion topic never has.
        if is_companion_topic(name) && topic.is_none_or(|topic| topic.settings.is_none()) {
            return TopicRole::Companion;
        }
        if name.is_dead_letter()
            || topic.is_some_and(|topic| was_created_for_dead_letters(name, topic))
            || self.has_source_in_namespace(name, None)
        {
            TopicRole::DeadLetters
        } else {
            TopicRole::Queue
        }
    }

    /// Returns whether the consumers of `pattern` receive the topic or partition `name`.
    ///
    /// A pattern skips a custom-named dead-letter topic if it also matches a topic that sends dead
    /// letters there, so that workers do not receive their own failed messages. Other patterns
    /// still select it: using a queue for dead letters must not hide it from unrelated workers.
    pub fn pattern_selects(&self, pattern: &TopicPattern, name: &TopicName) -> bool {
        if !pattern.matches(&name.base()) || name.is_dead_letter() {
            return false;
        }
        match self.topic_role(name) {
            TopicRole::Queue | TopicRole::Audit => true,
            TopicRole::Companion => false,
            TopicRole::DeadLetters => !self.may_hold_dead_letters_of(pattern, name),
        }
    }

    /// Checks that clients may publish to the topic `name`. Brokers write the internal companion
    /// topics of queues, and audit logs, without this check.
    ///
    /// # Errors
    /// `Precondition` for a companion, and `Denied` for an audit log.
    pub fn check_publishable(&self, name: &TopicName) -> Result<(), Fault> {
        // This check runs for every publish, so accept names outside the system namespace without a
        // lookup.
        if !name.is_in(crate::SYSTEM_NAMESPACE) {
            return Ok(());
        }
        match self.topic_role(name) {
            TopicRole::Queue | TopicRole::DeadLetters => Ok(()),
            TopicRole::Companion => {
                let kind = Companion::of(name).map_or(Companion::History, |(kind, _)| kind);
                Err(Fault::precondition(format!(
                    "`{name}` is the {kind} of a queue: only brokers write to it; publish to the \
                     queue instead"
                )))
            }
            TopicRole::Audit => Err(Fault::new(
                FaultKind::Denied,
                format!("`{name}` is an audit log: only brokers write to it"),
            )),
        }
    }

    /// Returns whether the dead-letter topic `target` may hold messages of topics that match
    /// `pattern`.
    fn may_hold_dead_letters_of(&self, pattern: &TopicPattern, target: &TopicName) -> bool {
        if !self.topic(target).is_some_and(|topic| was_created_for_dead_letters(target, topic)) {
            return self.has_source_in_namespace(target, Some(pattern));
        }
        let sources = &self.dead_letter_sources;
        // Once all source topics of a dead-letter topic are gone, the origin of its messages is
        // unknown.
        !sources.contains(target)
            || sources.topics(target, fixed_prefix(pattern)).any(|of| pattern.matches(&of.base()))
            || sources.templates(target).any(|template| overlaps(template, pattern))
    }

    /// Returns whether a topic or template in the same namespace sends its dead letters to
    /// `target`. If `pattern` is given, only topics and templates that match it count.
    fn has_source_in_namespace(&self, target: &TopicName, pattern: Option<&TopicPattern>) -> bool {
        let sources = &self.dead_letter_sources;
        if !sources.contains(target) {
            return false;
        }
        let topic = self.topic(target);
        // Neither a partitioned topic nor one that stores nothing can receive dead letters.
        let can_receive = match topic {
            Some(topic) => !topic.is_stateless(),
            None => self.partitions(target).is_empty(),
        };
        if !can_receive {
            return false;
        }
        let namespace = target.namespace();
        let namespace_prefix = format!("/{namespace}/");
        let prefix = pattern
            .map(fixed_prefix)
            .filter(|prefix| prefix.starts_with(&namespace_prefix))
            .unwrap_or(&namespace_prefix);
        // A queue stays a queue if its own dead-letter topic sends failed messages back to it.
        let is_own_target = |source: &TopicName| {
            topic.is_some_and(|topic| {
                topic.dead_letter_topic(target).as_ref() == Some(source)
                    || named_targets(topic).any(|own| own == source)
            })
        };
        let has_topic = sources.topics(target, prefix).any(|source| {
            pattern.is_none_or(|pattern| pattern.matches(&source.base())) && !is_own_target(source)
        });
        // A template without a namespace is the cluster administrator's, and covers all namespaces.
        has_topic
            || sources.templates(target).any(|template| {
                template.namespace().is_none_or(|own| own == namespace)
                    && pattern.is_none_or(|pattern| overlaps(template, pattern))
            })
    }
}

/// Returns whether the broker created `topic` automatically as a dead-letter topic. Among
/// custom-named topics, only those combine the event stream intent with the `Block` poison policy.
/// Setting an intent later replaces both, and the result is then false.
fn was_created_for_dead_letters(name: &TopicName, topic: &Topic) -> bool {
    let has_settings = topic.settings.as_ref().is_some_and(|settings| {
        settings.intent == Intent::EventStream && settings.poison_policy == PoisonPolicy::Block
    });
    // Exclude branches and partitions, which can have dead-letter settings for other reasons. A
    // branch copies its source's settings, and a partition gets them if its topic's name ends in
    // `-dlq`.
    has_settings && topic.branch_of.is_none() && name.partition().is_none()
}

/// Returns the text that every name that matches `pattern` begins with.
fn fixed_prefix(pattern: &TopicPattern) -> &str {
    let text = pattern.as_str();
    // `/a/b/**` also matches `/a/b`.
    text.split_once('*').map_or(text, |(fixed, _)| fixed.trim_end_matches('/'))
}

/// Returns whether some name matches both patterns.
pub(crate) fn overlaps(one: &TopicPattern, other: &TopicPattern) -> bool {
    let mut ones = one.as_str().split('/');
    let mut others = other.as_str().split('/');
    loop {
        match (ones.next(), others.next()) {
            (Some("**"), _) | (_, Some("**")) | (None, None) => return true,
            (Some(a), Some(b)) if a == b || a == "*" || b == "*" => {}
            _ => return false,
        }
    }
}
