//! Snapshots of the log for upload: a checkpoint and the sealed segments that it lists, without the
//! journal.
//!
//! A snapshot keeps its files open, so they stay readable even if compaction deletes them.

mod verify;

pub use verify::SegmentContents;

use super::Compactor;
use super::checkpoint::encode;
use crate::disk::{DiskFile, read_new_available};
use crate::error::MaintenanceError;
use crate::format::directory::TopicDirectory;
use crate::format::header::is_adopted;
use crate::shared::SharedLog;
use danube_core::WallMs;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// Byte offset of the checksum within a file's 64-byte header, and within its 64-byte footer.
const CHECKSUM_OFFSET: u64 = 8;
const END_LEN: u64 = 64;

/// Takes [`LogSnapshot`]s of an open log.
pub struct LogSnapshotter(pub(crate) Arc<Mutex<Compactor>>);

/// A checkpoint together with open handles to the sealed segments that it lists.
pub struct LogSnapshot {
    pub(crate) shared: Arc<SharedLog>,
    topics: TopicDirectory,
    /// The encoded checkpoint.
    pub checkpoint: Vec<u8>,
    /// Log sequence number of the first journal frame that is not in the snapshot's segments. A
    /// restore replays the journal from here.
    pub lsn: u64,
    /// Log sequence number up to which (exclusive) a restore must replay the journal, because the
    /// snapshot's checkpoint may already reflect those frames.
    pub end: u64,
    pub files: Vec<SnapshotSegment>,
    /// Maps the number of each segment that has messages to the timestamp of its newest message.
    pub newest: BTreeMap<u64, WallMs>,
    /// How often the log had dropped segments when the snapshot was taken: see
    /// [`WalReader::releases`](crate::WalReader::releases).
    pub releases: u64,
}

impl LogSnapshot {
    /// Returns whether the log has dropped segments since this snapshot was taken.
    pub fn is_outdated(&self) -> bool {
        self.shared.counters.releases.load(Relaxed) != self.releases
    }
}

/// A sealed segment file of a [`LogSnapshot`].
#[derive(Clone)]
pub struct SnapshotSegment {
    /// The file number by which the checkpoint refers to this segment.
    pub number: u64,
    pub path: PathBuf,
    /// The file's header and footer checksums combined. Distinguishes this segment from a different
    /// one with the same file number.
    pub fingerprint: u64,
    /// File size in bytes.
    pub len: u64,
    file: Arc<dyn DiskFile>,
}

impl SnapshotSegment {
    /// Returns whether the segment was adopted from another broker's log.
    pub fn is_adopted(&self) -> bool {
        is_adopted(self.number)
    }

    /// Reads `len` bytes at byte offset `at`; returns fewer only at the end of the file.
    ///
    /// # Errors
    /// Returns the I/O error of the read.
    pub fn read(&self, at: u64, len: usize) -> io::Result<Vec<u8>> {
        read_new_available(&*self.file, at, len)
    }
}

impl LogSnapshotter {
    /// Writes a checkpoint and opens the segments that it lists. Blocks until running maintenance
    /// has finished.
    ///
    /// # Errors
    /// Returns [`MaintenanceError`] if a disk operation fails.
    pub fn take(&self) -> Result<LogSnapshot, MaintenanceError> {
        // No file is deleted while this lock is held.
        let mut compactor = self.0.lock();
        let snapshot = Self::take_locked(&mut compactor)?;
        // Renew compaction's write budget, because uploading this snapshot frees space in the
        // replicas. A snapshot for a backup frees none, and so does not renew it.
        compactor.on_snapshot();
        Ok(snapshot)
    }

    pub(crate) fn take_locked(compactor: &mut Compactor) -> Result<LogSnapshot, MaintenanceError> {
        let checkpoint = compactor.checkpoint()?;
        let shared = Arc::clone(&compactor.shared);
        let files = checkpoint.files.keys().map(|number| {
            open(&shared, *number)
                .map_err(|error| MaintenanceError::io("read", &shared.path(*number), &error))
        });
        let files = files.collect::<Result<Vec<SnapshotSegment>, _>>()?;
        let end = super::flush(&shared)?;
        shared.pinned.pin(files.iter().map(|file| file.number));
        let lsn = checkpoint.journal_lsn;
        let mut newest = BTreeMap::new();
        for extent in checkpoint.topics.values().flat_map(|topic| &topic.extents) {
            let latest = newest.entry(extent.file).or_insert(WallMs(0));
            *latest = WallMs(extent.last_time).max(*latest);
        }
        Ok(LogSnapshot {
            releases: shared.counters.releases.load(Relaxed),
            shared,
            checkpoint: encode(&checkpoint),
            topics: checkpoint.topics,
            lsn,
            end,
            files,
            newest,
        })
    }
}

pub(super) fn open(shared: &SharedLog, number: u64) -> io::Result<SnapshotSegment> {
    let path = shared.path(number);
    let file = shared.disk.open(&path)?;
    let len = file.len()?;
    let ends = [CHECKSUM_OFFSET, len.saturating_sub(END_LEN) + CHECKSUM_OFFSET];
    let sums = ends.map(|at| read_new_available(&*file, at, 4));
    let mut sum = 0;
    for part in sums {
        let part =
            part?.try_into().map_err(|_| io::Error::other(crate::error::SEGMENT_TOO_SHORT))?;
        sum = sum << 32 | u64::from(u32::from_le_bytes(part));
    }
    Ok(SnapshotSegment { number, path, fingerprint: sum, len, file })
}

impl Drop for LogSnapshot {
    fn drop(&mut self) {
        self.shared.pinned.unpin(self.files.iter().map(|file| file.number));
    }
}

impl fmt::Debug for LogSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogSnapshot")
            .field("lsn", &self.lsn)
            .field("files", &self.files.len())
            .finish()
    }
}
