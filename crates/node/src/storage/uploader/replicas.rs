//! The parts of the upload task that apply only when the log goes to replicas on other brokers.

use super::{Destination, LEADER_TIMEOUT, UploadSupervisor, UploaderError};
use danube_broker_telemetry::Clock;
use danube_catalog::change::UpdateReplication;
use danube_catalog::{Catalog, ReplicaSet, Topic};
use danube_meta::Meta;
use danube_protocol::admission::UploadPhase;
use danube_protocol::session::Interruption;
use danube_tier::{CatalogSnapshotFn, RemoteStore, SegmentLinker, UploadError, UploadProgress};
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

    /// Waits until a broker that still serves its topics reaches neither a majority of its replicas
    /// nor the catalog leader.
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
        let view = self.meta.view();
        let is_protected =
            |topic: &Topic| topic.owner == node && topic.persistence().needs_object_store();
        let protected: Vec<_> = view
            .topics()
            .filter(|(_, topic)| is_protected(topic))
            .map(|(_, topic)| topic.id)
            .collect();
        drop(view);
        let all_remain = |view: &Catalog| {
            Some(
                protected
                    .iter()
                    .all(|id| view.topic_by_id(*id).is_some_and(|(_, topic)| is_protected(topic))),
            )
        };
        let _ =
            tokio::time::timeout(DAMAGE_RETRY_DELAY, self.wait_for_change(&Some(true), all_remain))
                .await;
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

/// Returns a callback that encodes the catalog only for checkpoints. No cluster is restored from
/// replicas, so a publish need not wait for the catalog to be uploaded to them.
pub(super) fn checkpoint_snapshot_source(meta: Meta) -> CatalogSnapshotFn {
    Arc::new(move |force| force.then(|| meta.view().without_storage().encode()))
}
