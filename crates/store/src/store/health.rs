//! Reports the health of the log's disk, and tests whether a failed disk works again.

use super::Store;
use crate::options::space_limits::{Reclaim, SpaceLimits};
use crate::shared::WriterCommand;
use crate::shared::health::DiskFailure;
use std::io::IoSlice;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

impl Store {
    /// Returns the current failure if the log cannot write at all.
    pub fn disk_failure(&self) -> Option<DiskFailure> {
        if self.shared.commands.is_closed() {
            let why = "the log is closed or its writer has stopped; restart the broker".to_owned();
            return Some(DiskFailure { since: self.shared.options.clock.wall(), why });
        }
        self.shared.health.failing.lock().clone()
    }

    /// Returns how long ago a write or sync of the journal last failed, if one has.
    pub fn since_io_failure(&self) -> Option<Duration> {
        let failed_at = (*self.shared.health.last_io_failure.lock())?;
        Some(self.shared.options.clock.elapsed().saturating_sub(failed_at))
    }

    /// Calls `done` once a sync of everything written so far has succeeded or failed. Drops it
    /// uncalled if the writer has exited.
    pub fn when_synced(&self, done: impl FnOnce() + Send + 'static) {
        drop(self.shared.commands.push_always(WriterCommand::Sync(Box::new(|_| done()))));
    }

    /// Returns whether the disk is so full that only small messages and acks are accepted.
    pub fn is_full(&self) -> bool {
        self.shared.space.is_full()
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

    /// If the disk is failing, writes and syncs a small test file and clears the failure on
    /// success. Without this, a broker that gets no traffic because it is unhealthy would never
    /// recover. Blocks on the disk, but returns at once if another probe is running.
    pub fn probe(&self) {
        let Some(_guard) = self.shared.health.probing.try_lock() else { return };
        if self.shared.health.failing.lock().is_none() {
            return;
        }
        let disk = &self.shared.disk;
        let path = self.shared.options.dir.join("probe.new");
        // A crash may have left the file behind.
        let _ = disk.remove(&path);
        let written = disk.create(&path).and_then(|file| {
            file.write_at(0, &mut [IoSlice::new(b"danube")])?;
            file.sync_data()
        });
        let _ = disk.remove(&path);
        if written.is_ok() {
            self.shared.clear_disk_failure();
        }
    }
}
