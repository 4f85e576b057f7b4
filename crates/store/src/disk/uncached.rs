//! Direct reads (`O_DIRECT`) that bypass the page cache, for large sequential reads of data that is
//! needed only once.

use super::DiskFile;
use std::io;
use std::path::Path;
use std::sync::Arc;
#[cfg(target_os = "linux")]
use {super::DIRECT_ALIGN, std::fs::File, std::os::unix::fs::FileExt};

/// A file opened for direct reads that bypass the page cache.
pub trait UncachedFile: Send + Sync {
    /// Reads into `buffer` from offset `at`; the read is short only at the end of the file. `at`
    /// and the address and length of `buffer` must be multiples of [`DIRECT_ALIGN`].
    ///
    /// # Errors
    /// Returns `InvalidInput` if the file system does not support direct reads, or the underlying
    /// I/O error.
    fn read_at(&self, at: u64, buffer: &mut [u8]) -> io::Result<usize>;

    /// Returns whether the byte at offset `at` is in the page cache, as far as can be determined.
    fn is_in_cache(&self, at: u64) -> bool;
}

/// Fallback for disks without direct I/O: uses ordinary reads.
impl UncachedFile for Arc<dyn DiskFile> {
    fn read_at(&self, at: u64, buffer: &mut [u8]) -> io::Result<usize> {
        (**self).read_at(at, buffer)
    }

    fn is_in_cache(&self, _at: u64) -> bool {
        false
    }
}

/// An operating system file opened with `O_DIRECT`.
#[cfg(target_os = "linux")]
struct OsUncachedFile {
    direct: File,
    /// A second handle to the same file, without `O_DIRECT` and with kernel read-ahead disabled.
    /// Used only to test whether data is in the page cache.
    ordinary: File,
}

/// Opens `path` for direct reads.
#[cfg(target_os = "linux")]
pub(super) fn open(path: &Path) -> io::Result<Arc<dyn UncachedFile>> {
    use rustix::fs::{Advice, OFlags, fadvise};
    use std::os::unix::fs::OpenOptionsExt;
    let ordinary = File::open(path)?;
    fadvise(&ordinary, 0, None, Advice::Random)?;
    let flags = i32::try_from(OFlags::DIRECT.bits()).map_err(io::Error::other)?;
    let direct = File::options().read(true).custom_flags(flags).open(path)?;
    Ok(Arc::new(OsUncachedFile { direct, ordinary }))
}

/// Fails with `Unsupported`: direct reads are implemented only on Linux.
#[cfg(not(target_os = "linux"))]
pub(super) fn open(_path: &Path) -> io::Result<Arc<dyn UncachedFile>> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(target_os = "linux")]
impl UncachedFile for OsUncachedFile {
    fn read_at(&self, at: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buffer.len() {
            match FileExt::read_at(&self.direct, &mut buffer[filled..], at + filled as u64) {
                Ok(count) => {
                    filled += count;
                    // A partial block marks the end of the file.
                    if count == 0 || filled % DIRECT_ALIGN != 0 {
                        break;
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }

    fn is_in_cache(&self, at: u64) -> bool {
        use rustix::io::{Errno, ReadWriteFlags, preadv2};
        let mut byte = [0];
        let into = &mut [io::IoSliceMut::new(&mut byte)];
        // If the probe is unsupported, report a hit, so that the caller uses ordinary reads.
        preadv2(&self.ordinary, into, at, ReadWriteFlags::NOWAIT) != Err(Errno::AGAIN)
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;
    use crate::disk::huge_page::{HUGE_PAGE_BYTES, HugePageBuffer};
    use crate::disk::{Disk, OsDisk};
    use rustix::fs::{Mode, OFlags};
    use std::fs;

    /// Returns a directory whose file system supports direct I/O. The temporary directory is often
    /// a tmpfs, which does not before Linux 6.6, so the build directory is the second choice.
    fn directory_with_direct_reads() -> Option<tempfile::TempDir> {
        let program = std::env::current_exe().expect("the path of the test program");
        let beside_program = || tempfile::tempdir_in(program.parent()?).ok();
        let is_supported = |dir: &tempfile::TempDir| {
            let flags = OFlags::CREATE | OFlags::RDWR | OFlags::DIRECT | OFlags::CLOEXEC;
            rustix::fs::open(dir.path().join("probe"), flags, Mode::RWXU).is_ok()
        };
        let temporary = tempfile::tempdir().expect("directory");
        Some(temporary).filter(is_supported).or_else(|| beside_program().filter(is_supported))
    }

    #[test]
    fn direct_reads_see_recent_writes_and_stop_at_the_end_of_the_file() {
        let dir = directory_with_direct_reads()
            .expect("this test needs direct I/O; set TMPDIR to a file system that supports it");
        let path = dir.path().join("f");
        let bytes: Vec<u8> = (0..3 * DIRECT_ALIGN + 5).map(|at| (at % 251) as u8).collect();
        fs::write(&path, &bytes).expect("writes");
        let file = OsDisk.open_uncached(&path).expect("opens");
        assert!(file.is_in_cache(0), "freshly written data is in the page cache");
        let mut memory = HugePageBuffer::new().expect("memory");
        let into = memory.bytes_mut(HUGE_PAGE_BYTES);
        let filled = file.read_at(DIRECT_ALIGN as u64, into).expect("reads");
        assert_eq!(filled, 2 * DIRECT_ALIGN + 5);
        assert!(into[..filled] == bytes[DIRECT_ALIGN..]);
        let past_end = file.read_at(8 * DIRECT_ALIGN as u64, into).expect("reads");
        assert_eq!(past_end, 0);
    }
}
