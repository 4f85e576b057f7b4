//! What people change while messages are under way: the policy, the cursor, and what there is.
//!
//! Law: after a seek nothing of before has any effect; after a policy change every message that
//! is not with a client is where the new policy would have put it.

use super::bodies::Bodies;
use super::slot::{Slot, SlotId, State};
use super::{Effect, Step, Subscription};
use crate::ids::{Offset, Tick};
use crate::policy::FailurePolicy;

impl Subscription {
    /// The cursor was put by hand. What streams have queued keeps its room until it is drained.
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

    /// Messages below `to` were removed. Those who have one may go on with it; nobody waits for that.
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

    /// Puts a failed message where the present policy wants it, if it is not under way.
    pub(super) fn judge_again(&mut self, now: Tick, id: SlotId, out: &mut Vec<Effect>) {
        let slot = self.slots.get(id);
        let is_exhausted = self.config.policy.is_exhausted(slot.attempts);
        let is_condemned = match slot.state() {
            State::Ready | State::Delayed { .. } => false,
            State::Blocked { .. } => true,
            State::DeadLettering { retry: Some(_) } => true,
            // With a client, or a copy is being written: the outcome is judged when it comes.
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

    /// The slots that `wanted` picks, in offset order.
    pub(super) fn slots_that(&self, wanted: impl Fn(&Slot) -> bool) -> Vec<SlotId> {
        self.slots.iter().filter(|(_, slot)| wanted(slot)).map(|(id, _)| id).collect()
    }
}
