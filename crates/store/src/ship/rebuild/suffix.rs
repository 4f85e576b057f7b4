//! Carries the frames that were never uploaded over from a damaged log to the one that replaces it.
//!
//! The journal files are read directly, because the damaged log may not open.

use super::{LogRebuilder, RebuildError};
use crate::compact::checkpoint;
use crate::disk::{Disk, OsDisk};
use crate::error::OpenError;
use crate::format::frame::{FrameHeader, FrameKind};
use crate::format::header::{FILE_HEADER_LEN, FORMAT_VERSION, FileHeader};
use crate::recover::listing::{ListedJournalFile, list_log_files};
use crate::segment::scan::{FrameScanner, ScanResult};
use danube_core::Incarnation;
use std::io;
use std::path::Path;

/// The journal of a closed log, from a given frame on.
#[derive(Debug)]
pub struct JournalSuffix {
    from: u64,
    files: Vec<ListedJournalFile>,
    /// The log sequence number after the log's last frame, as far as the readable files show it.
    pub end: u64,
    /// The last broker start that wrote to the journal.
    pub last_start: Incarnation,
}

impl JournalSuffix {
    /// Finds the frames of the log in `dir` from the log sequence number `from` on.
    ///
    /// # Errors
    /// Fails if the journal files cannot be listed or read.
    pub fn find(dir: &Path, from: u64) -> Result<JournalSuffix, OpenError> {
        let files = list_log_files(&OsDisk, dir, 0, FORMAT_VERSION)?.journal;
        let sealed_end = checkpoint::load(&OsDisk, dir)?.newest.map(|newest| newest.journal_lsn);
        let headers = || files.iter().filter_map(|file| file.header);
        let last_start = Incarnation(headers().map(|header| header.incarnation).max().unwrap_or(0));
        let mut end = headers().map(|header| header.start_lsn).chain(sealed_end).max().unwrap_or(0);
        let mut suffix = JournalSuffix { from, files, end, last_start };
        suffix.visit_frames(|frame, _| {
            end = end.max(frame.lsn.saturating_add(1));
            Ok::<(), OpenError>(())
        })?;
        suffix.end = end;
        Ok(suffix)
    }

    /// Appends the frames up to the first unreadable one to the rebuilt log in `dir`, which must
    /// end where this suffix begins. Returns the new end of that log.
    ///
    /// # Errors
    /// Returns [`RebuildError`] if a read or a write fails.
    pub fn append_to(&self, dir: &Path) -> Result<u64, RebuildError> {
        let newest = checkpoint::load(&OsDisk, dir)?.newest.ok_or(RebuildError::Checkpoint)?;
        let journal = list_log_files(&OsDisk, dir, newest.journal_from, FORMAT_VERSION)?.journal;
        let mut rebuilder = LogRebuilder::after(dir, newest);
        rebuilder.next = journal.last().map_or(rebuilder.next, |last| last.sequence + 1);
        rebuilder.tip.lsn = self.from;
        let Some(last) = self.files.iter().rev().find_map(|file| file.header) else {
            return Ok(self.from);
        };
        // Clear the machine's boot id, so that recovery assumes a power loss and skips the offsets
        // that lost frames may have used.
        let header = FileHeader { boot: [0; 16], ..last };
        self.visit_frames(|frame, payload| {
            if frame.lsn != rebuilder.tip.lsn {
                return Ok(());
            }
            let number = rebuilder.file(&header)?;
            rebuilder.push_frame(number, &FrameHeader { unsynced: 0, ..*frame }, payload)
        })?;
        rebuilder.close()?;
        OsDisk.sync_dir(dir).map_err(|error| OpenError::io("sync", dir, &error))?;
        Ok(rebuilder.tip.lsn)
    }

    /// Calls `visit` with each intact frame of the suffix, in order.
    fn visit_frames<E: From<OpenError>>(
        &self,
        mut visit: impl FnMut(&FrameHeader, &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        for (index, file) in self.files.iter().enumerate() {
            // As in recovery, frames at or after the start of a later file are invalid.
            let later = self.files[index + 1..].iter().filter_map(|later| later.header);
            let until = later.map(|header| header.start_lsn).min().unwrap_or(u64::MAX);
            if until <= self.from {
                continue;
            }
            let failed = |error: io::Error| OpenError::io("read", &file.path, &error);
            let opened = OsDisk.open(&file.path).map_err(failed)?;
            let mut scan = FrameScanner::new(opened, file.sequence).map_err(failed)?;
            scan.accept(self.from..until);
            let mut position = FILE_HEADER_LEN as u64;
            while let Some(found) = scan.next_frame(position).map_err(failed)? {
                position = match scan.read_frame(found).map_err(failed)? {
                    ScanResult::Frame(frame, payload) => {
                        if frame.kind != FrameKind::Mark {
                            visit(&frame, payload)?;
                        }
                        found + frame.frame_len()
                    }
                    _ => found + 1,
                };
            }
        }
        Ok(())
    }
}
