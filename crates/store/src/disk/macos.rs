//! File operations that differ on macOS. Syncs do not: there, the standard library implements both
//! `sync_data` and `sync_all` with `F_FULLFSYNC`.

use rustix::fs::{FallocateFlags, fallocate};
use std::fs::File;
use std::io;

/// Extends `file` to at least `len` bytes. Reserves the space only if the file is empty.
///
/// On macOS, rustix's `fallocate` truncates a longer file, and reserves `len` bytes in addition to
/// those that the file has. A file that grows in steps would reserve many times its size.
pub(super) fn preallocate(file: &File, len: u64) -> io::Result<()> {
    match file.metadata()?.len() {
        current if current >= len => Ok(()),
        0 => Ok(fallocate(file, FallocateFlags::empty(), 0, len)?),
        _ => file.set_len(len),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::FileExt;

    #[test]
    fn preallocation_extends_with_zeros_and_never_truncates() -> io::Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        preallocate(file.as_file(), 4)?;
        file.as_file().write_all_at(b"abc", 0)?;
        preallocate(file.as_file(), 2)?;
        assert_eq!(std::fs::read(file.path())?, b"abc\0");
        preallocate(file.as_file(), 6)?;
        assert_eq!(std::fs::read(file.path())?, b"abc\0\0\0");
        Ok(())
    }
}
