//! Migrates a log directory from the old on-disk format 3 to the current format.
//!
//! The migration has three phases, and a crash in any of them is repaired by running it again:
//!
//! 1. [`stage`] writes a complete log in the current format into `migration/` and verifies it. The
//!    old log is unchanged, so the release that wrote it can still open it.
//! 2. The staged `checkpoint.1` is renamed over the old one. This is the commit point: from here on
//!    the old release rejects the directory, so it cannot append to files that will be replaced.
//! 3. The other staged files are moved into place and the old segments are deleted. The staged
//!    `checkpoint.2` is moved last. While it exists and equals `checkpoint.1`, this phase is
//!    unfinished.
//!
//! `docs/upgrading.md` has the steps for operators.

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

/// Subdirectory of the log directory in which a format migration builds the new log.
pub(crate) const STAGING_DIR: &str = "migration";

/// Progress of migrating a log to the current on-disk format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MigrationProgress {
    /// Bytes of the old log that have been copied and verified so far.
    pub bytes: u64,
    /// Total size of the old log in bytes. The migration needs about as much free disk space.
    pub bytes_total: u64,
}

/// The format that a log directory is in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogFormat {
    /// No migration applies: the directory is empty, has the current format, or has an unsupported
    /// format that opening the log will reject.
    Current,
    /// The old on-disk format 3. Files of an earlier migration attempt that did not commit may be
    /// present.
    Format3,
    /// A migration passed its commit point but was interrupted before all new files were moved into
    /// place.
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

/// Migrates the log in `dir` if it has the old on-disk format 3, and returns whether it did. Does
/// nothing if the directory is missing or has another format. Call it before
/// [`Store::open`](crate::Store::open).
///
/// Memory use does not grow with the amount of message data: besides the topic metadata, only one
/// block is in memory at a time.
///
/// # Errors
/// Returns [`OpenError`] if the directory is locked, the disk fails or is full, or a segment is
/// damaged. Either the old log is then unchanged, or the next call completes the migration.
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

/// Migrates the log like [`migrate`], for a caller that already holds the directory lock.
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
                // Free the staged files in case the disk is full, and report the original error.
                let _ = remove_all(disk, &staging, |_| true);
                return Err(error);
            }
            move_into(disk, &checkpoint::path(&staging, 0), dir)?;
        }
    }
    install(disk, dir, &staging)?;
    Ok(true)
}

/// Detects the on-disk format of the log in `dir` without modifying it.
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

/// Moves the staged files of a committed migration into place, and deletes the old segments. Old
/// journal files that the checkpoint does not need are deleted later by log maintenance.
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
    // Failing to remove the directory, for example a mount point, is harmless.
    let _ = disk.remove_dir(dir);
    Ok(())
}

fn sync_dir(disk: &dyn Disk, dir: &Path) -> Result<(), OpenError> {
    disk.sync_dir(dir).map_err(|error| OpenError::io("sync", dir, &error))
}

/// Lists the entries of `dir`. Returns an empty list if the directory does not exist.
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
