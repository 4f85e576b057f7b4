//! The unsealed journal files at one moment, read as WAL chunks for a backup.
//!
//! Chunks are cut at the same frames each time that a file is read, so a later backup finds all but
//! the last one stored already. Unlike a [`WalReader`](super::WalReader), a snapshot delays neither
//! writes nor maintenance: it keeps its files open.

use super::{WalChunk, copy_frame};
use crate::compact::snapshot::{LogSnapshot, LogSnapshotter};
use crate::disk::DiskFile;
use crate::error::MaintenanceError;
use crate::format::frame::JournalTip;
use crate::format::header::{FILE_HEADER_LEN, FORMAT_VERSION, FileHeader};
use crate::read::FileCache;
use crate::segment::scan::FrameScanner;
use crate::shared::SharedLog;
use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// Size at which a WAL chunk is full. It bounds the data that two consecutive backups both store.
const CHUNK_BYTES: usize = 1 << 20;

/// The frames that follow the checkpoint of a [`LogSnapshot`], up to its end.
pub struct JournalSnapshot {
    shared: Arc<SharedLog>,
    /// The files that have frames left to read, oldest first.
    files: VecDeque<JournalFile>,
}

struct JournalFile {
    number: u64,
    file: Arc<dyn DiskFile>,
    /// The byte offset and the log sequence number of the next frame.
    position: u64,
    next: u64,
    /// The log sequence number after the last frame to read.
    end: u64,
}

impl LogSnapshotter {
    /// Like [`take`](Self::take), and also opens the journal up to the snapshot's end. The two
    /// hold everything that was written before the call.
    ///
    /// # Errors
    /// As [`take`](Self::take).
    pub fn take_with_journal(&self) -> Result<(LogSnapshot, JournalSnapshot), MaintenanceError> {
        let mut compactor = self.0.lock();
        let snapshot = Self::take_locked(&mut compactor)?;
        let shared = &snapshot.shared;
        let journal = JournalSnapshot::open(shared, snapshot.end).map_err(|error| {
            MaintenanceError::io("open the journal in", &shared.options.dir, &error)
        })?;
        Ok((snapshot, journal))
    }
}

impl JournalSnapshot {
    /// Opens the journal files with frames below `end`, which must be synced. The caller must block
    /// maintenance meanwhile.
    fn open(shared: &Arc<SharedLog>, end: u64) -> io::Result<JournalSnapshot> {
        let cache = FileCache::new(Arc::clone(shared), Arc::clone(&shared.disk));
        let starts = shared.files.starts();
        let mut files = VecDeque::new();
        let mut end = end;
        for (number, first) in starts.into_iter().rev() {
            if first < end {
                let file = cache.get(number)?;
                let position = FILE_HEADER_LEN as u64;
                files.push_front(JournalFile { number, file, position, next: first, end });
                end = first;
            }
        }
        shared.pinned.pin(files.iter().map(|file| file.number));
        Ok(JournalSnapshot { shared: Arc::clone(shared), files })
    }

    /// Returns the path and the size of each file that the snapshot keeps open.
    pub fn open_files(&self) -> Vec<(PathBuf, u64)> {
        let describe =
            |file: &JournalFile| (self.shared.path(file.number), file.file.len().unwrap_or(0));
        self.files.iter().map(describe).collect()
    }

    /// Returns the next chunk, or `None` after the last one. Blocks on the disk.
    ///
    /// # Errors
    /// Fails if a frame is damaged or cannot be read.
    pub fn next_chunk(&mut self) -> io::Result<Option<WalChunk>> {
        let Some(file) = self.files.front_mut() else { return Ok(None) };
        let mut tip = JournalTip { lsn: file.next, ..JournalTip::default() };
        let header = FileHeader {
            version: FORMAT_VERSION,
            sequence: file.number,
            incarnation: self.shared.options.incarnation.0,
            start_lsn: tip.lsn,
            checkpoint: 0,
            previous: tip.topic,
            previous_extras: tip.extras,
            boot: [0; 16],
        };
        let mut bytes = header.encode().to_vec();
        let mut scan = FrameScanner::new(Arc::clone(&file.file), file.number)?;
        scan.accept(tip.lsn..file.end);
        while tip.lsn < file.end && bytes.len() < CHUNK_BYTES {
            copy_frame(&mut scan, &mut file.position, &mut tip, file.number, &mut bytes)?;
        }
        file.next = tip.lsn;
        if file.next == file.end {
            self.close_first();
        }
        Ok(Some(WalChunk { bytes, begin: header.start_lsn, end: tip.lsn, topics: Vec::new() }))
    }

    fn close_first(&mut self) {
        let Some(file) = self.files.pop_front() else { return };
        self.shared.pinned.unpin([file.number]);
    }
}

impl Drop for JournalSnapshot {
    fn drop(&mut self) {
        while !self.files.is_empty() {
            self.close_first();
        }
    }
}
