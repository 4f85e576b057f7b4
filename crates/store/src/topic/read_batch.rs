//! The limits and the result of a read.
//!
//! Records are slices of the buffers in which they were found, and keep all of those in memory.

use crate::format::batch::RecordBatch;
use bytes::{Bytes, BytesMut};
use danube_core::Offset;
use danube_core::delivery::Progress;

/// The records of a disk read are copied if they would keep buffers of more than this many times
/// their size in memory. Sequential reads stay below that, so catching up copies little.
const SHARED_BUFFERS_FACTOR: usize = 4;
/// A read ends before a longer run of expired messages, because the next read can seek past it.
const SCANNED_RUN_MAX: u64 = 256;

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
    /// The records with their offsets. Offsets may be missing between them, because of expiry,
    /// compaction or loss in a crash.
    pub records: Vec<(Offset, Bytes)>,
    /// The offset at which the read actually started. Higher than requested if the messages in
    /// between no longer exist.
    pub start: Offset,
    /// The offset from which to continue reading.
    pub next: Offset,
    /// Total size of the records in bytes.
    bytes: usize,
    /// Total size of the buffers that the records are slices of.
    buffer_bytes: usize,
}

impl ReadBatch {
    /// Creates an empty result for a read from offset `from`.
    pub(crate) fn begin(from: u64) -> ReadBatch {
        let from = Offset(from);
        ReadBatch { records: Vec::new(), start: from, next: from, bytes: 0, buffer_bytes: 0 }
    }

    /// Copies the records out of their buffers, unless those are at most an eighth larger. A caller
    /// that accounts for the result by the size of its records must call this.
    #[must_use]
    pub fn compacted(mut self) -> ReadBatch {
        self.copy_if_buffers_exceed(self.bytes + self.bytes / 8);
        self
    }

    /// Accounts for one more buffer of `len` bytes that the batch's records keep in memory.
    pub(crate) fn add_buffer(&mut self, len: usize) {
        self.buffer_bytes += len;
    }

    /// Copies the records if they are only a small part of their buffers.
    pub(crate) fn release_sparse_buffers(&mut self) {
        self.copy_if_buffers_exceed(SHARED_BUFFERS_FACTOR * self.bytes);
    }

    fn copy_if_buffers_exceed(&mut self, len: usize) {
        if self.buffer_bytes <= len {
            return;
        }
        let mut copy = BytesMut::with_capacity(self.bytes);
        for (_, record) in &mut self.records {
            copy.extend_from_slice(record);
            *record = copy.split().freeze();
        }
        self.buffer_bytes = self.bytes;
    }

    /// Returns the part of this result that is below offset `end`.
    pub(crate) fn below(mut self, end: Offset) -> ReadBatch {
        while let Some((_, record)) = self.records.pop_if(|(offset, _)| *offset >= end) {
            self.bytes -= record.len();
        }
        ReadBatch { start: self.start.min(end), next: self.next.min(end), ..self }
    }

    /// Adds the records of `batch`, whose first record has offset `first`, to the read result.
    /// Skips those that are below the read position or `expired`, and stops at `limit`. Returns
    /// whether the result can take more.
    pub(crate) fn take(
        &mut self,
        first: u64,
        batch: &RecordBatch,
        limit: ReadLimit,
        expired: Option<&Progress>,
    ) -> bool {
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
            if let Some(expired) = expired.filter(|expired| expired.is_finished(offset)) {
                let run_end = expired.first_unfinished(offset);
                self.next = offset.next();
                if self.records.is_empty() {
                    self.start = self.next;
                } else if run_end.0 - offset.0 > SCANNED_RUN_MAX {
                    self.next = run_end;
                    return false;
                }
                continue;
            }
            self.records.push((offset, batch.record(at)));
            self.bytes = bytes;
            self.next = offset.next();
        }
        true
    }
}
