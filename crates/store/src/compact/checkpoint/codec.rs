//! Encodes and decodes a checkpoint: a header, the list of segments and the topic directory.
//!
//! Decoding never panics, and its memory use is proportional to the input.

use super::{CHAINED_VERSION, CHECKPOINT_VERSION, Checkpoint};
use crate::format::directory;
use crate::format::input::ByteReader;
use std::collections::BTreeMap;

const HEADER_LEN: usize = 64;
const MAGIC: &[u8; 8] = b"DANUBECP";

pub(crate) fn encode(checkpoint: &Checkpoint) -> Vec<u8> {
    let mut out = vec![0; HEADER_LEN];
    out.extend((checkpoint.files.len() as u32).to_le_bytes());
    for (file, written) in &checkpoint.files {
        out.extend([*file, *written].map(u64::to_le_bytes).concat());
    }
    out.extend(directory::encode(&checkpoint.topics));
    let body_len = out.len() - HEADER_LEN;
    let body_crc = crc32c::crc32c(&out[HEADER_LEN..]);
    let mut progress = checkpoint.topics.values().flat_map(|topic| &topic.progress);
    let has_chain = progress.any(|(_, tracked)| tracked.chain.is_some());
    let version = if has_chain { CHAINED_VERSION } else { CHECKPOINT_VERSION };
    out[..8].copy_from_slice(MAGIC);
    out[12..16].copy_from_slice(&version.to_le_bytes());
    out[16..24].copy_from_slice(&checkpoint.id.to_le_bytes());
    out[24..32].copy_from_slice(&checkpoint.journal_from.to_le_bytes());
    out[32..40].copy_from_slice(&checkpoint.journal_lsn.to_le_bytes());
    out[40..44].copy_from_slice(&checkpoint.incarnation.to_le_bytes());
    out[44..48].copy_from_slice(&(checkpoint.topics.len() as u32).to_le_bytes());
    out[48..56].copy_from_slice(&(body_len as u64).to_le_bytes());
    out[56..60].copy_from_slice(&body_crc.to_le_bytes());
    let crc = crc32c::crc32c(&out[12..HEADER_LEN]);
    out[8..12].copy_from_slice(&crc.to_le_bytes());
    out
}

/// Decodes a checkpoint into its format version and contents. The contents are `None` if the body
/// is corrupt or the version is unsupported. Returns `None` if the header is corrupt.
pub(crate) fn decode(bytes: &[u8]) -> Option<(u32, Option<Checkpoint>)> {
    let (header, body) = bytes.split_at_checked(HEADER_LEN)?;
    let mut input = ByteReader(header);
    let magic = input.take::<8>()?;
    let crc = input.u32()?;
    if magic != *MAGIC || crc != crc32c::crc32c(&header[12..]) {
        return None;
    }
    let version = input.u32()?;
    let content = matches!(version, CHECKPOINT_VERSION | CHAINED_VERSION)
        .then(|| decode_content(input, body));
    Some((version, content.flatten()))
}

fn decode_content(mut header: ByteReader<'_>, body: &[u8]) -> Option<Checkpoint> {
    let id = header.u64()?;
    let journal_from = header.u64()?;
    let journal_lsn = header.u64()?;
    let incarnation = header.u32()?;
    let count = header.u32()?;
    let body_len = header.u64()?;
    let body_crc = header.u32()?;
    if body_len != body.len() as u64 || body_crc != crc32c::crc32c(body) {
        return None;
    }
    let mut input = ByteReader(body);
    let mut files = BTreeMap::new();
    for _ in 0..input.u32()? {
        files.insert(input.u64()?, input.u64()?);
    }
    let topics = directory::decode(input.0, count)?;
    Some(Checkpoint { id, incarnation, journal_from, journal_lsn, files, topics })
}
