//! Whether the disk is full, and the files that take space without holding data.

use crate::disk::Disk;
use parking_lot::Mutex;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};

/// The state of the log's disk space. The maintenance thread provides the spare files and the
/// reserve file, and the writer uses them up.
pub(crate) struct DiskSpace {
    is_full: AtomicBool,
    reserve_bytes: AtomicU64,
    /// Paths of full-size files that the writer can overwrite as future journal files. Their
    /// contents are irrelevant.
    spares: Mutex<Vec<PathBuf>>,
    /// Files to delete: nothing reads them and no future checkpoint will list them.
    obsolete: Mutex<Vec<PathBuf>>,
}

impl DiskSpace {
    pub(crate) fn new(spares: Vec<PathBuf>, obsolete: Vec<PathBuf>) -> DiskSpace {
        DiskSpace {
            is_full: AtomicBool::new(false),
            reserve_bytes: AtomicU64::new(0),
            spares: Mutex::new(spares),
            obsolete: Mutex::new(obsolete),
        }
    }

    /// Returns whether the last large append failed for lack of disk space.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full.load(Relaxed)
    }

    /// Records whether the disk is full, and returns whether that is a change.
    pub(crate) fn set_full(&self, is_full: bool) -> bool {
        self.is_full.swap(is_full, Relaxed) != is_full
    }

    /// Returns the size in bytes of the file that reserves disk space for small writes on a full
    /// disk, or 0 while there is no such file.
    pub(crate) fn reserve_bytes(&self) -> u64 {
        self.reserve_bytes.load(Acquire)
    }

    pub(crate) fn set_reserve_bytes(&self, bytes: u64) {
        self.reserve_bytes.store(bytes, Release);
    }

    pub(crate) fn spares(&self) -> Vec<PathBuf> {
        self.spares.lock().clone()
    }

    pub(crate) fn spare_count(&self) -> usize {
        self.spares.lock().len()
    }

    pub(crate) fn add_spares(&self, paths: impl IntoIterator<Item = PathBuf>) {
        self.spares.lock().extend(paths);
    }

    /// Takes the most recently added spare file that may be overwritten. One with another hard
    /// link, as from this broker's replica, stays until that link is gone. Blocks on the disk.
    pub(crate) fn take_spare(&self, disk: &dyn Disk) -> Option<PathBuf> {
        let is_free = |path: &PathBuf| match disk.open(path).and_then(|file| file.link_count()) {
            Ok(links) => links <= 1,
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        };
        let free = self.spares().into_iter().rfind(is_free)?;
        let mut spares = self.spares.lock();
        let position = spares.iter().position(|path| *path == free)?;
        Some(spares.remove(position))
    }

    /// Takes all spare files but the first `keep`. The caller deletes them.
    pub(crate) fn take_spares_beyond(&self, keep: usize) -> Vec<PathBuf> {
        let mut spares = self.spares.lock();
        let keep = keep.min(spares.len());
        spares.split_off(keep)
    }

    pub(crate) fn has_obsolete(&self) -> bool {
        !self.obsolete.lock().is_empty()
    }

    /// Queues a file for deletion by the next maintenance pass.
    pub(crate) fn add_obsolete(&self, path: PathBuf) {
        self.obsolete.lock().push(path);
    }

    /// Takes the files that are queued for deletion. The caller deletes them.
    pub(crate) fn take_obsolete(&self) -> Vec<PathBuf> {
        std::mem::take(&mut *self.obsolete.lock())
    }
}
