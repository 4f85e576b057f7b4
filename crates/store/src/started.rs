//! The start marker: a small file that records which broker incarnation last opened the log. It is
//! compared with the catalog's record before the log is opened.
//!
//! An unmounted volume, a wrong `--wal-dir` or a restored backup looks like an empty or older log,
//! and a lost catalog looks like a new installation. Serving those would lose messages silently, so
//! the broker refuses to start until the operator runs `danube doctor --accept-lost-log`.
//! `docs/formats/log-start.md` has the layout.

use crate::disk::{Disk, is_full, read_available, write_atomically};
use crate::error::OpenError;
use crate::format::header::{drain_reserve_path, file_number, is_spare, reserve_path};
use crate::recover::lock::DirLock;
use crate::shared::budget::FREE_BYTES;
use danube_core::Incarnation;
use std::io::{self, ErrorKind, IoSlice};
use std::path::{Path, PathBuf};

const MAGIC: &[u8; 8] = b"DANUBEST";
const LEN: usize = 20;
/// The length of the log's id with its checksum, which may follow the marker.
const LOG_ID_LEN: usize = 12;
/// The free space with which a broker can start.
const START_BYTES: u64 = 256 << 10;

/// The contents of the start marker file in a log directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StartMarker {
    /// The incarnation (process start counter) that last opened the log; 0 if none has.
    pub incarnation: Incarnation,
    /// Whether the operator has run `danube doctor --accept-lost-log`, so that the next start uses
    /// the log without comparing it with the catalog.
    pub accepted: bool,
}

/// A mismatch between the log and the catalog that prevents the broker from starting.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LogMismatch {
    /// The catalog records that a log existed, but the directory has none.
    #[error(
        "the log is missing: {} contains no log, but the catalog records that start number {last} \
         of this broker opened one. Check that the volume is mounted and --wal-dir is \
         unchanged. If the log is permanently lost, run `danube doctor --accept-lost-log {}` \
         to start without the messages that only it had",
        dir.display(), dir.display()
    )]
    Missing {
        dir: PathBuf,
        /// The last incarnation that opened the log, according to the catalog.
        last: Incarnation,
    },
    /// The log is older than the catalog: it was restored from a backup or is a different log.
    #[error(
        "the log in {} is older than the catalog: it was last opened by start number {in_log} of \
         this broker, but the catalog records start number {last}. Restore the latest log. If it \
         is lost, run `danube doctor --accept-lost-log {}` to continue with this one, without the \
         later messages",
        dir.display(), dir.display()
    )]
    Older {
        dir: PathBuf,
        /// The last incarnation that opened the log, according to the log.
        in_log: Incarnation,
        /// The last incarnation that opened the log, according to the catalog.
        last: Incarnation,
    },
    /// A restore into the directory was interrupted.
    #[error(
        "the restore into {} did not finish; start the broker with --restore-from again",
        dir.display()
    )]
    UnfinishedRestore { dir: PathBuf },
    /// The catalog is older than the log: it was lost or restored from a backup.
    #[error(
        "the catalog is older than the log in {}: the log was opened by start number {in_log} of \
         this broker, but the catalog records only {granted} starts. Restore the latest \
         catalog (`raft` in the data directory). If it is lost, run `danube doctor \
         --accept-lost-log {}` to continue with this one; that deletes the messages of topics \
         that are not in the catalog",
        dir.display(), dir.display()
    )]
    Newer {
        dir: PathBuf,
        /// The last incarnation that opened the log, according to the log.
        in_log: Incarnation,
        /// The highest incarnation that the catalog has assigned.
        granted: Incarnation,
    },
}

/// Checks that the incarnation (process start counter) in the log's start marker `found` is
/// consistent with the catalog. `granted` is the highest incarnation that the catalog has assigned,
/// and `opened` the last one that it recorded as opening the log. Any value between them is valid,
/// because a start may crash before the catalog is updated.
///
/// # Errors
/// Returns [`LogMismatch`], unless the operator has accepted the log.
pub fn check(
    dir: &Path,
    found: Option<StartMarker>,
    granted: Incarnation,
    opened: Incarnation,
) -> Result<(), LogMismatch> {
    let dir = dir.to_path_buf();
    match found {
        Some(StartMarker { accepted: true, .. }) => Ok(()),
        Some(StartMarker::UNFINISHED_RESTORE) => Err(LogMismatch::UnfinishedRestore { dir }),
        None if opened.0 > 0 => Err(LogMismatch::Missing { dir, last: opened }),
        Some(StartMarker { incarnation: in_log, .. }) if in_log < opened => {
            Err(LogMismatch::Older { dir, in_log, last: opened })
        }
        Some(StartMarker { incarnation: in_log, .. }) if in_log > granted => {
            Err(LogMismatch::Newer { dir, in_log, granted })
        }
        _ => Ok(()),
    }
}

/// Returns the path of the start marker file in `dir`.
pub fn path(dir: &Path) -> PathBuf {
    dir.join("started")
}

impl StartMarker {
    /// The marker of an incomplete restore. Its incarnation, the number of a broker start, is
    /// higher than any that a catalog assigns.
    pub const UNFINISHED_RESTORE: StartMarker =
        StartMarker { incarnation: Incarnation(u32::MAX), accepted: false };

    fn encode(self) -> [u8; LEN] {
        let mut bytes = [0; LEN];
        bytes[..8].copy_from_slice(MAGIC);
        bytes[8..12].copy_from_slice(&self.incarnation.0.to_le_bytes());
        bytes[12] = self.accepted.into();
        let crc = crc32c::crc32c(&bytes[..16]);
        bytes[16..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<StartMarker> {
        let bytes: &[u8; LEN] = bytes.try_into().ok()?;
        let u32_at = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().expect("4 bytes"));
        let is_valid = &bytes[..8] == MAGIC && u32_at(16) == crc32c::crc32c(&bytes[..16]);
        let accepted = bytes[12] != 0;
        is_valid.then(|| StartMarker { incarnation: Incarnation(u32_at(8)), accepted })
    }

    /// Reads the start marker in `dir`. Returns `None` if the file or the directory does not exist.
    ///
    /// # Errors
    /// Returns [`OpenError::Io`] if the file is unreadable or corrupt.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<StartMarker>, OpenError> {
        let mut bytes = [0; LEN];
        let Some(filled) = read_file(disk, dir, &mut bytes)? else { return Ok(None) };
        let damaged = || {
            let error = io::Error::new(ErrorKind::InvalidData, "the file is damaged");
            OpenError::io("read", &path(dir), &error)
        };
        StartMarker::decode(&bytes[..filled]).ok_or_else(damaged).map(Some)
    }

    /// Atomically and durably writes the start marker in `dir`. On a full disk it overwrites the
    /// old one, which is atomic too because it lies within one sector. The log keeps its id.
    ///
    /// # Errors
    /// Returns [`OpenError::Io`] if a write fails.
    pub fn write(self, disk: &dyn Disk, dir: &Path) -> Result<(), OpenError> {
        let log_id = match LogId::read(disk, dir) {
            Ok(LogId::Valid(id)) => Some(id),
            _ => None,
        };
        self.write_with_log_id(disk, dir, log_id)
    }

    /// Like [`write`](Self::write), but gives the log the id `log_id`. That needs no free space,
    /// because it shares the marker's sector.
    ///
    /// # Errors
    /// Returns [`OpenError::Io`] if a write fails.
    pub fn write_with_log_id(
        self,
        disk: &dyn Disk,
        dir: &Path,
        log_id: Option<u64>,
    ) -> Result<(), OpenError> {
        let path = path(dir);
        let mut bytes = self.encode().to_vec();
        bytes.extend(log_id.into_iter().flat_map(LogId::encode));
        let overwrite = |error: io::Error| {
            if !is_full(&error) {
                return Err(error);
            }
            let file = disk.open(&path).map_err(|_| error)?;
            file.write_at(0, &mut [IoSlice::new(&bytes)]).and_then(|()| file.sync_data())
        };
        write_atomically(disk, &path, &path.with_extension("new"), &bytes)
            .or_else(overwrite)
            .and_then(|()| disk.sync_dir(dir))
            .map_err(|error| OpenError::io("write", &path, &error))
    }
}

/// What the start marker's file says about the id of a standalone broker's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogId {
    Missing,
    Corrupt,
    Valid(u64),
}

impl LogId {
    /// Reads the id of the log in `dir`.
    ///
    /// # Errors
    /// Returns [`OpenError::Io`] if the file is unreadable.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<LogId, OpenError> {
        let mut bytes = [0; LEN + LOG_ID_LEN];
        let filled = read_file(disk, dir, &mut bytes)?.unwrap_or(0);
        if filled <= LEN {
            return Ok(LogId::Missing);
        }
        let id = u64::from_le_bytes(bytes[LEN..LEN + 8].try_into().expect("8 bytes"));
        let is_valid = bytes[LEN..filled] == LogId::encode(id);
        Ok(if is_valid { LogId::Valid(id) } else { LogId::Corrupt })
    }

    fn encode(id: u64) -> [u8; LOG_ID_LEN] {
        let mut bytes = [0; LOG_ID_LEN];
        bytes[..8].copy_from_slice(&id.to_le_bytes());
        bytes[8..].copy_from_slice(&crc32c::crc32c(&id.to_le_bytes()).to_le_bytes());
        bytes
    }
}

/// Reads the beginning of the start marker's file into `bytes`. Returns how many it has filled, or
/// `None` if the file or the directory does not exist.
fn read_file(disk: &dyn Disk, dir: &Path, bytes: &mut [u8]) -> Result<Option<usize>, OpenError> {
    let path = path(dir);
    let read_failed = |error: io::Error| OpenError::io("read", &path, &error);
    let file = match disk.open(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(read_failed)?,
    };
    read_available(&*file, 0, bytes).map(Some).map_err(read_failed)
}

/// Frees space that the log in `dir` has only reserved, so that a broker can start on a full disk.
/// Does nothing if there is no log, or if a process has it open.
pub fn make_room(disk: &dyn Disk, dir: &Path) {
    let paths = disk.list(dir).unwrap_or_default();
    if !paths.contains(&path(dir)) {
        return;
    }
    let Ok(_lock) = DirLock::take(disk, dir) else { return };
    if let Ok(reserve) = disk.open(&drain_reserve_path(dir)) {
        let _ = reserve.len().and_then(|len| reserve.set_len(len.saturating_sub(FREE_BYTES)));
    }
    for path in paths.into_iter().filter(|path| is_spare(path)).chain([reserve_path(dir)]) {
        if disk.free_bytes(dir).is_ok_and(|free| free < START_BYTES) {
            let _ = disk.remove(&path);
        }
    }
}

/// Runs `action` while no process can open the log in `dir`.
///
/// # Errors
/// Returns [`OpenError::Locked`] if a process has the log open.
pub fn while_locked<T>(
    disk: &dyn Disk,
    dir: &Path,
    action: impl FnOnce() -> T,
) -> Result<T, OpenError> {
    DirLock::take(disk, dir).map(|_lock| action())
}

/// Marks the log in `dir` as accepted, so that the next start uses it even if it does not match the
/// catalog. Creates the directory if necessary.
///
/// # Errors
/// Returns [`OpenError::Locked`] if a process has the log open, or [`OpenError::Io`] if a write
/// fails.
pub fn accept(disk: &dyn Disk, dir: &Path) -> Result<(), OpenError> {
    disk.make_dir(dir).map_err(|error| OpenError::io("create", dir, &error))?;
    let _lock = DirLock::take(disk, dir)?;
    // A corrupt marker is replaced.
    let found = StartMarker::read(disk, dir).ok().flatten();
    let files = disk.list(dir).map_err(|error| OpenError::io("list", dir, &error))?;
    // If there are log files, at least one incarnation has opened the log.
    let incarnation_min = u32::from(files.iter().any(|file| file_number(file).is_some()));
    let incarnation = found.map_or(Incarnation(incarnation_min), |found| found.incarnation);
    StartMarker { incarnation, accepted: true }.write(disk, dir)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::OsDisk;

    #[test]
    fn mismatches_between_log_and_catalog_are_detected() {
        let dir = Path::new("/wal");
        let log = |number| Some(StartMarker { incarnation: Incarnation(number), accepted: false });
        let check = |found, granted, opened| {
            let result = check(dir, found, Incarnation(granted), Incarnation(opened));
            result.map_err(|mismatch| mismatch.to_string())
        };
        for (found, granted, opened) in [
            // A new installation, and one whose starts crashed before writing the marker.
            (None, 0, 0),
            (None, 3, 0),
            // The normal case, then crashes before the marker was written and before the catalog
            // was updated.
            (log(7), 7, 7),
            (log(7), 9, 7),
            (log(9), 9, 7),
        ] {
            assert_eq!(check(found, granted, opened), Ok(()), "{found:?} {granted} {opened}");
        }
        for (found, granted, opened, message) in [
            (None, 9, 7, "log is missing"),
            (log(6), 9, 7, "log in /wal is older"),
            (log(8), 7, 7, "catalog is older"),
            (log(1), 0, 0, "catalog is older"),
        ] {
            let mismatch =
                check(found, granted, opened).expect_err("the log does not match the catalog");
            assert!(mismatch.contains(message), "{mismatch}");
            assert!(mismatch.contains("`danube doctor --accept-lost-log /wal`"), "{mismatch}");
            let accepted =
                found.unwrap_or(StartMarker { incarnation: Incarnation(0), accepted: true });
            let accepted = Some(StartMarker { accepted: true, ..accepted });
            assert_eq!(check(accepted, granted, opened), Ok(()));
        }
    }

    #[test]
    fn the_log_keeps_its_id_and_a_corrupt_one_names_no_log() {
        let dir = tempfile::tempdir().expect("directory");
        let read = || LogId::read(&OsDisk, dir.path()).expect("read");
        let marker = StartMarker { incarnation: Incarnation(1), accepted: false };
        assert_eq!(read(), LogId::Missing);
        marker.write(&OsDisk, dir.path()).expect("written");
        assert_eq!(read(), LogId::Missing);
        marker.write_with_log_id(&OsDisk, dir.path(), Some(0x0102)).expect("written");
        marker.write(&OsDisk, dir.path()).expect("written");
        assert_eq!(read(), LogId::Valid(0x0102));
        assert_eq!(StartMarker::read(&OsDisk, dir.path()).expect("read"), Some(marker));
        let mut bytes = std::fs::read(path(dir.path())).expect("read");
        assert_eq!((bytes.len(), &bytes[20..28]), (32, &b"\x02\x01\0\0\0\0\0\0"[..]));
        bytes[20] ^= 1;
        std::fs::write(path(dir.path()), bytes).expect("written");
        assert_eq!(read(), LogId::Corrupt);
    }

    #[test]
    fn an_interrupted_restore_is_to_be_repeated() {
        let found = Some(StartMarker::UNFINISHED_RESTORE);
        let mismatch = check(Path::new("/wal"), found, Incarnation(0), Incarnation(0)).unwrap_err();
        assert!(mismatch.to_string().ends_with("with --restore-from again"), "{mismatch}");
    }

    #[test]
    fn the_marker_has_the_documented_bytes_and_corruption_is_detected() {
        let dir = tempfile::tempdir().expect("directory");
        let disk = OsDisk;
        let at = dir.path().join("deep");
        assert_eq!(StartMarker::read(&disk, &at).expect("a missing marker is not an error"), None);
        accept(&disk, &at).expect("the directory is created");
        let empty = StartMarker { incarnation: Incarnation(0), accepted: true };
        assert_eq!(StartMarker::read(&disk, &at).expect("read"), Some(empty));
        let started = StartMarker { incarnation: Incarnation(0x0102), accepted: false };
        started.write(&disk, &at).expect("written");
        assert_eq!(StartMarker::read(&disk, &at).expect("read"), Some(started));
        accept(&disk, &at).expect("accepted");
        let accepted = StartMarker { accepted: true, ..started };
        assert_eq!(StartMarker::read(&disk, &at).expect("read"), Some(accepted));
        let bytes = accepted.encode();
        assert_eq!(bytes[..16], *b"DANUBEST\x02\x01\0\0\x01\0\0\0");
        for bit in 0..LEN * 8 {
            let mut damaged = bytes;
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(StartMarker::decode(&damaged), None, "bit {bit}");
        }
        std::fs::write(path(&at), b"DANUBE").expect("written");
        let message = StartMarker::read(&disk, &at).expect_err("the marker is corrupt").to_string();
        assert!(message.contains("started") && message.contains("damaged"), "{message}");
    }
}
