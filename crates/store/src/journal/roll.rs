//! Rolls the journal from a full file to the next one, syncing the full file in the background if
//! possible.
//!
//! Invariant: a file gets its final name only after all valid data in earlier files is durable.

use super::active::ActiveFile;
use super::background::BackgroundSync;
use super::previous::PreviousFile;
use super::{Journal, JournalTip};
use crate::error::AppendError;
use crate::format::header::{FILE_HEADER_LEN, journal_new_path};
use crate::journal::space::reserve_bytes;
use std::sync::atomic::Ordering::Relaxed;

/// Factor by which a journal file may exceed its configured size while the previous file is still
/// syncing.
const FILE_GROWTH_FACTOR_MAX: u64 = 2;

impl Journal {
    /// Ensures that there is an active journal file that can take `bytes` more, starting a new file
    /// at journal position `tip` if necessary.
    pub(crate) fn ensure_active_file(
        &mut self,
        bytes: u64,
        tip: JournalTip,
    ) -> Result<(), AppendError> {
        let max = self.shared.tuned.file_bytes_max();
        let len_max = max.saturating_mul(FILE_GROWTH_FACTOR_MAX);
        // The current file has headroom for small writes, so roll only if the next file gets as
        // much.
        let headroom = reserve_bytes(&self.shared.options) - FILE_HEADER_LEN as u64;
        if self.previous.as_ref().is_some_and(PreviousFile::is_done) {
            // If the sync failed, the loop below rewrites the affected frames.
            let _ = self.finish_sync();
        }
        if self.background_sync.as_ref().is_some_and(BackgroundSync::is_done) {
            let _ = self.finish_background_sync();
        }
        loop {
            if self.needs_rewrite {
                self.rewrite(tip.lsn)?;
            }
            match &self.active {
                Some(active) if active.is_empty() || active.end_of(bytes) <= max => return Ok(()),
                // The device is behind. Let the file grow rather than block all writes.
                Some(active)
                    if self.previous.as_ref().is_some_and(PreviousFile::is_running)
                        && active.end_of(bytes) <= len_max =>
                {
                    return Ok(());
                }
                Some(_) if self.previous.is_some() => {
                    let _ = self.finish_sync();
                }
                Some(_) => match self.create_file(tip, headroom) {
                    Ok(next) => self.roll(next, tip.lsn)?,
                    // Stay on the current file, which still has the headroom for small writes.
                    Err(_) => return Ok(()),
                },
                None => {
                    let next = self.create_file(tip, 0)?;
                    self.roll(next, tip.lsn)?;
                }
            }
        }
    }

    pub(super) fn create_file(
        &mut self,
        tip: JournalTip,
        bytes: u64,
    ) -> Result<ActiveFile, AppendError> {
        let temporary = journal_new_path(&self.shared.options.dir);
        let blank = self.take_blank_file(bytes, &temporary);
        ActiveFile::begin(&self.shared, self.next_sequence, tip, blank, temporary)
    }

    /// Makes `next` the active file. The current file is synced in the background if possible, and
    /// otherwise here. If that sync fails, `next` is dropped and the unsynced frames are marked for
    /// rewriting.
    pub(super) fn roll(&mut self, mut next: ActiveFile, lsn: u64) -> Result<(), AppendError> {
        let unsynced = |active: &mut ActiveFile| active.synced_len < active.len;
        if self.shared.can_defer_sync
            && let Some(full) = self.active.take_if(unsynced)
        {
            self.previous =
                Some(PreviousFile::begin(&self.shared, full, self.background_sync.take(), &next));
            self.install(next);
            return Ok(());
        }
        if self.sync(0, lsn).is_err() {
            return Ok(());
        }
        // Stop using the old file: once renamed, the next file's header invalidates any later
        // frames in it.
        if let Some(full) = self.active.take() {
            full.trim(&self.shared);
        }
        next.sync()?;
        next.rename_to_final(&self.shared)?;
        self.install(next);
        Ok(())
    }

    pub(super) fn install(&mut self, active: ActiveFile) {
        debug_assert!(
            !self.needs_rewrite,
            "frames from a failed sync must be rewritten before a new file is installed"
        );
        let sequence = active.sequence;
        self.next_sequence = sequence.saturating_add(1);
        let counters = &self.shared.counters;
        counters.files_created.fetch_add(1, Relaxed);
        counters.bytes_before_active.store(counters.bytes.load(Relaxed), Relaxed);
        let durable_below = self.previous.as_ref().map_or(sequence, PreviousFile::sequence);
        self.shared.files.add(sequence, active.start_lsn, active.is_named(), durable_below);
        self.active = Some(active);
        self.direct.reset();
        self.report_allocation();
        self.shared.wake.notify();
    }

    /// Waits for any background fsync of the journal. If the previous journal file was being
    /// synced, the active file has its final name afterwards.
    pub(super) fn finish_sync(&mut self) -> Result<(), AppendError> {
        let Some(previous) = self.previous.take() else { return self.finish_background_sync() };
        let sequence = previous.sequence();
        let Some(mut active) = self.active.take() else {
            return previous.wait(&self.shared).inspect_err(|_| self.mark_sync_failed(sequence));
        };
        if let Err(error) = previous.wait(&self.shared) {
            tracing::warn!(
                %error,
                "background sync of a journal file failed; switching to a new file"
            );
            self.next_sequence = active.sequence;
            self.mark_sync_failed(sequence);
            return Err(error);
        }
        active.mark_renamed();
        self.mark_durable_below(active.start_lsn);
        active.synced_len = active.synced_len.max(FILE_HEADER_LEN as u64);
        self.shared.files.mark_named(active.sequence);
        self.active = Some(active);
        self.shared.wake.notify();
        Ok(())
    }
}
