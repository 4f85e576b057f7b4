//! Caches the producers and reply subscriptions that a client opens implicitly for its task calls.

use crate::error::Error;
use crate::producer::Producer;
use crate::session::consumer::Message;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::{OnceCell, oneshot};
use tokio::task::AbortHandle;

/// Number of cached topics above which the cache is cleared.
const OPENED_MAX: usize = 1_024;

/// The producers and reply subscriptions that a client has opened implicitly, by topic.
#[derive(Debug, Default)]
pub(crate) struct Opened {
    pub(crate) outlets: ByTopic<Outlet>,
    pub(crate) replies: ByTopic<Replies>,
}

/// A cached producer for tasks or replies.
#[derive(Debug)]
pub(crate) struct Outlet {
    pub(crate) producer: Producer,
    /// When the last reply to a request on this topic arrived.
    pub(crate) answered: Mutex<Option<Instant>>,
}

/// A bounded map from topic name to a value that is opened on first use.
#[derive(Debug)]
pub(crate) struct ByTopic<T>(Mutex<HashMap<String, Arc<OnceCell<Arc<T>>>>>);

impl<T> Default for ByTopic<T> {
    fn default() -> ByTopic<T> {
        ByTopic(Mutex::default())
    }
}

impl<T> ByTopic<T> {
    pub(crate) async fn get(
        &self,
        topic: &str,
        open: impl Future<Output = Result<T, Error>>,
    ) -> Result<Arc<T>, Error> {
        let cell = {
            let mut all = self.0.lock();
            if all.len() > OPENED_MAX {
                // Entries that are in use stay alive through their `Arc`.
                all.clear();
            }
            Arc::clone(all.entry(topic.to_owned()).or_default())
        };
        cell.get_or_try_init(|| async { open.await.map(Arc::new) }).await.cloned()
    }

    pub(crate) fn forget(&self, topic: &str) {
        self.0.lock().remove(topic);
    }
}

/// The subscription on a reply topic, and the requests that await a reply, by correlation id.
#[derive(Debug)]
pub(crate) struct Replies {
    pub(crate) waiting: Arc<Mutex<HashMap<String, oneshot::Sender<Message>>>>,
    pub(crate) reading: AbortHandle,
}

impl Drop for Replies {
    fn drop(&mut self) {
        self.reading.abort();
    }
}
