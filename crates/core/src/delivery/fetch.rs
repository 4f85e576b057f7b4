//! Reads ahead from the log: decides when to fetch and which fetched messages to track.
//!
//! Nothing is read while no consumer has an open stream, so an idle subscription uses no memory for
//! messages. The exceptions are tasks that can expire, and [`unattended`](super::unattended)
//! queues. A fetch has a minimum size unless it reaches the end of the log.
//!
//! Invariant: every offset before the read position is tracked in a slot, deferred, finished,
//! recorded as skipped, or [left in the log](super::left).

use super::deferred::DEFERRED_MAX;
use super::dispatcher::{Dispatcher, FetchDemand};
use super::left::LeftMessages;
use super::records::EndReason;
use super::slot::SlotId;
use super::{DeliveryEngine, DeliveryNotice, EngineEffect, FetchedMessage, ProgressStep};
use crate::ids::{Offset, Tick};
use crate::policy::SubscriptionType;
use crate::task::DiscardReason;

/// Maximum number of messages per fetch from the log.
pub(super) const FETCH_LEN_MAX: u32 = 1_024;
/// Minimum number of messages per fetch, unless the fetch reaches the end of the log.
const FETCH_LEN_MIN: u32 = 64;
/// Default number of pending messages that a `KeyShared` subscription reads ahead.
pub const LOOKAHEAD_MAX: u32 = 65_536;
/// Delay before a failed log read is retried, in milliseconds.
pub(super) const FETCH_RETRY_MS: u64 = 1_000;

/// A subscription's read position in the log, with its outstanding fetch or retry time.
#[derive(Debug, Clone)]
pub(super) struct ReadAhead {
    next: Offset,
    pending: Option<PendingFetch>,
    retry: Option<Tick>,
    /// Set while messages before `next` are left in the log.
    pub left: Option<Box<LeftMessages>>,
}

/// The purpose of a fetch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Reader {
    /// It reads the messages at the read position.
    #[default]
    New,
    /// It goes back for messages that were left behind failed ones.
    LeftKeys,
    /// It goes back for messages that had no consumer.
    Unmatched,
}

impl Reader {
    pub const ALL: [Reader; 3] = [Reader::New, Reader::LeftKeys, Reader::Unmatched];

    /// Returns the reader whose turn comes after this one's.
    pub fn following(self) -> Reader {
        Reader::ALL[(self as usize + 1) % Reader::ALL.len()]
    }
}

/// A log fetch that has been requested but has not completed.
#[derive(Debug, Clone, Copy)]
struct PendingFetch {
    from: Offset,
    requested_at: Tick,
    reader: Reader,
    /// Whether a seek happened after the request, so that the result must be discarded.
    is_stale: bool,
}

impl ReadAhead {
    pub fn at(next: Offset) -> ReadAhead {
        ReadAhead { next, pending: None, retry: None, left: None }
    }

    /// Moves the read position forward, over messages that need not be read. It must be idle.
    pub fn pass_to(&mut self, to: Offset) {
        self.next = to;
    }

    pub fn request(
        &mut self,
        now: Tick,
        reader: Reader,
        from: Offset,
        max: u32,
        out: &mut Vec<EngineEffect>,
    ) {
        self.pending = Some(PendingFetch { from, requested_at: now, reader, is_stale: false });
        out.push(EngineEffect::Fetch { from, max });
    }

    /// Starts reading anew. No unfinished message before `to` may be left in the log.
    pub fn seek(&mut self, to: Offset) {
        self.next = to;
        self.left = None;
        self.retry = None;
        if let Some(pending) = &mut self.pending {
            pending.is_stale = true;
        }
    }

    /// Handles a failed fetch by scheduling a retry.
    pub fn failed(&mut self, now: Tick) {
        if self.pending.take().is_some_and(|pending| !pending.is_stale) {
            self.retry = Some(now.after_ms(FETCH_RETRY_MS));
        }
    }

    /// Allows fetching again if the retry delay has elapsed.
    pub fn wake(&mut self, now: Tick) {
        if self.retry.is_some_and(|until| until <= now) {
            self.retry = None;
        }
    }

    /// Returns the offset at which the subscription's next log read starts.
    pub fn next(&self) -> Offset {
        self.next
    }

    pub fn retry(&self) -> Option<Tick> {
        self.retry
    }

    /// Returns whether no fetch is outstanding or waits for its retry.
    pub fn is_idle(&self) -> bool {
        self.pending.is_none() && self.retry.is_none()
    }

    pub fn is_fetching(&self) -> bool {
        self.pending.is_some()
    }

    /// Returns the request time and first offset of the outstanding fetch, if any.
    pub fn pending_read(&self) -> Option<(Tick, Offset)> {
        self.pending.map(|pending| (pending.requested_at, pending.from))
    }
}

impl DeliveryEngine {
    /// Requests the next log read if there are unread messages and the read-ahead limit allows it.
    pub(super) fn fetch(&mut self, now: Tick, out: &mut Vec<EngineEffect>) {
        if self.reader.left.is_some() {
            self.fetch_in_turn(now, out);
        } else {
            self.fetch_new(now, out);
        }
    }

    pub(super) fn fetch_new(&mut self, now: Tick, out: &mut Vec<EngineEffect>) {
        let capacity = self.fetch_capacity();
        if capacity == 0 || !self.reader.is_idle() || self.tail <= self.reader.next {
            return;
        }
        if !self.members.any_open() && self.expiries.is_none() && !self.reads_unattended() {
            return;
        }
        let from = self.progress.first_unfinished(self.reader.next);
        let left = self.tail.0.saturating_sub(from.0);
        if left == 0 || self.is_too_small_to_fetch(capacity, left) || !self.should_fetch() {
            return;
        }
        let max = u32::try_from(left).map_or(capacity, |left| left.min(capacity));
        self.reader.request(now, Reader::New, from, max, out);
    }

    /// Returns whether the limits on read-ahead would let new messages be fetched.
    pub(super) fn would_fetch(&self) -> bool {
        self.fetch_capacity() >= self.fetch_len_min() && self.should_fetch()
    }

    pub(super) fn fetch_len_min(&self) -> u32 {
        if self.is_state_limited() {
            return 1;
        }
        FETCH_LEN_MIN.min(self.config.lookahead_max.max(1).div_ceil(2))
    }

    pub(super) fn is_too_small_to_fetch(&self, capacity: u32, unread: u64) -> bool {
        capacity < self.fetch_len_min() && u64::from(capacity) < unread
    }

    /// Returns how many more messages may be read from the log before the read-ahead limit is
    /// reached.
    pub(super) fn lookahead_capacity(&self) -> u32 {
        let held = self.tracked_len() - self.delayed_outside_window() as usize;
        self.config.lookahead_max.max(1).saturating_sub(u32::try_from(held).unwrap_or(u32::MAX))
    }

    fn fetch_capacity(&self) -> u32 {
        if self.deferred.len() < DEFERRED_MAX {
            let capacity = self.lookahead_capacity().saturating_sub(self.reserved_for_left());
            self.limit_fetch(capacity.min(FETCH_LEN_MAX))
        } else {
            0
        }
    }

    /// Returns whether fair scheduling must pause until it has read the backlog that built up while
    /// no consumer was connected, because any of those messages may have the highest priority.
    pub(super) fn is_catching_up(&self) -> bool {
        self.is_fair()
            && self.progress.first_unfinished(self.reader.next) < self.catch_up_end
            && self.fetch_capacity() >= FETCH_LEN_MIN
    }

    /// Returns whether delivering the message `id` could overtake an earlier one that is not yet
    /// read from the log. This happens after a restart, if several messages were leased and the
    /// first had failed.
    pub(super) fn may_overtake_unread(&self, id: SlotId) -> bool {
        self.config.kind != SubscriptionType::Shared
            && (self.progress.first_unfinished(self.reader.next) < self.slots.get(id).offset
                || self.may_overtake_left(id))
    }

    /// Returns whether to read more messages from the log, given the dispatcher's demand and the
    /// memory used by cached bodies. An idle consumer justifies a read even if the cache is full,
    /// because the bodies of undeliverable messages are evicted.
    pub(super) fn should_fetch(&self) -> bool {
        let window_max = self.config.window_max.max(1);
        let demand = self.dispatcher.fetch_demand(window_max.max(FETCH_LEN_MIN));
        match demand {
            FetchDemand::None => false,
            FetchDemand::All => true,
            FetchDemand::Starving if self.has_window() => true,
            FetchDemand::Some | FetchDemand::Starving => !self.bodies.is_full(&self.config),
        }
    }

    pub(super) fn on_fetched(
        &mut self,
        now: Tick,
        mut items: Vec<FetchedMessage>,
        next: Offset,
        out: &mut Vec<EngineEffect>,
    ) {
        let pending =
            self.reader.pending.filter(|pending| !pending.is_stale && pending.from < next);
        let Some(PendingFetch { from, reader, .. }) = pending else {
            // Treat a result as a failed read if it was not requested, predates a seek, or makes no
            // progress.
            self.reader.failed(now);
            items.iter().for_each(|item| self.release_untracked(item.offset, out));
            return;
        };
        self.reader.pending = None;
        items.sort_by_key(|item| item.offset);
        if reader != Reader::New {
            return self.on_reread(now, reader, items, from..next, out);
        }
        self.reader.next = next;
        self.tail = self.tail.max(next);
        let mut expected = from;
        for item in items {
            if item.offset < expected || item.offset >= next {
                self.release_untracked(item.offset, out);
                continue;
            }
            self.skip(expected, item.offset, out);
            expected = item.offset.next();
            self.track_message(now, item, false, out);
        }
        self.skip(expected, next, out);
    }

    /// Starts tracking a message read from the log, and restores its recorded attempts and
    /// redelivery delay.
    pub(super) fn track_message(
        &mut self,
        now: Tick,
        item: FetchedMessage,
        is_recalled: bool,
        out: &mut Vec<EngineEffect>,
    ) {
        if !self.members.any_open() {
            self.unattended.count(item.len);
        }
        // A message that is to be dead-lettered needs no consumer for its key.
        let is_requested =
            is_recalled && self.deferred.requested_dead_letters.contains_key(&item.offset);
        if !self.needs_slot(now, &item, is_recalled, out)
            || (!is_requested && self.leave_in_log(&item, out))
        {
            return self.release_untracked(item.offset, out);
        }
        self.add_slot(now, item, out);
    }

    #[inline]
    pub(super) fn add_slot(
        &mut self,
        now: Tick,
        item: FetchedMessage,
        out: &mut Vec<EngineEffect>,
    ) {
        let FetchedMessage { offset, key, len, task } = item;
        let (attempts, delay_ms) =
            self.progress.attempts(offset).map_or((0, 0), |a| (a.count, a.delay_ms));
        let key = self.dispatcher.key_id(&key);
        let id = self.slots.insert(offset, key, attempts, len);
        self.bodies.bytes += u64::from(len);
        if !matches!(self.dispatcher, Dispatcher::InOrder(_)) {
            self.bodies.push_newest(offset);
        }
        self.dispatcher.insert(&mut self.slots, id, task.as_deref());
        self.mark_continuation(id);
        if let Some(task) = &task {
            self.note_waits(offset, task);
        }
        if attempts == 0 {
            return;
        }
        self.dispatcher.mark_failed(&self.slots, id);
        // The policy may have changed since the failure.
        if self.is_exhausted(offset, attempts) {
            return self.apply_poison_policy(now, id, out);
        }
        self.set_recorded_block(offset, false, out);
        let until = self.restored_retry_at(now, offset, delay_ms);
        if now < until {
            self.delay(id, until, out);
        }
    }

    /// Returns whether a message that was just read from the log must be queued for delivery. It
    /// must not if it is already queued, is settled, or has to wait. As a side effect, drops the
    /// message if it is cancelled, excluded or a duplicate.
    pub(super) fn needs_slot(
        &mut self,
        now: Tick,
        item: &FetchedMessage,
        is_recalled: bool,
        out: &mut Vec<EngineEffect>,
    ) -> bool {
        let offset = item.offset;
        let task = item.task.as_deref();
        if task.is_some_and(|task| task.is_cancelled) {
            self.finish_unacked(offset, EndReason::Cancelled, out);
        }
        if self.progress.is_finished(offset) {
            return false;
        }
        if task.is_some_and(|task| task.is_excluded) && self.slots.find(offset).is_none() {
            self.record_discarded(offset, offset.next(), DiscardReason::Unmatched, out);
            self.finish_range(offset, offset.next(), out);
            return false;
        }
        if let Some(deadline) = task.and_then(|task| task.deadline())
            && self.discard_if_expired(offset, deadline, out)
        {
            return false;
        }
        if let Some(task) = task {
            self.track_lineage(offset, task);
        }
        if let Some(id) = self.slots.find(offset) {
            self.update_schedule_key(id, item);
            return false;
        }
        if self.hold_if_outlived(offset) {
            return false;
        }
        // A poison task that blocks its queue is exempt from the pacing of overdue tasks. If pacing
        // delayed it, the tasks behind it could overtake it.
        let is_unpaced = is_recalled
            || task
                .and_then(|_| self.progress.attempts(offset))
                .is_some_and(|failed| failed.blocked);
        if task.is_some_and(|task| self.deduplicate(offset, task, out)) {
            return false;
        }
        if self.waits_in_place() {
            return true;
        }
        if let Some(task) = task
            && let Some(at) = task.due_at(self.clock.wall())
        {
            let is_unpaced = is_unpaced || self.admit_overdue_in_order(now, at, offset);
            if self.defer_if_not_due(at, offset, is_unpaced) {
                self.record_delivery_time(offset, task, out);
                return false;
            }
        }
        if !is_recalled && self.queue_recheck(offset) {
            return false;
        }
        !self.stays_parked(offset, out)
    }

    /// Sets the fairness key and priority of a message once it has been read from the log. Needed
    /// for a message that was restored from a lease before its attributes were known.
    fn update_schedule_key(&mut self, id: SlotId, item: &FetchedMessage) {
        if let Dispatcher::Fair(dispatcher) = &mut self.dispatcher {
            dispatcher.remove(&mut self.slots, id);
            self.slots.get_mut(id).key = dispatcher.key_id(&item.key);
            dispatcher.insert(&mut self.slots, id, item.task.as_deref());
        }
        self.mark_continuation(id);
    }

    /// Drops the cached body of a message that was read but is not needed. Does nothing if the
    /// engine already uses a cached body for that offset.
    pub(super) fn release_untracked(&self, offset: Offset, out: &mut Vec<EngineEffect>) {
        let id = self.slots.find(offset);
        if id.is_none_or(|id| !self.slots.get(id).has_body) {
            out.push(EngineEffect::Release { offset });
        }
    }

    /// Skips the offsets `first..end`, which were lost from the log, unless the subscription has
    /// already read past them. The skip is not persisted by itself, so the broker reports the gap
    /// again after a restart.
    pub(super) fn on_gap(&mut self, first: Offset, end: Offset) {
        let first = first.max(self.reader.next);
        if first >= end {
            return;
        }
        self.tail = self.tail.max(end);
        let is_new = self.finished.add_gap(first, end);
        if is_new && first < self.maybe_delivered_end {
            self.maybe_delivered_end =
                self.maybe_delivered_end.plus(end.0 - first.0).min(self.tail);
        }
        self.progress.apply(&ProgressStep::Finished { first, end });
    }

    /// Skips offsets that a log read showed to be missing, so that the cursor can pass them, and
    /// reports them as a gap.
    pub(super) fn skip(&mut self, first: Offset, end: Offset, out: &mut Vec<EngineEffect>) {
        let mut first = self.progress.first_unfinished(first);
        while first < end {
            let gap_end = self.progress.unfinished_end(first, end);
            out.push(EngineEffect::Note(DeliveryNotice::Gap { first, end: gap_end }));
            self.record_deleted(first, gap_end, out);
            self.finish_range(first, gap_end, out);
            first = self.progress.first_unfinished(gap_end);
        }
    }
}
