//! A disk wrapper that handles a full disk by deleting the preallocated reserve file to free space,
//! and then retrying the operation.

use super::Volume;
use danube_store::disk::{Disk, DiskFile, is_full};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Number of retries on a full disk. One is not enough, because a concurrent measurement may
/// recreate the reserve file before the retry.
const RETRIES: usize = 3;

pub(super) struct ReservedDisk {
    pub disk: Arc<dyn Disk>,
    pub volume: Arc<Volume>,
}

struct ReservedFile {
    file: Arc<dyn DiskFile>,
    volume: Arc<Volume>,
}

fn using_reserve<T>(volume: &Volume, operation: impl Fn() -> io::Result<T>) -> io::Result<T> {
    for _ in 0..RETRIES {
        match operation() {
            Err(error) if is_full(&error) => volume.release(),
            result => return result,
        }
    }
    operation()
}

impl ReservedDisk {
    fn wrap(&self, file: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        Arc::new(ReservedFile { file, volume: Arc::clone(&self.volume) })
    }
}

impl Disk for ReservedDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        using_reserve(&self.volume, || self.disk.create(path)).map(|file| self.wrap(file))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.open(path).map(|file| self.wrap(file))
    }

    fn open_to_read(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.open_to_read(path)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.remove_dir(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        self.disk.list(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        using_reserve(&self.volume, || self.disk.rename(from, to))
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        using_reserve(&self.volume, || self.disk.link(from, to))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.sync_dir(dir)
    }

    fn make_dir(&self, dir: &Path) -> io::Result<()> {
        using_reserve(&self.volume, || self.disk.make_dir(dir))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.disk.lock(path)
    }
}

impl DiskFile for ReservedFile {
    fn read_at(&self, at: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(at, buffer)
    }

    fn read_new(&self, at: u64, len: usize) -> io::Result<Vec<u8>> {
        self.file.read_new(at, len)
    }

    fn write_at(&self, at: u64, slices: &mut [IoSlice<'_>]) -> io::Result<()> {
        // Copy the `IoSlice`s for each attempt, because a write advances them in place.
        using_reserve(&self.volume, || self.file.write_at(at, &mut slices.to_vec()))
    }

    /// Syncs without retrying: after a failed fsync, another one can succeed without storing the
    /// data.
    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn preallocate(&self, len: u64) -> io::Result<()> {
        self.file.preallocate(len)
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn link_count(&self) -> io::Result<u64> {
        self.file.link_count()
    }
}
