//! Reads ahead from the log: decides when to fetch and which fetched messages to track.
//!
//! Nothing is read while no consumer has an open stream, so an idle subscription uses no memory for
//! messages. A fetch has a minimum size unless it reaches the end of the log.
//!
//! Invariant: every offset before the read position is tracked in a slot, deferred, finished, or
//! recorded as skipped.

use super::deferred::DEFERRED_MAX;
use super::gate::{Appetite, Gate};
use super::records::Ending;
use super::slot::SlotId;
use super::{Effect, Item, Note, Step, Subscription};
use crate::ids::{Offset, Tick};

/// Maximum number of messages per fetch from the log.
const FETCH_LEN_MAX: u32 = 1_024;
/// Minimum number of messages per fetch, unless the fetch reaches the end of the log.
const FETCH_LEN_MIN: u32 = 64;
/// Default look-ahead of a `KeyShared` subscription, in messages. Other keys keep flowing until
/// this many messages have accumulated behind blocked keys.
pub const LOOKAHEAD_MAX: u32 = 65_536;
/// Delay before a failed log read is retried, in milliseconds.
pub(super) const FETCH_RETRY_MS: u64 = 1_000;

/// A subscription's read position in the log, with its outstanding fetch or retry time.
#[derive(Debug, Clone)]
pub(super) struct Reader {
    next: Offset,
    pending: Option<Pending>,
    retry: Option<Tick>,
}

/// A log fetch that has been requested but has not completed.
#[derive(Debug, Clone, Copy)]
struct Pending {
    from: Offset,
    asked: Tick,
    /// Whether a seek happened after the request, so that the result must be discarded.
    is_void: bool,
}

impl Reader {
    pub fn at(next: Offset) -> Reader {
        Reader { next, pending: None, retry: None }
    }

    pub fn seek(&mut self, to: Offset) {
        self.next = to;
        self.retry = None;
        if let Some(pending) = &mut self.pending {
            pending.is_void = true;
        }
    }

    /// Handles a failed fetch by scheduling a retry.
    pub fn failed(&mut self, now: Tick) {
        if self.pending.take().is_some_and(|pending| !pending.is_void) {
            self.retry = Some(now.after_ms(FETCH_RETRY_MS));
        }
    }

    /// Allows fetching again if the retry delay has elapsed.
    pub fn wake(&mut self, now: Tick) {
        if self.retry.is_some_and(|until| until <= now) {
            self.retry = None;
        }
    }

    /// Returns the first offset that has not been read.
    pub fn next(&self) -> Offset {
        self.next
    }

    pub fn retry(&self) -> Option<Tick> {
        self.retry
    }

    pub fn is_fetching(&self) -> bool {
        self.pending.is_some()
    }

    /// Returns the request time and first offset of the outstanding fetch, if any.
    pub fn asked(&self) -> Option<(Tick, Offset)> {
        self.pending.map(|pending| (pending.asked, pending.from))
    }
}

impl Subscription {
    /// Requests a fetch if the log has unread messages and the look-ahead has capacity for them.
    pub(super) fn fetch(&mut self, now: Tick, out: &mut Vec<Effect>) {
        let lookahead_max = self.config.lookahead_max.max(1);
        let room = self.room_to_fetch();
        let is_waiting = self.reader.pending.is_some() || self.reader.retry.is_some();
        if room == 0 || is_waiting || self.tail <= self.reader.next || !self.members.any_open() {
            return;
        }
        let from = self.progress.first_unfinished(self.reader.next);
        let left = self.tail.0.saturating_sub(from.0);
        let worthwhile = FETCH_LEN_MIN.min(lookahead_max.div_ceil(2));
        if left == 0 || (room < worthwhile && u64::from(room) < left) || !self.is_hungry() {
            return;
        }
        let max = u32::try_from(left).map_or(room, |left| left.min(room));
        self.reader.pending = Some(Pending { from, asked: now, is_void: false });
        out.push(Effect::Fetch { from, max });
    }

    /// Returns how many more messages the look-ahead can hold.
    pub(super) fn room(&self) -> u32 {
        let held =
            self.slots.len() + self.deferred.recalled.len() - self.delayed_outside() as usize;
        self.config.lookahead_max.max(1).saturating_sub(u32::try_from(held).unwrap_or(u32::MAX))
    }

    fn room_to_fetch(&self) -> u32 {
        if self.deferred.len() < DEFERRED_MAX { self.room().min(FETCH_LEN_MAX) } else { 0 }
    }

    /// Returns whether fair scheduling must first read more of the backlog, which built up without
    /// consumers, to know which message has the highest priority.
    pub(super) fn is_catching_up(&self) -> bool {
        self.is_fair()
            && self.progress.first_unfinished(self.reader.next) < self.horizon
            && self.room_to_fetch() >= FETCH_LEN_MIN
    }

    /// Returns whether to fetch more, given the dispatcher's demand and the body cache. An idle
    /// consumer justifies a fetch even if the cache is full, because undeliverable bodies are
    /// evicted.
    fn is_hungry(&self) -> bool {
        let window_max = self.config.window_max.max(1);
        let appetite = self.gate.appetite(window_max.max(FETCH_LEN_MIN));
        match appetite {
            Appetite::None => false,
            Appetite::All => true,
            Appetite::Starving if self.has_window() => true,
            Appetite::Some | Appetite::Starving => !self.bodies.are_full(&self.config),
        }
    }

    pub(super) fn on_fetched(
        &mut self,
        now: Tick,
        mut items: Vec<Item>,
        next: Offset,
        out: &mut Vec<Effect>,
    ) {
        let pending = self.reader.pending.filter(|pending| !pending.is_void && pending.from < next);
        let Some(Pending { from, .. }) = pending else {
            // Treat a result as a failed read if it was not requested, predates a seek, or makes no
            // progress.
            self.reader.failed(now);
            items.iter().for_each(|item| self.refuse(item.offset, out));
            return;
        };
        self.reader.pending = None;
        self.reader.next = next;
        self.tail = self.tail.max(next);
        items.sort_by_key(|item| item.offset);
        let mut expected = from;
        for item in items {
            if item.offset < expected || item.offset >= next {
                self.refuse(item.offset, out);
                continue;
            }
            self.skip(expected, item.offset, out);
            expected = item.offset.next();
            self.take_in(now, item, false, out);
        }
        self.skip(expected, next, out);
    }

    /// Starts tracking a message read from the log, and restores its recorded attempts and
    /// redelivery delay.
    pub(super) fn take_in(
        &mut self,
        now: Tick,
        item: Item,
        is_recalled: bool,
        out: &mut Vec<Effect>,
    ) {
        if !self.needs_slot(&item, is_recalled, out) {
            return self.refuse(item.offset, out);
        }
        let Item { offset, key, len, task } = item;
        let (attempts, delay_ms) =
            self.progress.attempts(offset).map_or((0, 0), |a| (a.count, a.delay_ms));
        let key = self.gate.key_id(&key);
        let id = self.slots.insert(offset, key, attempts, len);
        self.bodies.bytes += u64::from(len);
        if !matches!(self.gate, Gate::InOrder(_)) {
            self.bodies.newest.push(offset);
        }
        self.gate.enter(&mut self.slots, id, task.as_deref());
        if attempts == 0 {
            return;
        }
        // The policy may have changed since the failure.
        if self.config.policy.is_exhausted(attempts) {
            return self.condemn(now, id, out);
        }
        self.set_recorded_block(offset, false, out);
        let until = self.loaded.unwrap_or(now).after_ms(delay_ms);
        if now < until {
            self.delay(id, until, out);
        }
    }

    /// Returns whether a message that was just read needs a slot. It does not if it already has
    /// one, or is finished or deferred. Applies cancellation and deduplication on the way.
    fn needs_slot(&mut self, item: &Item, is_recalled: bool, out: &mut Vec<Effect>) -> bool {
        let (offset, task) = (item.offset, item.task.as_deref());
        if task.is_some_and(|task| task.is_cancelled) {
            self.end(offset, Ending::Cancelled, out);
        }
        if self.progress.is_finished(offset) {
            return false;
        }
        if let Some(root) = task.and_then(|task| task.root.clone()) {
            self.roots.insert(offset, root);
        }
        if let Some(id) = self.slots.find(offset) {
            self.rank(id, item);
            return false;
        }
        if let Some(task) = task
            && (self.gives_way(offset, task, out)
                || task.deliver_at.is_some_and(|at| self.waits_for(at, offset, is_recalled)))
        {
            return false;
        }
        !self.stays_parked(offset, out)
    }

    /// Gives the fair dispatcher the key and priority of a message that it tracked before reading
    /// it, such as one restored from a lease.
    fn rank(&mut self, id: SlotId, item: &Item) {
        if let Gate::Fair(gate) = &mut self.gate {
            gate.leave(&mut self.slots, id);
            self.slots.get_mut(id).key = gate.key_id(&item.key);
            gate.enter(&mut self.slots, id, item.task.as_deref());
        }
    }

    /// Releases the body of a fetched message, unless a slot already uses a cached body for that
    /// offset.
    pub(super) fn refuse(&self, offset: Offset, out: &mut Vec<Effect>) {
        let id = self.slots.find(offset);
        if id.is_none_or(|id| !self.slots.get(id).has_body) {
            out.push(Effect::Release { offset });
        }
    }

    /// Marks the unread part of a range of missing offsets as finished. The range gets no journal
    /// record of its own, so it may be reported again after a restart.
    pub(super) fn on_gap(&mut self, first: Offset, end: Offset) {
        let first = first.max(self.reader.next);
        if first >= end {
            return;
        }
        self.tail = self.tail.max(end);
        let is_new = self.gaps.insert(end, first).is_none();
        if is_new && first < self.suspect_end {
            self.suspect_end = self.suspect_end.plus(end.0 - first.0).min(self.tail);
        }
        self.progress.apply(&Step::Finished { first, end });
    }

    /// Marks offsets that are missing from the log as finished, so that the cursor can pass them.
    pub(super) fn skip(&mut self, first: Offset, end: Offset, out: &mut Vec<Effect>) {
        let mut first = self.progress.first_unfinished(first);
        while first < end {
            let gap_end = self.progress.unfinished_end(first, end);
            out.push(Effect::Note(Note::Gap { first, end: gap_end }));
            self.finish_range(first, gap_end, out);
            first = self.progress.first_unfinished(gap_end);
        }
    }
}
