//! Runs the callbacks of the topics' log writes on the serving threads, so that the log's single
//! writer thread only has to pass on lists of callbacks.
//!
//! Invariant: all callbacks of a topic run on one task, in the order in which the log delivers
//! them.

use super::TopicIdentity;
use danube_catalog::Companion;
use danube_store::{Completion, CompletionSink, TopicLog};
use foldhash::quality::FixedState;
use parking_lot::Mutex;
use std::hash::BuildHasher;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;

/// The capacity that a list keeps after a burst.
const KEPT_LEN: usize = 1_024;

/// One task for each serving thread.
pub(crate) struct CompletionTasks(Vec<(Arc<Inbox>, AbortOnDropHandle<()>)>);

impl CompletionTasks {
    pub(crate) fn start() -> CompletionTasks {
        let start = |_| {
            let inbox =
                Arc::new(Inbox { queued: Mutex::new(Some(Vec::new())), filled: Notify::new() });
            (Arc::clone(&inbox), AbortOnDropHandle::new(tokio::spawn(Runner(inbox).run())))
        };
        let threads = tokio::runtime::Handle::current().metrics().num_workers();
        CompletionTasks((0..threads).map(start).collect())
    }

    /// Makes the write callbacks of `log` run on the async task that is assigned to `topic`.
    pub(super) fn attach(&self, topic: &TopicIdentity, log: TopicLog) -> TopicLog {
        // A queue shares a completion task with its internal topics, because it writes some of its
        // progress through them and relies on the order of the callbacks.
        let id = Companion::of(&topic.name).map_or(topic.id, |(_, queue)| queue);
        // Hashed, because the ids of queues alternate with those of their dead-letter topics.
        let (inbox, _) = &self.0[FixedState::default().hash_one(id) as usize % self.0.len()];
        log.completing_on(Arc::<Inbox>::clone(inbox))
    }
}

struct Inbox {
    /// Bounded by the writes in flight. `None` once the task has ended.
    queued: Mutex<Option<Vec<Completion>>>,
    filled: Notify,
}

impl CompletionSink for Inbox {
    fn deliver(&self, completions: &mut Vec<Completion>) {
        if let Some(queued) = &mut *self.queued.lock() {
            queued.append(completions);
        }
        self.filled.notify_one();
        // Any that are left have outlived the task.
        completions.drain(..).for_each(Completion::run);
    }
}

struct Runner(Arc<Inbox>);

impl Runner {
    async fn run(self) {
        let mut taken = Vec::new();
        loop {
            self.0.filled.notified().await;
            if let Some(queued) = &mut *self.0.queued.lock() {
                std::mem::swap(queued, &mut taken);
            }
            taken.drain(..).for_each(Completion::run);
            taken.shrink_to(KEPT_LEN);
            tokio::task::coop::consume_budget().await;
        }
    }
}

impl Drop for Runner {
    fn drop(&mut self) {
        let queued = self.0.queued.lock().take();
        queued.into_iter().flatten().for_each(Completion::run);
    }
}
