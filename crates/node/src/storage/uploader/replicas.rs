//! The parts of the upload task that apply only when the log goes to replicas on other brokers.

use super::{Destination, LEADER_TIMEOUT, UploadSupervisor, UploaderError};
use danube_broker_telemetry::Clock;
use danube_catalog::change::UpdateReplication;
use danube_catalog::{Catalog, ReplicaSet};
use danube_protocol::admission::UploadPhase;
use danube_protocol::upload::Interruption;
use danube_tier::{RemoteStore, SegmentLinker, UploadError, UploadProgress};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const ISOLATION_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The longest pause between attempts to upload a damaged log that has no other copy.
const DAMAGE_RETRY_DELAY: Duration = Duration::from_hours(1);

impl UploadSupervisor {
    /// Returns the function that links a segment into this broker's replica of its own log.
    pub(super) fn segment_linker(&self) -> Option<SegmentLinker> {
        let replicas = self.shared.replicas()?.clone();
        Some(Arc::new(move |object, segment| {
            let replicas = replicas.clone();
            Box::pin(async move { replicas.link_segment(&object, segment).await })
        }))
    }

    /// Waits until this broker is isolated: it still serves its topics, but can reach neither a
    /// majority of its replicas nor the catalog leader.
    pub(super) async fn until_isolated(&self) {
        let lacks_majority = || {
            self.shared.why_no_majority().is_some()
                && !matches!(
                    self.shared.phase(),
                    UploadPhase::CutOff | UploadPhase::Ended | UploadPhase::Displaced(_)
                )
        };
        loop {
            tokio::time::sleep(ISOLATION_CHECK_INTERVAL).await;
            if lacks_majority()
                && !matches!(
                    tokio::time::timeout(LEADER_TIMEOUT, self.meta.catch_up()).await,
                    Ok(Ok(()))
                )
                && lacks_majority()
            {
                return;
            }
        }
    }

    /// Gives up a damaged log if the replicas have a complete copy. Otherwise the upload is retried
    /// once the damaged topic may be gone.
    pub(super) async fn on_damage(
        &self,
        store: &RemoteStore,
        damage: UploadError,
    ) -> UploaderError {
        let is_incomplete = self.meta.view().recorded_replica_set(self.meta.node()).is_incomplete;
        let Ok(remote_end) = danube_tier::remote_log_end(store).await else { return damage.into() };
        if is_incomplete || remote_end.is_none() {
            // Each attempt leaves WAL chunks in the replicas, which only a checkpoint deletes.
            self.report(Interruption::Retrying(format!(
                "{damage}; delete the damaged topic, or set its persistence to wal"
            )));
            self.until_a_topic_is_unprotected().await;
            return damage.into();
        }
        // If this fails, the next start has to find the damage by itself.
        let marker = self.dir.join(danube_tier::DAMAGED_FILE);
        let _ = tokio::task::spawn_blocking(|| std::fs::write(marker, [])).await;
        UploaderError::Repairable(damage)
    }

    /// Waits until one of this broker's replicated topics is deleted, moved or set to `wal`.
    async fn until_a_topic_is_unprotected(&self) {
        let node = self.meta.node();
        let is_protected = |view: &Catalog, id| {
            view.topic_by_id(id).is_some_and(|(_, topic)| {
                topic.owner == node && topic.persistence().needs_object_store()
            })
        };
        let unprotected = async {
            let mut revisions = self.meta.watch();
            let mut before = self.meta.view();
            while revisions.changed().await.is_ok() {
                let view = self.meta.view();
                let mut affected = view.affected_since(&before).into_iter();
                if affected.any(|id| is_protected(&before, id) && !is_protected(&view, id)) {
                    return;
                }
                before = view;
            }
        };
        let _ = tokio::time::timeout(DAMAGE_RETRY_DELAY, unprotected).await;
    }

    /// Records in the catalog when a replica group that was formed again has the whole log.
    pub(super) async fn mark_complete(
        &self,
        destination: &Destination,
        mut progress: watch::Receiver<UploadProgress>,
    ) -> Infallible {
        let owner = self.meta.node();
        let is_uploaded = progress.wait_for(|progress| progress.safe_at.is_some()).await.is_ok();
        while let before = self.meta.view().recorded_replica_set(owner)
            && is_uploaded
            && before.is_incomplete
            && *destination == Destination::Replicas(Some(before.epoch))
        {
            let after = ReplicaSet { is_incomplete: false, ..before.clone() };
            if self
                .meta
                .propose(UpdateReplication::Replicas { owner, before, after }, Clock::wall())
                .await
                .is_err()
            {
                tokio::time::sleep(LEADER_TIMEOUT).await;
            }
        }
        std::future::pending().await
    }
}
