//! Slows publishes, and the copies that moves and failovers write, down to the rate at which the
//! log
//! is uploaded.
//!
//! All topics share one journal, which is uploaded in order. A burst on any topic would otherwise
//! stand in front of the writes that wait for their upload.
//!
//! Invariant: a publish waits here only while the upload advances and another topic depends on it.

use super::{TopicDeps, TopicHandle};
use danube_broker_node::CALL_TIMEOUT;
use danube_catalog::is_audit_topic;
use danube_core::Fault;
use danube_core::intent::Persistence;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// The size in bytes up to which a publish to a `tier` topic is normally not held back.
const UNPACED_BYTES: usize = 64 << 10;
/// Small publishes to `tier` topics skip pacing, but a burst of them can outrun the upload. Once
/// another publish has waited this long, they are paced too.
const STARVED_AFTER: Duration = Duration::from_secs(2);
/// How long the bytes of a publish that has passed pacing count as written to the journal. The
/// publish may still be refused later.
const RESERVATION_TIME: Duration = Duration::from_millis(100);

/// The pacing state of one broker.
#[derive(Default)]
pub(crate) struct PublishPacing {
    /// Publishes wait for this lock in order, and its holder waits for the upload.
    turn: tokio::sync::Mutex<Option<Reservation>>,
    /// Since when the first publish in line has been waiting for the upload.
    waiting_since: Mutex<Option<Instant>>,
    dependents: Mutex<Option<Dependents>>,
}

impl PublishPacing {
    fn is_starved(&self) -> bool {
        // `waiting_since` can be stale, as after a cancelled publish, so also check that a publish
        // holds the lock.
        self.waiting_since.lock().is_some_and(|since| since.elapsed() >= STARVED_AFTER)
            && self.turn.try_lock().is_err()
    }
}

/// The size that the journal has once the admitted publishes are written.
#[derive(Clone, Copy)]
struct Reservation {
    journaled: u64,
    at: Instant,
}

/// Caches, for one catalog revision, whether any topic on this broker relies on the log's upload
/// for its durability.
#[derive(Clone, Copy)]
struct Dependents {
    revision: u64,
    exist: bool,
}

impl TopicDeps {
    fn must_pace_at(&self, journaled: u64) -> bool {
        self.storage.is_outpaced_by(journaled) && self.has_upload_dependents()
    }

    pub(crate) async fn pace(&self, bytes: usize) {
        let mut reservation = self.pacing.turn.lock().await;
        *self.pacing.waiting_since.lock() = Some(Instant::now());
        loop {
            let reserved = reservation.filter(|last| last.at.elapsed() < RESERVATION_TIME);
            let reserved = reserved.map_or(0, |last| last.journaled);
            let journaled = self.store.bytes_journaled().max(reserved);
            if !self.must_pace_at(journaled) {
                let journaled = journaled + bytes as u64;
                *reservation = Some(Reservation { journaled, at: Instant::now() });
                return;
            }
            self.storage.next_progress().await;
        }
    }

    fn has_upload_dependents(&self) -> bool {
        let revision = *self.catalog.watch().borrow();
        let mut cached = self.pacing.dependents.lock();
        if let Some(dependents) = cached.filter(|dependents| dependents.revision == revision) {
            return dependents.exist;
        }
        let view = self.catalog.view();
        let exist = view.topics_owned_by(self.catalog.node()).any(|(name, topic)| {
            matches!(topic.persistence(), Persistence::WalShipped | Persistence::Tier)
                && !is_audit_topic(name)
        });
        *cached = Some(Dependents { revision, exist });
        exist
    }
}

impl TopicHandle {
    /// Returns whether a publish of `bytes` must call [`pace`](Self::pace) first.
    pub fn must_pace(&self, bytes: usize) -> bool {
        let deps = &self.0.deps;
        self.0.log.is_some()
            && deps.must_pace_at(deps.store.bytes_journaled())
            && (bytes > UNPACED_BYTES
                || self.0.topic.persistence() != Persistence::Tier
                || deps.pacing.is_starved())
    }

    /// Waits until the upload has room for a publish of `bytes`, or has stopped working.
    pub async fn pace(&self, bytes: usize) {
        self.0.deps.pace(bytes).await;
    }

    /// Like [`pace`](Self::pace), for a call that cannot wait indefinitely.
    ///
    /// # Errors
    /// `Exhausted` if the publishes ahead of it take longer than the call timeout.
    pub(super) async fn pace_unary(&self, bytes: usize) -> Result<(), Fault> {
        tokio::time::timeout(CALL_TIMEOUT, self.pace(bytes)).await.map_err(|_| {
            Fault::exhausted(format!(
                "topic `{}`: publishes arrive faster than this broker can upload its log",
                self.0.topic.name
            ))
        })
    }
}
