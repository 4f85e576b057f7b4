//! The reader threads, which serve reads that miss the tail cache.
//!
//! There are several, so that one slow disk read does not block all others. Their results bypass
//! the tail cache, so reading history does not evict what tailing consumers need.
//!
//! Invariant: only data with valid checksums is returned. Corruption stops the topic, unless the
//! data has moved meanwhile, in which case the read is retried at its new location.

use crate::error::ReadError;
use crate::format::time_search::TimeSearch;
use crate::segment::{Allocation, ExtentItem, ExtentReader, FrameMessages};
use crate::shared::{ReadKind, ReadRequest, SharedLog, complete};
use crate::topic::export::ExportedFrames;
use crate::topic::read_batch::{ReadBatch, ReadLimit};
use crate::topic::{ReadRange, Topic, TopicState};
use danube_core::delivery::Progress;
use danube_core::{Offset, Tick};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;

/// Number of reader threads.
pub(crate) const READERS: usize = 2;
/// Maximum number of extents kept open between reads, each with its index and read buffer.
const EXTENTS_MAX: usize = 16;
/// The size that each read counts as in the read queue. Reader threads drain this much at a time,
/// so each takes exactly one read.
pub(crate) const READ_COST: usize = 1;
/// Maximum number of extents or journal ranges that one read visits, so that it cannot starve other
/// reads.
const READ_RANGES_MAX: usize = 16;

mod ahead;
mod failure;
mod files;

use ahead::ReadAheadDisk;
pub(crate) use failure::{ReadFailure, classify_failure};
pub(crate) use files::FileCache;

/// State shared by the reader threads.
pub(crate) struct Readers {
    shared: Arc<SharedLog>,
    files: FileCache,
    /// LRU cache of extent readers, most recent last. A reader is removed from the cache while it
    /// is in use.
    open: Mutex<VecDeque<CachedExtent>>,
}

struct CachedExtent {
    reader: ExtentReader,
    /// The number of journal rewrites (after failed fsyncs) when the reader was opened, so that a
    /// stale reader is not reused.
    rewrites: u64,
    used_at: Tick,
}

impl Readers {
    pub(crate) fn new(shared: Arc<SharedLog>) -> Readers {
        let ahead = ReadAheadDisk::new(Arc::clone(&shared.disk), shared.options.background);
        let files = FileCache::new(Arc::clone(&shared), Arc::new(ahead));
        Readers { shared, files, open: Mutex::default() }
    }

    /// Closes the files that have not been read lately.
    pub(crate) fn close_idle(&self) {
        files::close_idle(&self.open, self.shared.options.clock.tick(), |cached| cached.used_at);
        self.files.close_idle();
    }

    /// Serves reads until the queue is closed and empty.
    pub(crate) fn run(&self) {
        // Take one read at a time, leaving the rest to the other threads.
        while let Some(reads) = self.shared.reads.drain(READ_COST) {
            for ReadRequest { topic, kind } in reads {
                match kind {
                    ReadKind::Messages { from, limit, done } => {
                        let outcome = self.read(&topic, from, limit);
                        complete(Some(done), outcome);
                    }
                    ReadKind::Copy { from, limit, done } => {
                        let outcome = self.fill(&topic, ExportedFrames::begin(from), limit);
                        complete(Some(done), outcome);
                    }
                    ReadKind::OffsetAt { time, done } => {
                        let outcome = self.offset_at(&topic, time).map(Offset);
                        complete(Some(done), outcome);
                    }
                }
            }
        }
    }

    fn read(&self, topic: &Topic, from: u64, limit: ReadLimit) -> Result<ReadBatch, ReadError> {
        let mut batch = ReadBatch::begin(from);
        loop {
            let state = topic.state.lock();
            let from = state.first_readable(batch.next.0);
            let end = state.committed_end;
            let expired = state.expired().cloned();
            drop(state);
            let sink = RecordSink { batch: ReadBatch::begin(from), buffer: None, expired };
            let sink = self.fill(topic, sink, limit)?;
            batch = sink.batch;
            // Callers take an empty result for the end, so do not stop among expired messages.
            let has_skipped =
                sink.expired.is_some() && (from.saturating_add(1)..end).contains(&batch.next.0);
            if !(batch.records.is_empty() && has_skipped) {
                break;
            }
        }
        batch.release_sparse_buffers();
        batch.start = batch.records.first().map_or(batch.next, |(offset, _)| *offset);
        Ok(batch)
    }

    /// Reads the topic's messages from disk into `sink` until `limit`, the end of the topic or
    /// `READ_RANGES_MAX` is reached.
    fn fill<A: ReadSink>(
        &self,
        topic: &Topic,
        mut sink: A,
        limit: ReadLimit,
    ) -> Result<A, ReadError> {
        let mut ranges = 0;
        while ranges < READ_RANGES_MAX {
            let from = sink.next();
            let state = topic.state.lock();
            check_readable(topic, &state)?;
            let plan = state.plan_read(from, limit);
            let next = state.committed_end;
            drop(state);
            let Some(range) = &plan else {
                // No messages remain from this offset on.
                sink.skip_to(next.max(from));
                break;
            };
            match self.read_range(topic, range, limit, &mut sink) {
                Ok(true) => ranges += 1,
                Ok(false) => break,
                // Return what was read; the next read will hit the failure.
                Err(_) if !sink.is_empty() => break,
                Err(failure) => {
                    // If compaction or retention has changed the location, plan the read again.
                    let is_current = |state: &TopicState| state.plan_read(from, limit) == plan;
                    if let Some(error) = classify_failure(&self.shared, topic, failure, &is_current)
                    {
                        return Err(error);
                    }
                }
            }
        }
        Ok(sink)
    }

    /// Reads the topic's messages in one file range into `sink`. Returns whether the sink can take
    /// more.
    fn read_range(
        &self,
        topic: &Topic,
        range: &ReadRange,
        limit: ReadLimit,
        sink: &mut impl ReadSink,
    ) -> Result<bool, ReadFailure> {
        let mut wants_more = true;
        let mut lost = None;
        let from = sink.next();
        let (rewrites, mut reader) = self.open_extent(topic, range)?;
        let read = reader.read(from, &mut |item| {
            match item {
                ExtentItem::Messages(messages) => wants_more = sink.take(topic, messages, limit),
                ExtentItem::Lost(corruption) => (wants_more, lost) = (false, Some(corruption)),
            }
            wants_more
        });
        if let Err(error) = read {
            self.files.evict(range.extent.file);
            return Err(ReadFailure::io(range, from, error));
        }
        if let Some(corruption) = lost {
            self.files.evict(range.extent.file);
            return Err(ReadFailure::damage(range, from, &corruption));
        }
        self.cache_extent(rewrites, reader);
        if wants_more {
            // The remaining offsets of the extent were dropped by compaction.
            sink.skip_to(range.extent.end.max(sink.next()));
        }
        Ok(wants_more)
    }

    /// Takes the reader for `range` out of the cache for exclusive use, or opens a new one. Also
    /// returns the number of journal rewrites so far, which the caller passes back when it caches
    /// the reader.
    fn open_extent(
        &self,
        topic: &Topic,
        range: &ReadRange,
    ) -> Result<(u64, ExtentReader), ReadFailure> {
        let ReadRange { extent, index } = range;
        let rewrites = self.shared.durability.rewrites();
        // Match cached readers by the topic's ancestry, not only its id. A topic that was branched
        // from another loses its ancestry if it moves to another broker and back.
        let ancestry = topic.ancestry();
        let mut open = self.open.lock();
        let cached =
            open.iter().position(|CachedExtent { reader: open, rewrites: opened_at, .. }| {
                (*opened_at, open.extent.file, &open.ancestry) == (rewrites, extent.file, &ancestry)
            });
        let cached = cached.and_then(|at| open.remove(at)).map(|cached| cached.reader);
        drop(open);
        match (cached, index) {
            (Some(open), None) if open.extent == *extent => return Ok((rewrites, open)),
            (Some(mut open), Some(index)) => {
                open.switch_to(*extent, index.clone());
                return Ok((rewrites, open));
            }
            _ => {}
        }
        let fail = |error| ReadFailure::io(range, extent.base, error);
        let file = self.files.get(extent.file).map_err(fail)?;
        let opened = ExtentReader::open(file, ancestry, *extent, index.clone());
        let (open, corruption) = opened.map_err(fail)?;
        if let Some(corruption) = corruption {
            let path = self.shared.path(extent.file);
            tracing::warn!(
                topic = %topic.id,
                path = %path.display(),
                position = corruption.position,
                "segment index is damaged; falling back to a slower scan"
            );
        }
        Ok((rewrites, open))
    }

    /// Returns an extent reader to the LRU cache, evicting the oldest one if the cache is full.
    fn cache_extent(&self, rewrites: u64, reader: ExtentReader) {
        let used_at = self.shared.options.clock.tick();
        let mut open = self.open.lock();
        if open.len() >= EXTENTS_MAX {
            open.pop_front();
        }
        open.push_back(CachedExtent { reader, rewrites, used_at });
    }

    fn offset_at(&self, topic: &Topic, time: u64) -> Result<u64, ReadError> {
        let search = TimeSearch::new(time, self.shared.options.clock.wall());
        loop {
            let state = topic.state.lock();
            check_readable(topic, &state)?;
            let Some(extent) = state.extent_at(search) else {
                return Ok(state.offset_at(search));
            };
            drop(state);
            let range = ReadRange { extent, index: None };
            let found = self.open_extent(topic, &range).and_then(|(_, mut reader)| {
                reader
                    .offset_at(search)
                    .map_err(|error| ReadFailure::io(&range, extent.base, error))
            });
            match found {
                Ok(found) => return Ok(found.unwrap_or(extent.end)),
                Err(failure) => {
                    self.files.evict(extent.file);
                    let is_current = |state: &TopicState| state.extents.contains(&extent);
                    if let Some(error) = classify_failure(&self.shared, topic, failure, &is_current)
                    {
                        return Err(error);
                    }
                }
            }
        }
    }
}

/// The result buffer of a disk read: records for a consumer, or frames for another log.
trait ReadSink {
    /// Returns the next offset to read.
    fn next(&self) -> u64;
    /// Skips ahead to offset `to`, because there are no more messages below it.
    fn skip_to(&mut self, to: u64);
    fn is_empty(&self) -> bool;
    /// Adds messages of one frame, up to `limit`. Returns whether the sink can take more.
    fn take(&mut self, topic: &Topic, messages: FrameMessages, limit: ReadLimit) -> bool;
}

/// Collects records, and keeps track of the read buffers that they keep in memory.
struct RecordSink {
    batch: ReadBatch,
    /// The buffer of the last record.
    buffer: Option<Allocation>,
    expired: Option<Progress>,
}

impl ReadSink for RecordSink {
    fn next(&self) -> u64 {
        self.batch.next.0
    }

    fn skip_to(&mut self, to: u64) {
        self.batch.next = Offset(to);
    }

    fn is_empty(&self) -> bool {
        self.batch.records.is_empty()
    }

    fn take(&mut self, _: &Topic, messages: FrameMessages, limit: ReadLimit) -> bool {
        if self.buffer.take_if(|buffer| *buffer != messages.buffer).is_some() {
            // Copy records out of mostly unused read buffers. If they lie among other topics'
            // frames, each could keep a whole buffer alive.
            self.batch.release_sparse_buffers();
        }
        let count = self.batch.records.len();
        let wants_more =
            self.batch.take(messages.first, &messages.batch, limit, self.expired.as_ref());
        if self.batch.records.len() > count && self.buffer.replace(messages.buffer).is_none() {
            self.batch.add_buffer(messages.buffer.len);
        }
        wants_more
    }
}

impl ReadSink for ExportedFrames {
    fn next(&self) -> u64 {
        self.next.0
    }

    fn skip_to(&mut self, to: u64) {
        self.next = Offset(to);
    }

    fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    fn take(&mut self, topic: &Topic, messages: FrameMessages, limit: ReadLimit) -> bool {
        let FrameMessages { first, time, batch, .. } = messages;
        ExportedFrames::take(self, topic.id, first, time, &batch, limit.bytes_max)
    }
}

fn check_readable(topic: &Topic, state: &TopicState) -> Result<(), ReadError> {
    if state.deleted {
        return Err(ReadError::TopicDeleted(topic.id));
    }
    match &state.damage {
        Some(damage) => Err(ReadError::Damaged(damage.clone())),
        None => Ok(()),
    }
}
