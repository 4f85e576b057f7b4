//! Locates a topic's messages on disk: a single batch, a topic's extent in a sealed segment, and
//! the sparse index of an extent. `docs/formats/segment.md` has the layout.

use crate::format::frame::FRAME_HEADER_LEN;
use crate::format::header::FILE_HEADER_LEN;
use crate::format::input::ByteReader;

/// Maximum size in bytes of the file range that one entry of a sparse index covers, unless a single
/// frame is larger.
const INDEX_STEP: u64 = 64 << 10;
/// Two frames of a topic are fetched in one read if fewer than this many bytes lie between them.
pub(crate) const GAP_MAX: u64 = 16 << 10;
const ENTRY_LEN: usize = 32;
/// Size of the checksum that precedes the entries of an index.
const INDEX_HEADER_LEN: usize = 4;

/// The file position of one batch of messages. Kept small, because one is held in memory per append
/// until the file is sealed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BatchLocation {
    /// Offset of the batch's first message in its topic.
    pub first: u64,
    pub file: u64,
    /// Byte offset of the frame in the file.
    pub position: u64,
    /// Time at which the batch was written, in milliseconds since the Unix epoch.
    pub time: u64,
    /// Number of messages in the batch.
    pub count: u32,
    pub payload_len: u32,
}

impl BatchLocation {
    /// Returns one past the last offset of the batch.
    pub(crate) fn end(&self) -> u64 {
        self.first.saturating_add(u64::from(self.count))
    }

    /// Returns the size of the frame in bytes, including its header.
    fn frame_len(&self) -> u64 {
        FRAME_HEADER_LEN as u64 + u64::from(self.payload_len)
    }
}

/// A range of one topic's messages in one sealed segment. The extents of a topic never overlap in
/// offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Extent {
    pub file: u64,
    /// Topic offset of the extent's first message.
    pub base: u64,
    /// One past the topic offset of the extent's last message.
    pub end: u64,
    /// Total size of the extent's frames in bytes.
    pub bytes: u64,
    /// Number of messages in the extent. Can be less than `end - base`, because of compaction or
    /// offsets lost in a crash.
    pub records: u64,
    /// The latest timestamp of the extent's messages, in milliseconds since the Unix epoch.
    pub last_time: u64,
    /// Byte offset in the file of the extent's first frame.
    pub from: u64,
    /// Byte offset in the file of the end of the extent's last frame.
    pub to: u64,
    /// Byte offset in the file of the extent's index; 0 if it has none.
    pub index: u64,
    /// Number of entries in the extent's sparse index. If it is 1, no index is stored, because the
    /// single entry spans the extent. 0 means that the index is missing, so a read must scan all
    /// frames between `from` and `to`.
    pub entries: u32,
    /// Number of frames (appended batches) in the extent.
    pub frames: u32,
}

/// An entry of an extent's sparse index: a run of nearby frames that are read together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct IndexEntry {
    /// Topic offset of the first message that this index entry covers.
    pub first: u64,
    /// Timestamp of the first message, in milliseconds since the Unix epoch.
    pub time: u64,
    /// Byte offset in the file of the first frame that this index entry covers.
    pub from: u64,
    /// Byte offset in the file at which the last frame of this index entry ends.
    pub to: u64,
}

/// Accumulates consecutive batches into an extent and its sparse index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ExtentBuilder {
    pub extent: Extent,
    pub index: Vec<IndexEntry>,
}

impl ExtentBuilder {
    /// Builds an extent from `batches`, which must be in order and in one file. Returns `None` if
    /// there are none.
    pub(crate) fn of<'a>(
        batches: impl IntoIterator<Item = &'a BatchLocation>,
    ) -> Option<ExtentBuilder> {
        let mut builder: Option<ExtentBuilder> = None;
        for batch in batches {
            match &mut builder {
                Some(builder) => builder.add(batch),
                None => builder = Some(ExtentBuilder::begin(batch)),
            }
        }
        builder
    }

    /// Starts an extent with `batch` as its first batch.
    pub(crate) fn begin(batch: &BatchLocation) -> ExtentBuilder {
        let BatchLocation { file, first, position, .. } = *batch;
        let extent = Extent {
            file,
            base: first,
            end: first,
            bytes: 0,
            records: 0,
            last_time: 0,
            from: position,
            to: position,
            index: 0,
            entries: 0,
            frames: 0,
        };
        let mut builder = ExtentBuilder { extent, index: Vec::new() };
        builder.add(batch);
        builder
    }

    /// Extends the extent with the next batch.
    pub(crate) fn add(&mut self, batch: &BatchLocation) {
        let BatchLocation { first, time, position: from, .. } = *batch;
        let to = from.saturating_add(batch.frame_len());
        match self.index.last_mut() {
            Some(last)
                if from.checked_sub(last.to).is_some_and(|gap| gap < GAP_MAX)
                    && to - last.from <= INDEX_STEP =>
            {
                last.to = to;
            }
            _ => self.index.push(IndexEntry { first, time, from, to }),
        }
        let extent = &mut self.extent;
        extent.end = batch.end();
        extent.last_time = extent.last_time.max(time);
        extent.to = to;
        extent.bytes += batch.frame_len();
        extent.records += u64::from(batch.count);
        extent.frames += 1;
        // A file has far fewer than 2^32 frames.
        extent.entries = self.index.len() as u32;
    }

    /// Returns the built extent marked as having no stored index, for when the index is not written
    /// to disk.
    pub(crate) fn without_index(&self) -> Extent {
        let entries = u32::from(self.index.len() == 1);
        Extent { index: 0, entries, ..self.extent }
    }
}

impl Extent {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let Extent { file, base, end, bytes, records, last_time, from, to, index, .. } = *self;
        let numbers = [file, base, end, bytes, records, last_time, from, to, index];
        out.extend(numbers.map(u64::to_le_bytes).concat());
        out.extend([self.entries, self.frames].map(u32::to_le_bytes).concat());
    }

    /// Decodes an extent. Returns `None` if the input is truncated or the fields are inconsistent.
    pub(crate) fn decode(input: &mut ByteReader<'_>) -> Option<Extent> {
        let extent = Extent {
            file: input.u64()?,
            base: input.u64()?,
            end: input.u64()?,
            bytes: input.u64()?,
            records: input.u64()?,
            last_time: input.u64()?,
            from: input.u64()?,
            to: input.u64()?,
            index: input.u64()?,
            entries: input.u32()?,
            frames: input.u32()?,
        };
        let is_valid = extent.base < extent.end
            && extent.from >= FILE_HEADER_LEN as u64
            && extent.from < extent.to
            && (extent.index == 0) == (extent.entries < 2);
        is_valid.then_some(extent)
    }

    /// Returns one index entry that spans the whole extent, for reading without an index.
    pub(crate) fn spanning_entry(&self) -> IndexEntry {
        IndexEntry { first: self.base, time: 0, from: self.from, to: self.to }
    }

    /// Returns the size of the extent's encoded index in bytes.
    pub(crate) fn index_len(&self) -> u64 {
        INDEX_HEADER_LEN as u64 + u64::from(self.entries) * ENTRY_LEN as u64
    }
}

/// Encodes a sparse index, with a checksum seeded by the file number.
pub(crate) fn encode_index(file: u64, index: &[IndexEntry]) -> Vec<u8> {
    let mut bytes = vec![0; INDEX_HEADER_LEN];
    for IndexEntry { first, time, from, to } in index {
        bytes.extend([*first, *time, *from, *to].map(u64::to_le_bytes).concat());
    }
    let crc = index_crc(file, &bytes);
    bytes[..INDEX_HEADER_LEN].copy_from_slice(&crc.to_le_bytes());
    bytes
}

fn index_crc(file: u64, bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&file.to_le_bytes()), &bytes[INDEX_HEADER_LEN..])
}

/// Decodes a sparse index of file `file`. Returns `None` if it is corrupt.
pub(crate) fn decode_index(file: u64, bytes: &[u8]) -> Option<Vec<IndexEntry>> {
    let mut input = ByteReader(bytes);
    if input.u32()? != index_crc(file, bytes) {
        return None;
    }
    let mut index = Vec::with_capacity(input.0.len() / ENTRY_LEN);
    while !input.0.is_empty() {
        let first = input.u64()?;
        let time = input.u64()?;
        let from = input.u64()?;
        let to = input.u64()?;
        index.push(IndexEntry { first, time, from, to });
    }
    let is_sorted = index.is_sorted_by(|a, b| a.first < b.first && a.to <= b.from);
    let is_valid =
        !index.is_empty() && is_sorted && index.iter().all(|entry| entry.from < entry.to);
    is_valid.then_some(index)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn batch(first: u64, position: u64, payload_len: u32) -> BatchLocation {
        BatchLocation { first, file: 7, position, time: first, count: 2, payload_len }
    }

    #[test]
    fn nearby_frames_share_an_index_entry_up_to_the_size_limit() {
        let near = batch(2, 64 + 164 + GAP_MAX - 1, 100);
        let far = batch(9, near.position + 164 + GAP_MAX, 100);
        let large = batch(11, far.position + 164, 1 << 20);
        let builder =
            ExtentBuilder::of(&[batch(0, 64, 100), near, far, large]).expect("has batches");
        let entries: Vec<_> = builder.index.iter().map(|entry| (entry.first, entry.from)).collect();
        assert_eq!(entries, [(0, 64), (9, far.position), (11, large.position)]);
        let Extent { base, end, records, frames, last_time, bytes, .. } = builder.extent;
        assert_eq!((base, end, records, frames, last_time), (0, 13, 8, 4, 11));
        assert_eq!(bytes, 3 * 164 + 64 + (1 << 20));
        assert_eq!(
            (
                builder.without_index().entries,
                ExtentBuilder::of(&[near]).expect("one").without_index().entries
            ),
            (0, 1)
        );
        assert_eq!(ExtentBuilder::of(&[]), None);
    }

    proptest! {
        #[test]
        fn extent_and_index_round_trip_and_index_bit_flips_are_detected(
            sizes in prop::collection::vec((0_u64..40_000, 0_u32..70_000), 1..9),
            flip in any::<prop::sample::Index>(),
        ) {
            let mut position = 64;
            let mut batches = Vec::new();
            for (at, (gap, len)) in (0..).zip(sizes) {
                batches.push(batch(2 * at, position + gap, len));
                position += gap + 64 + u64::from(len);
            }
            let builder = ExtentBuilder::of(&batches).expect("has batches");
            let mut bytes = encode_index(7, &builder.index);
            prop_assert_eq!(bytes.len() as u64, builder.extent.index_len());
            prop_assert_eq!(decode_index(7, &bytes), Some(builder.index.clone()));
            prop_assert_eq!(decode_index(8, &bytes), None);
            let bit = flip.index(bytes.len() * 8);
            bytes[bit / 8] ^= 1 << (bit % 8);
            prop_assert_eq!(decode_index(7, &bytes), None);
            let index = if builder.index.len() > 1 { 9 } else { 0 };
            let extent = Extent { index, ..builder.extent };
            let mut bytes = Vec::new();
            extent.encode(&mut bytes);
            prop_assert_eq!(Extent::decode(&mut ByteReader(&bytes)), Some(extent));
        }

        #[test]
        fn decoding_arbitrary_bytes_never_panics(
            bytes in prop::collection::vec(any::<u8>(), 0..99),
            file in any::<u64>(),
        ) {
            let _ = (Extent::decode(&mut ByteReader(&bytes)), decode_index(file, &bytes));
        }
    }
}
