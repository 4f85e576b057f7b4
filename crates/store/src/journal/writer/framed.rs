//! Turns queued writes into frames, and rolls them back if the group commit fails.
//!
//! Invariant: an offset that was acknowledged to a client is never reused, even after a rollback.

use super::idempotence::origin_of;
use super::{Writer, frame_len};
use crate::error::AppendError;
use crate::format::extent::BatchLocation;
use crate::format::frame::JournalTip;
use crate::format::frame::{FRAME_HEADER_LEN, FrameHeader, FrameKind};
use crate::journal::{FramePayload, UnsyncedFrame};
use crate::shared::Appended;
use crate::shared::{AttachedProgressWrite, WritePayload, WriteRequest, complete};
use crate::topic::Topic;
use danube_core::prefetch::{CacheLines, Footprint};
use danube_core::{Epoch, Offset, TopicId, WalSyncMode};
use std::sync::Arc;

/// A write that has been assigned its offsets and its position in the journal.
pub(super) struct FramedWrite {
    pub topic: Arc<Topic>,
    pub work: WritePayload,
    pub batch: BatchLocation,
    pub header: FrameHeader,
    /// The memory locations that the write's completion callback will access, so that the writer
    /// can prefetch them into the CPU cache.
    pub footprint: Footprint,
}

impl FramedWrite {
    /// Prefetches the memory needed to publish and acknowledge this write.
    pub(super) fn prefetch(&self) {
        CacheLines::shared(&self.topic).prefetch();
        self.footprint.prefetch();
        let lines = match &self.work {
            WritePayload::Append { batch, done, .. } => {
                [Some(batch.lines()), done.as_deref().map(CacheLines::of)]
            }
            WritePayload::Record { records, done, .. } => {
                [Some(CacheLines::list(records)), done.as_deref().map(CacheLines::of)]
            }
            WritePayload::Branch { .. } | WritePayload::State { .. } => return,
        };
        lines.into_iter().flatten().for_each(CacheLines::prefetch);
    }
}

impl Writer {
    /// Returns the header for the next frame and advances the log sequence number. The payload
    /// length and checksum are filled in later.
    fn header(&mut self, topic: TopicId, epoch: Epoch, kind: FrameKind) -> FrameHeader {
        let header = FrameHeader {
            payload_crc: 0,
            payload_len: 0,
            lsn: self.tip.lsn,
            first: 0,
            topic: topic.0,
            epoch: epoch.0,
            count: 0,
            previous: self.tip.topic,
            kind,
            offset_gap: false,
            synced_mode: false,
            extras: false,
            previous_extras: self.tip.extras,
            unsynced: u32::try_from(self.tip.lsn - self.journal.durable_lsn()).unwrap_or(u32::MAX),
            time: self.now,
        };
        self.tip =
            JournalTip { lsn: self.tip.lsn.saturating_add(1), topic: topic.0, extras: false };
        header
    }

    /// Adds a tombstone frame for the deleted `topic` to the current group commit.
    pub(super) fn frame_tombstone(&mut self, topic: &Topic, file: u64) -> UnsyncedFrame {
        let epoch = topic.state.lock().epoch;
        let header = self.header(topic.id, Epoch(epoch), FrameKind::Tombstone);
        let header = self.group.push_payload(header, &[], file);
        UnsyncedFrame { header, content: FramePayload::Payload(Vec::new()), batch: None }
    }

    /// Assigns offsets and a file position to `write` and adds its frame to the current group
    /// commit. Writes in `async` mode are acknowledged here, before they are written.
    pub(super) fn frame(&mut self, write: WriteRequest, file: u64, start: u64) -> FramedWrite {
        let WriteRequest { topic, epoch, sync, mut work, callback_footprint: footprint } = write;
        let position = start + self.group.len();
        let payload_len = (frame_len(&work) - FRAME_HEADER_LEN) as u32;
        let synced_mode = sync == WalSyncMode::FsyncBatch;
        let mut batch =
            BatchLocation { first: 0, file, position, time: self.now, count: 0, payload_len };
        let header = match &mut work {
            WritePayload::Append { batch: encoded, imported, done, .. } => {
                let mut header = self.header(topic.id, epoch, FrameKind::Messages);
                // The queue's limits keep the count far below 2^32.
                header.count = encoded.len() as u32;
                let mut state = topic.state.lock();
                let free = || state.next_free(synced_mode);
                header.first =
                    imported.map_or_else(free, |imported| imported.first.max(state.written_end));
                header.offset_gap = header.first > state.written_end;
                if header.offset_gap {
                    (state.offset_min, state.tail_lost) = (header.first, false);
                }
                header.synced_mode = synced_mode;
                header.extras = encoded.has_extras();
                self.tip.extras = header.extras;
                header.time = imported.map_or(self.now, |imported| imported.time).max(state.time);
                batch.time = header.time;
                (batch.first, batch.count) = (header.first, header.count);
                state.written_end = batch.end();
                drop(state);
                if sync == WalSyncMode::Async {
                    complete(done.take(), Ok(appended(&batch)));
                }
                self.group.push_messages(header, encoded, file)
            }
            WritePayload::Record { records, payload, done } => {
                let mut header = self.header(topic.id, epoch, FrameKind::Progress);
                header.count = records.len() as u32;
                if sync == WalSyncMode::Async {
                    complete(done.take(), Ok(()));
                }
                self.group.push_payload(header, payload, file)
            }
            WritePayload::Branch { payload, .. } => {
                let header = self.header(topic.id, epoch, FrameKind::Branch);
                self.group.push_payload(header, payload, file)
            }
            WritePayload::State { payload, .. } => {
                let header = self.header(topic.id, epoch, FrameKind::State);
                self.group.push_payload(header, payload, file)
            }
        };
        FramedWrite { topic, work, batch, header, footprint }
    }
}

/// Applies the subscription progress that was committed atomically with a batch of messages.
pub(super) fn apply_attached_progress(attached: Vec<AttachedProgressWrite>) {
    for (topic, _, records) in attached {
        let mut state = topic.state.lock();
        if !state.deleted {
            state.recorded = true;
            records.iter().for_each(|record| state.apply(record));
        }
    }
}

/// Rolls back the offsets and sequence numbers of failed writes, and reports `error` to their
/// callers.
pub(super) fn roll_back(framed: Vec<FramedWrite>, error: &AppendError) {
    for FramedWrite { topic, .. } in &framed {
        let mut state = topic.state.lock();
        state.written_end = state.committed_end;
        state.sequences.roll_back();
    }
    for FramedWrite { topic, work, batch, .. } in framed {
        if let WritePayload::Append { done: None, .. } = &work {
            // This `async` append was already acknowledged. Its messages are lost, but its offsets
            // must not be reused.
            let mut state = topic.state.lock();
            state.offset_min = state.offset_min.max(batch.end());
            if let Some(origin) = origin_of(&work) {
                state.sequences.mark_stored(&origin, batch.count, Offset(batch.first));
            }
        }
        work.fail(error.clone());
    }
}

/// Returns the append result for `batch`.
pub(super) fn appended(batch: &BatchLocation) -> Appended {
    Appended { first: Offset(batch.first), count: batch.count }
}
