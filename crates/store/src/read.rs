//! The reader threads, which serve reads that miss the tail cache.
//!
//! There are several, so that one slow disk read does not block all others. Their results bypass
//! the tail cache, so reading history does not evict what tailing consumers need.
//!
//! Invariant: only data with valid checksums is returned. Corruption stops the topic, unless the
//! data has moved meanwhile, in which case the read is retried at its new location.

use crate::error::ReadError;
use crate::segment::{Messages, OpenExtent, Piece};
use crate::shared::{Read, Shared, Wanted, answer};
use crate::topic::copied::Copied;
use crate::topic::read_batch::{ReadBatch, ReadLimit};
use crate::topic::{Stretch, Topic, TopicState};
use danube_core::Offset;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Acquire;

/// Number of reader threads.
pub(crate) const READERS: usize = 2;
/// Maximum number of extents kept open between reads, each with its index and read buffer.
const EXTENTS_MAX: usize = 16;
/// The nominal size of a read in the queue, chosen so that a thread dequeues one read at a time.
pub(crate) const READ_COST: usize = 1;
/// Maximum number of extents or journal ranges that one read visits, so that it cannot starve other
/// reads.
const STRETCHES_MAX: usize = 16;

mod ahead;
mod failure;
mod files;

use ahead::AheadDisk;
pub(crate) use failure::{Failure, explain};
pub(crate) use files::Files;

/// State shared by the reader threads.
pub(crate) struct Readers {
    shared: Arc<Shared>,
    files: Files,
    /// LRU cache of open extents, most recent last, each with the journal's rewrite count when it
    /// was opened. An extent is removed while it is being read.
    open: Mutex<VecDeque<(u64, OpenExtent)>>,
}

impl Readers {
    pub(crate) fn new(shared: Arc<Shared>) -> Readers {
        let ahead = AheadDisk::new(Arc::clone(&shared.disk), shared.options.background);
        let files = Files::new(Arc::clone(&shared), Arc::new(ahead));
        Readers { shared, files, open: Mutex::default() }
    }

    /// Serves reads until the queue is closed and empty.
    pub(crate) fn run(&self) {
        // Take one read at a time, leaving the rest to the other threads.
        while let Some(reads) = self.shared.reads.drain(READ_COST) {
            for Read { topic, wanted } in reads {
                match wanted {
                    Wanted::Messages { from, limit, done } => {
                        let outcome = self.read(&topic, from, limit);
                        answer(Some(done), outcome);
                    }
                    Wanted::Copy { from, limit, done } => {
                        let outcome = self.fill(&topic, Copied::begin(from), limit);
                        answer(Some(done), outcome);
                    }
                    Wanted::OffsetAt { time, done } => {
                        let outcome = self.offset_at(&topic, time).map(Offset);
                        answer(Some(done), outcome);
                    }
                }
            }
        }
    }

    fn read(&self, topic: &Topic, from: u64, limit: ReadLimit) -> Result<ReadBatch, ReadError> {
        let mut answer = self.fill(topic, ReadBatch::begin(from), limit)?;
        answer.start = answer.records.first().map_or(answer.next, |(offset, _)| *offset);
        Ok(answer)
    }

    /// Fills `sink` until the limit, the end of the topic or `READ_RANGES_MAX` is reached.
    fn fill<A: Answer>(
        &self,
        topic: &Topic,
        mut answer: A,
        limit: ReadLimit,
    ) -> Result<A, ReadError> {
        let mut stretches = 0;
        while stretches < STRETCHES_MAX {
            let from = answer.next();
            let state = topic.state.lock();
            check(topic, &state)?;
            let (plan, next) = (state.plan_read(from, limit), state.committed_end);
            drop(state);
            let Some(stretch) = &plan else {
                // No messages remain from this offset on.
                answer.pass(next.max(from));
                break;
            };
            match self.carry_out(topic, stretch, limit, &mut answer) {
                Ok(true) => stretches += 1,
                Ok(false) => break,
                // Return what was read; the next read will hit the failure.
                Err(_) if !answer.is_empty() => break,
                Err(failure) => {
                    // If compaction or retention has changed the location, plan the read again.
                    let meant = |state: &TopicState| state.plan_read(from, limit) == plan;
                    if let Some(error) = explain(&self.shared, topic, failure, &meant) {
                        return Err(error);
                    }
                }
            }
        }
        Ok(answer)
    }

    /// Reads `range` into `sink`. Returns whether the sink can take more.
    fn carry_out(
        &self,
        topic: &Topic,
        stretch: &Stretch,
        limit: ReadLimit,
        answer: &mut impl Answer,
    ) -> Result<bool, Failure> {
        let (mut whole, mut lost) = (true, None);
        let from = answer.next();
        let (opened, mut open) = self.extent(topic, stretch)?;
        let read = open.read(from, &mut |piece| {
            match piece {
                Piece::Messages(messages) => whole = answer.take(topic, messages, limit),
                Piece::Lost(flaw) => (whole, lost) = (false, Some(flaw)),
            }
            whole
        });
        if let Err(error) = read {
            self.files.forget(stretch.extent.file);
            return Err(Failure::io(stretch, from, error));
        }
        if let Some(flaw) = lost {
            self.files.forget(stretch.extent.file);
            return Err(Failure::damage(stretch, from, &flaw));
        }
        self.keep(opened, open);
        if whole {
            // The remaining offsets of the extent were dropped by compaction.
            answer.pass(stretch.extent.end.max(answer.next()));
        }
        Ok(whole)
    }

    /// Takes the extent of `range` from the cache for exclusive use, or opens it. Also returns the
    /// journal's current rewrite count.
    fn extent(&self, topic: &Topic, stretch: &Stretch) -> Result<(u64, OpenExtent), Failure> {
        let Stretch { extent, index } = stretch;
        let rewrites = self.shared.rewrites.load(Acquire);
        let mut open = self.open.lock();
        let known = open.iter().position(|(then, open)| {
            (*then, open.whose.topic, open.extent.file) == (rewrites, topic.id, extent.file)
        });
        let known = known.and_then(|at| open.remove(at)).map(|(_, open)| open);
        drop(open);
        match (known, index) {
            (Some(open), None) if open.extent == *extent => return Ok((rewrites, open)),
            (Some(mut open), Some(index)) => {
                open.change(*extent, index.clone());
                return Ok((rewrites, open));
            }
            _ => {}
        }
        let fail = |error| Failure::io(stretch, extent.base, error);
        let file = self.files.get(extent.file).map_err(fail)?;
        let opened = OpenExtent::open(file, topic.whose(), *extent, index.clone());
        let (open, flaw) = opened.map_err(fail)?;
        if let Some(flaw) = flaw {
            let path = self.shared.path(extent.file);
            tracing::warn!(topic = %topic.id, path = %path.display(), position = flaw.position, "segment index is damaged; falling back to a slower scan");
        }
        Ok((rewrites, open))
    }

    /// Puts an open extent back into the cache.
    fn keep(&self, rewrites: u64, extent: OpenExtent) {
        let mut open = self.open.lock();
        if open.len() >= EXTENTS_MAX {
            open.pop_front();
        }
        open.push_back((rewrites, extent));
    }

    fn offset_at(&self, topic: &Topic, time: u64) -> Result<u64, ReadError> {
        loop {
            let state = topic.state.lock();
            check(topic, &state)?;
            let at = state.extents.partition_point(|extent| extent.last_time < time);
            let Some(extent) = state.extents.get(at).copied() else {
                return Ok(state.offset_at(time));
            };
            drop(state);
            let stretch = Stretch { extent, index: None };
            let found = self.extent(topic, &stretch).and_then(|(_, mut open)| {
                open.offset_at(time).map_err(|error| Failure::io(&stretch, extent.base, error))
            });
            match found {
                Ok(found) => return Ok(found.unwrap_or(extent.end)),
                Err(failure) => {
                    self.files.forget(extent.file);
                    let meant = |state: &TopicState| state.extents.contains(&extent);
                    if let Some(error) = explain(&self.shared, topic, failure, &meant) {
                        return Err(error);
                    }
                }
            }
        }
    }
}

/// The result buffer of a disk read: records for a consumer, or frames for another log.
trait Answer {
    /// Returns the next offset to read.
    fn next(&self) -> u64;
    /// Skips ahead to offset `to`, because there are no more messages below it.
    fn pass(&mut self, to: u64);
    fn is_empty(&self) -> bool;
    /// Adds messages of one frame, up to `limit`. Returns whether the sink can take more.
    fn take(&mut self, topic: &Topic, messages: Messages, limit: ReadLimit) -> bool;
}

impl Answer for ReadBatch {
    fn next(&self) -> u64 {
        self.next.0
    }

    fn pass(&mut self, to: u64) {
        self.next = Offset(to);
    }

    fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    fn take(&mut self, _: &Topic, messages: Messages, limit: ReadLimit) -> bool {
        ReadBatch::take(self, messages.first, &messages.batch, limit)
    }
}

impl Answer for Copied {
    fn next(&self) -> u64 {
        self.next.0
    }

    fn pass(&mut self, to: u64) {
        self.next = Offset(to);
    }

    fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    fn take(&mut self, topic: &Topic, messages: Messages, limit: ReadLimit) -> bool {
        let Messages { first, time, batch, .. } = messages;
        Copied::take(self, topic.id, (first, time), &batch, limit.bytes_max)
    }
}

fn check(topic: &Topic, state: &TopicState) -> Result<(), ReadError> {
    if state.deleted {
        return Err(ReadError::Forgotten(topic.id));
    }
    match &state.damage {
        Some(damage) => Err(ReadError::Damaged(damage.clone())),
        None => Ok(()),
    }
}
