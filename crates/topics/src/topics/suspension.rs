//! Stops serving topics that are moving to another broker or have failed over.

use super::Topics;
use danube_core::TopicId;
use danube_core::ownership::DrainReason;
use std::sync::Arc;

/// Keeps a topic from being loaded until it is dropped.
pub struct Suspended<'a> {
    topics: &'a Topics,
    id: TopicId,
}

impl Drop for Suspended<'_> {
    fn drop(&mut self) {
        self.topics.suspended.lock().remove(&self.id);
    }
}

impl Topics {
    /// Refuses to load the topic for the final step of a move. A running actor is not stopped.
    pub fn suspend(&self, id: TopicId) -> Suspended<'_> {
        self.suspended.lock().insert(id);
        Suspended { topics: self, id }
    }

    /// Makes the log reject writes to topics that have failed over, including writes waiting for
    /// upload. Also unloads topics that may have failed over without this broker's knowledge.
    pub fn fence(self: &Arc<Self>) {
        let view = self.deps.catalog.view();
        let failed_over = view
            .broker(self.deps.catalog.node())
            .into_iter()
            .flat_map(|me| me.unreplicated_suffixes.keys());
        for (_, topic) in failed_over.filter_map(|id| view.topic_by_id(*id)) {
            self.deps.store.topic(topic.id, topic.epoch);
        }
        let may_have_lost = |id: &TopicId| {
            view.topic_by_id(*id)
                .is_some_and(|(_, topic)| self.availability.may_have_lost(topic).is_some())
        };
        let loaded = self.table.ids().into_iter().filter(|id| self.if_loaded(*id).is_some());
        for id in loaded.filter(may_have_lost) {
            let topics = Arc::clone(self);
            tokio::spawn(async move { topics.drain(id, DrainReason::Unload).await });
        }
    }
}
