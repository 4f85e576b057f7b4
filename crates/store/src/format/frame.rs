//! The frame, the journal's unit of writing: one append, one progress update or one topic deletion.
//!
//! The header has its own checksum, so a reader can skip a corrupt payload and still know its
//! topic. That checksum is seeded with the file number, so stale data, journal bytes inside a
//! message and misnamed files are never mistaken for frames. `docs/formats/journal.md` has the
//! layout.

pub(crate) const FRAME_HEADER_LEN: usize = 64;
/// Maximum payload size of one frame in bytes, and so of one append including its record length
/// prefixes.
pub const FRAME_PAYLOAD_MAX: usize = 32 << 20;
pub(crate) const FRAME_MAGIC: [u8; 4] = *b"DNF1";
/// Version of the frame layout.
const FRAME_VERSION: u8 = 2;
/// Sentinel topic id for "no previous frame" or "no topic".
pub(crate) const NO_TOPIC: u32 = u32::MAX;
/// Size of the length prefix of each record in a message frame.
pub(crate) const RECORD_LEN_BYTES: usize = 4;

/// The type of a frame's payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FrameKind {
    /// A batch of `count` messages with consecutive offsets, starting at the header's `first`.
    Messages,
    /// Subscription progress records, such as acks and seeks; the header's `count` gives their
    /// number.
    Progress,
    /// Marks the topic as deleted, which invalidates all its earlier frames.
    Tombstone,
    /// A header-only marker that all earlier frames are durable. Written by a clean close and by
    /// recovery.
    Mark,
    /// Creates the topic as a branch that shares the existing messages of another topic.
    Branch,
    /// Imports a topic's metadata (subscription progress, producer sequences) from another broker's
    /// log.
    State,
    /// Compressed blocks of progress that complete an imported state.
    Blocks,
}

impl FrameKind {
    fn code(self) -> u8 {
        match self {
            FrameKind::Messages => 1,
            FrameKind::Progress => 2,
            FrameKind::Tombstone => 3,
            FrameKind::Mark => 4,
            FrameKind::Branch => 5,
            FrameKind::State => 6,
            FrameKind::Blocks => 7,
        }
    }

    fn parse(code: u8) -> Option<FrameKind> {
        use FrameKind::{Blocks, Branch, Mark, Messages, Progress, State, Tombstone};
        let mut all = [Messages, Progress, Tombstone, Mark, Branch, State, Blocks].into_iter();
        all.find(|kind| kind.code() == code)
    }
}

/// The fixed-size header of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FrameHeader {
    /// CRC-32C of the payload.
    pub payload_crc: u32,
    pub payload_len: u32,
    /// Log sequence number; increases by one per frame.
    pub lsn: u64,
    /// Offset of the first message; 0 in frames of other kinds.
    pub first: u64,
    pub topic: u32,
    /// The topic's epoch at the time of the write.
    pub epoch: u32,
    /// Number of messages or subscription progress records in the frame's payload.
    pub count: u32,
    /// Topic id of the preceding frame in the file, so that recovery can tell which topic lost data
    /// if that frame's header is corrupt. [`NO_TOPIC`] if unknown.
    pub previous: u32,
    pub kind: FrameKind,
    /// Whether offsets were skipped on purpose since the topic's previous frame, so that recovery
    /// does not treat the gap as damage.
    pub offset_gap: bool,
    /// Whether the frame was written in `fsync_batch` mode, so that the client was acknowledged
    /// only after an fsync.
    pub synced_mode: bool,
    /// Whether the payload starts with optional metadata: the producer's identity or attached
    /// subscription progress.
    pub extras: bool,
    /// Whether the preceding frame starts with optional metadata. If so, losing that frame may also
    /// lose acks of topics other than [`previous`](Self::previous).
    pub previous_extras: bool,
    /// Number of preceding frames that were not known to be durable when this one was written.
    /// Saturates at `u32::MAX`.
    pub unsynced: u32,
    /// Time of the write, in milliseconds since the Unix epoch. Within a topic's messages, it
    /// decreases only after a time that was in the future.
    pub time: u64,
}

impl FrameHeader {
    /// Encodes the header, with a checksum seeded by the file number `file`.
    pub(crate) fn encode(&self, file: u64) -> [u8; FRAME_HEADER_LEN] {
        let mut bytes = [0; FRAME_HEADER_LEN];
        bytes[..4].copy_from_slice(&FRAME_MAGIC);
        bytes[8..12].copy_from_slice(&self.payload_crc.to_le_bytes());
        bytes[12..16].copy_from_slice(&self.payload_len.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.lsn.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.first.to_le_bytes());
        bytes[32..36].copy_from_slice(&self.topic.to_le_bytes());
        bytes[36..40].copy_from_slice(&self.epoch.to_le_bytes());
        bytes[40..44].copy_from_slice(&self.count.to_le_bytes());
        bytes[44..48].copy_from_slice(&self.previous.to_le_bytes());
        bytes[48] = self.kind.code();
        bytes[49] = u8::from(self.offset_gap)
            | u8::from(self.synced_mode) << 1
            | u8::from(self.extras) << 2
            | u8::from(self.previous_extras) << 3;
        bytes[50] = FRAME_VERSION;
        bytes[52..56].copy_from_slice(&self.unsynced.to_le_bytes());
        bytes[56..64].copy_from_slice(&self.time.to_le_bytes());
        let crc = header_crc(&bytes, file);
        bytes[4..8].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Decodes a frame header of file `file`. Returns `None` unless the checksum matches, the
    /// version and kind are known, and the payload length is within the limit.
    pub(crate) fn decode(bytes: &[u8; FRAME_HEADER_LEN], file: u64) -> Option<FrameHeader> {
        let u32_at = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().expect("4 bytes"));
        let u64_at = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("8 bytes"));
        if bytes[..4] != FRAME_MAGIC || u32_at(4) != header_crc(bytes, file) {
            return None;
        }
        let is_supported = bytes[50] == FRAME_VERSION && bytes[49] <= 15 && bytes[51] == 0;
        if !is_supported || u32_at(12) as usize > FRAME_PAYLOAD_MAX {
            return None;
        }
        Some(FrameHeader {
            payload_crc: u32_at(8),
            payload_len: u32_at(12),
            lsn: u64_at(16),
            first: u64_at(24),
            topic: u32_at(32),
            epoch: u32_at(36),
            count: u32_at(40),
            previous: u32_at(44),
            kind: FrameKind::parse(bytes[48])?,
            offset_gap: bytes[49] & 1 != 0,
            synced_mode: bytes[49] & 2 != 0,
            extras: bytes[49] & 4 != 0,
            previous_extras: bytes[49] & 8 != 0,
            unsynced: u32_at(52),
            time: u64_at(56),
        })
    }

    /// Returns the log sequence number below which all frames were durable when this one was
    /// written.
    pub(crate) fn durable_below(&self) -> u64 {
        self.lsn.saturating_sub(u64::from(self.unsynced))
    }

    /// Returns the size of the frame in bytes, including the header.
    pub(crate) fn frame_len(&self) -> u64 {
        FRAME_HEADER_LEN as u64 + u64::from(self.payload_len)
    }

    /// Returns whether `payload` matches the length and checksum in this header.
    pub(crate) fn matches_payload(&self, payload: &[u8]) -> bool {
        payload.len() == self.payload_len as usize && crc32c::crc32c(payload) == self.payload_crc
    }
}

/// The end of the journal: what the writer needs to know to append the next frame.
#[derive(Debug, Clone, Copy)]
pub(crate) struct JournalTip {
    /// Log sequence number of the next frame.
    pub lsn: u64,
    /// Topic id of the journal's last valid frame.
    pub topic: u32,
    /// Whether the journal's last valid frame starts with optional metadata (producer identity or
    /// attached acks).
    pub extras: bool,
}

impl JournalTip {
    /// Returns the end of the journal as it was just before the frame `header` was appended.
    pub(crate) fn before(header: &FrameHeader) -> JournalTip {
        JournalTip { lsn: header.lsn, topic: header.previous, extras: header.previous_extras }
    }
}

impl Default for JournalTip {
    fn default() -> JournalTip {
        JournalTip { lsn: 0, topic: NO_TOPIC, extras: false }
    }
}

/// Builds the header of a marker frame, which records that all frames before the journal position
/// `tip` are durable. Set `lost` if an earlier power loss may have erased acknowledged messages.
pub(crate) fn mark(tip: JournalTip, lost: bool) -> FrameHeader {
    FrameHeader {
        payload_crc: 0,
        payload_len: 0,
        lsn: tip.lsn,
        first: 0,
        topic: NO_TOPIC,
        epoch: 0,
        count: 0,
        previous: tip.topic,
        kind: FrameKind::Mark,
        offset_gap: lost,
        synced_mode: false,
        extras: false,
        previous_extras: tip.extras,
        unsynced: 0,
        time: 0,
    }
}

/// Returns the checksum of the file's number followed by the header from its ninth byte on.
fn header_crc(bytes: &[u8; FRAME_HEADER_LEN], file: u64) -> u32 {
    // Copy both inputs into one buffer: for so few bytes, that is cheaper than a second call of
    // `crc32c`.
    let mut covered = *bytes;
    covered[..8].copy_from_slice(&file.to_le_bytes());
    crc32c::crc32c(&covered)
}

/// Returns whether `payload` consists of exactly `count` length-prefixed records, and at least one.
pub(crate) fn records_are_well_formed(mut payload: &[u8], count: u32) -> bool {
    for _ in 0..count {
        let Some((len, rest)) = payload.split_first_chunk::<RECORD_LEN_BYTES>() else {
            return false;
        };
        let Some(rest) = rest.get(u32::from_le_bytes(*len) as usize..) else { return false };
        payload = rest;
    }
    count > 0 && payload.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> FrameHeader {
        FrameHeader {
            payload_crc: 0x0102_0304,
            payload_len: 9,
            lsn: 10,
            first: 11,
            topic: 12,
            epoch: 13,
            count: 14,
            previous: 15,
            kind: FrameKind::Messages,
            offset_gap: false,
            synced_mode: true,
            extras: true,
            previous_extras: true,
            unsynced: 3,
            time: 16,
        }
    }

    #[test]
    fn header_bit_flips_and_a_wrong_file_number_are_detected() {
        let bytes = header().encode(5);
        assert_eq!(FrameHeader::decode(&bytes, 5), Some(header()));
        assert_eq!(FrameHeader::decode(&bytes, 6), None);
        for bit in 0..FRAME_HEADER_LEN * 8 {
            let mut damaged = bytes;
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(FrameHeader::decode(&damaged, 5), None, "bit {bit}");
        }
    }
}
