//! The first 64 bytes of a file of the log, its number and its name.
//!
//! Journal files are numbered from 0 on. Compacted ones have the highest bit set, then how often their
//! messages were compacted, then a count; so no file has the number of another, and the checksums of
//! frames, which begin with it, tell them apart. A file that was inherited from another log counts as compacted, and
//! has a tag of this log beside the number that it was written under.
//!
//! Law: a header that this module returns is whole: its checksum held.

use std::path::{Path, PathBuf};

/// Bytes of the file header; the first frame begins here.
pub(crate) const FILE_HEADER_LEN: usize = 64;
/// Format version that this code writes and reads.
pub const FORMAT_VERSION: u16 = 4;
const MAGIC: &[u8; 8] = b"DANUBEJL";
/// What the numbers of compacted files have and those of journal files have not.
const COMPACTED: u64 = 1 << 63;
/// Where in them it stands how often their messages were compacted.
const LEVEL_SHIFT: u32 = 56;
/// Where the tag of an inherited file stands, and the highest one; other files have 0.
const TAG_SHIFT: u32 = 32;
const TAG_MAX: u64 = (1 << (LEVEL_SHIFT - TAG_SHIFT)) - 1;
/// Most times that are counted.
pub(crate) const LEVEL_MAX: u8 = 0x7f;

/// What a file says about itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileHeader {
    /// Format version.
    pub version: u16,
    /// Its number: for a journal file its place among them.
    pub sequence: u64,
    /// Process start that wrote it.
    pub incarnation: u32,
    /// Log sequence number of its first frame. Frames of earlier files from this number on are
    /// void: they were written by a group that failed.
    pub start_lsn: u64,
    /// The newest checkpoint when it was begun; 0 when there was none. Without one that is at
    /// least as new, earlier journal files may be missing.
    pub checkpoint: u64,
    /// Topic of the frame before that one, so that the last frame of the file before has a witness;
    /// [`NO_TOPIC`](crate::format::frame::NO_TOPIC) if there was none.
    pub previous: u32,
    /// Whether that frame has extras.
    pub previous_extras: bool,
    /// Which running of the machine wrote it; zeros when that is not known.
    pub boot: [u8; 16],
}

impl FileHeader {
    /// Bytes as they stand in the file.
    pub(crate) fn encode(&self) -> [u8; FILE_HEADER_LEN] {
        let mut bytes = [0; FILE_HEADER_LEN];
        bytes[..8].copy_from_slice(MAGIC);
        bytes[12..14].copy_from_slice(&self.version.to_le_bytes());
        bytes[14] = u8::from(self.previous_extras);
        bytes[15] = u8::from(!is_journal(self.sequence));
        bytes[16..24].copy_from_slice(&self.sequence.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.start_lsn.to_le_bytes());
        bytes[32..36].copy_from_slice(&self.incarnation.to_le_bytes());
        bytes[36..40].copy_from_slice(&self.previous.to_le_bytes());
        bytes[40..48].copy_from_slice(&self.checkpoint.to_le_bytes());
        bytes[48..].copy_from_slice(&self.boot);
        let crc = crc32c::crc32c(&bytes[12..]);
        bytes[8..12].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Reads a header; `None` when magic or checksum do not hold. The version may be any.
    pub(crate) fn decode(bytes: &[u8; FILE_HEADER_LEN]) -> Option<FileHeader> {
        let u32_at = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().expect("4 bytes"));
        let u64_at = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("8 bytes"));
        let whole = &bytes[..8] == MAGIC && u32_at(8) == crc32c::crc32c(&bytes[12..]);
        let whole = whole && bytes[15] == u8::from(!is_journal(u64_at(16)));
        whole.then(|| FileHeader {
            version: u16::from_le_bytes([bytes[12], bytes[13]]),
            sequence: u64_at(16),
            start_lsn: u64_at(24),
            incarnation: u32_at(32),
            previous: u32_at(36),
            previous_extras: bytes[14] & 1 != 0,
            checkpoint: u64_at(40),
            boot: bytes[48..].try_into().expect("16 bytes"),
        })
    }
}

/// The number of a compacted file whose messages were compacted `level` times.
pub(crate) const fn compacted_number(level: u8, count: u64) -> u64 {
    COMPACTED | (level as u64) << LEVEL_SHIFT | count & ((1 << TAG_SHIFT) - 1)
}

/// The number that file `number` of another log has here, where it is the `count`th beside the journal.
pub(crate) fn inherited_number(number: u64, count: u64) -> u64 {
    COMPACTED | written_as(number) | (count % TAG_MAX + 1) << TAG_SHIFT
}

fn tag(number: u64) -> u64 {
    if is_journal(number) { 0 } else { number >> TAG_SHIFT & TAG_MAX }
}

/// Whether another log has written file `number`.
pub(crate) fn is_inherited(number: u64) -> bool {
    tag(number) > 0
}

/// The number that the checksums of file `number` begin with.
pub(crate) fn written_as(number: u64) -> u64 {
    let untagged = number & !(TAG_MAX << TAG_SHIFT);
    match level_and_count(untagged) {
        _ if !is_inherited(number) => number,
        (0, sequence) => sequence,
        _ => untagged,
    }
}

/// Whether file `number` is a journal file.
pub(crate) fn is_journal(number: u64) -> bool {
    number < COMPACTED
}

/// How often the messages of file `number` were compacted, and its count.
pub(crate) fn level_and_count(number: u64) -> (u8, u64) {
    let level = if is_journal(number) { 0 } else { (number >> LEVEL_SHIFT) as u8 & LEVEL_MAX };
    (level, if is_inherited(number) { tag(number) } else { number & ((1 << LEVEL_SHIFT) - 1) })
}

/// Path of file `number`.
pub(crate) fn file_path(dir: &Path, number: u64) -> PathBuf {
    let kind = if is_journal(number) { "journal" } else { "compacted" };
    dir.join(format!("{kind}-{:020}.log", number & !COMPACTED))
}

/// Path of the journal file that is being made and has no place among the others yet.
pub(crate) fn journal_new_path(dir: &Path) -> PathBuf {
    dir.join("journal.new")
}

/// Path of a journal file that is being copied; nothing in it counts.
pub(crate) fn journal_copy_path(dir: &Path) -> PathBuf {
    dir.join("journal.copy")
}

/// Path of the file that is kept for a full disk.
pub(crate) fn reserve_path(dir: &Path) -> PathBuf {
    dir.join("journal.reserve")
}

/// Path under which what was journal file `sequence` waits to be used again, or one that never was any
/// waits to be used.
pub(crate) fn spare_path(dir: &Path, sequence: u64) -> PathBuf {
    dir.join(format!("journal-{sequence:020}.spare"))
}

/// Number of the file that has such a name; `None` for any other file.
pub(crate) fn file_number(path: &Path) -> Option<u64> {
    let compacted = number_in(path, "compacted-", ".log").map(|number| number | COMPACTED);
    compacted.or_else(|| number_in(path, "journal-", ".log"))
}

/// Whether a spare file has such a name.
pub(crate) fn is_spare(path: &Path) -> bool {
    path.extension().is_some_and(|end| end == "spare")
}

fn number_in(path: &Path, begin: &str, end: &str) -> Option<u64> {
    let digits = path.file_name()?.to_str()?.strip_prefix(begin)?.strip_suffix(end)?;
    let number = (digits.len() == 20 && digits.bytes().all(|b| b.is_ascii_digit()))
        .then(|| digits.parse().ok())?;
    number.filter(|number| is_journal(*number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_and_its_number_belong_together() {
        let dir = Path::new("/d");
        let compacted = [compacted_number(1, 0), compacted_number(LEVEL_MAX, u64::MAX)];
        for number in [0, 7, COMPACTED - 1].into_iter().chain(compacted) {
            assert_eq!(file_number(&file_path(dir, number)), Some(number));
        }
        assert_eq!(level_and_count(compacted_number(3, 9)), (3, 9));
        let beyond = format!("journal-{}.log", u64::MAX);
        for other in ["LOCK", "journal-1.log", "journal-0000000000000000000x.log", &beyond] {
            assert_eq!(file_number(&dir.join(other)), None, "{other}");
        }
    }

    #[test]
    fn a_file_keeps_the_number_of_its_checksums_through_all_its_heirs() {
        for first in [0, 7, compacted_number(3, 7)] {
            let second = inherited_number(first, 0);
            let third = inherited_number(second, TAG_MAX - 1);
            assert_eq!([first, second, third].map(written_as), [first; 3]);
            assert_eq!([first, second, third].map(is_inherited), [false, true, true]);
        }
        assert_eq!(inherited_number(7, 4), 0x8000_0005_0000_0007);
    }

    #[test]
    fn every_flipped_bit_of_a_header_is_noticed() {
        let header = FileHeader {
            version: 1,
            sequence: 9,
            incarnation: 3,
            start_lsn: 77,
            checkpoint: 5,
            previous: 8,
            previous_extras: true,
            boot: [6; 16],
        };
        let bytes = header.encode();
        assert_eq!(FileHeader::decode(&bytes), Some(header));
        for bit in 0..FILE_HEADER_LEN * 8 {
            let mut damaged = bytes;
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(FileHeader::decode(&damaged), None, "bit {bit}");
        }
    }
}
