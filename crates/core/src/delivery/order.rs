//! Keeps later messages from overtaking an earlier one, where the subscription promises that.
//!
//! An *ordered* subscription delivers only the message at its cursor, whatever its type. A blocked
//! subscription takes back what waits in send queues and in the consumers' buffers. Any other
//! overtaking of a failed message is allowed, but is reported once under the `block` policy.
//!
//! Invariant: an ordered subscription dispatches a message only if all earlier ones are finished
//! and no other is in flight.

use super::dispatcher::Dispatcher;
use super::records::Isolation;
use super::slot::{Slot, SlotId, SlotState};
use super::{DeliveryEngine, EngineEffect};
use crate::ids::{Offset, Tick};
use crate::intent::PoisonPolicy;
use crate::lazy_box::SharedDefault;
use crate::policy::SubscriptionType;

/// A message that was acknowledged while an earlier one had failed and was still being retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Overtaking {
    pub failed: Offset,
    pub by: Offset,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Order {
    /// The deferred message at the cursor that has been read again, to see whether it is due.
    checked: Option<Offset>,
    /// Whether a block has yet to take back the deliveries that no application has.
    needs_recall: bool,
    /// Whether the send queues must be emptied, for that or to restore the order.
    needs_withdrawal: bool,
    has_been_overtaken: bool,
    unreported: Option<Overtaking>,
}

impl SharedDefault for Order {
    fn shared_default() -> &'static Order {
        const {
            &Order {
                checked: None,
                needs_recall: false,
                needs_withdrawal: false,
                has_been_overtaken: false,
                unreported: None,
            }
        }
    }
}

impl DeliveryEngine {
    /// Returns the first overtaking of a failed message under the `block` policy, once.
    pub fn take_overtaking(&mut self) -> Option<Overtaking> {
        self.order.allocated_mut()?.unreported.take()
    }

    /// Checks whether the ack of `offset` overtakes a failed message.
    #[inline]
    pub(super) fn check_overtaking(&mut self, offset: Offset) {
        if offset == self.progress.cursor()
            || self.config.policy.poison_policy != PoisonPolicy::Block
            || self.config.kind == SubscriptionType::KeyShared
            || self.order.has_been_overtaken
        {
            return;
        }
        let Some((failed, _)) = self.progress.failures().next() else { return };
        let Some(slot) = self.slots.find(failed).map(|id| self.slots.get(id)) else { return };
        let is_retried = match slot.state() {
            SlotState::Ready | SlotState::Queued { .. } => slot.attempts > 0,
            SlotState::InFlight { .. } => slot.attempts > 1,
            SlotState::Delayed { .. } => true,
            SlotState::Blocked { .. } | SlotState::DeadLettering { .. } => false,
        };
        if failed < offset && is_retried && !self.config.is_ordered {
            self.order.has_been_overtaken = true;
            self.order.unreported = Some(Overtaking { failed, by: offset });
        }
    }

    /// Arranges for the deliveries behind a newly blocked message to be taken back. A key has only
    /// one delivery at a time, so `KeyShared` has none.
    pub(super) fn recall_behind_block(&mut self) {
        if self.config.kind != SubscriptionType::KeyShared && self.slots.counts().has_deliveries() {
            self.order.needs_recall = true;
            self.order.needs_withdrawal = true;
        }
    }

    /// Keeps the send queue from overtaking a message that has come back from a consumer's buffer,
    /// in the types that deliver in offset order.
    pub(super) fn restore_order_after_release(&mut self) {
        if matches!(self.config.kind, SubscriptionType::Exclusive | SubscriptionType::Failover) {
            self.order.needs_withdrawal = true;
        }
    }

    pub(super) fn order_needs_withdrawal(&self) -> bool {
        self.order.needs_withdrawal
    }

    /// Completes a block's recall. The send queues must have been emptied.
    pub(super) fn recall_buffers(&mut self, out: &mut Vec<EngineEffect>) {
        self.revoke_waiting_suspects(out);
        let Some(order) = self.order.allocated_mut() else { return };
        order.needs_withdrawal = false;
        if std::mem::take(&mut order.needs_recall) {
            out.push(EngineEffect::RecallBuffers);
        }
    }

    /// After a block, takes back the leases that wait in a worker for their turn to run alone. A
    /// worker buffers no other tasks, and starts none of these without a confirmation.
    fn revoke_waiting_suspects(&mut self, out: &mut Vec<EngineEffect>) {
        if self.slots.counts().blocked == 0 || self.config.kind == SubscriptionType::KeyShared {
            return;
        }
        let waiting: Vec<Offset> = (self.progress.tasks().suspicions.iter())
            .filter(|(_, suspicion)| suspicion.isolation == Isolation::Unstarted)
            .map(|(offset, _)| *offset)
            .collect();
        for offset in waiting {
            let Some(id) = self.slots.find(offset) else { continue };
            let Some(attempt) = self.holder(id) else { continue };
            out.push(EngineEffect::Revoke { offset, attempt });
            self.release_delivery(id, out);
        }
    }

    /// Returns whether the order allows any message to be dispatched now.
    #[inline]
    pub(super) fn order_allows_dispatch(&self) -> bool {
        !self.config.is_ordered || self.next_in_order().is_some()
    }

    /// Returns whether the order allows the message `id` to be dispatched now.
    #[inline]
    pub(super) fn order_allows(&self, id: SlotId) -> bool {
        !self.config.is_ordered || self.next_in_order() == Some(id)
    }

    fn next_in_order(&self) -> Option<SlotId> {
        let id = self.slots.find(self.progress.cursor())?;
        (!self.slots.counts().has_deliveries() && self.slots.get(id).is_ready()).then_some(id)
    }

    /// Returns whether any message may be dispatched, disregarding the window and whether consumers
    /// have capacity.
    pub(super) fn has_sendable(&self) -> bool {
        let has_owner = |id: SlotId| match &self.dispatcher {
            Dispatcher::PerKey(dispatcher) => dispatcher.is_sendable(self.slots.get(id).key),
            Dispatcher::InOrder(_) | Dispatcher::Fair(_) => true,
        };
        (!self.config.is_ordered || self.next_in_order().is_some_and(has_owner))
            && self.dispatcher.has_sendable(&self.slots)
    }

    /// Returns whether a message may be dispatched and a consumer can take it, disregarding the
    /// window.
    pub(super) fn can_dispatch(&self) -> bool {
        let is_offered = |id: SlotId| {
            let is_first = match &self.dispatcher {
                Dispatcher::PerKey(dispatcher) => dispatcher.first_head() == Some(id),
                Dispatcher::InOrder(_) | Dispatcher::Fair(_) => true,
            };
            is_first && !self.slots.get(id).is_body_requested
        };
        (!self.config.is_ordered || self.next_in_order().is_some_and(is_offered))
            && self.dispatcher.can_dispatch(&self.slots, &self.members, &self.streams)
    }

    /// Reads the deferred message at the cursor again when it may be due. It ignores the read-ahead
    /// limit, which the messages that wait for this one may have used up. Another message whose
    /// wait ends needs no read until the cursor reaches it.
    pub(super) fn recall_in_order(&mut self, now: Tick) {
        let cursor = self.progress.cursor();
        let mut may_be_due = self.order.checked != Some(cursor);
        self.deferred.timer = loop {
            match self.deferred.pop(now, &self.clock, true) {
                Ok(offset) => may_be_due |= offset == cursor,
                Err(timer) => break timer,
            }
        };
        if may_be_due && self.start_recall(cursor) {
            self.order.checked = Some(cursor);
        }
    }

    /// Forgets which deferred message has been checked, before the log is read again.
    pub(super) fn restart_order(&mut self) {
        if let Some(order) = self.order.allocated_mut() {
            order.checked = None;
        }
    }

    /// Switches the order on or off, and rereads the backlog. The switch ends fair scheduling and
    /// SQS order, which pick other messages than the oldest.
    pub(super) fn on_order_changed(&mut self, is_ordered: bool, out: &mut Vec<EngineEffect>) {
        if std::mem::replace(&mut self.config.is_ordered, is_ordered) == is_ordered {
            return;
        }
        for id in self.find_slots(Slot::is_ready) {
            self.untrack_ready(id, out);
        }
        if let Dispatcher::PerKey(dispatcher) = &mut self.dispatcher {
            dispatcher.end_sqs_order();
        } else {
            self.dispatcher = Dispatcher::new(self.config.kind);
            for id in self.find_slots(|_| true) {
                let slot = self.slots.get_mut(id);
                slot.key = 0;
                let is_blocked = matches!(slot.state(), SlotState::Blocked { .. });
                self.dispatcher.set_blocked(slot.offset, is_blocked);
            }
        }
        if let Some(deferred) = self.deferred.allocated_mut() {
            deferred.forget_waits();
        }
        self.restart_order();
        self.reader.seek(self.progress.cursor());
    }
}
