//! The encoded frames of one group commit. Batches arrive already encoded and checksummed, so there
//! is no per-record work here.

use crate::format::batch::RecordBatch;
use crate::format::frame::FrameHeader;
use crate::journal::gather::GatherBuffer;
use std::io::IoSlice;

/// The encoded frames of one group commit, written with a single vectored write.
#[derive(Debug, Default)]
pub(crate) struct FrameGroup {
    bytes: GatherBuffer,
    frames: u64,
}

impl FrameGroup {
    /// Returns the size of the group in bytes.
    pub(crate) fn len(&self) -> u64 {
        self.bytes.len()
    }

    /// Returns the number of frames in the group.
    pub(crate) fn frames(&self) -> u64 {
        self.frames
    }

    /// Adds a message frame. Returns `header` with the payload length and checksum filled in.
    pub(crate) fn push_messages(
        &mut self,
        mut header: FrameHeader,
        batch: &RecordBatch,
        file: u64,
    ) -> FrameHeader {
        header.payload_crc = batch.crc();
        // A frame's limit keeps it far below 4 GiB.
        header.payload_len = batch.byte_len() as u32;
        self.bytes.copy(&header.encode(file));
        self.bytes.share(batch.payload());
        self.frames += 1;
        header
    }

    /// Adds a frame with an arbitrary `payload`. Returns `header` with the payload length and
    /// checksum filled in.
    pub(crate) fn push_payload(
        &mut self,
        mut header: FrameHeader,
        payload: &[u8],
        file: u64,
    ) -> FrameHeader {
        header.payload_crc = crc32c::crc32c(payload);
        header.payload_len = payload.len() as u32;
        self.bytes.copy(&header.encode(file));
        self.bytes.copy(payload);
        self.frames += 1;
        header
    }

    /// Returns the frames as slices for one vectored write.
    pub(crate) fn slices(&self) -> Vec<IoSlice<'_>> {
        self.bytes.slices()
    }

    /// Removes all frames. Frees excess capacity unless `due` says that more writes are already
    /// queued.
    pub(crate) fn clear(&mut self, due: bool) {
        self.bytes.clear(due);
        self.frames = 0;
    }
}
