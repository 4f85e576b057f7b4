//! Applies catalog settings to topics without loading them. The same code runs after a broker
//! start, a topic move and a failover.
//!
//! Invariant: while a topic has an actor, only that actor sets the subscriptions of its log.

#[cfg(test)]
mod tests;

use super::Topics;
use crate::spawn_board::SpawnNews;
use crate::topic::{FeatureMark, sessions};
use danube_catalog::{Catalog, Topic, TopicRole};
use danube_core::{Delivery, NamespaceName, Offset, TopicId, TopicName};
use futures::future::BoxFuture;
use std::sync::Arc;

/// Number of topics that are loaded in the background between yields to the runtime.
const LOADS_PER_YIELD: usize = 16;

impl Topics {
    /// Returns whether this broker has stored anything of the topic.
    pub fn has_log(&self, id: TopicId) -> bool {
        self.deps.store.has_topic(id)
    }

    /// Sets the first offset of an owned topic's log, and registers the topic for background
    /// cleanup (sweeps). Call it before the log is used or gets its retention policy.
    pub(crate) fn prepare_log(&self, view: &Catalog, name: &TopicName, topic: &Topic) {
        self.begin_log(topic);
        let first = view.first_unused_offset(name, topic);
        if first > Offset(0) {
            self.deps.store.set_min_offsets([(topic.id, first)]);
        }
        self.announce_to_sweeps(view, name, topic);
    }

    /// Gives the log of a reliable topic its persistence and its retention policy.
    pub(crate) fn configure_log(&self, view: &Catalog, name: &TopicName, topic: &Topic) {
        let log = self.deps.store.topic(topic.id, topic.epoch);
        let settings = self.deps.catalog.settings(view, name, topic);
        let has_trees = FeatureMark::Trees.is_in(&log);
        log.set_holds_tasks(topic.has_task_intent());
        log.set_retention(settings.retention(topic, |id| log.has_subscription(id), has_trees));
        log.set_persistence(settings.persistence.value);
    }

    /// Applies an unloaded reliable topic's subscriptions and settings to its log, and accounts for
    /// the memory of its stored state. Returns false, and does nothing, if the topic is loading,
    /// loaded, unloading or blocked from loading.
    pub(crate) fn register_log(&self, topic: &Topic) -> bool {
        self.table.while_unloaded(topic.id, || {
            // Read the catalog again. Since `topic` was read, the topic may have been loaded and
            // unloaded, and have stored the progress of a newer subscription.
            let current = self.deps.catalog.view();
            let entry = current.topic_by_id(topic.id).filter(|(_, now)| now.epoch == topic.epoch);
            let Some((name, topic)) = entry else { return };
            let log = self.deps.store.topic(topic.id, topic.epoch);
            // Update an existing retention policy first, so that the old policy never applies to a
            // log whose last subscription was removed.
            if log.is_recorded() {
                self.configure_log(&current, name, topic);
            }
            log.set_subscriptions(topic.subscriptions.values().map(|one| (one.id, one.start)));
            self.configure_log(&current, name, topic);
            self.deps.count_stored_state(name, &log);
            self.deps.spawn_board.note_deferrals(&log);
        })
    }

    /// Loads this broker's topics that have work even without a client. Call it after a start.
    pub fn load_backlogged(&self) -> BoxFuture<'_, ()> {
        let view = self.deps.catalog.view();
        let owned = view.topics_owned_by(self.deps.catalog.node());
        Box::pin(self.load_those_with_work(owned.map(|(_, topic)| topic.id).collect()))
    }

    /// Loads those of `topics` that need their actor for timers, handovers or metrics.
    pub(crate) async fn load_those_with_work(&self, topics: Vec<TopicId>) {
        let mut loads = 0_usize;
        for id in topics {
            tokio::task::consume_budget().await;
            // Ignore errors: the topic has left or is not served yet, or the broker is stopping.
            if self.has_work(id)
                && let Ok(Some(handle)) = self.get_by_id(id).await
            {
                handle.log_grew();
                loads += 1;
                if loads.is_multiple_of(LOADS_PER_YIELD) {
                    tokio::task::yield_now().await;
                }
            }
        }
    }

    fn has_work(&self, id: TopicId) -> bool {
        let view = self.deps.catalog.view();
        let Some((name, topic)) = view.topic_by_id(id) else { return false };
        topic.delivery == Delivery::Reliable
            && topic.owner == self.deps.catalog.node()
            && (self.is_uninitialized_branch(topic)
                || self.has_backlog(name, topic)
                || sessions::has_work(&self.deps.store.topic(id, topic.epoch)))
    }

    /// Notifies this broker's queues in `namespace` that `tasks` were cancelled. An unloaded queue
    /// learns of it at its next load, which is requested now only if the queue has deferred tasks.
    pub(crate) async fn cancel_descendants(
        &self,
        view: &Catalog,
        namespace: &NamespaceName,
        tasks: &[Arc<str>],
    ) {
        let prefix = format!("/{namespace}/");
        let is_inside = |name: &TopicName| name.as_str().starts_with(&prefix);
        // List the loaded queues before `deferring_queues`. A queue with deferred tasks joins that
        // set before it is unloaded, so this order cannot miss it.
        let loaded = self.table.ids_where(|handle| is_inside(&handle.identity().name));
        let mut candidates = self.deps.spawn_board.deferring_queues();
        candidates.extend(loaded);
        for (name, queue) in candidates.into_iter().filter_map(|id| view.topic_by_id(id)) {
            let is_queue = queue.has_task_intent() && view.topic_role(name) == TopicRole::Queue;
            if !is_queue || !is_inside(name) {
                continue;
            }
            if let Some(handle) = self.if_served(queue.id).await {
                handle.cancel_descendants(tasks).await;
            } else if self.has_deferrals(queue) {
                self.deps.spawn_board.post(queue.id, SpawnNews::Cancelled);
            }
        }
    }
}
