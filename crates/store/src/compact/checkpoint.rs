//! Reads and writes the checkpoint, which holds the state of all topics except their messages. It
//! lets older journal files be deleted and bounds the replay at startup.
//!
//! There are two copies, `checkpoint.1` and `checkpoint.2`; journal files are deleted only after
//! both are durable. If a required checkpoint is unreadable, opening the log fails.
//! `docs/formats/checkpoint.md` has the layout.

mod codec;

use crate::disk::is_full;
use crate::disk::{Disk, read_available, write_atomically};
use crate::error::OpenError;
use crate::format::directory::TopicDirectory;
use crate::format::header::file_number;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

pub(crate) use codec::{decode, encode};

/// Checkpoint format version that this release writes, unless some subscription's progress is large
/// enough for progress files.
pub const CHECKPOINT_VERSION: u32 = 4;
/// The format version of a checkpoint with a progress chain, the stored form of large subscription
/// progress. Earlier releases must not take such a checkpoint for damage.
const CHAINED_VERSION: u32 = 5;
/// The disk space reserved for checkpoints is rounded up to a multiple of this many bytes.
const RESERVE_STEP: u64 = 4 << 10;
/// Number of copies that are written of each checkpoint.
pub(crate) const COPIES: u32 = 2;

/// The decoded contents of a checkpoint file.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Checkpoint {
    /// Checkpoint id; starts at 1 and increases.
    pub id: u64,
    /// Incarnation (process start counter) of the broker that wrote the checkpoint.
    pub incarnation: u32,
    /// Sequence number of the first journal file that is not sealed.
    pub journal_from: u64,
    /// Log sequence number at which journal replay starts: that of the first frame in the first
    /// unsealed journal file.
    pub journal_lsn: u64,
    /// Maps the file number of each segment in use to the bytes of messages that it held when it
    /// was sealed.
    pub files: BTreeMap<u64, u64>,
    pub topics: TopicDirectory,
}

impl Checkpoint {
    /// Returns the numbers of the log files that must not be deleted: those with retained messages
    /// or progress, and those in which corruption was found.
    pub(crate) fn referenced_files(&self) -> BTreeSet<u64> {
        let mut needed = BTreeSet::new();
        for snapshot in self.topics.values() {
            needed.extend(snapshot.extents.iter().map(|extent| extent.file));
            needed.extend(snapshot.chain_parts().map(|part| part.file));
            needed.extend(
                snapshot.damage.iter().filter_map(|damage| file_number(Path::new(&damage.file))),
            );
        }
        needed
    }
}

/// Returns the path of one of the two checkpoint files: `checkpoint.1` for `copy` 0, and
/// `checkpoint.2` for 1.
pub(crate) fn path(dir: &Path, copy: u32) -> PathBuf {
    dir.join(format!("checkpoint.{}", copy + 1))
}

/// Returns the temporary path under which one of the two checkpoint files is written before it is
/// renamed.
pub(crate) fn new_path(dir: &Path, copy: u32) -> PathBuf {
    path(dir, copy).with_added_extension("new")
}

/// Returns the path of the file that reserves space for writing a checkpoint on a full disk.
pub(crate) fn reserve_path(dir: &Path) -> PathBuf {
    dir.join("checkpoint.reserve")
}

/// Writes both copies of the checkpoint. If the disk is full, deletes the placeholder file that
/// reserves space for this purpose and retries once.
pub(crate) fn store_using_reserve(
    disk: &dyn Disk,
    dir: &Path,
    checkpoint: &Checkpoint,
) -> io::Result<u64> {
    store(disk, dir, checkpoint).or_else(|error| {
        // Retry only if deleting the reserve file frees space. An earlier attempt may have deleted
        // it already.
        if !is_full(&error) || disk.remove(&reserve_path(dir)).is_err() {
            return Err(error);
        }
        store(disk, dir, checkpoint)
    })
}

/// Preallocates a placeholder file, so that both copies of a checkpoint of size `bytes` can still
/// be written when the disk is full. Failures are only logged.
pub(crate) fn keep_reserve(disk: &dyn Disk, dir: &Path, bytes: u64) {
    let path = reserve_path(dir);
    // Two copies, each allowed to double in size.
    let wanted = (4 * bytes).max(1).next_multiple_of(RESERVE_STEP);
    let len = disk.open(&path).and_then(|file| file.len()).unwrap_or(0);
    if len >= wanted / 2 {
        return;
    }
    let _ = disk.remove(&path);
    if let Err(error) = disk.create(&path).and_then(|file| file.preallocate(wanted)) {
        tracing::debug!(%error, "failed to reserve disk space for the checkpoint");
        let _ = disk.remove(&path);
    }
}

/// Writes and syncs both copies of the checkpoint. Returns the size of one copy in bytes.
pub(crate) fn store(disk: &dyn Disk, dir: &Path, checkpoint: &Checkpoint) -> io::Result<u64> {
    let bytes = encode(checkpoint);
    for copy in 0..COPIES {
        write_atomically(disk, &path(dir, copy), &new_path(dir, copy), &bytes)?;
        disk.sync_dir(dir)?;
    }
    Ok(bytes.len() as u64)
}

/// The result of reading both checkpoint copies.
#[derive(Debug, Default)]
pub(crate) struct CheckpointCopies {
    /// The newest valid checkpoint, if either copy is valid.
    pub newest: Option<Checkpoint>,
    /// The lower of the checkpoint ids in the two checkpoint files; 0 unless both files are valid.
    pub safe_id: u64,
    /// Path of a checkpoint file that is corrupt, if there is one.
    pub damaged: Option<PathBuf>,
}

/// Reads and validates both checkpoint copies.
pub(crate) fn load(disk: &dyn Disk, dir: &Path) -> Result<CheckpointCopies, OpenError> {
    let mut copies = CheckpointCopies::default();
    let mut ids = [0; COPIES as usize];
    for copy in 0..COPIES {
        let path = path(dir, copy);
        let bytes = match read(disk, &path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            Err(error) => return Err(OpenError::io("read", &path, &error)),
        };
        match decode(&bytes) {
            Some((_, Some(found))) => {
                ids[copy as usize] = found.id;
                if copies.newest.as_ref().is_none_or(|newest| newest.id < found.id) {
                    copies.newest = Some(found);
                }
            }
            Some((version, None)) if !matches!(version, CHECKPOINT_VERSION | CHAINED_VERSION) => {
                return Err(OpenError::Version { path, version, supported: CHECKPOINT_VERSION });
            }
            _ => {
                tracing::warn!(
                    path = %path.display(),
                    "a checkpoint file is damaged; using the other copy"
                );
                copies.damaged = Some(path);
            }
        }
    }
    copies.safe_id = ids.into_iter().min().unwrap_or(0);
    Ok(copies)
}

/// Reads a whole file.
pub(crate) fn read(disk: &dyn Disk, path: &Path) -> io::Result<Vec<u8>> {
    let file = disk.open(path)?;
    let mut bytes = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
    let filled = read_available(&*file, 0, &mut bytes)?;
    bytes.truncate(filled);
    Ok(bytes)
}

#[cfg(test)]
mod tests;
