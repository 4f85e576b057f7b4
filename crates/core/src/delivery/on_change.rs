//! Handles seeks, purges and failure policy changes.
//!
//! Invariant: after a seek, no earlier delivery has any effect. After a policy change, every
//! message that is not in flight is in the state that the new policy requires.

use super::slot::{Slot, SlotId, SlotState};
use super::{DeliveryEngine, EngineEffect};
use crate::ids::{Offset, Tick};
use crate::intent::PoisonPolicy;
use crate::policy::FailurePolicy;
use crate::task::DiscardReason;

impl DeliveryEngine {
    /// Handles a seek: moves the cursor to `to` and discards all delivery state. Messages still in
    /// send queues are cancelled, but count against the queues' capacity until the broker skips
    /// them.
    pub(super) fn on_seek(&mut self, to: Offset, out: &mut Vec<EngineEffect>) {
        let had_deliveries = self.slots.counts().has_deliveries();
        for id in self.find_slots(|_| true) {
            self.untrack(id, out);
        }
        if had_deliveries {
            out.push(EngineEffect::RecallBuffers);
        }
        self.epoch = self.epoch.wrapping_add(1);
        self.restart_order();
        self.lease_epochs.advance_for_seek();
        self.maybe_delivered_end = Offset(0);
        self.catch_up_end = self.tail;
        (self.deferred, self.lineages, self.dedup_expiries, self.first_tail) = Default::default();
        self.late_receipts.forget_deliveries();
        self.expiries = self.expiries.as_ref().map(|_| Box::default());
        self.bodies.reset();
        self.reader.seek(to);
        self.record_seek(to, out);
        for step in self.finished.gap_steps() {
            self.progress.apply(&step);
        }
    }

    pub(super) fn on_purged(&mut self, to: Offset, out: &mut Vec<EngineEffect>) {
        self.update_scope(out, |scope| scope.purged_to = scope.purged_to.max(to));
        self.discard_below(to, DiscardReason::Purged, out);
    }

    /// Marks all messages below `to` as settled. Consumers that are processing one are neither
    /// interrupted nor waited for.
    pub(super) fn discard_below(
        &mut self,
        to: Offset,
        reason: DiscardReason,
        out: &mut Vec<EngineEffect>,
    ) {
        let had_deliveries = self.slots.counts().has_deliveries();
        let purged = self.slots.iter().take_while(|(_, slot)| slot.offset < to);
        for id in purged.map(|(id, _)| id).collect::<Vec<_>>() {
            self.untrack(id, out);
        }
        // A recall of deliveries that remain valid would change their order.
        if had_deliveries && !self.slots.counts().has_deliveries() {
            out.push(EngineEffect::RecallBuffers);
        }
        let first = self.progress.cursor();
        if first < to {
            self.record_discarded(first, to, reason, out);
            self.finish_range(first, to, out);
        }
    }

    pub(super) fn on_policy_changed(
        &mut self,
        now: Tick,
        policy: FailurePolicy,
        out: &mut Vec<EngineEffect>,
    ) {
        self.config.policy = policy;
        let mut follows_reload = false;
        for id in self.find_slots(|slot| slot.attempts > 0) {
            if self.becomes_dead_letter(id) {
                // Messages must be dead-lettered in order, because they are replayed in that order.
                // Once one has to be reloaded from the log, reload the later ones too, so that they
                // do not overtake it.
                if !self.slots.get(id).has_body {
                    follows_reload = true;
                } else if follows_reload {
                    self.evict(id, out);
                }
            }
            self.reapply_policy(now, id, out);
        }
    }

    /// Applies a new failure policy to the messages that were in flight when it changed, and that
    /// their consumers have since released. A restart would do the same.
    pub(super) fn apply_policy_to_released(&mut self, now: Tick, out: &mut Vec<EngineEffect>) {
        for id in self.find_slots(|slot| slot.attempts > 0 && slot.state() == SlotState::Ready) {
            self.reapply_policy(now, id, out);
        }
    }

    /// Returns whether the current policy dead-letters a message that waits or is blocked.
    fn becomes_dead_letter(&self, id: SlotId) -> bool {
        let slot = self.slots.get(id);
        let is_idle = matches!(
            slot.state(),
            SlotState::Ready | SlotState::Delayed { .. } | SlotState::Blocked { .. }
        );
        is_idle
            && self.config.policy.poison_policy == PoisonPolicy::DeadLetter
            && self.is_exhausted(slot.offset, slot.attempts)
    }

    /// Applies the current failure policy to a failed message, unless it is in flight or being
    /// copied to the dead-letter topic.
    pub(super) fn reapply_policy(&mut self, now: Tick, id: SlotId, out: &mut Vec<EngineEffect>) {
        let slot = self.slots.get(id);
        let is_exhausted = self.is_exhausted(slot.offset, slot.attempts);
        let is_poisoned = match slot.state() {
            SlotState::Ready | SlotState::Delayed { .. } => false,
            SlotState::Blocked { .. } => true,
            SlotState::DeadLettering { retry: Some(_) } => true,
            // The new policy is applied when the delivery or the dead-letter copy completes.
            SlotState::Queued { .. }
            | SlotState::InFlight { .. }
            | SlotState::DeadLettering { retry: None } => return,
        };
        if is_exhausted {
            self.apply_poison_policy(now, id, out);
        } else if is_poisoned {
            let offset = self.slots.get(id).offset;
            self.forget_dead_letter_request(offset);
            self.set_recorded_block(offset, false, out);
            self.transition(id, SlotState::Ready);
        }
    }

    /// Returns the ids of the in-memory messages that match `predicate`, in offset order.
    pub(super) fn find_slots(&self, predicate: impl Fn(&Slot) -> bool) -> Vec<SlotId> {
        self.slots.iter().filter(|(_, slot)| predicate(slot)).map(|(id, _)| id).collect()
    }
}
