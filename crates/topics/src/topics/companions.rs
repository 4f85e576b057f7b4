//! Creates and loads the *companions* of a queue: its internal topics for history, steps, output
//! and retries.
//!
//! A queue's companion topics move between brokers with it. One that an earlier version has
//! left on another broker is brought back by the cluster, and the queue waits for it.

use super::Topics;
use crate::topic::TopicHandle;
use danube_catalog::Companion;
use danube_catalog::change::UpdateQueue;
use danube_core::{Fault, TopicId};
use danube_store::TopicLog;
use futures::future::BoxFuture;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(20);

impl Topics {
    /// Waits until this broker serves a companion of `queue`, and creates it if necessary.
    ///
    /// # Errors
    /// `Retry` if the companion is not available in time.
    pub(crate) fn serve_companion(
        &self,
        queue: TopicId,
        kind: Companion,
    ) -> BoxFuture<'_, Result<(), Fault>> {
        Box::pin(async move {
            let mut cause = Fault::retry("the catalog does not respond");
            let attempts = async {
                while let Err(fault) = self.try_serve_companion(queue, kind).await {
                    cause = fault;
                    // Give up if the queue is moving: the caller may be delaying the move, and can
                    // try again at the next owner.
                    if !self.keeps_serving(queue) {
                        return false;
                    }
                    sleep(RETRY_DELAY).await;
                }
                true
            };
            if timeout(OPEN_TIMEOUT, attempts).await == Ok(true) {
                return Ok(());
            }
            Err(Fault::retry(format!("the queue's {kind} is not available: {}", cause.message)))
        })
    }

    /// Returns whether this broker owns `queue`, and has not stopped it for a move.
    fn keeps_serving(&self, queue: TopicId) -> bool {
        let is_suspended = self.suspended.lock().contains(&queue);
        let view = self.deps.catalog.view();
        let owner = view.topic_by_id(queue).map(|(_, queue)| queue.owner);
        !is_suspended && owner == Some(self.deps.catalog.node())
    }

    /// Like [`serve_companion`](Self::serve_companion), and returns the companion for writing.
    pub(super) async fn companion_handle(
        &self,
        queue: TopicId,
        kind: Companion,
    ) -> Result<TopicHandle, Fault> {
        self.serve_companion(queue, kind).await?;
        self.get(&kind.topic(queue)).await
    }

    async fn try_serve_companion(&self, queue: TopicId, kind: Companion) -> Result<(), Fault> {
        let name = kind.topic(queue);
        if self.deps.catalog.view().companion(queue, kind).is_none() {
            if !self.keeps_serving(queue) {
                return Err(Fault::retry("the queue is leaving this broker; try again"));
            }
            self.deps.catalog.commit(UpdateQueue::keep(kind, queue)).await?;
        }
        self.load(self.id_of(&name)?, &name).await.map(drop)
    }

    /// If the internal topic `kind` of `queue` is still on another broker, waits until it has moved
    /// here.
    pub(super) async fn await_companion(
        &self,
        queue: TopicId,
        kind: Companion,
    ) -> Result<(), Fault> {
        let owner = self.deps.catalog.view().companion(queue, kind).map(|found| found.owner);
        if owner.is_some_and(|owner| owner != self.deps.catalog.node()) {
            self.serve_companion(queue, kind).await?;
        }
        Ok(())
    }

    /// Returns the log of a companion of `queue` for reading, if the queue has that companion.
    ///
    /// # Errors
    /// `Retry` if another broker has it.
    pub async fn companion_log(
        &self,
        queue: TopicId,
        kind: Companion,
    ) -> Result<Option<TopicLog>, Fault> {
        self.await_companion(queue, kind).await?;
        let view = self.deps.catalog.view();
        view.companion(queue, kind).map(|found| self.log_of(&kind.topic(queue), found)).transpose()
    }
}
