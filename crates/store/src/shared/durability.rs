//! How much of the journal is written and synced, and which part a failed sync has put in doubt.

use crate::format::header::is_journal;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};

/// The journal's durability, which the writer publishes for other threads.
pub(crate) struct JournalDurability {
    written_lsn: AtomicU64,
    durable_lsn: AtomicU64,
    rewrites: AtomicU64,
    /// First journal file whose acknowledged contents cannot be trusted because a sync failed, or
    /// `u64::MAX` if there is none.
    sync_failed_from: AtomicU64,
    has_unsynced: AtomicBool,
    waits_for_syncs: AtomicBool,
}

impl JournalDurability {
    /// Creates the state of a journal that ends at log sequence number `lsn` and is fully synced.
    pub(crate) fn new(lsn: u64) -> JournalDurability {
        JournalDurability {
            written_lsn: AtomicU64::new(lsn),
            durable_lsn: AtomicU64::new(lsn),
            rewrites: AtomicU64::new(0),
            sync_failed_from: AtomicU64::new(u64::MAX),
            has_unsynced: AtomicBool::new(false),
            waits_for_syncs: AtomicBool::new(false),
        }
    }

    /// Returns the log sequence number below which all frames are in the journal files and will not
    /// be rolled back. They may not be synced yet.
    pub(crate) fn written_lsn(&self) -> u64 {
        self.written_lsn.load(Acquire)
    }

    pub(crate) fn set_written_lsn(&self, lsn: u64) {
        self.written_lsn.store(lsn, Release);
    }

    /// Returns the log sequence number below which all frames are fsynced.
    pub(crate) fn durable_lsn(&self) -> u64 {
        self.durable_lsn.load(Acquire)
    }

    pub(crate) fn set_durable_lsn(&self, lsn: u64) {
        self.durable_lsn.store(lsn, Release);
    }

    /// Returns whether a power loss could lose acknowledged writes.
    pub(crate) fn has_unsynced(&self) -> bool {
        self.has_unsynced.load(Acquire)
    }

    pub(crate) fn set_has_unsynced(&self, has_unsynced: bool) {
        self.has_unsynced.store(has_unsynced, Release);
    }

    /// Returns whether any publish has waited for an fsync. Only then is it worth zero-filling
    /// journal files in advance.
    pub(crate) fn waits_for_syncs(&self) -> bool {
        self.waits_for_syncs.load(Relaxed)
    }

    /// Records that a publish has waited for an fsync. Returns whether it is the first.
    pub(crate) fn record_wait_for_sync(&self) -> bool {
        !self.waits_for_syncs.swap(true, Relaxed)
    }

    /// Returns whether file `number` is a journal file whose contents cannot be trusted because a
    /// sync failed.
    pub(crate) fn has_failed_sync(&self, number: u64) -> bool {
        is_journal(number) && number >= self.sync_failed_from.load(Acquire)
    }

    /// Records that a failed sync affects the journal files from number `sequence` on.
    pub(crate) fn record_failed_sync(&self, sequence: u64) {
        self.sync_failed_from.fetch_min(sequence, Release);
    }

    /// Records that all frames are durable, including any whose sync had failed.
    pub(crate) fn clear_failed_sync(&self) {
        self.sync_failed_from.store(u64::MAX, Release);
    }

    /// Returns how often journal files were rewritten after a failed sync. A file handle that was
    /// opened at a lower count may be stale.
    pub(crate) fn rewrites(&self) -> u64 {
        self.rewrites.load(Acquire)
    }

    pub(crate) fn record_rewrite(&self) {
        self.rewrites.fetch_add(1, Release);
    }
}
