//! A read-only wrapper around a disk.
//!
//! Recovery cleans up as it goes (temporary files, a missing checkpoint copy) but continues if that
//! fails, so on this disk it only reports what it finds.

use crate::disk::{Disk, DiskFile};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A [`Disk`] that passes reads through and rejects every modification.
pub(crate) struct ReadOnlyDisk(pub Arc<dyn Disk>);

struct ReadOnlyFile(Arc<dyn DiskFile>);

fn permission_denied<T>() -> io::Result<T> {
    Err(io::ErrorKind::PermissionDenied.into())
}

impl Disk for ReadOnlyDisk {
    fn create(&self, _: &Path) -> io::Result<Arc<dyn DiskFile>> {
        permission_denied()
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(ReadOnlyFile(self.0.open(path)?)))
    }

    fn remove(&self, _: &Path) -> io::Result<()> {
        permission_denied()
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        self.0.list(dir)
    }

    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        permission_denied()
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn make_dir(&self, _: &Path) -> io::Result<()> {
        permission_denied()
    }

    fn lock(&self, _: &Path) -> io::Result<Box<dyn Send + Sync>> {
        permission_denied()
    }

    fn boot_id(&self) -> Option<[u8; 16]> {
        self.0.boot_id()
    }
}

impl DiskFile for ReadOnlyFile {
    fn read_at(&self, at: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read_at(at, buffer)
    }

    fn write_at(&self, _: u64, _: &mut [IoSlice<'_>]) -> io::Result<()> {
        permission_denied()
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        permission_denied()
    }

    fn preallocate(&self, _: u64) -> io::Result<()> {
        permission_denied()
    }

    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }
}
