//! Reads how far an uploaded log reaches, without rebuilding it.

use crate::compact::checkpoint;
use crate::format::frame::{FRAME_HEADER_LEN, FrameHeader};
use crate::format::header::{FILE_HEADER_LEN, FileHeader};
use danube_core::Incarnation;

/// The end of an uploaded checkpoint or WAL chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UploadedTip {
    /// The log sequence number after the last frame.
    pub end: u64,
    /// The broker start that wrote the checkpoint or chunk.
    pub last_start: Incarnation,
}

impl UploadedTip {
    /// Returns `None` if the checkpoint is damaged.
    pub fn of_checkpoint(bytes: &[u8]) -> Option<UploadedTip> {
        let checkpoint = checkpoint::decode(bytes)?.1?;
        let last_start = Incarnation(checkpoint.incarnation);
        Some(UploadedTip { end: checkpoint.journal_lsn, last_start })
    }

    /// Returns `None` if `chunk` is not a WAL chunk. A damaged chunk ends before the damage.
    pub fn of_chunk(chunk: &[u8]) -> Option<UploadedTip> {
        let header = FileHeader::decode(chunk.first_chunk()?)?;
        let frame_at =
            |at: usize| FrameHeader::decode(chunk.get(at..)?.first_chunk()?, header.sequence);
        let mut at = FILE_HEADER_LEN;
        let mut end = header.start_lsn;
        while let Some(frame) = frame_at(at) {
            at += FRAME_HEADER_LEN + frame.payload_len as usize;
            end = frame.lsn.saturating_add(1);
        }
        Some(UploadedTip { end, last_start: Incarnation(header.incarnation) })
    }
}
