//! Consumers of topics that are not loaded: they come back when somebody needs their topic.
//!
//! A session keeps the place of each of its consumers, so a topic from which nothing is to be had costs
//! neither an actor nor a queue, however many listen.
//!
//! Law: a consumer that rests is woken when its topic is loaded or gone, also if that was a moment ago; and
//! whoever counts the consumers of a topic counts it.

use super::Topics;
use crate::topic::TopicDescription;
use danube_broker_node::CALL_TIMEOUT;
use danube_core::{Fault, TopicId, TopicName};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::task::Waker;
use tokio::sync::Notify;
use tokio::time::timeout;

/// See the module documentation.
#[derive(Default)]
pub(super) struct Resting {
    /// One entry for each consumer that rests or is on its way back.
    consumers: Mutex<HashMap<TopicId, Vec<Consumer>>>,
    /// Rings when one is back.
    back: Notify,
}

impl Resting {
    pub(super) fn wake(&self, id: TopicId) {
        let woken: Vec<Waker> = {
            let consumers = self.consumers.lock();
            consumers.get(&id).into_iter().flatten().map(|known| known.waker.clone()).collect()
        };
        woken.into_iter().for_each(Waker::wake);
    }

    fn count(&self, id: TopicId) -> usize {
        self.consumers.lock().get(&id).map_or(0, Vec::len)
    }

    /// Waits until all consumers of a topic that is loaded are back.
    async fn are_back(&self, id: TopicId) {
        loop {
            let back = self.back.notified();
            if self.count(id) == 0 {
                return;
            }
            back.await;
        }
    }
}

struct Consumer {
    waker: Waker,
    /// It wants this topic, and not just what there is.
    is_named: bool,
}

/// A consumer's place in the list. To be dropped when the consumer is back at its topic, or gone.
pub struct Rest {
    resting: Arc<Resting>,
    id: TopicId,
    waker: Waker,
}

impl Drop for Rest {
    fn drop(&mut self) {
        let mut consumers = self.resting.consumers.lock();
        if let Some(known) = consumers.get_mut(&self.id) {
            known.retain(|other| !other.waker.will_wake(&self.waker));
            if known.is_empty() {
                consumers.remove(&self.id);
            }
        }
        drop(consumers);
        self.resting.back.notify_waiters();
    }
}

impl Topics {
    /// Wakes a consumer from now on when somebody needs the topic, or it is gone. Tells whether that is so
    /// already. A topic that the consumer has named does not expire meanwhile.
    pub fn rest(&self, id: TopicId, waker: Waker, is_named: bool) -> (Rest, bool) {
        let consumer = Consumer { waker: waker.clone(), is_named };
        self.resting.consumers.lock().entry(id).or_default().push(consumer);
        let is_needed =
            self.table.serving(id).is_some() || self.deps.catalog.view().topic_by_id(id).is_none();
        (Rest { resting: Arc::clone(&self.resting), id, waker }, is_needed)
    }

    /// Consumers that rest because the topic is not loaded.
    pub fn resting(&self, id: TopicId) -> u64 {
        self.resting.count(id) as u64
    }

    /// Whether a consumer rests that has named the topic.
    pub(super) fn is_wanted(&self, id: TopicId) -> bool {
        let consumers = self.resting.consumers.lock();
        consumers.get(&id).is_some_and(|known| known.iter().any(|consumer| consumer.is_named))
    }

    /// How a topic stands, with all its consumers.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn describe(&self, name: &TopicName) -> Result<TopicDescription, Fault> {
        let topic = self.get(name).await?;
        // A description without those who are late is better than none.
        let _ = timeout(CALL_TIMEOUT, self.resting.are_back(topic.identity().id)).await;
        topic.describe().await
    }
}
