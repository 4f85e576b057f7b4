//! Restores to the local log the frames that were uploaded during an fsync that never completed.

use super::ChunkFrames;
use crate::compact::checkpoint;
use crate::disk::{Disk, OsDisk};
use crate::error::OpenError;
use crate::format::frame::{FrameHeader, JournalTip};
use crate::format::header::{FORMAT_VERSION, FileHeader, file_path, journal_copy_path};
use crate::recover::listing::list_log_files;
use std::io::{self, IoSlice};
use std::path::Path;

/// The frames of an uploaded WAL chunk that continue a local log.
#[derive(Debug)]
pub struct UploadedTail<'a> {
    chunk_header: FileHeader,
    /// The end of the local log.
    start: JournalTip,
    frames: Vec<(FrameHeader, &'a [u8])>,
}

impl<'a> UploadedTail<'a> {
    /// Returns the frames of `chunk` from the log sequence number `end` on. Returns `None` if the
    /// chunk is damaged or lacks the first of them.
    pub fn find(chunk: &'a [u8], end: u64) -> Option<UploadedTail<'a>> {
        let mut reader = ChunkFrames::new(chunk).ok()?;
        let mut frames = Vec::new();
        while let Some((frame, payload)) = reader.read().ok()? {
            if frame.lsn == end.saturating_add(frames.len() as u64) {
                frames.push((frame, payload));
            }
        }
        let start = JournalTip::before(&frames.first()?.0);
        Some(UploadedTail { chunk_header: reader.header, start, frames })
    }

    /// Adds the frames to the log in `dir` as a journal file, all or none. The log must have been
    /// opened and closed since its last write, which has made its end durable.
    ///
    /// # Errors
    /// Returns [`OpenError`] if a read or a write fails.
    pub fn append_to(&self, dir: &Path) -> Result<(), OpenError> {
        let newest = checkpoint::load(&OsDisk, dir)?.newest;
        let from = newest.map_or(0, |checkpoint| checkpoint.journal_from);
        let journal = list_log_files(&OsDisk, dir, from, FORMAT_VERSION)?.journal;
        let sequence = journal.last().map_or(from, |last| last.sequence.saturating_add(1));
        // The new journal file's header has the WAL chunk's id where the machine's boot id belongs.
        // Recovery therefore concludes that the machine has rebooted, and still assumes a power
        // loss.
        let header = FileHeader {
            sequence,
            start_lsn: self.start.lsn,
            previous: self.start.topic,
            previous_extras: self.start.extras,
            ..self.chunk_header
        };
        let mut bytes = header.encode().to_vec();
        for (frame, payload) in &self.frames {
            bytes.extend(frame.encode(sequence));
            bytes.extend_from_slice(payload);
        }
        let path = file_path(dir, sequence);
        write_atomically(dir, &path, &bytes).map_err(|error| OpenError::io("write", &path, &error))
    }
}

fn write_atomically(dir: &Path, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = journal_copy_path(dir);
    let _ = OsDisk.remove(&temporary);
    let file = OsDisk.create(&temporary)?;
    file.write_at(0, &mut [IoSlice::new(bytes)])?;
    file.sync_data()?;
    OsDisk.rename(&temporary, path)?;
    OsDisk.sync_dir(dir)
}
