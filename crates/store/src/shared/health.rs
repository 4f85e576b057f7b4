//! Whether the disk takes what the journal writes: what it refused, and since when.
//!
//! Law: a failure stands until something was written and synced after it.

use crate::error::AppendError;
use crate::shared::Shared;
use danube_core::WallMs;
use parking_lot::Mutex;
use std::sync::atomic::AtomicU64;

/// Nothing can be written: no message, and no ack.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failing {
    /// The first failure since something succeeded.
    pub since: WallMs,
    /// The latest one: what failed, on which file, and why.
    pub why: String,
}

/// What the writer has noted.
#[derive(Debug, Default)]
pub(crate) struct Health {
    pub failing: Mutex<Option<Failing>>,
    /// How often there was no room in the journal.
    pub refusals: AtomicU64,
    /// Held by whoever probes.
    pub probing: Mutex<()>,
}

impl Shared {
    /// The disk refused what any write needs.
    pub(crate) fn disk_failed(&self, error: &AppendError) {
        let now = self.options.clock.wall();
        let mut failing = self.health.failing.lock();
        let since = failing.as_ref().map_or(now, |failing| failing.since);
        *failing = Some(Failing { since, why: error.to_string() });
    }

    /// The disk has what was written.
    pub(crate) fn disk_works(&self) {
        *self.health.failing.lock() = None;
    }
}
