//! Deferred messages: those that were read from the log but cannot be delivered yet, because they
//! have a future delivery time, are parked (suspended), or wait for an earlier duplicate.
//!
//! A deferred message has no slot and no cached body, so it counts against neither the unacked
//! window nor the look-ahead; a timed entry takes 16 bytes. When its wait ends, the message is
//! *recalled*: read from the log again and evaluated like a new one. Stale entries are therefore
//! harmless. The timers are rebuilt after a restart, from the log or from
//! [known waits](super::known_waits).
//!
//! Invariant: a message is never delivered early. Its delivery time is compared only with
//! wall-clock readings that the broker has reported, never with an extrapolated time.

use super::clock::EngineClock;
use super::dispatcher::Dispatcher;
use super::hold::Rechecks;
use super::records::take_range;
use super::{DeliveryEngine, EngineEffect, Progress};
use crate::ids::{Offset, Tick, WallMs};
use crate::lazy_box::SharedDefault;
use crate::policy::SubscriptionType;
use crate::rate::RateLimit;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};

/// Maximum number of messages waiting for their delivery time. At this limit, the subscription
/// stops reading the log.
pub(super) const DEFERRED_MAX: usize = 4_000_000;
/// Maximum number of deferred messages that have become due and are being reread from the log at
/// once.
const RECALLED_MAX: usize = 256;
/// Maximum interval between wall-clock checks while messages wait for a delivery time, in
/// milliseconds, in case the system clock is adjusted.
pub(super) const CLOCK_CHECK_MS: u64 = 10_000;

#[derive(Debug, Clone)]
pub(super) struct DeferredMessages {
    by_time: BinaryHeap<Reverse<(WallMs, Offset)>>,
    /// Scheduled messages whose delivery time passed while the topic was not loaded. They are
    /// released at a limited rate, to avoid a burst.
    overdue: VecDeque<Offset>,
    overdue_limit: RateLimit,
    pub rechecks: Rechecks,
    /// Maps the offset of a running task to the offset of the task with the same deduplication key
    /// that runs after it.
    pub followers: BTreeMap<Offset, Offset>,
    /// Offsets of deferred messages that have become due and are being reread from the log.
    pub recalled: BTreeSet<Offset>,
    /// The blocked messages that an operator has asked to dead-letter. They may have to be reread.
    pub requested_dead_letters: BTreeMap<Offset, ()>,
    /// When each task became ready for delivery again, for tasks that were not in memory at that
    /// time.
    pub ready_since: BTreeMap<Offset, WallMs>,
    /// When to check again for deferred messages that have become due. `None` if no timer is
    /// needed, for example because no consumer is connected.
    pub timer: Option<Tick>,
    /// The messages below this offset are held while it is in doubt whether they have expired.
    pub doubted_end: Offset,
}

impl Default for DeferredMessages {
    fn default() -> DeferredMessages {
        DeferredMessages::shared_default().clone()
    }
}

impl SharedDefault for DeferredMessages {
    fn shared_default() -> &'static DeferredMessages {
        static EMPTY: DeferredMessages = DeferredMessages {
            by_time: BinaryHeap::new(),
            overdue: VecDeque::new(),
            overdue_limit: RateLimit::new(0),
            rechecks: Rechecks::new(),
            followers: BTreeMap::new(),
            recalled: BTreeSet::new(),
            requested_dead_letters: BTreeMap::new(),
            ready_since: BTreeMap::new(),
            timer: None,
            doubted_end: Offset(0),
        };
        &EMPTY
    }
}

impl DeferredMessages {
    pub fn defer_until(&mut self, at: WallMs, offset: Offset) {
        self.by_time.push(Reverse((at, offset)));
    }

    /// Ends the wait of the deferred message at `offset`, so that it is delivered as soon as
    /// possible.
    pub fn release(&mut self, offset: Offset) {
        self.defer_until(WallMs(0), offset);
    }

    /// Clears all state of the deferred messages except `ready_since` and `doubted_end`, before the
    /// topic's log is read again.
    pub fn forget_waits(&mut self) {
        let ready_since = std::mem::take(&mut self.ready_since);
        let doubted_end = self.doubted_end;
        *self = DeferredMessages { ready_since, doubted_end, ..DeferredMessages::default() };
    }

    /// Makes due the duplicate tasks that were waiting for a task in `first..end` to complete.
    pub fn finish(&mut self, first: Offset, end: Offset) {
        take_range(&mut self.ready_since, first, end, drop);
        take_range(&mut self.requested_dead_letters, first, end, drop);
        take_range(&mut self.followers, first, end, |follower| {
            self.by_time.push(Reverse((WallMs(0), follower)))
        });
    }

    /// Returns the number of messages that wait for their delivery time, including those already
    /// due.
    pub fn len(&self) -> usize {
        self.by_time.len() + self.overdue.len() + self.rechecks.due.len()
    }

    /// Returns the due time and offset of the earliest deferred message.
    pub fn first(&self) -> Option<(WallMs, Offset)> {
        let overdue = self.overdue.front().map(|offset| (WallMs(0), *offset));
        let recheck = self.rechecks.due.first().copied();
        overdue.or(recheck).or(self.by_time.peek().map(|first| first.0))
    }

    /// Returns when the deferred message at `offset` is due, if it has a timer. Takes linear time.
    pub fn due_at(&self, offset: Offset) -> Option<WallMs> {
        self.by_time.iter().filter(|entry| entry.0.1 == offset).map(|entry| entry.0.0).max()
    }

    /// Removes the delivery timers of messages that were cancelled, replaced or purged. It always
    /// cleans the front of the heap, and rebuilds the whole heap once most of its entries are
    /// stale.
    fn drop_finished(&mut self, progress: &Progress, tail: Offset) {
        let by_time = &mut self.by_time;
        while by_time.peek().is_some_and(|Reverse((_, offset))| progress.is_finished(*offset)) {
            by_time.pop();
        }
        // Prune finished messages from the timer heap more eagerly once it reaches `DEFERRED_MAX`,
        // because a full heap stops reads from the topic's log.
        let len = by_time.len();
        let live_min = if len < DEFERRED_MAX { len / 2 } else { len - len / 16 };
        if live_min as u64 > progress.backlog(tail) {
            let mut kept = std::mem::take(by_time).into_vec();
            kept.retain(|Reverse((_, offset))| !progress.is_finished(*offset));
            // Keep only the earliest entry per offset: a message recalled too early is deferred
            // again.
            kept.sort_unstable_by_key(|Reverse((at, offset))| (*offset, *at));
            kept.dedup_by_key(|Reverse((_, offset))| *offset);
            *by_time = kept.into();
        }
    }

    /// Returns whether an overdue message may be delivered now, without overtaking another or
    /// exceeding `per_second`.
    fn admit_overdue(&mut self, now: Tick, per_second: u32) -> bool {
        self.overdue_limit.set(per_second);
        let is_admitted = self.overdue.is_empty() && self.overdue_limit.wait_ms(now) == 0;
        if is_admitted {
            self.overdue_limit.take(1);
        }
        is_admitted
    }

    /// Removes and returns the offset of a deferred message whose delivery time has come. If there
    /// is none, returns `Err` with the time at which to check again, if any.
    pub fn pop(
        &mut self,
        now: Tick,
        clock: &EngineClock,
        takes_overdue: bool,
    ) -> Result<Offset, Option<Tick>> {
        let wall = clock.wall();
        let first = self.by_time.peek().map(|first| first.0);
        if let Some((_, offset)) = first.filter(|(at, _)| *at <= wall) {
            self.by_time.pop();
            return Ok(offset);
        }
        let wait_ms = self.overdue_limit.wait_ms(now);
        if let Some(offset) = self.overdue.pop_front_if(|_| takes_overdue && wait_ms == 0) {
            self.overdue_limit.take(1);
            return Ok(offset);
        }
        let paced = self.overdue.front().filter(|_| takes_overdue).map(|_| now.after_ms(wait_ms));
        let due =
            first.map(|(at, _)| clock.read_at().after_ms((at.0 - wall.0).min(CLOCK_CHECK_MS)));
        Err(paced.into_iter().chain(due).min())
    }
}

impl DeliveryEngine {
    /// Starts rereading from the log the deferred messages that have become due, as many as the
    /// read-ahead limit allows.
    pub(super) fn recall(&mut self, now: Tick) {
        let Some(deferred) = self.deferred.allocated_mut() else { return };
        deferred.timer = None;
        if deferred.len() == 0 && !self.config.is_ordered {
            return;
        }
        deferred.drop_finished(&self.progress, self.tail);
        deferred.overdue_limit.set(self.config.queue.overdue_per_second);
        if self.config.is_ordered {
            return self.recall_in_order(now);
        }
        // The other dispatchers evict the bodies of ready messages, so a full cache does not stop
        // them.
        let is_full =
            matches!(self.dispatcher, Dispatcher::InOrder(_)) && self.bodies.is_full(&self.config);
        while (self.members.any_open() || self.recalls_unattended())
            && !is_full
            && self.lookahead_capacity() > 0
            && (self.new_message_capacity() > 0 || self.next_deferred_has_state())
            && self.deferred.recalled.len() < RECALLED_MAX
        {
            // Without a consumer, make only one second's worth of overdue messages ready. The first
            // consumer to connect gets all ready messages in one burst.
            let burst = self.tracked_len() + self.deferred.recalled.len();
            let takes_overdue =
                self.members.any_open() || burst < self.config.queue.overdue_per_second as usize;
            match self.deferred.pop(now, &self.clock, takes_overdue) {
                Ok(offset) if self.queue_recheck(offset) => {}
                Ok(offset) => _ = self.start_recall(offset),
                Err(timer) => {
                    self.deferred.timer = timer;
                    break;
                }
            }
        }
        self.recall_rechecks(now);
        if self.deferred.len() == 0 {
            // Release the memory left over from a burst.
            (self.deferred.by_time, self.deferred.overdue) = Default::default();
        }
    }

    /// Returns whether the next deferred message to be read again already has journaled state, as a
    /// parked task does.
    fn next_deferred_has_state(&self) -> bool {
        self.deferred.by_time.peek().is_some_and(|Reverse((at, offset))| {
            (*at <= self.clock.wall() || self.deferred.overdue.is_empty())
                && self.has_state(*offset)
        })
    }

    /// Requests a deferred message from the topic's log again. Returns false if it is not deferred,
    /// or is already being read.
    pub(super) fn start_recall(&mut self, offset: Offset) -> bool {
        let starts = self.is_deferred(offset) && self.deferred.recalled.insert(offset);
        if starts {
            self.bodies.request(offset);
        }
        starts
    }

    fn is_deferred(&self, offset: Offset) -> bool {
        offset < self.reader.next()
            && !self.progress.is_finished(offset)
            && self.slots.find(offset).is_none()
    }

    /// Returns whether a message with the delivery time `at` was due before the engine started.
    fn is_overdue(&self, at: WallMs, offset: Offset) -> bool {
        offset < self.first_tail
            && at < self.clock.wall_at(self.clock.started_at().unwrap_or_default())
    }

    /// Lets an overdue message keep its place in an ordered subscription, if the rate limit for
    /// such messages allows it now. Returns whether it does.
    pub(super) fn admit_overdue_in_order(&mut self, now: Tick, at: WallMs, offset: Offset) -> bool {
        if self.config.is_ordered {
            return true;
        }
        if self.config.kind == SubscriptionType::Shared || !self.is_overdue(at, offset) {
            return false;
        }
        self.deferred.admit_overdue(now, self.config.queue.overdue_per_second)
    }

    /// Postpones a message that was just read if its delivery time `at` is in the future. A message
    /// whose time passed before the engine started is postponed too, for rate-limited release.
    /// Returns whether the message was postponed.
    pub(super) fn defer_if_not_due(
        &mut self,
        at: WallMs,
        offset: Offset,
        is_recalled: bool,
    ) -> bool {
        let is_overdue = !is_recalled && self.is_overdue(at, offset);
        match (self.clock.wall() < at, is_overdue) {
            (true, _) => self.deferred.defer_until(at, offset),
            (false, true) => self.deferred.overdue.push_back(offset),
            (false, false) => return false,
        }
        true
    }

    /// Returns whether a task that was just read from the log is still parked (suspended). If its
    /// park timeout has expired, resumes it with its default resume value.
    pub(super) fn stays_parked(&mut self, offset: Offset, out: &mut Vec<EngineEffect>) -> bool {
        let Some(parked) = self.progress.tasks().parked(offset) else { return false };
        let Some(until) = parked.until else { return true };
        let stays = self.defer_if_not_due(until, offset, true);
        if !stays {
            self.note_ready(offset, until);
            self.update_saved_state(offset, out, |saved| saved.parked = None);
        }
        stays
    }
}
