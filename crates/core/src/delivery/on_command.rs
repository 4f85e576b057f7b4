//! Handles an operator's commands that end one message, whatever the failure policy says.
//!
//! Invariant: a command changes neither the policy nor the state of any other message.

use super::event::EventOutcome;
use super::slot::{DISCONNECTED, SlotState};
use super::{DeliveryEngine, EngineEffect};
use crate::ids::{Offset, Tick};
use crate::intent::PoisonPolicy;
use crate::task::DiscardReason;

impl DeliveryEngine {
    pub(super) fn on_skipped(
        &mut self,
        offset: Offset,
        out: &mut Vec<EngineEffect>,
    ) -> EventOutcome {
        if offset >= self.tail || self.progress.is_finished(offset) {
            return EventOutcome::Stale;
        }
        if self.config.keeps_order() && self.may_be_running(offset) {
            // The next message would start, and could take effect before this one.
            return EventOutcome::Stale;
        }
        self.finish_unacked(offset, DiscardReason::Skipped.into(), out);
        EventOutcome::Applied
    }

    /// Returns whether a consumer that has not been lost may have the message.
    fn may_be_running(&self, offset: Offset) -> bool {
        self.slots.find(offset).map(|id| self.slots.get(id).state()).is_some_and(|state| {
            state.is_out() && !matches!(state, SlotState::InFlight { stream: DISCONNECTED, .. })
        })
    }

    /// Starts to dead-letter a blocked message. The request is not journaled: if the engine stops
    /// before the copy is stored, the message blocks again.
    pub(super) fn on_dead_letter_requested(
        &mut self,
        now: Tick,
        offset: Offset,
        out: &mut Vec<EngineEffect>,
    ) -> EventOutcome {
        if self.deferred.requested_dead_letters.contains_key(&offset) {
            return EventOutcome::Unchanged;
        }
        let attempts = self.progress.attempts(offset).map_or(0, |failed| failed.count);
        if !self.is_stuck(offset) || !self.is_exhausted(offset, attempts) {
            return EventOutcome::Stale;
        }
        self.deferred.requested_dead_letters.insert(offset, ());
        if let Some(id) = self.slots.find(offset) {
            self.reapply_policy(now, id, out);
        } else if self.deferred.recalled.insert(offset) {
            // A subscription without consumers has not read the message since it was loaded.
            self.bodies.request(offset);
        }
        EventOutcome::Applied
    }

    /// Returns what becomes of the message at `offset` once it has exhausted its redeliveries.
    pub(super) fn poison_policy_of(&self, offset: Offset) -> PoisonPolicy {
        if self.deferred.requested_dead_letters.contains_key(&offset) {
            PoisonPolicy::DeadLetter
        } else {
            self.config.policy.poison_policy
        }
    }

    /// Withdraws the request to dead-letter a message that is to be delivered again.
    pub(super) fn forget_dead_letter_request(&mut self, offset: Offset) {
        if let Some(deferred) = self.deferred.allocated_mut() {
            deferred.requested_dead_letters.remove(&offset);
        }
    }
}
