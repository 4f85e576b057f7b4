//! Syncs a full journal file in the background while the next one is already being written.
//!
//! Until the sync ends, the next file keeps its temporary name. Recovery replays it after a process
//! crash and discards it after a power loss. Writes that need an fsync wait for both files.
//!
//! Invariant: at most two journal files have unsynced data, and the next file is renamed only after
//! the previous file and its own header are durable.

use super::active::ActiveFile;
use super::background::{BackgroundIo, BackgroundSync};
use crate::error::AppendError;
use crate::shared::SharedLog;
use std::sync::Arc;

/// A full journal file that is being fsynced in the background while the writer appends to the next
/// file.
pub(crate) struct PreviousFile {
    active: ActiveFile,
    sync: BackgroundIo,
}

impl PreviousFile {
    /// Starts a background task that waits for any running sync of `active`, syncs it, and then
    /// syncs and renames `next`.
    pub(crate) fn begin(
        shared: &Arc<SharedLog>,
        active: ActiveFile,
        running_sync: Option<BackgroundSync>,
        next: &ActiveFile,
    ) -> PreviousFile {
        let full = Arc::clone(&active.file);
        let path = active.path.clone();
        let pending_rename = next.pending_rename();
        let common = Arc::clone(shared);
        let sync = BackgroundIo::begin(active.path.clone(), shared, move || {
            // Join the earlier sync, because the kernel reports a failure to only one of the two.
            running_sync.map_or(Ok(()), BackgroundSync::wait)?;
            full.sync_data().map_err(|error| AppendError::io("sync", &path, &error))?;
            pending_rename.sync()?;
            pending_rename.rename(&common)
        });
        PreviousFile { active, sync }
    }

    pub(crate) fn sequence(&self) -> u64 {
        self.active.sequence
    }

    /// Returns whether the background sync has finished, so that `wait` will not block.
    pub(crate) fn is_done(&self) -> bool {
        self.sync.is_done()
    }

    /// Returns whether the background sync is still running.
    pub(crate) fn is_running(&self) -> bool {
        self.sync.is_running()
    }

    /// Waits until this file, and the header and name of the next file, are durable.
    ///
    /// # Errors
    /// Returns [`AppendError::Io`] if a step failed. Neither file can be trusted then.
    pub(crate) fn wait(self, shared: &SharedLog) -> Result<(), AppendError> {
        self.sync.wait()?;
        self.active.trim(shared);
        Ok(())
    }
}
