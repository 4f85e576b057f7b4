//! Tracks dormant consumers: connected consumers whose topic is unloaded. They need no actor or
//! queue, and reattach when the topic is loaded again.
//!
//! Invariant: a dormant consumer is woken when its topic is loaded or deleted, even if that races
//! with its registration, and it is included in the topic's consumer count.

use super::Topics;
use crate::topic::TopicDescription;
use danube_broker_node::CALL_TIMEOUT;
use danube_core::small_map::SmallMap;
use danube_core::{Fault, TopicId, TopicName};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::Waker;
use tokio::sync::Notify;
use tokio::time::timeout;

/// Registry of the connected consumers of unloaded topics.
#[derive(Default)]
pub(super) struct DormantConsumers {
    /// One entry for each consumer that is dormant or is reattaching, by its number.
    consumers: Mutex<HashMap<TopicId, SmallMap<u64, DormantEntry>>>,
    next_number: AtomicU64,
    /// Notified when a consumer reattaches or disconnects.
    reattached: Notify,
}

impl DormantConsumers {
    pub(super) fn wake(&self, id: TopicId) {
        let woken: Vec<Waker> = {
            let consumers = self.consumers.lock();
            let entries = consumers.get(&id).into_iter().flat_map(SmallMap::values);
            entries.map(|entry| entry.waker.clone()).collect()
        };
        woken.into_iter().for_each(Waker::wake);
    }

    fn count(&self, id: TopicId) -> usize {
        self.consumers.lock().get(&id).map_or(0, SmallMap::len)
    }

    /// Waits until all dormant consumers of a loaded topic have reattached.
    async fn wait_for_reattach(&self, id: TopicId) {
        loop {
            let reattached = self.reattached.notified();
            if self.count(id) == 0 {
                return;
            }
            reattached.await;
        }
    }
}

struct DormantEntry {
    waker: Waker,
    /// Whether the consumer subscribed to this topic by name rather than through a pattern.
    is_named: bool,
}

/// A dormant consumer's registration. Drop it when the consumer reattaches or disconnects.
pub struct DormantRegistration {
    dormant: Arc<DormantConsumers>,
    id: TopicId,
    number: u64,
}

impl Drop for DormantRegistration {
    fn drop(&mut self) {
        let mut consumers = self.dormant.consumers.lock();
        if let Some(entries) = consumers.get_mut(&self.id) {
            entries.remove(&self.number);
            if entries.is_empty() {
                consumers.remove(&self.id);
            }
        }
        drop(consumers);
        self.dormant.reattached.notify_waiters();
    }
}

impl Topics {
    /// Registers a dormant consumer, to be woken when the topic is loaded or deleted. The returned
    /// flag is `true` if that has already happened. With `is_named`, the topic does not expire
    /// while the registration exists.
    pub fn register_dormant(
        &self,
        id: TopicId,
        waker: Waker,
        is_named: bool,
    ) -> (DormantRegistration, bool) {
        let consumer = DormantEntry { waker, is_named };
        let number = self.dormant.next_number.fetch_add(1, Relaxed);
        self.dormant.consumers.lock().entry(id).or_default().insert(number, consumer);
        let is_needed =
            self.table.serving(id).is_some() || self.deps.catalog.view().topic_by_id(id).is_none();
        (DormantRegistration { dormant: Arc::clone(&self.dormant), id, number }, is_needed)
    }

    /// Returns the number of dormant consumers of the topic.
    pub fn dormant_count(&self, id: TopicId) -> u64 {
        self.dormant.count(id) as u64
    }

    /// Returns whether a dormant consumer subscribed to the topic by name.
    pub(super) fn has_named_dormant_consumer(&self, id: TopicId) -> bool {
        let consumers = self.dormant.consumers.lock();
        consumers.get(&id).is_some_and(|entries| entries.values().any(|consumer| consumer.is_named))
    }

    /// Loads a topic, waits for its dormant consumers to reattach, and returns its description.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn describe(&self, name: &TopicName) -> Result<TopicDescription, Fault> {
        let topic = self.get(name).await?;
        // On timeout, describe the topic without the consumers that have not reattached.
        let _ = timeout(CALL_TIMEOUT, self.dormant.wait_for_reattach(topic.identity().id)).await;
        topic.describe().await
    }
}
