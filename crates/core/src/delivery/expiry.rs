//! Discards the tasks that have not started by their expiry time.
//!
//! A task has *started* once a consumer may have run it. A reporting consumer asks before it takes
//! such a task from its buffer. Usually a lease or a failure shows the start. Where nothing else
//! would, such as after a worker has given it back, it is journaled as [`TaskStep::Started`]. The
//! times themselves are read from the messages, also after a restart.
//! A jump of the broker's time [postpones](FollowedJumps::expiry_time) them. A task that only a
//! downtime in doubt has expired is *held*: deferred until it [may be
//! discarded](FollowedJumps::discard_time), or until the clock is corrected.
//!
//! Invariant: a task that has not started is not dispatched at or after its expiry time, and one
//! that has started is never discarded for it.

use super::blame::Buffer;
use super::deferred::CLOCK_CHECK_MS;
use super::event::{AttemptId, EventOutcome};
use super::records::{EndReason, TaskStep};
use super::slot::SlotState;
use super::{DeliveryEngine, EngineEffect};
use crate::clock::{Deadline, FollowedJumps};
use crate::ids::{Offset, Tick, WallMs};
use crate::task::DiscardReason;
use std::collections::{BTreeMap, BTreeSet};

const NOT_STARTED: EndReason = EndReason::Discarded(DiscardReason::NotStartedInTime);
/// Maximum number of expired tasks that one engine step handles, which bounds the size of its
/// journal record.
const EXPIRIES_PER_STEP: usize = 1_024;

#[derive(Debug, Clone, Copy)]
struct ExpiryTime {
    deadline: Deadline,
    /// The deadline in the broker's current time, or the end of the hold.
    at: WallMs,
    is_held: bool,
}

/// The expiry times of the unfinished tasks that have been read from the log.
#[derive(Debug, Clone, Default)]
pub(super) struct Expiries {
    times: BTreeMap<Offset, ExpiryTime>,
    /// The expiry times that have not been handled yet, earliest first.
    pending: BTreeSet<(WallMs, Offset)>,
    pub timer: Option<Tick>,
    /// Whether more tasks have expired than the last engine step could discard.
    is_behind: bool,
    /// Whether a task has expired that may still be in a send queue.
    pub needs_withdrawal: bool,
}

impl Expiries {
    /// Forgets the tasks in `first..end`.
    pub fn finish(&mut self, first: Offset, end: Offset) {
        while let Some((&offset, &ExpiryTime { at, .. })) = self.times.range(first..end).next() {
            self.times.remove(&offset);
            self.pending.remove(&(at, offset));
        }
    }

    fn set(&mut self, offset: Offset, time: ExpiryTime) {
        if let Some(earlier) = self.times.insert(offset, time) {
            self.pending.remove(&(earlier.at, offset));
        }
        self.pending.insert((time.at, offset));
    }

    /// Schedules a task's expiry check again, after its delivery has been taken back.
    pub fn rearm(&mut self, offset: Offset) {
        self.pending.extend(self.times.get(&offset).map(|time| (time.at, offset)));
    }

    /// Converts the expiry times again, after a jump of the broker's time. Passes each task that
    /// was held to `release`.
    pub fn convert(&mut self, now: Tick, jumps: &FollowedJumps, mut release: impl FnMut(Offset)) {
        for (offset, time) in &mut self.times {
            time.at = jumps.expiry_time(time.deadline);
            if std::mem::take(&mut time.is_held) {
                release(*offset);
            }
        }
        for (_, offset) in std::mem::take(&mut self.pending) {
            self.rearm(offset);
        }
        self.timer = self.timer.map(|_| now);
    }

    fn pop_due(&mut self, wall: WallMs) -> Option<Offset> {
        self.pending.first().filter(|(at, _)| *at <= wall)?;
        self.pending.pop_first().map(|(_, offset)| offset)
    }
}

impl DeliveryEngine {
    /// Notes the expiry time of a task that was just read, and discards or holds the task if that
    /// has passed. Returns whether it did.
    pub(super) fn discard_if_expired(
        &mut self,
        offset: Offset,
        deadline: Deadline,
        out: &mut Vec<EngineEffect>,
    ) -> bool {
        let at = self.jumps().expiry_time(deadline);
        let wall = self.clock.wall();
        let is_expired =
            at <= wall && self.slots.find(offset).is_none() && self.is_unstarted(offset);
        let mut expiries = self.expiries.take().unwrap_or_default();
        // A task that is read again after a jump can get another time.
        expiries.set(offset, ExpiryTime { deadline, at, is_held: false });
        if is_expired {
            self.discard_or_hold(&mut expiries, offset, wall, out);
        }
        self.expiries = Some(expiries);
        is_expired
    }

    /// Ends a task that has expired without starting, unless only a downtime in doubt expired it.
    fn discard_or_hold(
        &mut self,
        expiries: &mut Expiries,
        offset: Offset,
        wall: WallMs,
        out: &mut Vec<EngineEffect>,
    ) {
        let Some(&ExpiryTime { deadline, .. }) = expiries.times.get(&offset) else { return };
        let at = self.jumps().discard_time(deadline);
        if at <= wall {
            expiries.finish(offset, offset.next());
            return self.finish_unacked(offset, NOT_STARTED, out);
        }
        expiries.set(offset, ExpiryTime { deadline, at, is_held: true });
        if let Some(id) = self.slots.find(offset) {
            self.untrack(id, out);
        }
        self.deferred.defer_until(at, offset);
    }

    /// Discards the tasks that have expired without starting, and sets the timer for the next
    /// expiry. Call it before dispatching.
    pub(super) fn discard_expired(&mut self, now: Tick, out: &mut Vec<EngineEffect>) {
        let Some(mut expiries) = self.expiries.take() else { return };
        let wall = self.clock.wall_at(now);
        for _ in 0..EXPIRIES_PER_STEP {
            let Some(offset) = expiries.pop_due(wall) else { break };
            let state = self.slots.find(offset).map(|id| self.slots.get(id).state());
            if self.is_unstarted(offset) || self.waits_in_buffer(offset) {
                self.discard_or_hold(&mut expiries, offset, wall, out);
            } else if matches!(state, Some(SlotState::Queued { .. })) && !self.has_run(offset) {
                // The expired task is in a send queue, and only the broker knows whether the
                // connection has already sent it.
                expiries.needs_withdrawal = true;
            }
        }
        let next_ms = expiries.pending.first().map(|(at, _)| at.0.saturating_sub(wall.0));
        expiries.is_behind = next_ms == Some(0);
        expiries.timer = next_ms.map(|ms| now.after_ms(ms.min(CLOCK_CHECK_MS)));
        self.expiries = Some(expiries);
    }

    /// Returns whether expired tasks remain to be discarded. Dispatch must wait meanwhile, or it
    /// could deliver one of them.
    pub(super) fn is_discarding(&self) -> bool {
        self.expiries.as_ref().is_some_and(|expiries| expiries.is_behind)
    }

    /// Returns whether the broker must empty the send queues and report
    /// [`Withdrawn`](super::EngineEvent::Withdrawn), because a task has expired in one of them, or
    /// they hold messages that must wait for an earlier one.
    pub fn needs_withdrawal(&self) -> bool {
        self.order_needs_withdrawal()
            || self.expiries.as_ref().is_some_and(|expiries| expiries.needs_withdrawal)
    }

    /// Returns the current time if the task has neither started nor been read from the log. The
    /// caller can compare it with the expiry time in the message, which the engine does not know
    /// yet.
    pub(super) fn unread_at(&self, offset: Offset) -> Option<WallMs> {
        let is_unread = (self.reader.next() <= offset || self.may_be_left(offset))
            && !self.progress.is_finished(offset);
        (is_unread && self.is_unstarted(offset)).then_some(self.clock.wall())
    }

    /// Returns whether an unfinished task has never started, and is not on its way to a consumer.
    pub(super) fn is_unstarted(&self, offset: Offset) -> bool {
        !self.has_run(offset)
            && self.slots.find(offset).is_none_or(|id| !self.slots.get(id).state().is_out())
    }

    /// Returns whether a task that has never started is in a reporting consumer's buffer.
    fn waits_in_buffer(&self, offset: Offset) -> bool {
        !self.has_run(offset)
            && self.slots.find(offset).is_some_and(|id| self.buffer_of(id) == Buffer::Reporting)
    }

    /// Returns whether a task has an expiry time that still applies.
    #[inline]
    pub(super) fn may_expire_unstarted(&self, offset: Offset) -> bool {
        self.expiries.as_ref().is_some_and(|expiries| expiries.times.contains_key(&offset))
            && !self.has_run(offset)
    }

    /// Discards a task whose first start is reported after its expiry. Returns whether it did.
    pub(super) fn discard_late_start(
        &mut self,
        now: Tick,
        offset: Offset,
        out: &mut Vec<EngineEffect>,
    ) -> bool {
        let wall = self.clock.wall_at(now);
        let time = self.expiries.as_ref().and_then(|expiries| expiries.times.get(&offset));
        let is_late = time.is_some_and(|time| time.at <= wall) && self.waits_in_buffer(offset);
        if is_late && let Some(mut expiries) = self.expiries.take() {
            self.discard_or_hold(&mut expiries, offset, wall, out);
            self.expiries = Some(expiries);
        }
        is_late
    }

    fn has_run(&self, offset: Offset) -> bool {
        self.progress.attempts(offset).is_some()
            || self.progress.tasks().started.contains_key(&offset)
    }

    /// Journals that a task has started, if it may have an expiry time.
    pub(super) fn record_started(&mut self, offset: Offset, out: &mut Vec<EngineEffect>) {
        let Some(expiries) = &self.expiries else { return };
        // Assume that a task can expire if its message has not been read yet. After a restart, even
        // a leased or failed task can be unread.
        let may_expire = expiries.times.contains_key(&offset) || self.reader.next() <= offset;
        if may_expire && !self.progress.tasks().started.contains_key(&offset) {
            self.record(TaskStep::Started(offset).into(), out);
        }
    }

    pub(super) fn on_returned(
        &mut self,
        offset: Offset,
        attempt: AttemptId,
        out: &mut Vec<EngineEffect>,
    ) -> EventOutcome {
        let id = self.slots.find(offset).filter(|id| self.is_current(*id, attempt));
        let Some(id) = id else { return EventOutcome::Stale };
        self.cancel_queued(id, out);
        self.requeue_uncounted(id, out);
        EventOutcome::Applied
    }
}
