//! Runs the fsync of a group commit on a long-lived thread, while the writer writes the next group.
//!
//! Invariant: no other sync of the file runs meanwhile, because the kernel reports a failure to
//! only one caller, and the active file stays the same.

use super::Journal;
use super::group::FrameGroup;
use super::space::{WritePriority, reserve_bytes};
use crate::disk::DiskFile;
use crate::error::AppendError;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::Builder;

/// A thread that syncs one file at a time. It exits when this is dropped.
pub(super) struct SyncThread {
    files: SyncSender<Arc<dyn DiskFile>>,
    results: Receiver<io::Result<()>>,
}

impl SyncThread {
    fn spawn() -> io::Result<SyncThread> {
        let (files, requests) = sync_channel::<Arc<dyn DiskFile>>(1);
        let (finished, results) = sync_channel(1);
        Builder::new().name("journal-commit".into()).spawn(move || {
            for file in requests {
                let _ = finished.send(file.sync_data());
            }
        })?;
        Ok(SyncThread { files, results })
    }
}

/// A running sync, and the part of the active file that it makes durable.
pub(super) struct OverlappedSync {
    thread: SyncThread,
    len: u64,
    next_lsn: u64,
}

impl Journal {
    /// Returns how many bytes can be written during a sync: those that need no new file, no more
    /// disk space and none of the headroom for a full disk.
    pub(super) fn overlap_room(&self) -> u64 {
        let shared = &*self.shared;
        let Some(active) = &self.active else { return 0 };
        if self.previous.is_some() || self.background_sync.is_some() || shared.space.is_full() {
            return 0;
        }
        let max = shared.tuned.file_bytes_max();
        let room = max.saturating_sub(active.end_of(0)).min(shared.unchecked_bytes());
        let has_reserve = shared.space.reserve_bytes() >= reserve_bytes(&shared.options);
        if has_reserve && active.is_preallocated_to(max) {
            return room;
        }
        room.min(active.available_bytes(shared, WritePriority::Large))
    }

    /// Starts a background fsync of all frames written so far, which end at `next_lsn`. Returns
    /// `None` if no sync thread is available.
    pub(super) fn start_overlapped_sync(&mut self, next_lsn: u64) -> Option<OverlappedSync> {
        let active = self.active.as_ref()?;
        let thread = self.sync_thread.take().or_else(|| SyncThread::spawn().ok())?;
        thread.files.send(Arc::clone(&active.file)).ok()?;
        Some(OverlappedSync { thread, len: active.len, next_lsn })
    }

    /// Writes `group` after frames that wait for a sync. After an error, the caller must call
    /// [`abandon_from`](Self::abandon_from).
    pub(super) fn write_ahead(&mut self, group: &FrameGroup) -> Result<(), AppendError> {
        self.write_frames(group, true).1
    }

    /// Waits for `sync`. It counts only if the write that ran meanwhile, whose result is `written`,
    /// succeeded too, because the two groups share a block. After an error, the caller must call
    /// [`abandon_from`](Self::abandon_from).
    pub(super) fn finish_overlapped_sync(
        &mut self,
        sync: OverlappedSync,
        written: Result<(), AppendError>,
    ) -> Result<(), AppendError> {
        let synced = sync.thread.results.recv().expect("the sync thread does not panic");
        self.sync_thread = Some(sync.thread);
        let active = self.active.as_mut().expect("the file stays active during its sync");
        synced.map_err(|error| AppendError::io("sync", &active.path, &error))?;
        written?;
        active.synced_len = sync.len;
        self.shared.clear_disk_failure();
        self.mark_all_durable(sync.next_lsn);
        Ok(())
    }

    /// Discards the unacknowledged frames from byte offset `position` on, and gives up the active
    /// file as after a failed sync. Does nothing if that has already happened.
    pub(super) fn abandon_from(&mut self, position: u64, error: &AppendError) {
        let Some(active) = self.active.take() else { return };
        tracing::warn!(%error, "journal file failed; switching to a new file");
        // A concurrent fsync may have made the discarded frames durable, so sync the truncation
        // too. It may safely fail: the next file's header invalidates those frames anyway.
        let _ = active.file.set_len(position).and_then(|()| active.file.sync_data());
        self.mark_sync_failed(active.sequence);
    }
}
