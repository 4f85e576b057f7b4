//! Record batches: the records of one append, in exactly the layout of a message frame's payload.
//!
//! The builder writes each length-prefixed record once and computes the checksum while the bytes
//! are in the CPU cache. After that, the writer and the tail cache share the batch without
//! re-encoding it.
//!
//! ```text
//! payload:  extras │ len record │ len record │ len record
//!           ◀front▶              ▲ starts[0]  ▲ starts[1]
//! ```

use crate::format::extras::{AttachedProgress, FrameExtras};
use crate::format::frame::RECORD_LEN_BYTES;
use bytes::{BufMut, Bytes, BytesMut};
use danube_core::prefetch::CacheLines;
use danube_core::sequence::BatchOrigin;
use std::ops::Range;
use std::sync::Arc;

/// Builds a [`RecordBatch`] one record at a time.
#[derive(Debug, Default)]
pub struct RecordBatchBuilder {
    payload: BytesMut,
    extras_len: usize,
    starts: Vec<u32>,
    count: u32,
    origin: Option<BatchOrigin>,
}

/// The encoded records of one append; never empty. Clones share the bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordBatch(Arc<EncodedBatch>);

#[derive(Debug, PartialEq, Eq)]
struct EncodedBatch {
    payload: Bytes,
    /// Length in bytes of the optional metadata (producer identity, attached acks) that precedes
    /// the first record in the payload.
    extras_len: usize,
    /// Byte offset in the payload of each record except the first.
    starts: Vec<u32>,
    /// CRC-32C of the payload.
    crc: u32,
    origin: Option<BatchOrigin>,
}

impl RecordBatchBuilder {
    /// Creates a builder with capacity for `records` records totalling `bytes` bytes.
    pub fn with_capacity(records: usize, bytes: usize) -> RecordBatchBuilder {
        RecordBatchBuilder::begin(&FrameExtras::default(), records, bytes)
    }

    /// Creates a builder for a batch from an idempotent producer. The log deduplicates the batch by
    /// `origin`.
    pub fn with_origin(origin: BatchOrigin, records: usize, bytes: usize) -> RecordBatchBuilder {
        let extras = FrameExtras { origin: Some(origin), attached: Vec::new() };
        RecordBatchBuilder::begin(&extras, records, bytes)
    }

    /// Creates a batch builder whose payload starts with `extras`, the optional producer identity
    /// and attached acks.
    pub(crate) fn begin(extras: &FrameExtras, records: usize, bytes: usize) -> RecordBatchBuilder {
        let mut payload =
            BytesMut::with_capacity(FrameExtras::ORIGIN_LEN + bytes + records * RECORD_LEN_BYTES);
        extras.encode(&mut payload);
        RecordBatchBuilder {
            extras_len: payload.len(),
            payload,
            starts: Vec::with_capacity(records.saturating_sub(1)),
            count: 0,
            origin: extras.origin,
        }
    }

    /// Adds one record, whose bytes `write` appends to the buffer.
    ///
    /// # Panics
    /// Panics if the batch exceeds 4 GiB, far above the limit of an append.
    pub fn push(&mut self, write: impl FnOnce(&mut BytesMut)) {
        let at = self.payload.len();
        if self.count > 0 {
            self.starts.push(u32::try_from(at).expect("a batch is below 4 GiB"));
        }
        self.payload.put_u32_le(0);
        let start = self.payload.len();
        write(&mut self.payload);
        let len = u32::try_from(self.payload.len() - start).expect("a record is below 4 GiB");
        self.payload[at..start].copy_from_slice(&len.to_le_bytes());
        self.count += 1;
    }

    /// Returns the number of records added.
    pub fn len(&self) -> usize {
        self.count as usize
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the current payload size in bytes.
    pub fn byte_len(&self) -> usize {
        self.payload.len()
    }

    /// Finishes the batch. Returns `None` if no record was added.
    pub fn build(self) -> Option<RecordBatch> {
        let RecordBatchBuilder { payload, extras_len, starts, count, origin } = self;
        if count == 0 {
            return None;
        }
        // Compute the checksum while the bytes are in the CPU cache.
        let crc = crc32c::crc32c(&payload);
        let payload = payload.freeze();
        Some(RecordBatch(Arc::new(EncodedBatch { payload, extras_len, starts, crc, origin })))
    }
}

impl RecordBatch {
    /// Returns a copy of the batch whose only attached progress is `progress`.
    pub(crate) fn with_progress(&self, progress: AttachedProgress) -> RecordBatch {
        let extras = FrameExtras { origin: self.origin().copied(), attached: vec![progress] };
        let mut builder = RecordBatchBuilder::begin(&extras, self.len(), self.byte_len());
        self.records().for_each(|record| builder.push(|out| out.put_slice(&record)));
        builder.build().expect("a batch is not empty")
    }

    /// Parses a frame payload that has `extras_len` bytes of metadata followed by exactly `count`
    /// records; returns `None` if it does not. `crc` is stored without being verified.
    pub(crate) fn parse(
        payload: Bytes,
        extras_len: usize,
        count: u32,
        crc: u32,
    ) -> Option<RecordBatch> {
        // Each record needs its length, so a hostile count cannot reserve more than the bytes
        // allow.
        let count_max = payload.len().checked_sub(extras_len)? / RECORD_LEN_BYTES;
        if count == 0 || count as usize > count_max {
            return None;
        }
        let mut starts = Vec::with_capacity(count as usize - 1);
        let mut at = extras_len;
        for index in 0..count {
            if index > 0 {
                starts.push(u32::try_from(at).ok()?);
            }
            let len = payload.get(at..)?.first_chunk().copied().map(u32::from_le_bytes)?;
            at = at.checked_add(RECORD_LEN_BYTES)?.checked_add(len as usize)?;
        }
        let is_exact = at == payload.len();
        is_exact.then(|| {
            RecordBatch(Arc::new(EncodedBatch { payload, extras_len, starts, crc, origin: None }))
        })
    }

    /// Returns the number of records.
    #[expect(clippy::len_without_is_empty, reason = "there is always a record")]
    pub fn len(&self) -> usize {
        self.0.starts.len() + 1
    }

    /// Returns the payload size in bytes, including length prefixes and extras.
    pub fn byte_len(&self) -> usize {
        self.0.payload.len()
    }

    /// Truncates the batch to its first `count` records, keeping at least one.
    pub(crate) fn first(self, count: usize) -> RecordBatch {
        let EncodedBatch { payload, extras_len, starts, .. } = &*self.0;
        if count >= self.len() {
            return self;
        }
        let payload = payload.slice(..self.start(count.max(1)));
        let starts = starts[..count.saturating_sub(1)].to_vec();
        let crc = crc32c::crc32c(&payload);
        RecordBatch(Arc::new(EncodedBatch {
            payload,
            extras_len: *extras_len,
            starts,
            crc,
            origin: None,
        }))
    }

    /// Returns the CPU cache lines that hold the batch's bookkeeping fields, so that the caller can
    /// prefetch them.
    pub(crate) fn lines(&self) -> CacheLines {
        CacheLines::shared(&self.0)
    }

    /// Returns the producer id and sequence number, if the batch is from an idempotent producer.
    pub fn origin(&self) -> Option<&BatchOrigin> {
        self.0.origin.as_ref()
    }

    /// Iterates over the records without copying them.
    pub fn records(&self) -> impl Iterator<Item = Bytes> {
        (0..self.len()).map(|at| self.record(at))
    }

    /// Returns the record at index `at`.
    pub(crate) fn record(&self, at: usize) -> Bytes {
        self.0.payload.slice(self.start(at) + RECORD_LEN_BYTES..self.start(at + 1))
    }

    /// Returns the size in bytes of the record at index `at`.
    pub(crate) fn record_len(&self, at: usize) -> usize {
        self.start(at + 1) - self.start(at) - RECORD_LEN_BYTES
    }

    /// Returns the encoded records in `range`, including their length prefixes.
    pub(crate) fn encoded_range(&self, range: Range<usize>) -> Bytes {
        self.0.payload.slice(self.start(range.start)..self.start(range.end))
    }

    /// Returns how many of the batch's records, starting at index `at`, fit in a size of `bytes`.
    /// Always returns at least one.
    pub(crate) fn count_fitting(&self, at: usize, bytes: usize) -> usize {
        let end = self.start(at) + bytes;
        let starts = &self.0.starts[at.min(self.0.starts.len())..];
        let fitting = starts.partition_point(|start| *start as usize <= end);
        let includes_last = at + fitting + 1 == self.len() && self.0.payload.len() <= end;
        (fitting + usize::from(includes_last)).max(1)
    }

    /// Returns the complete frame payload.
    pub(crate) fn payload(&self) -> &Bytes {
        &self.0.payload
    }

    pub(crate) fn has_extras(&self) -> bool {
        self.0.extras_len > 0
    }

    /// CRC-32C of [`payload`](Self::payload).
    pub(crate) fn crc(&self) -> u32 {
        self.0.crc
    }

    /// Returns the heap size in bytes of the table of record positions.
    pub(crate) fn index_bytes(&self) -> usize {
        size_of_val(self.0.starts.as_slice())
    }

    /// Returns the byte offset of record `at`, or the payload length if `at` is one past the last
    /// record.
    fn start(&self, at: usize) -> usize {
        match at.checked_sub(1) {
            None => self.0.extras_len,
            Some(before) => {
                let next = self.0.starts.get(before).map(|start| *start as usize);
                next.unwrap_or(self.0.payload.len())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::frame::records_are_well_formed;
    use danube_core::ProducerId;
    use proptest::prelude::*;

    fn batch(builder: RecordBatchBuilder, records: &[&[u8]]) -> RecordBatch {
        let mut builder = builder;
        records.iter().for_each(|record| builder.push(|out| out.put_slice(record)));
        builder.build().expect("has records")
    }

    #[test]
    fn records_round_trip_with_and_without_extras() {
        let origin = BatchOrigin {
            producer: ProducerId(7),
            epoch: 1,
            after: 8,
            first_sequence: 9,
            checksum: None,
        };
        let records: [&[u8]; 3] = [b"one", b"", b"three"];
        let plain = batch(RecordBatchBuilder::with_capacity(3, 8), &records);
        assert_eq!((plain.len(), plain.byte_len()), (3, 8 + 3 * RECORD_LEN_BYTES));
        let idempotent = batch(RecordBatchBuilder::with_origin(origin, 3, 8), &records);
        assert_eq!(idempotent.origin(), Some(&origin));
        for batch in [plain, idempotent] {
            assert_eq!(batch.records().collect::<Vec<_>>(), ["one", "", "three"]);
            assert_eq!(batch.record_len(2), 5);
            assert_eq!(batch.crc(), crc32c::crc32c(batch.payload()));
            assert_eq!(batch.encoded_range(1..3), &b"\0\0\0\0\x05\0\0\0three"[..]);
            let within = [0, 7, 10, 11, 19, 20, 99].map(|bytes| batch.count_fitting(0, bytes));
            assert_eq!(within, [1, 1, 1, 2, 2, 3, 3]);
            assert_eq!((batch.count_fitting(2, 0), batch.count_fitting(2, 99)), (1, 1));
            let first = batch.clone().first(2);
            assert_eq!(first.records().collect::<Vec<_>>(), ["one", ""]);
            assert_eq!((first.crc(), batch.first(3).len()), (crc32c::crc32c(first.payload()), 3));
        }
        assert_eq!(RecordBatchBuilder::with_origin(origin, 0, 0).build(), None);
    }

    proptest! {
        #[test]
        fn parsing_never_panics_and_agrees_with_validation(
            payload in prop::collection::vec(prop_oneof![Just(0_u8), any::<u8>()], 0..64),
            extras_len in 0_usize..70,
            count in prop_oneof![0_u32..5, any::<u32>()],
        ) {
            let parsed = RecordBatch::parse(Bytes::from(payload.clone()), extras_len, count, 0);
            let is_well_formed =
                payload.get(extras_len..).is_some_and(|rest| records_are_well_formed(rest, count));
            prop_assert_eq!(parsed.is_some(), is_well_formed);
            if let Some(batch) = parsed {
                prop_assert_eq!(batch.records().count(), count as usize);
                prop_assert_eq!(batch.encoded_range(0..batch.len()), &payload[extras_len..]);
            }
        }
    }
}
