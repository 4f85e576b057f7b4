//! The lock that limits a log directory to one process.
//!
//! It is an operating system lock on an open file, so it is released however the process ends. The
//! file's existence means nothing.

use crate::disk::Disk;
use crate::error::OpenError;
use std::io::ErrorKind;
use std::path::Path;

/// Name of the lock file in the log directory.
pub(crate) const LOCK_FILE: &str = "LOCK";

/// Guard for the exclusive lock on a log directory.
pub(crate) struct DirLock(
    #[expect(dead_code, reason = "the lock is held until this field is dropped")]
    Box<dyn Send + Sync>,
);

impl DirLock {
    /// Locks `dir`. Fails with [`OpenError::Locked`] if another process holds the lock.
    pub(crate) fn take(disk: &dyn Disk, dir: &Path) -> Result<DirLock, OpenError> {
        let path = dir.join(LOCK_FILE);
        match disk.lock(&path) {
            Ok(held) => Ok(DirLock(held)),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                Err(OpenError::Locked { dir: dir.to_path_buf() })
            }
            Err(error) => Err(OpenError::io("lock", &path, &error)),
        }
    }
}
