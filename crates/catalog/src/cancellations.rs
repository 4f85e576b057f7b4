//! Decides whether a cancellation reaches a task.
//!
//! A tombstone, the record of a cancellation, applies on its own topic. If the caller may cancel in
//! the whole namespace, a task's tombstone also applies to the task's descendants on all task
//! queues there, including a queue that gets its first descendant later. A tombstone never applies
//! outside its namespace, or a tenant could learn that another's task was cancelled by naming that
//! task as a parent.

use crate::{Catalog, Tombstone, Topic, TopicRole, finished_kept_ms};
use danube_core::clock::Horizon;
use danube_core::intent::Intent;
use danube_core::name::{NamespaceName, TopicName};
use danube_core::task::{QueuePolicy, TaskId};

/// The format level from which subscriptions journal why tasks were discarded, and brokers search
/// each other's queues for descendants.
pub const OUTCOMES_LEVEL: u32 = 20;

impl Topic {
    /// Returns whether the topic was created with the intent `task_queue`.
    pub fn has_task_intent(&self) -> bool {
        self.settings.as_ref().is_some_and(|settings| settings.intent == Intent::TaskQueue)
    }
}

impl Catalog {
    /// Returns the tombstone that cancels a task of `queue`. `names` are the task's root and the
    /// ids of its ancestors, and may include its own.
    pub fn cancellation<'a>(
        &self,
        queue: &TopicName,
        names: impl IntoIterator<Item = &'a str>,
    ) -> Option<&Tombstone> {
        let topic = self.topic(queue)?;
        let inherited = |name: &str| {
            let id = name.contains('@').then(|| name.parse::<TaskId>().ok())??;
            let tombstone = self.topic(&id.topic).and_then(|own| own.cancelled.get(name));
            let tombstone = tombstone.or_else(|| self.deleted_tombstone(&id, name))?;
            let applies = tombstone.covers_namespace
                && id.topic.namespace() == queue.namespace()
                && self.inherits_cancellations(queue, topic);
            applies.then_some(tombstone)
        };
        names.into_iter().find_map(|name| topic.cancelled.get(name).or_else(|| inherited(name)))
    }

    /// Returns the reason of `tombstone` for a task of `queue`. It is empty once the queue's own
    /// `keep_finished` has passed, whether or not it has been erased.
    pub fn readable_reason<'a>(
        &self,
        queue: &TopicName,
        tombstone: &'a Tombstone,
        horizon: &Horizon,
    ) -> &'a str {
        let policy =
            self.topic(queue).and_then(|topic| QueuePolicy::parse(&topic.overrides.queue).ok());
        let has_expired = policy.is_some_and(|policy| {
            policy.keep_finished_ms.is_some()
                && tombstone.at < horizon.expired_before(finished_kept_ms(&policy))
        });
        if has_expired { "" } else { &tombstone.reason }
    }

    /// Returns the queues and partitions on which the cancellation of any task of `namespace`
    /// applies to its descendants.
    pub fn queues_of_descendants(
        &self,
        namespace: &NamespaceName,
    ) -> impl Iterator<Item = (&TopicName, &Topic)> {
        self.topics_in(namespace).filter(|(name, topic)| self.inherits_cancellations(name, topic))
    }

    /// Returns the cancelled tasks of the topic `name` whose tombstones `before` did not have.
    pub fn cancelled_since(&self, before: &Catalog, name: &TopicName) -> Vec<&Tombstone> {
        let Some(topic) = self.topic(name).filter(|topic| !topic.cancelled.is_empty()) else {
            return Vec::new();
        };
        let earlier = before.topic_by_id(topic.id).map(|(_, topic)| topic.cancelled.clone());
        let is_own = |tombstone: &&Tombstone| {
            tombstone.covers_namespace
                && tombstone.root.parse::<TaskId>().is_ok_and(|id| id.topic == *name)
        };
        topic.cancelled.since(&earlier.unwrap_or_default()).filter(is_own).collect()
    }

    fn inherits_cancellations(&self, name: &TopicName, topic: &Topic) -> bool {
        topic.has_task_intent() && self.topic_role(name) == TopicRole::Queue
    }
}
