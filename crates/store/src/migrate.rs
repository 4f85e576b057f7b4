//! Migrates a log directory from format 3 to the current format.
//!
//! The migration has three phases, and a crash in any of them is repaired by running it again:
//!
//! 1. [`stage`] writes a complete log in the current format into `migration/` and verifies it. The old log
//!    is unchanged, so the release that wrote it still opens it.
//! 2. The staged `checkpoint.1` is renamed over the old one. This is the commit point: the old release
//!    refuses the directory from here on, so it cannot append to files that are about to be replaced.
//! 3. The other staged files are moved into place and the old segments are deleted. The staged
//!    `checkpoint.2` is moved last. While it is there and equals `checkpoint.1`, this phase is unfinished.
//!
//! `docs/compatibility.md` describes this for operators.

mod format3;
mod stage;

use crate::compact::checkpoint;
use crate::disk::Disk;
use crate::error::OpenError;
use crate::format::header::{file_number, journal_new_path};
use crate::recover::lock::DirLock;
use crate::started;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

pub(crate) use format3::{Format3Log, SEGMENT_DIR, SegmentFlaw};

/// Directory in which the new log is built, inside the log directory.
pub(crate) const STAGING_DIR: &str = "migration";

/// Progress of a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MigrationProgress {
    /// Bytes of the old log that are copied and verified.
    pub bytes: u64,
    /// Bytes of the old log. The migration needs about as much free disk space.
    pub bytes_total: u64,
}

/// The format that a log directory is in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogFormat {
    /// The current format, an empty directory, or a format that opening refuses.
    Current,
    /// Format 3, with or without an uncommitted attempt to migrate it.
    Format3,
    /// A migration is committed, and some of its files are not in place yet.
    Committed,
}

/// How a migration handles unreadable messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnDamage {
    /// Fail, and leave the old log as it is.
    Refuse,
    /// Migrate everything that is readable. The caller has quarantined the damaged files.
    Salvage,
}

/// Migrates the log in `dir` if it has format 3, and returns whether it did. Any other directory, also
/// a missing one, is left alone. Call it before [`Store::open`](crate::Store::open).
///
/// Memory use does not grow with the size of the messages: one block is held at a time, beside the
/// topic state that an open log has too.
///
/// # Errors
/// [`OpenError`] if the directory is locked, the disk fails or is full, or a segment is damaged. The old
/// log is then either unchanged, or the next call completes the migration.
pub fn migrate(
    disk: &dyn Disk,
    dir: &Path,
    progress: &mut dyn FnMut(MigrationProgress),
) -> Result<bool, OpenError> {
    if detect(disk, dir)? == LogFormat::Current {
        return Ok(false);
    }
    let _lock = DirLock::take(disk, dir)?;
    migrate_locked(disk, dir, OnDamage::Refuse, progress)
}

/// Does the work of [`migrate`] for a caller that holds the directory's lock.
pub(crate) fn migrate_locked(
    disk: &dyn Disk,
    dir: &Path,
    on_damage: OnDamage,
    progress: &mut dyn FnMut(MigrationProgress),
) -> Result<bool, OpenError> {
    let staging = dir.join(STAGING_DIR);
    match detect(disk, dir)? {
        LogFormat::Current => return Ok(false),
        LogFormat::Committed => {}
        LogFormat::Format3 => {
            let old = Format3Log::open(disk, dir)?;
            if let Err(error) = stage::stage(disk, &old, &staging, on_damage, progress) {
                // Give the space back, in case the disk is full. The first error is the one to report.
                let _ = remove_all(disk, &staging, |_| true);
                return Err(error);
            }
            move_into(disk, &checkpoint::path(&staging, 0), dir)?;
        }
    }
    install(disk, dir, &staging)?;
    Ok(true)
}

/// Finds the format of `dir` without changing it.
pub(crate) fn detect(disk: &dyn Disk, dir: &Path) -> Result<LogFormat, OpenError> {
    let paths = list(disk, dir)?;
    let staging = dir.join(STAGING_DIR);
    if paths.contains(&staging)
        && let Some(staged) = read(disk, &checkpoint::path(&staging, 1))?
        && read(disk, &checkpoint::path(dir, 0))? == Some(staged)
    {
        return Ok(LogFormat::Committed);
    }
    let is_old = format3::is_format3(disk, dir, &paths)?;
    Ok(if is_old { LogFormat::Format3 } else { LogFormat::Current })
}

/// Moves the staged files of a committed migration into place, and deletes the old segments. Old journal
/// files that the checkpoint does not need are deleted by the log's own clean-up.
fn install(disk: &dyn Disk, dir: &Path, staging: &Path) -> Result<(), OpenError> {
    let sync_both = || sync_dir(disk, dir).and_then(|()| sync_dir(disk, staging));
    // The commit must be durable before any other old file is replaced.
    sync_both()?;
    let is_log_file = |path: &Path| {
        file_number(path).is_some()
            || path == journal_new_path(staging)
            || path == started::path(staging)
    };
    for path in list(disk, staging)?.iter().filter(|path| is_log_file(path)) {
        move_into(disk, path, dir)?;
    }
    sync_both()?;
    remove_all(disk, &dir.join(SEGMENT_DIR), format3::is_segment_file)?;
    let last = checkpoint::path(staging, 1);
    remove_all(disk, staging, |path| path != last)?;
    move_into(disk, &last, dir)?;
    sync_both()?;
    remove_all(disk, staging, |_| true)
}

fn move_into(disk: &dyn Disk, path: &Path, dir: &Path) -> Result<(), OpenError> {
    let target = dir.join(path.file_name().unwrap_or_default());
    disk.rename(path, &target).map_err(|error| OpenError::io("move", path, &error))
}

/// Durably removes the selected files of `dir`, and `dir` itself if it is then empty.
fn remove_all(
    disk: &dyn Disk,
    dir: &Path,
    selected: impl Fn(&Path) -> bool,
) -> Result<(), OpenError> {
    let mut paths = list(disk, dir)?;
    paths.retain(|path| selected(path));
    for path in &paths {
        disk.remove(path).map_err(|error| OpenError::io("remove", path, &error))?;
    }
    if !paths.is_empty() {
        sync_dir(disk, dir)?;
    }
    // A directory that stays, such as a mount point, does no harm.
    let _ = disk.remove_dir(dir);
    Ok(())
}

fn sync_dir(disk: &dyn Disk, dir: &Path) -> Result<(), OpenError> {
    disk.sync_dir(dir).map_err(|error| OpenError::io("sync", dir, &error))
}

/// Lists `dir`; a missing directory is empty.
fn list(disk: &dyn Disk, dir: &Path) -> Result<Vec<PathBuf>, OpenError> {
    let listed = if_present(disk.list(dir)).map_err(|error| OpenError::io("list", dir, &error))?;
    Ok(listed.unwrap_or_default())
}

/// Reads a whole file, or returns `None` if it is missing.
fn read(disk: &dyn Disk, path: &Path) -> Result<Option<Vec<u8>>, OpenError> {
    if_present(checkpoint::read(disk, path)).map_err(|error| OpenError::io("read", path, &error))
}

fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}
