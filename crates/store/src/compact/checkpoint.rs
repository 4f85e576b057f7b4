//! The checkpoint: what the log knows of all topics beside the messages themselves, so that
//! journal files before it can go and a restart need not read them.
//!
//! There are two copies of it, `checkpoint.1` and `checkpoint.2`. Journal files are released only
//! once both are durable. The layout is in `docs/formats/checkpoint.md`; a golden file pins it.
//!
//! Law: a checkpoint that is needed and cannot be read is never guessed at; opening is refused.

mod codec;

use crate::disk::is_full;
use crate::disk::{Disk, put_whole, read_available};
use crate::error::OpenError;
use crate::format::directory::Directory;
use crate::format::header::file_number;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

pub(crate) use codec::{decode, encode};

/// Format version that this code writes and reads.
pub const CHECKPOINT_VERSION: u32 = 4;
/// What the room kept for checkpoints is a multiple of, in bytes.
const RESERVE_STEP: u64 = 4 << 10;
/// Copies of each checkpoint.
pub(crate) const COPIES: u32 = 2;

/// Everything a checkpoint says.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Checkpoint {
    /// Its number: later ones have higher numbers; the first is 1.
    pub id: u64,
    /// Process start that wrote it.
    pub incarnation: u32,
    /// First journal file that is not sealed.
    pub journal_from: u64,
    /// Log sequence number of that file's first frame.
    pub journal_lsn: u64,
    /// Sealed files that are needed, each with the bytes of messages that it had then.
    pub files: BTreeMap<u64, u64>,
    /// What is known of all topics.
    pub topics: Directory,
}

impl Checkpoint {
    /// Files that topics have something in, and those that stopped one.
    pub(crate) fn needed(&self) -> BTreeSet<u64> {
        let mut needed = BTreeSet::new();
        for point in self.topics.values() {
            needed.extend(point.extents.iter().map(|extent| extent.file));
            needed
                .extend(point.damage.iter().filter_map(|(file, ..)| file_number(Path::new(file))));
        }
        needed
    }
}

/// Path of copy `copy`, counted from 0.
pub(crate) fn path(dir: &Path, copy: u32) -> PathBuf {
    dir.join(format!("checkpoint.{}", copy + 1))
}

/// Path of copy `copy` while it is written.
pub(crate) fn new_path(dir: &Path, copy: u32) -> PathBuf {
    path(dir, copy).with_added_extension("new")
}

/// Path of the file that keeps room for both copies on a full disk.
pub(crate) fn reserve_path(dir: &Path) -> PathBuf {
    dir.join("checkpoint.reserve")
}

/// As [`store`]; where there is no room, that which is kept for it is given back first.
pub(crate) fn store_tight(disk: &dyn Disk, dir: &Path, checkpoint: &Checkpoint) -> io::Result<u64> {
    store(disk, dir, checkpoint).or_else(|error| {
        if !is_full(&error) {
            return Err(error);
        }
        disk.remove(&reserve_path(dir))?;
        store(disk, dir, checkpoint)
    })
}

/// Keeps room for both copies of a checkpoint of `bytes`, if there is so much.
pub(crate) fn keep_reserve(disk: &dyn Disk, dir: &Path, bytes: u64) {
    let path = reserve_path(dir);
    // Twice, and as much again as it may grow.
    let wanted = (4 * bytes).max(1).next_multiple_of(RESERVE_STEP);
    let len = disk.open(&path).and_then(|file| file.len()).unwrap_or(0);
    if len >= wanted / 2 {
        return;
    }
    let _ = disk.remove(&path);
    if let Err(error) = disk.create(&path).and_then(|file| file.preallocate(wanted)) {
        tracing::debug!(%error, "cannot keep room for a checkpoint");
        let _ = disk.remove(&path);
    }
}

/// Writes both copies; they are durable when this returns. Returns the bytes of one.
pub(crate) fn store(disk: &dyn Disk, dir: &Path, checkpoint: &Checkpoint) -> io::Result<u64> {
    let bytes = encode(checkpoint);
    for copy in 0..COPIES {
        put_whole(disk, &path(dir, copy), &new_path(dir, copy), &bytes)?;
        disk.sync_dir(dir)?;
    }
    Ok(bytes.len() as u64)
}

/// What there is of checkpoints.
#[derive(Debug, Default)]
pub(crate) struct Copies {
    /// The newest one, if any copy holds.
    pub newest: Option<Checkpoint>,
    /// Number of the checkpoint that either copy has at least; 0 if only one copy holds.
    pub safe_id: u64,
    /// A copy that does not hold.
    pub damaged: Option<PathBuf>,
}

/// Reads both copies.
pub(crate) fn load(disk: &dyn Disk, dir: &Path) -> Result<Copies, OpenError> {
    let mut copies = Copies::default();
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
            Some((version, None)) if version != CHECKPOINT_VERSION => {
                return Err(OpenError::Version { path, version, supported: CHECKPOINT_VERSION });
            }
            _ => {
                tracing::warn!(path = %path.display(), "a checkpoint is damaged; using its copy");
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
