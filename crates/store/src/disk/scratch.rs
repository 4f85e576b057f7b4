//! A disk for temporary files that need not survive a crash.

use super::{Disk, DiskFile, OsDisk};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A [`Disk`] on the real file system that skips all syncs, so that short-lived files need never
/// reach the device.
#[derive(Debug, Clone, Copy, Default)]
pub struct ScratchDisk;

struct Unsynced(Arc<dyn DiskFile>);

impl Disk for ScratchDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(Unsynced(OsDisk.create(path)?)))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(Unsynced(OsDisk.open(path)?)))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        OsDisk.remove(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        OsDisk.list(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        OsDisk.rename(from, to)
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn make_dir(&self, dir: &Path) -> io::Result<()> {
        OsDisk.make_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        OsDisk.lock(path)
    }

    fn boot_id(&self) -> Option<[u8; 16]> {
        OsDisk.boot_id()
    }
}

impl DiskFile for Unsynced {
    fn read_at(&self, at: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read_at(at, buffer)
    }

    fn read_new(&self, at: u64, len: usize) -> io::Result<Vec<u8>> {
        self.0.read_new(at, len)
    }

    fn write_at(&self, at: u64, slices: &mut [IoSlice<'_>]) -> io::Result<()> {
        self.0.write_at(at, slices)
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn preallocate(&self, len: u64) -> io::Result<()> {
        self.0.preallocate(len)
    }

    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }
}
