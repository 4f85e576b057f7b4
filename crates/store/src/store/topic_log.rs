//! [`TopicLog`], the handle of one topic: reads, retention settings and queries. Writes are in
//! `append`.
//!
//! Calls that take a callback complete it exactly once and never block on the disk.

use crate::error::{Damage, ReadError};
use crate::format::time_search::TimeSearch;
use crate::read::READ_COST;
use crate::shared::completion::CompletionSink;
use crate::shared::queue::Refused;
use crate::shared::{ReadKind, ReadRequest, SharedLog, WritePurpose};
use crate::topic::Topic;
use crate::topic::read_batch::{ReadBatch, ReadLimit};
use danube_core::delivery::progress::Progress;
use danube_core::delivery::task_log::LogTable;
use danube_core::intent::Persistence;
use danube_core::prefetch::CacheLines;
use danube_core::receipts::StoredEntries;
use danube_core::sequence::ProducerSequences;
use danube_core::small_map::SmallMap;
use danube_core::{Epoch, Offset, Retention, SubscriptionId, TopicId, WallMs};
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, Release};

pub(crate) mod append;
pub(crate) mod copy;
mod deliverable;
mod exported_state;
pub(crate) mod lost_tail;
pub(crate) mod restate;
pub(crate) mod spans;
mod stored_at;
pub(crate) mod verify;

/// The range of readable offsets of a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TopicBounds {
    /// First readable offset; equal to `next` if the topic is empty.
    pub start: Offset,
    /// One past the last readable offset.
    pub next: Offset,
}

/// A cloneable handle to one topic of a [`Store`](crate::Store). After the topic is deleted or the
/// log is closed, its operations return errors.
#[derive(Clone)]
pub struct TopicLog {
    pub(crate) shared: Arc<SharedLog>,
    pub(crate) topic: Arc<Topic>,
    pub(crate) epoch: Epoch,
    pub(crate) sink: Option<Arc<dyn CompletionSink>>,
    pub(crate) purpose: WritePurpose,
}

impl TopicLog {
    pub fn id(&self) -> TopicId {
        self.topic.id
    }

    /// Returns the CPU cache lines that a write to this topic accesses on the caller's thread, so
    /// that the caller can prefetch them.
    pub fn lines_of_write(&self) -> CacheLines {
        CacheLines::counts(&self.topic)
    }

    /// Returns the CPU cache lines that a read of this topic accesses first, so that the caller can
    /// prefetch them.
    pub fn lines_of_read(&self) -> CacheLines {
        CacheLines::of(&*self.topic)
    }

    /// Reads records in order, starting at `from` or at [`TopicBounds::start`] if that is higher.
    /// At or after [`TopicBounds::next`] the result is empty.
    ///
    /// `done` is called once: before this returns on a cache hit, otherwise on a reader thread. It
    /// must be cheap.
    pub fn read(
        &self,
        from: Offset,
        limit: ReadLimit,
        done: impl FnOnce(Result<ReadBatch, ReadError>) + Send + 'static,
    ) {
        if let Some(outcome) = self.read_cached(from, limit) {
            return done(outcome);
        }
        self.shared.counters.reads_disk.fetch_add(1, Relaxed);
        let topic = Arc::clone(&self.topic);
        let kind = ReadKind::Messages { from: from.0, limit, done: Box::new(done) };
        self.submit_read(ReadRequest { topic, kind });
    }

    /// Serves a [`read`](Self::read) from memory. Returns `None` if it needs the disk.
    pub fn read_cached(
        &self,
        from: Offset,
        limit: ReadLimit,
    ) -> Option<Result<ReadBatch, ReadError>> {
        let state = self.topic.state.lock();
        let outcome = if state.deleted {
            Err(ReadError::TopicDeleted(self.topic.id))
        } else if let Some(damage) = &state.damage {
            Err(ReadError::Damaged(damage.clone()))
        } else {
            Ok(state.read_cached(from.0, limit)?)
        };
        self.shared.counters.reads_cached.fetch_add(1, Relaxed);
        Some(outcome)
    }

    /// Finds the first offset that was published at `time` or later by the broker's clock, or
    /// [`TopicBounds::next`] if there is none.
    ///
    /// `done` is called in the same way as for [`read`](Self::read).
    pub fn offset_at(
        &self,
        time: WallMs,
        done: impl FnOnce(Result<Offset, ReadError>) + Send + 'static,
    ) {
        let search = TimeSearch::new(time.0, self.shared.options.clock.wall());
        let state = self.topic.state.lock();
        let first = Offset(state.first_readable(0));
        let done = move |found: Result<Offset, _>| done(found.map(|offset| offset.max(first)));
        let immediate = if state.deleted {
            Some(Err(ReadError::TopicDeleted(self.topic.id)))
        } else if let Some(damage) = &state.damage {
            Some(Err(ReadError::Damaged(damage.clone())))
        } else if state.extent_at(search).is_some() {
            None
        } else {
            Some(Ok(Offset(state.offset_at(search))))
        };
        drop(state);
        match immediate {
            Some(outcome) => done(outcome),
            None => {
                let kind = ReadKind::OffsetAt { time: time.0, done: Box::new(done) };
                self.submit_read(ReadRequest { topic: Arc::clone(&self.topic), kind });
            }
        }
    }

    fn submit_read(&self, read: ReadRequest) {
        if let Err((refused, read)) = self.shared.reads.push(read, READ_COST) {
            read.kind.fail(match refused {
                Refused::Full => ReadError::Busy,
                Refused::Closed => ReadError::Closed,
            });
        }
    }

    /// Sets the topic's retention policy. Nothing is deleted until both this and
    /// [`set_subscriptions`](Self::set_subscriptions) have been called.
    pub fn set_retention(&self, retention: Retention) {
        if self.topic.state.lock().retention.replace(retention) != Some(retention) {
            self.shared.has_new_policy.store(true, Release);
        }
    }

    /// Sets whether the topic's messages are tasks, for whose results the log keeps disk space.
    /// This is not stored.
    pub fn set_holds_tasks(&self, holds_tasks: bool) {
        self.topic.state.lock().holds_tasks = holds_tasks;
    }

    /// Keeps the retention policy from deleting any message that has not been
    /// [released](Self::release_below). This is not stored, so repeat it after opening the log,
    /// before [`set_retention`](Self::set_retention).
    pub fn hold(&self) {
        self.topic.state.lock().hold.get_or_insert(0);
    }

    /// Lets the retention policy delete the messages below `end`, and [holds](Self::hold) the rest.
    pub fn release_below(&self, end: Offset) {
        if self.topic.state.lock().hold.replace(end.0) != Some(end.0) {
            self.shared.has_new_policy.store(true, Release);
        }
    }

    /// Returns the offset from which the log is [held](Self::hold), if it is.
    pub fn held_from(&self) -> Option<Offset> {
        self.topic.state.lock().hold.map(Offset)
    }

    /// Sets where a write must be stored before it is acknowledged. Remote storage is confirmed
    /// through a [`WalReader`](crate::WalReader).
    pub fn set_persistence(&self, level: Persistence) {
        self.topic.state.lock().persistence = level;
    }

    /// Sets the topic's current subscriptions and their start offsets. Retention keeps their
    /// unacknowledged messages. The progress of all other subscriptions is dropped.
    pub fn set_subscriptions(
        &self,
        subscriptions: impl IntoIterator<Item = (SubscriptionId, Offset)>,
    ) {
        let current: SmallMap<SubscriptionId, Offset> = subscriptions.into_iter().collect();
        let mut state = self.topic.state.lock();
        // Offsets that a dropped subscription has acknowledged must not be reused.
        state.raise_offset_min();
        // Reserved subscription ids are internal to the broker and not in the catalog.
        let exists = |id: &SubscriptionId| id.is_reserved() || current.contains_key(id);
        let deleted = state.progress.iter_mut().filter(|(id, _)| !exists(id));
        let deleted: Vec<_> = deleted.map(|(_, tracked)| std::mem::take(tracked)).collect();
        state.progress.retain(|id, _| exists(id));
        current.iter().for_each(|(id, start)| state.restore_forgotten_jump(*id, *start));
        if !state.subscriptions.as_ref().is_some_and(|before| before.iter().eq(current.iter())) {
            self.shared.has_new_policy.store(true, Release);
        }
        state.subscriptions = Some(current);
        if !deleted.is_empty() && self.shared.tuned.erase_after_ms().is_some() {
            // The checkpoint still has the deleted progress.
            self.shared.has_deleted.store(true, Release);
        }
        // Unlock the topic first, because freeing large subscription progress takes long.
        drop(state);
        drop(deleted);
    }

    /// Rebuilds the record of offset gaps ahead of these subscriptions' cursors, which an older
    /// broker version may have dropped. [`set_subscriptions`](Self::set_subscriptions) also does
    /// this.
    pub fn restore_forgotten_jumps(
        &self,
        subscriptions: impl Iterator<Item = (SubscriptionId, Offset)>,
    ) {
        let mut state = self.topic.state.lock();
        subscriptions.for_each(|(id, start)| state.restore_forgotten_jump(id, start));
    }

    /// Returns whether `id` is among the [current](Self::set_subscriptions) subscriptions.
    pub fn has_subscription(&self, id: SubscriptionId) -> bool {
        let state = self.topic.state.lock();
        state.subscriptions.as_ref().is_some_and(|current| current.contains_key(&id))
    }

    /// Makes a topic that has never had a message begin at `first`, as if all earlier ones had been
    /// deleted. This is stored only with its first message, so repeat it after opening the log.
    pub fn begin_at(&self, first: Offset) {
        let mut state = self.topic.state.lock();
        if state.written_end == 0 && first.0 > 0 {
            state.committed_end = first.0;
            state.written_end = first.0;
            state.sealed = first.0;
            state.is_start_unwritten = true;
        }
    }

    /// Returns an offset above all that the topic may have acknowledged, even after its deletion.
    pub fn next_offset(&self) -> Offset {
        Offset(self.topic.state.lock().next_free(false))
    }

    /// Returns the range of offsets that can be read now.
    pub fn bounds(&self) -> TopicBounds {
        let state = self.topic.state.lock();
        TopicBounds { start: Offset(state.start()), next: Offset(state.committed_end) }
    }

    /// Returns one past the last readable offset.
    pub fn end(&self) -> Offset {
        Offset(self.topic.state.lock().committed_end)
    }

    /// Returns the offset ranges that were skipped after a power loss, a failover, a restore or a
    /// failed `async` append, in order. They will never hold messages and do not count as backlog.
    pub fn gaps(&self) -> Vec<Range<Offset>> {
        self.gaps_after(Offset(0))
    }

    /// Returns the [`gaps`](Self::gaps) that end after `offset`.
    pub fn gaps_after(&self, offset: Offset) -> Vec<Range<Offset>> {
        let state = self.topic.state.lock();
        state.gaps_after(offset.0).map(|(first, end)| Offset(first)..Offset(end)).collect()
    }

    /// Returns the number of offsets in the topic's readable range that are in no gap.
    pub fn count(&self) -> u64 {
        let state = self.topic.state.lock();
        state.count_in(state.start(), state.committed_end)
    }

    /// Returns about how many bytes the messages at `offsets` take.
    pub fn bytes_in(&self, offsets: Range<Offset>) -> u64 {
        let share = |first: u64, end: u64, bytes: u64| {
            let within = end.min(offsets.end.0).saturating_sub(first.max(offsets.start.0));
            let share = u128::from(bytes) * u128::from(within) / u128::from((end - first).max(1));
            u64::try_from(share).unwrap_or(bytes)
        };
        let state = self.topic.state.lock();
        let sealed = state
            .extents
            .iter()
            .map(|extent| state.bytes_within(extent, offsets.start.0, offsets.end.0));
        let unsealed = state
            .index
            .iter()
            .map(|batch| share(batch.first, batch.end(), batch.payload_len.into()));
        sealed.chain(unsealed).sum()
    }

    /// Returns the offset at which the last `count` messages start.
    pub fn last(&self, count: u64) -> Offset {
        let state = self.topic.state.lock();
        let skip_gap = |from: u64, (first, end): &(u64, u64)| {
            if from < *end { from.saturating_sub(end - first) } else { from }
        };
        Offset(state.gaps.iter().rev().fold(state.committed_end.saturating_sub(count), skip_gap))
    }

    /// Returns the cursor and acks of every subscription that has stored any. For a subscription
    /// that never stored a seek, the result assumes a start at offset 0;
    /// [`subscription`](Self::subscription) takes its real start offset into account.
    pub fn subscriptions(&self) -> BTreeMap<SubscriptionId, Progress> {
        let state = self.topic.state.lock();
        state.progress.iter().map(|(id, tracked)| (*id, tracked.progress.clone())).collect()
    }

    /// Passes each of [`subscriptions`](Self::subscriptions) to `visit` without copying it. The
    /// topic is locked meanwhile, so `visit` must not use the log.
    pub fn visit_subscriptions(&self, mut visit: impl FnMut(SubscriptionId, &Progress)) {
        let state = self.topic.state.lock();
        state.progress.iter().for_each(|(id, tracked)| visit(*id, &tracked.progress));
    }

    /// Returns the stored cursor and acks of subscription `id`, which started at offset `start`.
    pub fn subscription(&self, id: SubscriptionId, start: Offset) -> Progress {
        self.topic.state.lock().subscription(id, start)
    }

    /// Passes [`subscription`](Self::subscription) to `read`, usually without copying it. The topic
    /// is locked meanwhile, so `read` must not use the log.
    pub fn read_subscription<T>(
        &self,
        id: SubscriptionId,
        start: Offset,
        read: impl FnOnce(&Progress) -> T,
    ) -> T {
        let state = self.topic.state.lock();
        match state.complete_progress(id, start) {
            Some(progress) => read(progress),
            None => read(&state.subscription(id, start)),
        }
    }

    /// Passes the deduplication entries of subscription `id` to `read` without copying them. The
    /// topic is locked meanwhile, so `read` must not use the log.
    pub fn read_entries<T>(&self, id: SubscriptionId, read: impl FnOnce(&StoredEntries) -> T) -> T {
        match self.topic.state.lock().progress.get(&id) {
            Some(tracked) => read(&tracked.progress.tasks().keys),
            None => read(&StoredEntries::new()),
        }
    }

    /// Like [`read_entries`](Self::read_entries), for the logs of the subscription's tasks.
    pub fn read_logs<T>(&self, id: SubscriptionId, read: impl FnOnce(&LogTable) -> T) -> T {
        match self.topic.state.lock().progress.get(&id) {
            Some(tracked) => read(&tracked.progress.tasks().logs),
            None => read(&LogTable::default()),
        }
    }

    /// Returns the last stored sequence numbers of the topic's idempotent producers, including
    /// those whose messages have expired.
    pub fn sequences(&self) -> ProducerSequences {
        self.topic.state.lock().sequences.clone()
    }

    /// Returns whether anything was ever written for this topic.
    pub fn is_recorded(&self) -> bool {
        self.topic.state.lock().recorded
    }

    /// Returns the number of the topic's extents in sealed segments, and the number of its messages
    /// in the unsealed journal.
    pub fn storage_counts(&self) -> (usize, u64) {
        let state = self.topic.state.lock();
        (state.extents.len(), state.index.iter().map(|batch| u64::from(batch.count)).sum())
    }

    /// Returns the corruption that made this topic unavailable, if any. Appends and reads fail with
    /// it.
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
