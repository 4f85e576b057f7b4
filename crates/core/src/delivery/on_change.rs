//! Handles seeks, purges and failure policy changes.
//!
//! Invariant: after a seek, no earlier delivery has any effect. After a policy change, every
//! message that is not in flight is in the state that the new policy requires.

use super::bodies::Bodies;
use super::slot::{Slot, SlotId, State};
use super::{Effect, Step, Subscription};
use crate::ids::{Offset, Tick};
use crate::policy::FailurePolicy;

impl Subscription {
    /// Moves the cursor to `to` and discards all delivery state. Cancelled send queue entries
    /// occupy capacity until they are drained.
    pub(super) fn on_seek(&mut self, to: Offset, out: &mut Vec<Effect>) {
        for id in self.slots_that(|_| true) {
            self.forget(id, out);
        }
        self.epoch = self.epoch.wrapping_add(1);
        self.lease_epoch = self.lease_epoch.wrapping_add(1);
        (self.suspect_end, self.horizon) = (Offset(0), self.tail);
        (self.deferred, self.roots, self.key_ends, self.first_tail) = Default::default();
        self.bodies = Bodies::default();
        self.reader.seek(to);
        self.record(Step::Moved { cursor: to }, out);
        for (end, first) in &self.gaps {
            self.progress.apply(&Step::Finished { first: *first, end: *end });
        }
    }

    /// Marks all messages below `to` as finished after a purge. Consumers that are processing one
    /// are neither interrupted nor waited for.
    pub(super) fn on_purged(&mut self, to: Offset, out: &mut Vec<Effect>) {
        for id in self.slots_that(|slot| slot.offset < to) {
            self.forget(id, out);
        }
        let first = self.progress.cursor();
        if first < to {
            self.finish_range(first, to, out);
        }
    }

    pub(super) fn on_policy_changed(
        &mut self,
        now: Tick,
        policy: FailurePolicy,
        out: &mut Vec<Effect>,
    ) {
        self.config.policy = policy;
        for id in self.slots_that(|slot| slot.attempts > 0) {
            self.judge_again(now, id, out);
        }
    }

    /// Applies the current failure policy to a failed message, unless it is in flight or being
    /// copied to the dead-letter topic.
    pub(super) fn judge_again(&mut self, now: Tick, id: SlotId, out: &mut Vec<Effect>) {
        let slot = self.slots.get(id);
        let is_exhausted = self.config.policy.is_exhausted(slot.attempts);
        let is_condemned = match slot.state() {
            State::Ready | State::Delayed { .. } => false,
            State::Blocked { .. } => true,
            State::DeadLettering { retry: Some(_) } => true,
            // The new policy is applied when the delivery or the dead-letter copy completes.
            State::Queued { .. }
            | State::InFlight { .. }
            | State::DeadLettering { retry: None } => return,
        };
        if is_exhausted {
            self.condemn(now, id, out);
        } else if is_condemned {
            self.set_recorded_block(self.slots.get(id).offset, false, out);
            self.put(id, State::Ready);
        }
    }

    /// Returns the ids of the slots that match `predicate`, in offset order.
    pub(super) fn slots_that(&self, wanted: impl Fn(&Slot) -> bool) -> Vec<SlotId> {
        self.slots.iter().filter(|(_, slot)| wanted(slot)).map(|(id, _)| id).collect()
    }
}
