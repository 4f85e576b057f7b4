//! The catalog view and change notifications that the Raft thread publishes to the rest of the
//! broker.
//!
//! Invariant: the view is updated before watchers are notified of a revision.

use crate::disk_activity::DiskActivity;
use crate::file::BackendFlags;
use crate::types::MetricsReceiver;
use danube_catalog::{BrokerHealth, Catalog};
use danube_core::{Fault, NodeId, TopicId};
use openraft::async_runtime::WatchReceiver;
use std::fmt;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};
use tokio::sync::watch;

/// State that the Raft thread shares with readers: the applied catalog, change notifications, and
/// any fatal error.
#[derive(Debug)]
pub(crate) struct PublishedState {
    view: RwLock<Arc<Catalog>>,
    /// Log index of the last catalog change that brokers must act on.
    revision: watch::Sender<u64>,
    /// The id that the next created topic will get.
    next_topic: watch::Sender<TopicId>,
    /// Count of changes to the authorization settings.
    security: watch::Sender<u64>,
    is_closing: watch::Sender<bool>,
    /// Set only for a cluster member.
    file: OnceLock<Arc<BackendFlags>>,
    /// What the broker's watchdog has last reported.
    health: RwLock<BrokerHealth>,
    /// Whether another broker has asked this one to probe its disk.
    pub(crate) is_probe_requested: AtomicBool,
    stopped: OnceLock<Fault>,
    raft: OnceLock<RaftStatsSource>,
    snapshot_bytes: AtomicU64,
    commit_index: AtomicU64,
    pub(crate) disk: DiskActivity,
    /// Times an empty task on the Raft thread, which blocks if a read of the catalog file hangs.
    pub(crate) heartbeat: DiskActivity,
}

/// Source of the Raft statistics in [`MetaStats`].
struct RaftStatsSource {
    metrics: MetricsReceiver,
    /// The Raft term when this process started.
    term_before: u64,
}

impl fmt::Debug for RaftStatsSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftStatsSource").finish_non_exhaustive()
    }
}

/// Raft statistics of this broker's catalog replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MetaStats {
    /// The current Raft term.
    pub term: u64,
    /// Number of Raft terms begun since this process started.
    pub elections: u64,
    /// Index of the last entry in the local Raft log.
    pub last_log_index: u64,
    /// Index of the last Raft log entry that this broker knows to be committed.
    pub commit_index: u64,
    /// Index of the last Raft log entry applied to the local catalog.
    pub applied_index: u64,
    /// Size of the latest catalog snapshot in bytes, or 0 if there is none.
    pub snapshot_bytes: u64,
    pub is_leader: bool,
    /// The current Raft leader, if known.
    pub leader: Option<NodeId>,
}

impl PublishedState {
    pub(crate) fn new() -> PublishedState {
        PublishedState {
            view: RwLock::new(Arc::new(Catalog::default())),
            revision: watch::Sender::new(0),
            next_topic: watch::Sender::new(TopicId(0)),
            security: watch::Sender::new(0),
            is_closing: watch::Sender::new(false),
            file: OnceLock::new(),
            health: RwLock::default(),
            is_probe_requested: AtomicBool::new(false),
            stopped: OnceLock::new(),
            raft: OnceLock::new(),
            snapshot_bytes: AtomicU64::new(0),
            commit_index: AtomicU64::new(0),
            disk: DiskActivity::default(),
            heartbeat: DiskActivity::default(),
        }
    }

    pub(crate) fn view(&self) -> Arc<Catalog> {
        // No update can panic halfway, so a poisoned lock still holds a valid value.
        Arc::clone(&self.view.read().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn watch(&self) -> watch::Receiver<u64> {
        self.revision.subscribe()
    }

    pub(crate) fn watch_topics(&self) -> watch::Receiver<TopicId> {
        self.next_topic.subscribe()
    }

    pub(crate) fn watch_security(&self) -> watch::Receiver<u64> {
        self.security.subscribe()
    }

    /// Publishes `catalog`, applied up to log index `revision`, as the current view. Revision
    /// watchers are notified only if `needs_action` is set.
    pub(crate) fn publish(&self, catalog: &Catalog, revision: u64, needs_action: bool) {
        let view = Arc::new(catalog.clone());
        // Readers must not wait while the previous version is freed.
        let _previous = std::mem::replace(
            &mut *self.view.write().unwrap_or_else(PoisonError::into_inner),
            view,
        );
        let next = catalog.next_topic();
        self.next_topic.send_if_modified(|current| std::mem::replace(current, next) != next);
        let changes = catalog.security_changes();
        self.security.send_if_modified(|current| std::mem::replace(current, changes) != changes);
        if needs_action {
            self.revision.send_replace(revision);
        }
    }

    /// Records and logs the fatal error that stopped the catalog. Only the first is kept, since
    /// later ones are its consequences.
    pub(crate) fn stop(&self, reason: Fault) {
        self.stopped.get_or_init(|| {
            tracing::error!("{}", reason.message);
            reason
        });
    }

    /// Signals that the catalog is closing.
    pub(crate) fn close(&self) {
        self.is_closing.send_replace(true);
        if let Some(flags) = self.file.get() {
            flags.waits_for_space.store(false, Relaxed);
        }
    }

    /// Makes writes to the catalog file wait for disk space until the catalog starts closing, and
    /// makes its errors known to [`has_file_failed`](Self::has_file_failed).
    pub(crate) fn watch_file(&self, flags: Arc<BackendFlags>) {
        self.file.get_or_init(|| flags).waits_for_space.store(true, Relaxed);
    }

    pub(crate) fn has_file_failed(&self) -> bool {
        self.file.get().is_some_and(|flags| flags.has_failed.load(Relaxed))
    }

    /// Returns whether the catalog has stopped or its disk is stalled.
    pub(crate) fn is_failing(&self) -> bool {
        self.stopped.get().is_some() || self.disk.is_stalled() || self.heartbeat.is_stalled()
    }

    pub(crate) fn health(&self) -> BrokerHealth {
        let reported = self.health.read().unwrap_or_else(PoisonError::into_inner).clone();
        BrokerHealth { is_catalog_failing: self.is_failing(), ..reported }
    }

    pub(crate) fn set_health(&self, health: BrokerHealth) {
        *self.health.write().unwrap_or_else(PoisonError::into_inner) = health;
    }

    /// Waits until the catalog starts closing.
    pub(crate) async fn closing(&self) {
        let _ = self.is_closing.subscribe().wait_for(|is_closing| *is_closing).await;
    }

    /// Sets the Raft metrics from which [`MetaStats`] are computed.
    pub(crate) fn set_metrics_source(&self, metrics: MetricsReceiver, term_before: u64) {
        let _ = self.raft.set(RaftStatsSource { metrics, term_before });
    }

    /// Records the size of the latest snapshot for statistics.
    pub(crate) fn set_snapshot_bytes(&self, bytes: usize) {
        self.snapshot_bytes.store(bytes as u64, Relaxed);
    }

    /// Records the commit index for statistics.
    pub(crate) fn set_commit_index(&self, index: u64) {
        self.commit_index.store(index, Relaxed);
    }

    pub(crate) fn raft_address(&self, node: NodeId) -> Option<String> {
        let metrics = self.raft.get()?.metrics.borrow_watched();
        Some(metrics.membership_config.membership().get_node(&node.0)?.addr.clone())
    }

    pub(crate) fn stats(&self) -> MetaStats {
        let snapshot_bytes = self.snapshot_bytes.load(Relaxed);
        let Some(raft) = self.raft.get() else {
            return MetaStats { snapshot_bytes, ..MetaStats::default() };
        };
        let metrics = raft.metrics.borrow_watched();
        let applied_index = metrics.last_applied.map_or(0, |applied| applied.index);
        MetaStats {
            term: metrics.current_term,
            elections: metrics.current_term.saturating_sub(raft.term_before),
            last_log_index: metrics.last_log_index.unwrap_or(0),
            // Loading a snapshot applies entries without reporting a commit.
            commit_index: self.commit_index.load(Relaxed).max(applied_index),
            applied_index,
            snapshot_bytes,
            is_leader: metrics.current_leader == Some(metrics.id),
            leader: metrics.current_leader.map(NodeId),
        }
    }

    pub(crate) fn stopped(&self) -> Option<&Fault> {
        self.stopped.get()
    }
}
