//! Measures the free space of a file system, and keeps a preallocated reserve file on it.
//!
//! The reserve holds the space that a broker needs to drain its topics after another program has
//! filled the disk. It has no content, and is created again at each start.

use danube_protocol::space::{DiskRole, DiskState, DiskUsage, Watermark};
use danube_store::disk::{Disk, DiskFile, is_full};
use parking_lot::Mutex;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const RESERVE_FILE: &str = "space.reserve";

/// Measures the file system that holds one directory, and manages the file that reserves emergency
/// space on it. All methods block on the disk.
pub struct Volume {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// Decides from free-space measurements whether the disk is low on space, and how much to
    /// reserve. Its lock also serializes changes to the reserve file.
    watermark: Mutex<Watermark>,
}

impl Volume {
    pub fn new(disk: Arc<dyn Disk>, dir: PathBuf, role: DiskRole) -> Volume {
        Volume { disk, dir, watermark: Mutex::new(Watermark::new(role)) }
    }

    /// Deletes the reserve file that an earlier process left in `dir`, so that startup can use its
    /// space.
    pub fn delete_reserve(disk: &dyn Disk, dir: &Path) {
        let _ = disk.remove(&dir.join(RESERVE_FILE));
    }

    /// Deletes the file that reserves emergency disk space, so that writes can use that space. The
    /// next free-space measurement creates the file again.
    pub fn release(&self) {
        let _changing = self.watermark.lock();
        Volume::delete_reserve(&*self.disk, &self.dir);
    }

    /// Measures the available space and resizes the reserve file. `usage` supplies every input
    /// except the available space. Returns `None` if the file system does not report its free
    /// space.
    pub fn measure(&self, usage: DiskUsage, now: Duration) -> Option<DiskState> {
        let mut watermark = self.watermark.lock();
        let free = self.disk.free_bytes(&self.dir).ok()?;
        let path = self.dir.join(RESERVE_FILE);
        let file = self.disk.open(&path).or_else(|_| self.disk.create(&path));
        let held = file.as_ref().map_or(0, |file| file.len().unwrap_or(0));
        let state = watermark.on_usage(DiskUsage { available: free + held, ..usage }, now);
        match file.and_then(|file| resize(&*file, held, state.reserve_bytes)) {
            // The disk is full although it reports free space, as with a quota or a lack of inodes.
            Err(error) if is_full(&error) => {
                Some(watermark.on_usage(DiskUsage { available: held, ..usage }, now))
            }
            // Ignore other errors. If the file system cannot preallocate, no space is reserved, but
            // the low-space threshold still limits writes.
            Ok(()) | Err(_) => Some(state),
        }
    }
}

fn resize(file: &dyn DiskFile, from: u64, to: u64) -> io::Result<()> {
    match to.cmp(&from) {
        std::cmp::Ordering::Less => file.set_len(to),
        std::cmp::Ordering::Equal => Ok(()),
        std::cmp::Ordering::Greater => file.preallocate(to).inspect_err(|_| _ = file.set_len(from)),
    }
}
