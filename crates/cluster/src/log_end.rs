//! Records the fsynced end of a cluster member's log in the catalog, so that the next start can
//! tell the broker's disk from an older snapshot of it. Also records how far the log is uploaded,
//! so that a failover can tell the remote log from an older snapshot.
//!
//! Invariant: a recorded end is fsynced, so no crash or power loss leaves a log that ends before
//! it.

use danube_broker_node::CatalogClient;
use danube_broker_node::storage::{RemoteStorage, wait_until_uploaded};
use danube_catalog::change::RecordLogEnd;
use danube_core::{Fault, FaultKind, Incarnation};
use danube_protocol::admission::{Displacement, UploadPhase};
use danube_store::Store;
use std::sync::Arc;
use std::time::Duration;

/// Time between two records while the log grows. Each record is one Raft log entry.
const RECORD_INTERVAL: Duration = Duration::from_secs(2);
/// How long a stopping broker waits for its last record. The cluster may have no quorum left.
const STOP_RECORD_TIMEOUT: Duration = Duration::from_millis(500);

/// Proposes [`RecordLogEnd`] for this broker.
pub struct LogEndRecorder {
    pub(crate) catalog: CatalogClient,
    pub(crate) store: Arc<Store>,
    pub(crate) storage: Arc<RemoteStorage>,
    pub(crate) incarnation: Incarnation,
}

impl LogEndRecorder {
    /// Records the end periodically. It causes no fsync of the log, and no proposal while the log
    /// is idle.
    pub async fn run(self) {
        loop {
            tokio::time::sleep(RECORD_INTERVAL).await;
            self.record_if_possible(self.store.durable_end()).await;
        }
    }

    /// Syncs the log and records its end, waiting only briefly. Does nothing on a standalone
    /// broker.
    pub async fn record_before_stop(self) {
        if !self.catalog.in_cluster() {
            return;
        }
        let store = Arc::clone(&self.store);
        let record = async {
            if let Ok(Ok(end)) = tokio::task::spawn_blocking(move || store.sync()).await {
                self.record_if_possible(end).await;
            }
        };
        if tokio::time::timeout(STOP_RECORD_TIMEOUT, record).await.is_err() {
            tracing::debug!("timed out recording the end of the log in the catalog");
        }
    }

    /// Records the log's end after topics were imported, before this broker becomes their owner. An
    /// older copy of the log would lack those topics entirely, and not only their latest messages.
    /// `is_uploaded` says whether the caller has waited for the import's upload.
    pub(crate) async fn record_import(&self, is_uploaded: bool) -> Result<(), Fault> {
        if !self.catalog.in_cluster() {
            return Ok(());
        }
        if !is_uploaded && self.storage.phase().is_healthy() && self.catalog.view().replicates() {
            // Wait for the import's upload, because `record` records only uploaded positions while
            // uploads are healthy. If the wait fails, they are unhealthy, and that limit does not
            // apply.
            let _ = wait_until_uploaded(&self.store).await;
        }
        let end = self.store.durable_end();
        match self.record(end).await {
            // Retry once: the leader may just have changed, and an error here would waste the whole
            // import.
            Err(fault) if fault.kind == FaultKind::Retry => self.record(end).await,
            result => result,
        }
    }

    async fn record_if_possible(&self, end: u64) {
        if let Err(fault) = self.record(end).await {
            tracing::debug!(%fault, "failed to record the end of the log in the catalog");
        }
    }

    async fn record(&self, end: u64) -> Result<(), Fault> {
        let view = self.catalog.view();
        let node = self.catalog.node();
        let uploaded = self.storage.status().shipped.end;
        // Replicas can replace a damaged log only if they reach the recorded end.
        let end = match self.storage.phase() {
            UploadPhase::Displaced(Displacement::DamagedDisk) => return Ok(()),
            phase if phase.is_healthy() && view.replicates() => end.min(uploaded),
            _ => end,
        };
        let is_news = uploaded > view.uploaded_end_of(node);
        let uploaded = is_news.then_some(uploaded);
        // Every copy of the disk that has this incarnation's start marker reaches `end_at_open`.
        let has_grown = is_news || end > view.log_end_of(node).max(self.store.end_at_open());
        let is_current =
            view.broker(node).is_some() && view.log_opened_by(node) == self.incarnation;
        if !(has_grown && is_current) {
            return Ok(());
        }
        let change = RecordLogEnd { incarnation: self.incarnation, end, uploaded };
        self.catalog.commit(change).await.map(drop)
    }
}
