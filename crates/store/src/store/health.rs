//! Reports the health of the log's disk, and tests whether a failed disk works again.

use super::Store;
use crate::options::space_limits::{Reclaim, SpaceLimits};
use crate::shared::health::{DiskFailure, PendingIo};
use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

impl Store {
    /// Returns the current failure if the log cannot write at all.
    pub fn disk_failure(&self) -> Option<DiskFailure> {
        if self.shared.commands.is_closed() {
            let why = "the log is closed or its writer has stopped; restart the broker".to_owned();
            let since = self.shared.options.clock.wall();
            return Some(DiskFailure { since, why, is_full: false });
        }
        self.shared.health.failing.lock().clone()
    }

    /// Returns how long ago a write or sync of the journal last failed, if one has.
    pub fn since_io_failure(&self) -> Option<Duration> {
        let failed_at = (*self.shared.health.last_io_failure.lock())?;
        Some(self.shared.options.clock.elapsed().saturating_sub(failed_at))
    }

    /// Returns the operations that the journal has begun and not finished. Takes no lock.
    pub fn pending_io(&self) -> PendingIo {
        let health = &self.shared.health;
        PendingIo { writer: health.writer.pending(), background: health.background.pending() }
    }

    /// Returns whether the disk is so full that publishes are refused, at least large ones.
    pub fn is_full(&self) -> bool {
        self.shared.space.is_full()
    }

    /// Returns whether the disk has room for `bytes` of task results, and if so counts them as
    /// written. Ask before applying the acks: their queue could write no more progress, not even a
    /// purge, while their results do not fit.
    pub fn admit_results(&self, bytes: u64) -> bool {
        self.shared.drain.admit_results(bytes)
    }

    /// Sets or lifts the limits on the log's use of disk space. Leaving the mode
    /// [`Reclaim::Urgently`] also clears the [disk-full flag](Self::is_full).
    pub fn limit_space(&self, limits: Option<SpaceLimits>) {
        let before = self.shared.tuned.set_space_limits(limits).map(|limits| limits.reclaim);
        if before == limits.map(|limits| limits.reclaim) {
            return;
        }
        if before == Some(Reclaim::Urgently) {
            self.shared.space.set_full(false);
        }
        self.shared.tuned.needs_pass.store(true, Relaxed);
        self.shared.wake.notify();
    }

    /// Returns how often a write has failed for lack of disk space. [`is_full`](Self::is_full)
    /// stays set until a large append succeeds, so watch this counter to see whether writes are
    /// still being rejected.
    pub fn out_of_space_count(&self) -> u64 {
        self.shared.health.out_of_space_count.load(Relaxed)
    }

    /// Writes and syncs a small test file, and clears the disk's failure on success. Without this,
    /// a broker that gets no traffic because it is unhealthy would never recover. Blocks on the
    /// disk. Run only one probe at a time.
    ///
    /// # Errors
    /// Returns the I/O error of the test.
    pub fn probe(&self) -> io::Result<()> {
        let was_failing = self.shared.health.failing.lock().is_some();
        crate::disk::probe(&*self.shared.disk, &self.shared.options.dir)?;
        if was_failing {
            self.shared.clear_disk_failure();
        }
        Ok(())
    }
}
