//! Tracks whether journal writes are failing. A failure is cleared only by a later successful write
//! and sync. Also counts the journal's operations, so that one that hangs can be found.

use crate::error::AppendError;
use crate::shared::SharedLog;
use danube_core::WallMs;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// A failure of the log's disk that prevents all writes, including acks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskFailure {
    /// Time of the first failure since the last success.
    pub since: WallMs,
    /// The most recent error: operation, file and cause.
    pub why: String,
    /// Whether that error is a lack of space.
    pub is_full: bool,
}

/// The journal's unfinished operations. Each number changes when an operation of its kind ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PendingIo {
    pub writer: Option<u64>,
    pub background: Option<u64>,
}

/// Counts operations that may block on the disk.
#[derive(Debug, Default)]
pub(crate) struct Operations {
    begun: AtomicU64,
    ended: AtomicU64,
}

impl Operations {
    pub(crate) fn run<T>(&self, operation: impl FnOnce() -> T) -> T {
        self.begun.fetch_add(1, Relaxed);
        let result = operation();
        self.ended.fetch_add(1, Relaxed);
        result
    }

    /// Counts the rest of the running operation as a new one.
    pub(crate) fn record_progress(&self) {
        self.run(|| ());
    }

    /// Returns the number of operations that have ended, if another one has not.
    pub(crate) fn pending(&self) -> Option<u64> {
        let ended = self.ended.load(Relaxed);
        (self.begun.load(Relaxed) > ended).then_some(ended)
    }
}

/// The health of the log's disk, as observed by the writer.
#[derive(Debug, Default)]
pub(crate) struct DiskHealth {
    pub failing: Mutex<Option<DiskFailure>>,
    /// When a write or sync of the journal last failed, by the log's monotonic clock.
    pub last_io_failure: Mutex<Option<Duration>>,
    /// Number of times that the journal could not allocate disk space.
    pub out_of_space_count: AtomicU64,
    pub writer: Operations,
    pub background: Arc<Operations>,
    /// Number of reads that have found damage.
    pub damaged_reads: AtomicU64,
}

impl SharedLog {
    /// Records a disk failure that prevents all writes.
    pub(crate) fn record_disk_failure(&self, error: &AppendError) {
        let now = self.options.clock.wall();
        let mut failing = self.health.failing.lock();
        let since = failing.as_ref().map_or(now, |failing| failing.since);
        let is_full = matches!(error, AppendError::Io { is_full: true, .. });
        *failing = Some(DiskFailure { since, why: error.to_string(), is_full });
    }

    /// Records a failed write or sync, even if the journal works around it at once.
    pub(crate) fn record_io_failure(&self) {
        *self.health.last_io_failure.lock() = Some(self.options.clock.elapsed());
    }

    /// Clears the recorded disk failure after a successful sync.
    pub(crate) fn clear_disk_failure(&self) {
        *self.health.failing.lock() = None;
    }
}
