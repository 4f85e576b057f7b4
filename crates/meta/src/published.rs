//! What the consensus thread shows to everybody else.
//!
//! Law: who is told of a revision finds it in the view.

use crate::types::EngineMetrics;
use danube_catalog::Catalog;
use danube_core::{Fault, NodeId, TopicId};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock, PoisonError, RwLock};
use tokio::sync::watch;

/// The applied catalog, its revision, and the reason why applying stopped, if it did.
#[derive(Debug)]
pub(crate) struct Published {
    view: RwLock<Arc<Catalog>>,
    /// The last revision that brokers have to act upon.
    revision: watch::Sender<u64>,
    /// The number that the next topic gets.
    next_topic: watch::Sender<TopicId>,
    /// How often it changed who may do what.
    security: watch::Sender<u64>,
    is_closing: watch::Sender<bool>,
    stopped: OnceLock<Fault>,
    engine: OnceLock<Engine>,
    snapshot_bytes: AtomicU64,
}

/// What the consensus engine tells of itself.
#[derive(Debug)]
struct Engine {
    metrics: watch::Receiver<EngineMetrics>,
    /// The term before this start.
    term_before: u64,
}

/// How the consensus stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MetaStats {
    /// The current term; it grows with each election.
    pub term: u64,
    /// Elections since this process started.
    pub elections: u64,
    /// Index of the last entry of the log here.
    pub last_log_index: u64,
    /// Index of the last entry that the catalog here has.
    pub applied_index: u64,
    /// Bytes of the latest snapshot; 0 while there is none.
    pub snapshot_bytes: u64,
    /// Whether this node leads.
    pub leads: bool,
    /// Who does, if anybody is known to.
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
        // Nothing can go wrong halfway while it is held, so a poisoned lock has a whole value.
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

    /// Shows `catalog`, which is that of log index `revision`; tells of it where brokers have to act
    /// upon it.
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

    /// Keeps the first reason why applying stopped; what follows are its consequences.
    pub(crate) fn stop(&self, reason: Fault) {
        self.stopped.get_or_init(|| {
            tracing::error!("{}", reason.message);
            reason
        });
    }

    /// Says that the catalog is about to be closed.
    pub(crate) fn close(&self) {
        self.is_closing.send_replace(true);
    }

    /// Waits until it is.
    pub(crate) async fn closing(&self) {
        let _ = self.is_closing.subscribe().wait_for(|is_closing| *is_closing).await;
    }

    /// Where the engine's own figures come from, from now on.
    pub(crate) fn follow(&self, metrics: watch::Receiver<EngineMetrics>, term_before: u64) {
        let _ = self.engine.set(Engine { metrics, term_before });
    }

    /// Notes how long the latest snapshot is.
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
