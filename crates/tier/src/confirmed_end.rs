//! A broker's own record of how far its uploads were confirmed. A remote log that ends earlier has
//! gone back in time.
//!
//! The file is overwritten in place and never fsynced, so it is only a lower bound.

use danube_store::disk::read_if_present;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::{fs, io};

const FILE: &str = "uploaded";

fn encode(end: u64) -> Vec<u8> {
    let end = end.to_le_bytes();
    [&end[..], &crc32c::crc32c(&end).to_le_bytes()].concat()
}

/// Records that the frames below `end` of the log in `dir` could be restored from its remote log.
///
/// # Errors
/// Returns the I/O error of the write.
pub fn write_confirmed_end(dir: &Path, end: u64) -> io::Result<()> {
    let file = fs::File::options().write(true).create(true).truncate(false).open(dir.join(FILE))?;
    file.write_all_at(&encode(end), 0)
}

/// Returns the recorded end of the log in `dir`, or 0 if the record is missing or corrupt.
///
/// # Errors
/// Returns the I/O error of the read.
pub fn read_confirmed_end(dir: &Path) -> io::Result<u64> {
    let bytes = read_if_present(&dir.join(FILE))?.unwrap_or_default();
    let end = bytes.first_chunk().map_or(0, |end| u64::from_le_bytes(*end));
    Ok(if bytes == encode(end) { end } else { 0 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_record_is_not_taken_for_a_missing_one() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join(FILE)).unwrap();
        read_confirmed_end(dir.path()).expect_err("a directory cannot be read");
    }

    #[test]
    fn the_record_has_the_documented_bytes_and_a_corrupt_one_claims_nothing() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(read_confirmed_end(dir.path()).unwrap(), 0);
        write_confirmed_end(dir.path(), 0x0102).unwrap();
        assert_eq!(read_confirmed_end(dir.path()).unwrap(), 0x0102);
        let mut bytes = fs::read(dir.path().join(FILE)).unwrap();
        assert_eq!((bytes.len(), &bytes[..8]), (12, &[2, 1, 0, 0, 0, 0, 0, 0][..]));
        bytes[3] ^= 1;
        fs::write(dir.path().join(FILE), bytes).unwrap();
        assert_eq!(read_confirmed_end(dir.path()).unwrap(), 0);
    }
}
