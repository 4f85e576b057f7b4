//! Caches the producers and reply subscriptions that a client opens implicitly for its task calls.

use crate::error::Error;
use crate::producer::Producer;
use crate::stream::consumer::Message;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::{OnceCell, oneshot};
use tokio::task::AbortHandle;

/// Number of cached topics above which the cache is cleared.
const CACHED_TOPICS_MAX: usize = 1_024;

/// The producers and reply subscriptions that a client has opened for its own use in task and
/// request-reply calls, by topic.
#[derive(Debug, Default)]
pub(crate) struct TopicCache {
    pub(crate) producers: LazyTopicMap<CachedProducer>,
    pub(crate) replies: LazyTopicMap<ReplySubscription>,
}

/// A producer that the client keeps open to submit tasks or publish replies on one topic.
#[derive(Debug)]
pub(crate) struct CachedProducer {
    pub(crate) producer: Producer,
    pub(crate) last_reply: Mutex<Option<LastReply>>,
}

/// When the last reply to a request on a topic arrived, and the probe on which it was based.
#[derive(Debug)]
pub(crate) struct LastReply {
    pub(crate) at: Instant,
    pub(crate) probe: Arc<danube_wire::proto::task::ProbeTaskResponse>,
}

/// A size-limited cache from topic name to a producer or subscription that is opened on first use.
#[derive(Debug)]
pub(crate) struct LazyTopicMap<T>(Mutex<HashMap<String, Arc<OnceCell<Arc<T>>>>>);

impl<T> Default for LazyTopicMap<T> {
    fn default() -> LazyTopicMap<T> {
        LazyTopicMap(Mutex::default())
    }
}

impl<T> LazyTopicMap<T> {
    pub(crate) async fn get(
        &self,
        topic: &str,
        open: impl Future<Output = Result<T, Error>>,
    ) -> Result<Arc<T>, Error> {
        let cell = {
            let mut entries = self.0.lock();
            if entries.len() > CACHED_TOPICS_MAX {
                // Entries that are in use stay alive through their `Arc`.
                entries.clear();
            }
            Arc::clone(entries.entry(topic.to_owned()).or_default())
        };
        cell.get_or_try_init(|| async { open.await.map(Arc::new) }).await.cloned()
    }

    pub(crate) fn evict(&self, topic: &str) {
        self.0.lock().remove(topic);
    }
}

/// The subscription on a reply topic, and the requests that await a reply, by correlation id.
#[derive(Debug)]
pub(crate) struct ReplySubscription {
    pub(crate) waiters: Arc<Mutex<HashMap<String, oneshot::Sender<Message>>>>,
    pub(crate) reader: AbortHandle,
}

impl Drop for ReplySubscription {
    fn drop(&mut self) {
        self.reader.abort();
    }
}
