//! The handle of one topic on the log: reading, and what the topic is to keep. Writing is in
//! `append`.
//!
//! Law: every call answers exactly once through its callback and never waits for the disk itself.

use crate::error::{Damage, ReadError};
use crate::read::READ_COST;
use crate::shared::queue::Refused;
use crate::shared::{Read, Shared, Wanted};
use crate::topic::Topic;
use crate::topic::read_batch::{ReadBatch, ReadLimit};
use danube_core::delivery::progress::Progress;
use danube_core::intent::Persistence;
use danube_core::prefetch::Lines;
use danube_core::sequence::Sequences;
use danube_core::small_map::SmallMap;
use danube_core::{Epoch, Offset, Retention, SubscriptionId, TopicId, WallMs};
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

pub(crate) mod append;
pub(crate) mod copy;

/// What a topic holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bounds {
    /// First readable offset; `next` when there is none.
    pub start: Offset,
    /// One past the last readable offset.
    pub next: Offset,
}

/// One topic of a [`Store`](crate::Store); clones are the same topic. It stays usable, and answers
/// with errors, after the topic is deleted or the store closed.
#[derive(Clone)]
pub struct TopicLog {
    pub(crate) shared: Arc<Shared>,
    pub(crate) topic: Arc<Topic>,
    pub(crate) epoch: Epoch,
}

impl TopicLog {
    /// The topic.
    pub fn id(&self) -> TopicId {
        self.topic.id
    }

    /// What of it a write touches on the caller's thread.
    pub fn lines_of_write(&self) -> Lines {
        Lines::counts(&self.topic)
    }

    /// What of it a read touches first.
    pub fn lines_of_read(&self) -> Lines {
        Lines::of(&*self.topic)
    }

    /// Reads from `from` on, in order and without a gap. From below [`Bounds::start`] it reads
    /// from there; at or above [`Bounds::next`] it answers with no record.
    ///
    /// `done` is called once: before this returns when memory has the answer, else on the reader
    /// thread. It must be cheap.
    pub fn read(
        &self,
        from: Offset,
        limit: ReadLimit,
        done: impl FnOnce(Result<ReadBatch, ReadError>) + Send + 'static,
    ) {
        if let Some(outcome) = self.read_cached(from, limit) {
            return done(outcome);
        }
        let from = from.max(Offset(self.topic.state.lock().purged()));
        self.shared.counters.reads_disk.fetch_add(1, Relaxed);
        let topic = Arc::clone(&self.topic);
        let wanted = Wanted::Messages { from: from.0, limit, done: Box::new(done) };
        self.ask(Read { topic, wanted });
    }

    /// The answer to a [`read`](Self::read), if memory has it.
    pub fn read_cached(
        &self,
        from: Offset,
        limit: ReadLimit,
    ) -> Option<Result<ReadBatch, ReadError>> {
        let state = self.topic.state.lock();
        let outcome = if state.deleted {
            Err(ReadError::Forgotten(self.topic.id))
        } else if let Some(damage) = &state.damage {
            Err(ReadError::Damaged(damage.clone()))
        } else {
            Ok(state.read_cached(from.0.max(state.purged()), limit)?)
        };
        self.shared.counters.reads_cached.fetch_add(1, Relaxed);
        Some(outcome)
    }

    /// The first offset whose message was published at `time` or later, as the broker's clock had
    /// it; [`Bounds::next`] when there is none yet.
    ///
    /// `done` is called as that of [`read`](Self::read).
    pub fn offset_at(
        &self,
        time: WallMs,
        done: impl FnOnce(Result<Offset, ReadError>) + Send + 'static,
    ) {
        let state = self.topic.state.lock();
        let purged = Offset(state.purged());
        let done = move |found: Result<Offset, _>| done(found.map(|offset| offset.max(purged)));
        let known = if state.deleted {
            Some(Err(ReadError::Forgotten(self.topic.id)))
        } else if let Some(damage) = &state.damage {
            Some(Err(ReadError::Damaged(damage.clone())))
        } else if state.extents.back().is_some_and(|last| last.last_time >= time.0) {
            None
        } else {
            Some(Ok(Offset(state.offset_at(time.0))))
        };
        drop(state);
        match known {
            Some(outcome) => done(outcome),
            None => {
                let wanted = Wanted::OffsetAt { time: time.0, done: Box::new(done) };
                self.ask(Read { topic: Arc::clone(&self.topic), wanted });
            }
        }
    }

    fn ask(&self, read: Read) {
        if let Err((refused, read)) = self.shared.reads.push(read, READ_COST) {
            read.wanted.refuse(match refused {
                Refused::Full => ReadError::Busy,
                Refused::Closed => ReadError::Closed,
            });
        }
    }

    /// Says what the topic keeps. Until this and [`set_subscriptions`](Self::set_subscriptions)
    /// have been called, it keeps everything.
    pub fn set_retention(&self, retention: Retention) {
        self.topic.state.lock().retention = Some(retention);
    }

    /// Says what has to have a write before it is answered. Of what is not this log, whoever has a
    /// [`Cutter`](crate::Cutter) says so.
    pub fn set_persistence(&self, level: Persistence) {
        self.topic.state.lock().persistence = level;
    }

    /// Says which subscriptions there are now, and where each began: what they have not finished
    /// is kept. Progress of others is forgotten.
    pub fn set_subscriptions(
        &self,
        subscriptions: impl IntoIterator<Item = (SubscriptionId, Offset)>,
    ) {
        let known: SmallMap<SubscriptionId, Offset> = subscriptions.into_iter().collect();
        let mut state = self.topic.state.lock();
        // What they had finished was promised all the same.
        state.raise_offset_min();
        // The reserved numbers are the broker's own, and in no catalog.
        state.progress.retain(|id, _| id.is_reserved() || known.contains_key(id));
        state.subscriptions = Some(known);
    }

    /// What can be read now.
    pub fn bounds(&self) -> Bounds {
        let state = self.topic.state.lock();
        Bounds { start: Offset(state.start()), next: Offset(state.committed_end) }
    }

    /// [`Bounds::next`] alone.
    pub fn end(&self) -> Offset {
        Offset(self.topic.state.lock().committed_end)
    }

    /// Offsets that were promised to somebody and never written, each range with its end left out: after a
    /// power loss, or where an `async` append failed. No message has them or will have them, so they are
    /// no backlog. Those below [`Bounds::start`] may be missing here.
    pub fn gaps(&self) -> Vec<Range<Offset>> {
        let state = self.topic.state.lock();
        state.gaps.iter().map(|(first, end)| Offset(*first)..Offset(*end)).collect()
    }

    /// How many messages can be read now: the offsets within the bounds, but for the gaps.
    pub fn count(&self) -> u64 {
        let state = self.topic.state.lock();
        let (start, next) = (state.start(), state.committed_end);
        let within = |(first, end): &(u64, u64)| next.min(*end).saturating_sub(start.max(*first));
        (next - start).saturating_sub(state.gaps.iter().map(within).sum())
    }

    /// Where the last `count` messages begin.
    pub fn last(&self, count: u64) -> Offset {
        let state = self.topic.state.lock();
        let past = |from: u64, (first, end): &(u64, u64)| match from < *end {
            true => from.saturating_sub(end - first),
            false => from,
        };
        Offset(state.gaps.iter().rev().fold(state.committed_end.saturating_sub(count), past))
    }

    /// Progress of every subscription that has recorded any. One that never recorded a
    /// [`Step::Moved`](danube_core::delivery::progress::Step::Moved) counts from offset 0
    /// here; see [`subscription`](Self::subscription).
    pub fn subscriptions(&self) -> BTreeMap<SubscriptionId, Progress> {
        let state = self.topic.state.lock();
        state.progress.iter().map(|(id, tracked)| (*id, tracked.progress.clone())).collect()
    }

    /// Progress of the subscription that began at `start`, as recorded so far.
    pub fn subscription(&self, id: SubscriptionId, start: Offset) -> Progress {
        self.topic.state.lock().subscription(id, start)
    }

    /// How far the producers have come that number their messages, as the readable records say, and
    /// those that were there.
    pub fn sequences(&self) -> Sequences {
        self.topic.state.lock().sequences.clone()
    }

    /// Whether the log has ever had anything of it.
    pub fn is_recorded(&self) -> bool {
        self.topic.state.lock().recorded
    }

    /// How many segments have its older messages, and how many newer ones are in the journal.
    pub fn parts(&self) -> (usize, u64) {
        let state = self.topic.state.lock();
        (state.extents.len(), state.index.iter().map(|batch| u64::from(batch.count)).sum())
    }

    /// What stopped this topic, if damage did. Appends and reads then answer with it.
    pub fn damage(&self) -> Option<Damage> {
        self.topic.state.lock().damage.clone()
    }
}

impl fmt::Debug for TopicLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TopicLog")
            .field("topic", &self.topic.id)
            .field("epoch", &self.epoch)
            .finish()
    }
}
