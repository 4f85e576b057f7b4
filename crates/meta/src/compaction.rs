//! Decides when to take a snapshot of the catalog, and purges the Raft log that it covers.
//!
//! A snapshot costs time in proportion to the catalog's size, so the log between two snapshots
//! grows with that size. The cost per change is then constant.

use crate::types::Types;
use openraft::async_runtime::WatchReceiver;
use openraft::storage::RaftStateMachine;
use openraft::{LogIdOptionExt, Raft};
use tokio::sync::watch;

/// A snapshot is due when the log reaches the last snapshot's size divided by this. Replaying a
/// byte of the log at a start takes several times the time and memory of loading one of a snapshot.
const SNAPSHOT_TO_LOG_RATIO: usize = 4;
/// Size from which a log is worth a snapshot, however few entries it has.
const LOG_BYTES_MIN: usize = 1 << 20;
/// Entries purged in one transaction, during which Raft sends no heartbeats.
const PURGE_STEP: u64 = 1_000;

/// The log entries applied since the last snapshot. A start counts them again as it replays them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct LogGrowth {
    pub entries: u64,
    pub bytes: usize,
    /// Size of the last snapshot before compression, or `None` while one is being built.
    pub snapshot_len: Option<usize>,
    /// Whether topics are moving or failing over. A snapshot would slow them down, so it is
    /// postponed until the Raft log is as large as the last snapshot.
    pub is_changing_owners: bool,
}

impl LogGrowth {
    /// Returns the state directly after a snapshot of `len` bytes before compression.
    pub(crate) fn after_snapshot(len: usize) -> LogGrowth {
        LogGrowth { snapshot_len: Some(len), ..LogGrowth::default() }
    }

    pub(crate) fn add(&mut self, entries: u64, bytes: usize) {
        self.entries += entries;
        self.bytes += bytes;
    }

    pub(crate) fn is_snapshot_due(&self, entries_min: u64) -> bool {
        let ratio = if self.is_changing_owners { 1 } else { SNAPSHOT_TO_LOG_RATIO };
        (self.entries >= entries_min.max(1) || self.bytes >= LOG_BYTES_MIN)
            && self.snapshot_len.is_some_and(|len| self.bytes >= len / ratio)
    }
}

/// Limits of log compaction, in log entries.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Compaction {
    /// Fewest entries between two snapshots, unless the entries are large.
    pub entries_min: u64,
    /// Entries that stay in the log although the snapshot covers them.
    pub entries_kept: u64,
}

impl Compaction {
    /// Returns the index up to which to purge the Raft log next. `log_start` is the first index
    /// that is not purged, and `snapshot_end` the first that is not in the snapshot.
    pub(crate) fn next_purge(self, log_start: u64, snapshot_end: u64) -> Option<u64> {
        let end = snapshot_end.saturating_sub(self.entries_kept).min(log_start + PURGE_STEP);
        (end > log_start).then(|| end - 1)
    }

    /// Compacts the log of a leader or follower until Raft stops.
    pub(crate) async fn run(
        self,
        raft: Raft<Types, impl RaftStateMachine<Types>>,
        growth: watch::Receiver<LogGrowth>,
    ) {
        let mut metrics = raft.metrics();
        let mut requested = None;
        // Raft updates its metrics after each apply, snapshot and purge.
        while metrics.changed().await.is_ok() {
            let purge = {
                let metrics = metrics.borrow_watched();
                self.next_purge(metrics.purged.next_index(), metrics.snapshot.next_index())
            };
            // Raft postpones a purge while it replicates those entries, and needs no reminder.
            if let Some(last) = purge.filter(|_| purge > requested) {
                requested = purge;
                // An error means that Raft has stopped, which ends the loop.
                let _ = raft.trigger().purge_log(last).await;
            }
            let is_due = growth.borrow().is_snapshot_due(self.entries_min);
            if is_due {
                let _ = raft.trigger().snapshot().await;
            }
        }
    }
}
