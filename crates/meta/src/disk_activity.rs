//! Tracks how long the writes to the catalog file take, so that Raft can tell a slow disk from one
//! that has stalled.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// How long a write, which has two fsyncs, may take before the disk counts as stalled.
const STALL_TIMEOUT: Duration = Duration::from_secs(6);
/// The expected duration of a Raft election, as a multiple of the time to write one vote to disk.
/// It lasts from a voter's own write to the first heartbeat that it answers, plus a margin.
const VOTES_PER_ELECTION: u32 = 4;

#[derive(Debug, Default)]
pub(crate) struct DiskActivity(Mutex<Times>);

#[derive(Debug, Default)]
struct Times {
    writing_since: Option<Instant>,
    writes: u64,
    election_ends: Option<Instant>,
}

impl DiskActivity {
    fn times(&self) -> MutexGuard<'_, Times> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn begin_write(&self) {
        let mut times = self.times();
        times.writing_since = Some(Instant::now());
        times.writes += 1;
    }

    pub(crate) fn end_write(&self) {
        self.times().writing_since = None;
    }

    /// Returns the number of the write that is in progress, if there is one.
    pub(crate) fn pending_write(&self) -> Option<u64> {
        let times = self.times();
        times.writing_since.map(|_| times.writes)
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.times().writing_since.is_some_and(|since| since.elapsed() >= STALL_TIMEOUT)
    }

    /// Records that storing a vote has just taken `duration`.
    pub(crate) fn record_vote(&self, duration: Duration) {
        // Estimate the Raft election's end from this write, unless it stalled: a stall does not
        // predict how long later writes take.
        self.times().election_ends =
            (duration < STALL_TIMEOUT).then(|| Instant::now() + VOTES_PER_ELECTION * duration);
    }

    /// Returns whether the last Raft election may still be in progress, if the other voters' disks
    /// are as slow as this broker's. Starting elections sooner would make each cancel the previous
    /// one.
    pub(crate) fn is_election_running(&self) -> bool {
        let times = self.times();
        times.election_ends.is_some_and(|end| Instant::now() < end)
    }
}
