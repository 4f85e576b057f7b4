//! Creates and loads the *companions* of a queue: its internal topics for history, steps, output
//! and retries.
//!
//! A queue's companion topics move between brokers with it. They can be on another broker only if
//! the cluster's format level is, or recently was, too low for joint moves.

use super::Topics;
use crate::topic::TopicHandle;
use danube_catalog::Companion;
use danube_catalog::change::{AssignTopic, UpdateQueue};
use danube_core::{Fault, FaultKind, TopicId};
use danube_store::TopicLog;
use futures::future::BoxFuture;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// How long a queue waits for one of its internal topics to arrive from another broker before
/// requesting its move. This applies only at old format levels, where they move separately.
const SEPARATION_MAX: Duration = Duration::from_secs(1);

impl Topics {
    /// Waits until this broker serves a companion of `queue`, and creates it if necessary.
    ///
    /// # Errors
    /// `Unsupported` for all but the history until the cluster's upgrade is finalized, and
    /// otherwise `Retry`.
    pub(crate) fn serve_companion(
        &self,
        queue: TopicId,
        kind: Companion,
    ) -> BoxFuture<'_, Result<(), Fault>> {
        Box::pin(async move {
            if kind != Companion::History
                && !self.deps.catalog.view().accepts_level(danube_catalog::STEPS_LEVEL)
            {
                return Err(Fault::new(
                    FaultKind::Unsupported,
                    format!(
                        "the cluster cannot store a task's {kind} yet; once all brokers run this \
                         version, run: danube ctl cluster finalize-upgrade"
                    ),
                ));
            }
            let begun = Instant::now();
            let mut cause = Fault::retry("the catalog does not respond");
            let attempts = async {
                while let Err(fault) =
                    self.try_serve_companion(queue, kind, begun.elapsed() > SEPARATION_MAX).await
                {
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

    async fn try_serve_companion(
        &self,
        queue: TopicId,
        kind: Companion,
        may_move: bool,
    ) -> Result<(), Fault> {
        let name = kind.topic(queue);
        let view = self.deps.catalog.view();
        let node = self.deps.catalog.node();
        let stays_here =
            view.topic_by_id(queue).is_some_and(|(_, queue)| queue.eventual_owner() == node);
        match view.companion(queue, kind) {
            None if !self.keeps_serving(queue) => {
                return Err(Fault::retry("the queue is leaving this broker; try again"));
            }
            None if stays_here || view.moves_groups() => {
                _ = self.deps.catalog.commit(UpdateQueue::keep(kind, queue)).await?
            }
            Some(companion)
                if may_move
                    && !view.moves_groups()
                    && stays_here
                    && companion.eventual_owner() != node
                    && !view.is_declared_dead(companion.owner) =>
            {
                self.deps
                    .catalog
                    .commit(AssignTopic {
                        topic: companion.id,
                        epoch: companion.epoch,
                        to: node,
                        is_free: false,
                    })
                    .await?;
            }
            _ => {}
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
