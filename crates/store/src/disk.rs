//! The file system interface of the log. [`OsDisk`] is the real implementation; tests substitute
//! ones that inject faults.
//!
//! A call that returns `Ok` has completed in full: a short write is reported as an error.

use std::fs::{self, File, TryLockError};
use std::io::{self, IoSlice};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub(crate) mod aligned;
pub(crate) mod huge_page;
mod macos;
mod scratch;
mod uncached;

pub use crate::error::is_full;
pub use scratch::ScratchDisk;
pub use uncached::UncachedFile;

/// Maximum number of buffers in one `pwritev` call; Linux rejects more than 1024.
const SLICES_MAX: usize = 1024;

/// Required alignment of file offsets, lengths and buffer addresses for direct I/O, in bytes.
pub const DIRECT_ALIGN: usize = 4096;

/// The file system operations that the log uses.
pub trait Disk: Send + Sync + 'static {
    /// Creates a file and opens it for reading and writing.
    ///
    /// # Errors
    /// Fails if the file already exists, or on an I/O error.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    /// Opens an existing file for reading and writing.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    /// Opens an existing file that is only read. This also works on a disk that the kernel has made
    /// read-only after errors.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    fn open_to_read(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.open(path)
    }

    /// Opens an existing file for direct reads that bypass the page cache, for data that is read
    /// only once.
    ///
    /// # Errors
    /// Returns `InvalidInput` or `Unsupported` if direct I/O is unavailable, or the underlying I/O
    /// error.
    fn open_uncached(&self, path: &Path) -> io::Result<Arc<dyn UncachedFile>> {
        Ok(Arc::new(self.open(path)?))
    }

    /// Deletes a file.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Deletes an empty directory. The default implementation leaves it in place, which is always
    /// safe.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    fn remove_dir(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }

    /// Returns the paths of all entries of `dir`, in no particular order.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>>;

    /// Works like [`list`](Self::list), but leaves out files that take no space on this disk.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    fn list_local(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        self.list(dir)
    }

    /// Atomically renames `from` to `to`, replacing any existing file. Both must be on the same
    /// file system. After a power loss the file has one of the two names.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Creates the hard link `to` for the file `from`.
    ///
    /// # Errors
    /// Returns `Unsupported` by default, or the underlying I/O error.
    fn link(&self, _from: &Path, _to: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Fsyncs the directory `dir`, making its entries durable.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Creates `dir` and any missing parent directories.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    fn make_dir(&self, dir: &Path) -> io::Result<()>;

    /// Takes an exclusive lock on the file `path`, creating it if necessary. The lock is held until
    /// the returned guard is dropped or the process ends.
    ///
    /// # Errors
    /// Returns `WouldBlock` if the lock is already held, or the underlying I/O error.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>>;

    /// Returns the bytes that an unprivileged process can still write to the file system of `dir`.
    ///
    /// # Errors
    /// Returns `Unsupported` by default, or the underlying I/O error.
    fn free_bytes(&self, _dir: &Path) -> io::Result<u64> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns the kernel's boot id, if available. An unchanged id proves that power was not lost,
    /// so every successful write is still readable, synced or not.
    fn boot_id(&self) -> Option<[u8; 16]> {
        None
    }
}

/// An open file of a [`Disk`]. All positions are byte offsets from the start of the file.
pub trait DiskFile: Send + Sync {
    /// Reads into `buffer` from offset `at` and returns the bytes read. The read is short only at
    /// the end of the file.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    fn read_at(&self, at: u64, buffer: &mut [u8]) -> io::Result<usize>;

    /// Reads `len` bytes from offset `at` into a new buffer. The read is short only at the end of
    /// the file.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    fn read_new(&self, at: u64, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; len];
        let filled = self.read_at(at, &mut bytes)?;
        bytes.truncate(filled);
        Ok(bytes)
    }

    /// Writes all of `slices` at offset `at`.
    ///
    /// # Errors
    /// Returns the underlying I/O error. Any part of the data may have been written.
    fn write_at(&self, at: u64, slices: &mut [IoSlice<'_>]) -> io::Result<()>;

    /// Writes like [`write_at`](Self::write_at), but bypasses the page cache if possible. `at` and
    /// the address and length of `bytes` must be multiples of [`DIRECT_ALIGN`]. Only syncs may run
    /// concurrently on this handle.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    fn write_direct_at(&self, at: u64, bytes: IoSlice<'_>) -> io::Result<()> {
        self.write_at(at, &mut [bytes])
    }

    /// Flushes written data to the device (`fdatasync`).
    ///
    /// # Errors
    /// Returns the underlying I/O error. Do not retry on this handle: the kernel may have dropped
    /// the dirty pages and cleared the error.
    fn sync_data(&self) -> io::Result<()>;

    /// Truncates the file to `len` bytes, or extends it with zeros.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Allocates disk space for the first `len` bytes (`fallocate`), so that a later data sync need
    /// not update the file size. New space reads as zeros.
    ///
    /// # Errors
    /// Returns the underlying I/O error. Some file systems do not support preallocation.
    fn preallocate(&self, len: u64) -> io::Result<()>;

    /// Returns the file size in bytes.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    fn len(&self) -> io::Result<u64>;

    /// Returns the number of hard links to the file. The default suits a disk without them.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    fn link_count(&self) -> io::Result<u64> {
        Ok(1)
    }

    /// Returns whether the file is empty.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
}

/// Reads into `buffer` from offset `at`. A short read before the end of the file is reported as an
/// error.
pub(crate) fn read_available(file: &dyn DiskFile, at: u64, buffer: &mut [u8]) -> io::Result<usize> {
    let filled = file.read_at(at, buffer)?;
    check_short(file, at, filled, buffer.len())?;
    Ok(filled)
}

/// Reads up to `len` bytes from offset `at` into a new buffer. A short read before the end of the
/// file is reported as an error.
pub(crate) fn read_new_available(file: &dyn DiskFile, at: u64, len: usize) -> io::Result<Vec<u8>> {
    let bytes = file.read_new(at, len)?;
    check_short(file, at, bytes.len(), len)?;
    Ok(bytes)
}

fn check_short(file: &dyn DiskFile, at: u64, filled: usize, wanted: usize) -> io::Result<()> {
    if filled < wanted && file.len()? > at + filled as u64 {
        return Err(io::Error::new(
            io::ErrorKind::UnexpectedEof,
            "short read before the end of the file",
        ));
    }
    Ok(())
}

/// Returns whether there is certainly no file at `path`. `Path::exists` would also take a read
/// error for that.
pub fn is_missing(path: &Path) -> bool {
    matches!(path.try_exists(), Ok(false))
}

/// Reads the file at `path`, or returns `None` if there is none.
///
/// # Errors
/// Returns any other I/O error.
pub fn read_if_present(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}

/// Tests a disk by writing, syncing and removing a small file in `dir`.
///
/// # Errors
/// Returns the I/O error of the write or the sync.
pub fn probe(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let path = dir.join("probe.new");
    // A crash may have left the file behind.
    let _ = disk.remove(&path);
    let written = disk.create(&path).and_then(|file| {
        file.write_at(0, &mut [IoSlice::new(b"danube")])?;
        file.sync_data()
    });
    let _ = disk.remove(&path);
    written
}

/// Atomically replaces `path` with `bytes`: writes and syncs `temporary` in the same directory,
/// then renames it. The caller must sync the directory to make the rename durable. On an error the
/// temporary file is deleted.
pub(crate) fn write_atomically(
    disk: &dyn Disk,
    path: &Path,
    temporary: &Path,
    bytes: &[u8],
) -> io::Result<()> {
    // An earlier failure may have left the temporary file behind.
    let _ = disk.remove(temporary);
    let written = disk.create(temporary).and_then(|file| {
        file.write_at(0, &mut [IoSlice::new(bytes)])?;
        file.sync_data()
    });
    written.and_then(|()| disk.rename(temporary, path)).inspect_err(|_| {
        // Free the space of the partial file.
        let _ = disk.remove(temporary);
    })
}

/// The [`Disk`] backed by the operating system's file system.
#[derive(Debug, Clone, Copy, Default)]
pub struct OsDisk;

impl Disk for OsDisk {
    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::hard_link(from, to)
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        // Owner only, also in a directory whose mode the broker cannot change.
        let mut options = File::options();
        Ok(Arc::new(options.read(true).write(true).create_new(true).mode(0o600).open(path)?))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(File::options().read(true).write(true).open(path)?))
    }

    fn open_to_read(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(File::open(path)?))
    }

    fn open_uncached(&self, path: &Path) -> io::Result<Arc<dyn UncachedFile>> {
        uncached::open(path)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        fs::remove_dir(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(dir)?.sync_all()
    }

    fn make_dir(&self, dir: &Path) -> io::Result<()> {
        fs::create_dir_all(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        let mut options = File::options();
        let file = options.read(true).write(true).create(true).truncate(false).open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Box::new(file)),
            Err(TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        let found = rustix::fs::statvfs(dir)?;
        // A file system without a size limit may report no blocks at all.
        if found.f_blocks == 0 {
            return Err(io::ErrorKind::Unsupported.into());
        }
        Ok(found.f_bavail.saturating_mul(found.f_frsize))
    }

    fn boot_id(&self) -> Option<[u8; 16]> {
        let text = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        let digits = text.trim().replace('-', "");
        u128::from_str_radix(&digits, 16).ok().map(u128::to_be_bytes)
    }
}

impl DiskFile for File {
    fn read_at(&self, at: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buffer.len() {
            match FileExt::read_at(self, &mut buffer[filled..], at + filled as u64) {
                Ok(0) => break,
                Ok(count) => filled += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }

    fn read_new(&self, at: u64, len: usize) -> io::Result<Vec<u8>> {
        // Zeroing the buffer first would add about 10% to the cost of the read.
        let mut bytes = Vec::with_capacity(len);
        while bytes.len() < len {
            let from = at + bytes.len() as u64;
            match rustix::io::pread(self, rustix::buffer::spare_capacity(&mut bytes), from) {
                Ok(0) => break,
                Ok(_) | Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        // The allocation may be larger than requested.
        bytes.truncate(len);
        Ok(bytes)
    }

    fn write_at(&self, mut at: u64, slices: &mut [IoSlice<'_>]) -> io::Result<()> {
        let mut rest = slices;
        // Leading empty slices would make a full write look like a write of nothing.
        IoSlice::advance_slices(&mut rest, 0);
        while !rest.is_empty() {
            let count = match rustix::io::pwritev(self, &rest[..rest.len().min(SLICES_MAX)], at) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => count,
                Err(rustix::io::Errno::INTR) => continue,
                Err(error) => return Err(error.into()),
            };
            at += count as u64;
            IoSlice::advance_slices(&mut rest, count);
        }
        Ok(())
    }

    #[cfg(target_os = "linux")]
    fn write_direct_at(&self, at: u64, bytes: IoSlice<'_>) -> io::Result<()> {
        if set_direct(self, true).is_err() {
            // Some file systems do not support `O_DIRECT`.
            return DiskFile::write_at(self, at, &mut [bytes]);
        }
        let written = DiskFile::write_at(self, at, &mut [IoSlice::new(&bytes)]);
        set_direct(self, false)?;
        match written {
            // For example, the device's block size exceeds `DIRECT_ALIGN`.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                DiskFile::write_at(self, at, &mut [bytes])
            }
            written => written,
        }
    }

    fn sync_data(&self) -> io::Result<()> {
        File::sync_data(self)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        File::set_len(self, len)
    }

    fn preallocate(&self, len: u64) -> io::Result<()> {
        if cfg!(target_os = "macos") {
            return macos::preallocate(self, len);
        }
        Ok(rustix::fs::fallocate(self, rustix::fs::FallocateFlags::empty(), 0, len)?)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn link_count(&self) -> io::Result<u64> {
        Ok(self.metadata()?.nlink())
    }
}

#[cfg(target_os = "linux")]
fn set_direct(file: &File, direct: bool) -> io::Result<()> {
    use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};
    let mut flags = fcntl_getfl(file)?;
    flags.set(OFlags::DIRECT, direct);
    Ok(fcntl_setfl(file, flags)?)
}
