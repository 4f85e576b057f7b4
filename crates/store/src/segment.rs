//! Sealed files: what stands behind the frames of a file that is full, and how messages are read from
//! it. The layout is in `docs/formats/segment.md`; a golden file pins it.
//!
//! A journal file is sealed in place; a compacted one is written sealed. Behind the frames come the
//! indexes of extents, then a directory of the topics that the file has, then a footer. So a file says
//! all by itself what it has, wherever it is.
//!
//! What this leaves to others: when files are sealed and compacted, and which of them a topic needs.
//!
//! Law: nothing here is believed without its checksum, and each begins with the file's number, so that
//! what a file had in a former life is never taken for what it has.

use crate::disk::{DiskFile, read_new_available};
use crate::format::directory::{self, Directory};
use crate::format::extent::{Part, encode_index};
use crate::format::header::{is_inherited, written_as};
use danube_core::{SubscriptionId, TopicId};
use std::io::{self, IoSlice};

mod read;
pub(crate) mod scan;
mod window;
mod write;

pub(crate) use read::{Flaw, Messages, OpenExtent, Piece};
pub(crate) use write::FileWriter;

/// Format version of what stands behind the frames.
pub const SEGMENT_VERSION: u32 = 3;
/// Bytes of the footer, the last ones of a sealed file.
pub(crate) const FOOTER_LEN: usize = 64;
const FOOTER_MAGIC: &[u8; 8] = b"DANUBEFT";
/// In a journal file all this begins at a multiple of so many bytes: no page that has a frame is
/// written again.
const SEAL_ALIGN: u64 = 4 << 10;
/// Bytes written at once, as the journal's syncs may have to wait for them.
const PIECE: usize = 128 << 10;

/// The end of a sealed file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Footer {
    /// CRC-32C of the directory.
    pub directory_crc: u32,
    /// Byte where the frames end and the indexes begin.
    pub sealed_at: u64,
    /// Byte where the directory begins.
    pub directory_at: u64,
    /// Bytes of the directory.
    pub directory_len: u64,
    /// Log sequence number that the newest journal file began with when the directory was made: later
    /// directories have higher ones.
    pub lsn: u64,
    /// Topics in the directory.
    pub topics: u32,
}

impl Footer {
    /// Bytes as they stand in file `file`.
    pub(crate) fn encode(&self, file: u64) -> [u8; FOOTER_LEN] {
        let mut bytes = [0; FOOTER_LEN];
        bytes[..8].copy_from_slice(FOOTER_MAGIC);
        bytes[12..16].copy_from_slice(&SEGMENT_VERSION.to_le_bytes());
        let numbers = [self.sealed_at, self.directory_at, self.directory_len, self.lsn];
        bytes[16..48].copy_from_slice(&numbers.map(u64::to_le_bytes).concat());
        bytes[48..52].copy_from_slice(&self.directory_crc.to_le_bytes());
        bytes[52..56].copy_from_slice(&self.topics.to_le_bytes());
        let crc = footer_crc(&bytes, file);
        bytes[8..12].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Reads the footer of file `file`; `None` for anything that is not a whole one of our version.
    pub(crate) fn decode(bytes: &[u8; FOOTER_LEN], file: u64) -> Option<Footer> {
        let u32_at = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().expect("4 bytes"));
        let u64_at = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("8 bytes"));
        let whole = bytes[..8] == *FOOTER_MAGIC && u32_at(8) == footer_crc(bytes, file);
        (whole && u32_at(12) == SEGMENT_VERSION).then(|| Footer {
            sealed_at: u64_at(16),
            directory_at: u64_at(24),
            directory_len: u64_at(32),
            lsn: u64_at(40),
            directory_crc: u32_at(48),
            topics: u32_at(52),
        })
    }
}

fn footer_crc(bytes: &[u8; FOOTER_LEN], file: u64) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&file.to_le_bytes()), &bytes[12..])
}

/// What stands behind the frames of file `file` from byte `at` on: `parts` with their indexes, and what
/// is known of their topics. The extents learn where their indexes are.
pub(crate) fn lay_out(
    file: u64,
    at: u64,
    lsn: u64,
    parts: &mut [(TopicId, Part)],
    mut topics: Directory,
) -> Vec<u8> {
    let mut bytes = Vec::new();
    topics.values_mut().for_each(|point| point.extents.clear());
    for (topic, part) in parts {
        if part.index.len() > 1 {
            part.extent.index = at + bytes.len() as u64;
            bytes.extend(encode_index(file, &part.index));
        }
        topics.entry(*topic).or_default().extents.push(part.extent);
    }
    let directory = directory::encode(&topics);
    let footer = Footer {
        directory_crc: crc32c::crc32c(&directory),
        sealed_at: at,
        directory_at: at + bytes.len() as u64,
        directory_len: directory.len() as u64,
        lsn,
        topics: topics.len() as u32,
    };
    bytes.extend(directory);
    bytes.extend(footer.encode(file));
    bytes
}

/// Seals journal file `number`, which is full: all of this is durable when it returns. `wrote` hears of
/// bytes written. On an error the file is as good as before, and the extents have no index.
pub(crate) fn seal(
    file: &dyn DiskFile,
    number: u64,
    lsn: u64,
    parts: &mut [(TopicId, Part)],
    topics: Directory,
    wrote: &mut dyn FnMut(u64),
) -> io::Result<()> {
    let len = file.len()?;
    // What a crash left without a checkpoint is written again in its place.
    let at = read_footer(file, number)?.map_or(len, |footer| footer.sealed_at);
    let at = at.next_multiple_of(SEAL_ALIGN);
    let bytes = lay_out(number, at, lsn, parts, topics);
    let mut position = at;
    let written = bytes.chunks(PIECE).try_for_each(|piece| {
        file.write_at(position, &mut [IoSlice::new(piece)])?;
        position += piece.len() as u64;
        wrote(piece.len() as u64);
        Ok(())
    });
    let sealed = written.and_then(|()| {
        if file.len()? != position {
            file.set_len(position)?;
        }
        file.sync_data()
    });
    sealed.inspect_err(|_| {
        // Half of it is of no use, and the room may be.
        let _ = file.set_len(len.min(at));
        parts.iter_mut().for_each(|(_, part)| part.extent = part.bare());
    })
}

/// The footer of file `number`, if it is sealed.
fn read_footer(file: &dyn DiskFile, number: u64) -> io::Result<Option<Footer>> {
    let Some(at) = file.len()?.checked_sub(FOOTER_LEN as u64) else { return Ok(None) };
    let bytes = read_new_available(file, at, FOOTER_LEN)?;
    let footer = bytes.first_chunk().and_then(|bytes| Footer::decode(bytes, number));
    Ok(footer.filter(|footer| footer.sealed_at <= at))
}

/// Footer and directory of file `number`; `None` unless it is sealed and both hold.
pub(crate) fn read_directory(
    file: &dyn DiskFile,
    number: u64,
) -> io::Result<Option<(Footer, Directory)>> {
    let Some(mut footer) = read_footer(file, written_as(number))? else { return Ok(None) };
    let Footer { directory_at, directory_len, .. } = footer;
    if directory_at
        .checked_add(directory_len)
        .is_none_or(|end| file.len().is_ok_and(|len| end > len))
    {
        return Ok(None);
    }
    let len = usize::try_from(directory_len).map_err(io::Error::other)?;
    let bytes = read_new_available(file, directory_at, len)?;
    let holds = crc32c::crc32c(&bytes) == footer.directory_crc;
    let mut topics = directory::decode(&bytes, footer.topics).filter(|_| holds);
    if is_inherited(number) {
        // What it says is older than all that this log has said, and in the numbers of another one.
        footer.lsn = 0;
        for point in topics.iter_mut().flat_map(|topics| topics.values_mut()) {
            point.extents.iter_mut().for_each(|extent| extent.file = number);
            point.progress.retain(|(id, _)| *id != SubscriptionId::INHERITED);
        }
    }
    Ok(topics.map(|topics| (footer, topics)))
}

#[cfg(test)]
mod tests;
