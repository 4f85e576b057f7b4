//! Decides which partitions a task listing covers.

use danube_broker_topics::scan;
use danube_broker_topics::topic::{FeatureMark, sessions};
use danube_catalog::{Catalog, Topic, TopicRole, is_audit_topic};
use danube_core::task::TaskId;
use danube_core::{Delivery, Intent, Offset, TopicName, TopicPattern};
use danube_store::TopicLog;

pub(super) enum Scope {
    Task(TaskId),
    Topics(TopicPattern),
    /// All task queues. A listing of a task tree also covers its root task's partition, `root`.
    Queues {
        root: Option<TopicName>,
    },
}

impl Scope {
    /// Returns whether the listing may cover a partition, judging only by the catalog, which every
    /// broker has.
    pub(super) fn may_select(&self, view: &Catalog, name: &TopicName, topic: &Topic) -> bool {
        let is_named = match self {
            Scope::Task(id) => id.topic == *name,
            Scope::Topics(pattern) => pattern.matches(name) || pattern.matches(&name.base()),
            Scope::Queues { root } => {
                root.as_ref() == Some(name)
                    || !(view.topic_role(name) == TopicRole::DeadLetters || is_audit_topic(name))
            }
        };
        is_named
            && topic.delivery == Delivery::Reliable
            && view.topic_role(name) != TopicRole::Companion
    }

    /// Returns whether the listing covers a partition that has passed
    /// [`may_select`](Self::may_select). This needs the partition's log, which only its owner has.
    pub(super) fn selects(
        &self,
        view: &Catalog,
        name: &TopicName,
        topic: &Topic,
        log: &TopicLog,
    ) -> bool {
        match self {
            Scope::Task(id) => id.offset < scan::issued_end(log),
            Scope::Topics(_) => true,
            Scope::Queues { root } => {
                root.as_ref() == Some(name) || is_queue(view.topic_role(name), topic, log)
            }
        }
    }
}

/// Checks whether a topic is a task queue that has had a task. Decides which topics are listed when
/// the request names none.
pub(super) fn is_queue(role: TopicRole, topic: &Topic, log: &TopicLog) -> bool {
    let is_declared =
        topic.settings.as_ref().is_some_and(|entry| entry.intent == Intent::TaskQueue)
            || !topic.overrides.queue.is_empty();
    log.end() > Offset(0)
        && role != TopicRole::DeadLetters
        && (is_declared
            || sessions::has_names(log)
            || FeatureMark::ALL.iter().any(|mark| mark.is_in(log)))
}
