//! Accepts the ack of a pulled delivery that has timed out or was nacked, as Amazon SQS does.
//!
//! Attempt numbers repeat after a seek or a release, so the engine remembers which delivery ended
//! last. That is not journaled: for a delivery that ended before a restart, the attempt number
//! alone decides.
//!
//! Invariant: a late ack never finishes a message that is dispatched, parked or being
//! dead-lettered.

use super::event::{AttemptId, EventOutcome};
use super::history::Ending;
use super::slot::{PULLED, SlotId, SlotState};
use super::{DeliveryEngine, EngineEffect};
use crate::ids::{Offset, Tick};

impl DeliveryEngine {
    /// Call this before a delivery ends without an ack.
    pub(super) fn remember_ended_pull(&mut self, id: SlotId, counts_as_attempt: bool) {
        let slot = self.slots.get(id);
        let is_pulled = matches!(slot.state(), SlotState::InFlight { stream: PULLED, .. });
        if is_pulled || self.ended_pulls.contains_key(&slot.offset) {
            let attempt = self.holder(id).filter(|_| is_pulled && counts_as_attempt);
            self.ended_pulls.insert(slot.offset, attempt);
        }
    }

    pub(super) fn on_acked_latest(
        &mut self,
        now: Tick,
        offset: Offset,
        attempt: AttemptId,
        out: &mut Vec<EngineEffect>,
    ) -> EventOutcome {
        if !self.accepts_late_ack(offset, attempt) {
            return self.on_acked(now, offset, Some(attempt), false, out);
        }
        self.report_ending(offset, Ending::Succeeded { attempt: attempt.number }, out);
        match self.slots.find(offset) {
            Some(id) => self.finish(id, out),
            None => self.finish_range(offset, offset.next(), out),
        }
        EventOutcome::Applied
    }

    fn accepts_late_ack(&self, offset: Offset, attempt: AttemptId) -> bool {
        let is_waiting = |id: SlotId| {
            let state = self.slots.get(id).state();
            !state.is_out() && !matches!(state, SlotState::DeadLettering { .. })
        };
        self.progress.attempts(offset).is_some_and(|attempts| attempts.count == attempt.number)
            && self.slots.find(offset).is_none_or(is_waiting)
            && self.parked(offset).is_none()
            && match self.ended_pulls.get(&offset) {
                Some(ended) => *ended == Some(attempt),
                None => offset < self.first_tail,
            }
    }
}
