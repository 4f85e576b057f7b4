//! Keeps the companions of a queue on the queue's broker.

use super::Topics;
use crate::topic::TopicHandle;
use danube_catalog::Companion;
use danube_catalog::change::{AssignTopic, UpdateQueue};
use danube_core::{Fault, FaultKind, TopicId};
use danube_store::TopicLog;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// How long a companion may be on another broker before its queue asks for it. They move one after
/// the other.
const SEPARATION_MAX: Duration = Duration::from_secs(1);

impl Topics {
    /// Waits until this broker serves a companion of `queue`, and creates it if necessary.
    ///
    /// # Errors
    /// `Unsupported` for all but the history until the cluster's upgrade is finalized, and
    /// otherwise `Retry`.
    pub(crate) async fn serve_companion(
        &self,
        queue: TopicId,
        kind: Companion,
    ) -> Result<(), Fault> {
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
                sleep(RETRY_DELAY).await;
            }
        };
        let served = timeout(OPEN_TIMEOUT, attempts).await;
        served.map_err(|_| {
            Fault::retry(format!("the queue's {kind} is not available: {}", cause.message))
        })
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
            None if stays_here => {
                _ = self.deps.catalog.commit(UpdateQueue::keep(kind, queue)).await?
            }
            Some(companion)
                if may_move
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

    /// Returns the log of a companion of `queue` for reading, if the queue has that companion.
    ///
    /// # Errors
    /// `Retry` if another broker has it.
    pub async fn companion_log(
        &self,
        queue: TopicId,
        kind: Companion,
    ) -> Result<Option<TopicLog>, Fault> {
        let node = self.deps.catalog.node();
        if self.deps.catalog.view().companion(queue, kind).is_some_and(|found| found.owner != node)
        {
            self.serve_companion(queue, kind).await?;
        }
        let view = self.deps.catalog.view();
        view.companion(queue, kind).map(|found| self.log_of(&kind.topic(queue), found)).transpose()
    }
}
