//! The catalog view and change notifications that the Raft thread publishes to the rest of the
//! broker.
//!
//! Invariant: the view is updated before watchers are notified of a revision.

use crate::types::EngineMetrics;
use danube_catalog::Catalog;
use danube_core::{Fault, NodeId, TopicId};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock, PoisonError, RwLock};
use tokio::sync::watch;

/// State that the Raft thread shares with readers: the applied catalog, change notifications, and
/// any fatal error.
#[derive(Debug)]
pub(crate) struct Published {
    view: RwLock<Arc<Catalog>>,
    /// Log index of the last catalog change that brokers must act on.
    revision: watch::Sender<u64>,
    /// The id that the next created topic will get.
    next_topic: watch::Sender<TopicId>,
    /// Count of changes to the authorization settings.
    security: watch::Sender<u64>,
    is_closing: watch::Sender<bool>,
    stopped: OnceLock<Fault>,
    engine: OnceLock<Engine>,
    snapshot_bytes: AtomicU64,
}

/// Source of the Raft statistics in [`MetaStats`].
#[derive(Debug)]
struct Engine {
    metrics: watch::Receiver<EngineMetrics>,
    /// The Raft term when this process started.
    term_before: u64,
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
    /// Index of the last Raft log entry applied to the local catalog.
    pub applied_index: u64,
    /// Size of the latest catalog snapshot in bytes, or 0 if there is none.
    pub snapshot_bytes: u64,
    pub leads: bool,
    /// The current Raft leader, if known.
    pub leader: Option<NodeId>,
}

impl Published {
    pub(crate) fn new() -> Published {
        Published {
            view: RwLock::new(Arc::new(Catalog::default())),
            revision: watch::Sender::new(0),
            next_topic: watch::Sender::new(TopicId(0)),
            security: watch::Sender::new(0),
            is_closing: watch::Sender::new(false),
            stopped: OnceLock::new(),
            engine: OnceLock::new(),
            snapshot_bytes: AtomicU64::new(0),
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
    pub(crate) fn publish(&self, catalog: &Catalog, revision: u64, is_followed: bool) {
        let shown = Arc::new(catalog.clone());
        *self.view.write().unwrap_or_else(PoisonError::into_inner) = shown;
        let next = catalog.next_topic();
        self.next_topic.send_if_modified(|known| std::mem::replace(known, next) != next);
        let changes = catalog.security_changes();
        self.security.send_if_modified(|known| std::mem::replace(known, changes) != changes);
        if is_followed {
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
    }

    /// Waits until the catalog starts closing.
    pub(crate) async fn closing(&self) {
        let _ = self.is_closing.subscribe().wait_for(|is_closing| *is_closing).await;
    }

    /// Sets the Raft metrics from which [`MetaStats`] are computed.
    pub(crate) fn follow(&self, metrics: watch::Receiver<EngineMetrics>, term_before: u64) {
        let _ = self.engine.set(Engine { metrics, term_before });
    }

    /// Records the size of the latest snapshot for statistics.
    pub(crate) fn snapshot_len(&self, bytes: usize) {
        self.snapshot_bytes.store(bytes as u64, Relaxed);
    }

    pub(crate) fn stats(&self) -> MetaStats {
        let snapshot_bytes = self.snapshot_bytes.load(Relaxed);
        let Some(engine) = self.engine.get() else {
            return MetaStats { snapshot_bytes, ..MetaStats::default() };
        };
        let shown = engine.metrics.borrow();
        MetaStats {
            term: shown.current_term,
            elections: shown.current_term.saturating_sub(engine.term_before),
            last_log_index: shown.last_log_index.unwrap_or(0),
            applied_index: shown.last_applied.map_or(0, |applied| applied.index),
            snapshot_bytes,
            leads: shown.current_leader == Some(shown.id),
            leader: shown.current_leader.map(NodeId),
        }
    }

    pub(crate) fn stopped(&self) -> Option<&Fault> {
        self.stopped.get()
    }
}
