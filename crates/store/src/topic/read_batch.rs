//! The limits and the result of a read.

use crate::format::batch::RecordBatch;
use bytes::Bytes;
use danube_core::Offset;

/// Limits on the size of one read. The first record is returned even if it exceeds them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadLimit {
    /// Maximum number of records.
    pub records_max: usize,
    /// Maximum total size of the records in bytes.
    pub bytes_max: usize,
}

/// The result of a read: records in offset order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadBatch {
    /// The records with their offsets. Offsets may be missing between them, because of compaction
    /// or loss in a crash.
    pub records: Vec<(Offset, Bytes)>,
    /// The offset at which the read actually started. Higher than requested if the messages in
    /// between no longer exist.
    pub start: Offset,
    /// The offset from which to continue reading.
    pub next: Offset,
    /// Total size of the records in bytes.
    bytes: usize,
}

impl ReadBatch {
    /// Creates an empty result for a read from offset `from`.
    pub(crate) fn begin(from: u64) -> ReadBatch {
        ReadBatch { records: Vec::new(), start: Offset(from), next: Offset(from), bytes: 0 }
    }

    /// Returns the part of this result that is below offset `end`.
    pub(crate) fn below(mut self, end: Offset) -> ReadBatch {
        while let Some((_, record)) = self.records.pop_if(|(offset, _)| *offset >= end) {
            self.bytes -= record.len();
        }
        ReadBatch { start: self.start.min(end), next: self.next.min(end), ..self }
    }

    /// Adds the records of `batch`, whose first record has offset `first`, to the read result.
    /// Skips those below the read position and stops at `limit`. Returns whether the result can
    /// take more.
    pub(crate) fn take(&mut self, first: u64, batch: &RecordBatch, limit: ReadLimit) -> bool {
        let skip = usize::try_from(self.next.0.saturating_sub(first)).unwrap_or(usize::MAX);
        if skip >= batch.len() {
            return true;
        }
        if self.records.is_empty() {
            self.start = Offset(first + skip as u64);
        }
        let capacity = limit.records_max.saturating_sub(self.records.len());
        self.records.reserve(capacity.min(batch.len() - skip));
        for at in skip..batch.len() {
            let bytes = self.bytes + batch.record_len(at);
            let over = self.records.len() >= limit.records_max || bytes > limit.bytes_max;
            if over && !self.records.is_empty() {
                return false;
            }
            let offset = Offset(first + at as u64);
            self.records.push((offset, batch.record(at)));
            self.bytes = bytes;
            self.next = offset.next();
        }
        true
    }
}
