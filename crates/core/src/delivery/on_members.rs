//! Moves the keys of a `KeyShared` subscription when consumers join or change their filters, and
//! decides what becomes of a message that matches none of them.
//!
//! Such a message waits. The exception is a subscription that has had only upstream clients as
//! consumers. They expect it to be skipped, and have no other way to filter.

use super::dispatcher::Dispatcher;
use super::{DeliveryEngine, DeliveryNotice, EngineEffect};
use crate::ids::{ConsumerId, Offset, Tick};
use crate::task::DiscardReason;

impl DeliveryEngine {
    pub(super) fn on_attached(&mut self, now: Tick, consumer: ConsumerId, filters: Vec<String>) {
        let has_changed = self.members.attach(now, consumer, filters);
        let Dispatcher::PerKey(dispatcher) = &mut self.dispatcher else { return };
        if !has_changed {
            return;
        }
        if let Some(number) = self.streams.number(consumer) {
            dispatcher.release_keys(&self.slots, number);
            self.claim_keys(consumer);
        }
        self.recheck_unmatched();
    }

    /// Adds a consumer whose stream has opened to those that can receive messages.
    pub(super) fn join(&mut self, consumer: ConsumerId, is_upstream: bool) {
        let has_skipped = self.skips_unmatched();
        self.members.open(consumer);
        self.members.set_upstream(consumer, is_upstream);
        self.claim_keys(consumer);
        if !has_skipped {
            self.recheck_unmatched();
        }
    }

    fn claim_keys(&mut self, consumer: ConsumerId) {
        let Dispatcher::PerKey(dispatcher) = &mut self.dispatcher else { return };
        dispatcher.reassign_keys(&self.slots, || self.members.keys_of(consumer));
        self.offer_unmatched(consumer);
    }

    fn recheck_unmatched(&mut self) {
        if self.skips_unmatched()
            && let Dispatcher::PerKey(dispatcher) = &mut self.dispatcher
        {
            dispatcher.reassign_unowned(&self.slots);
        }
    }

    /// Returns whether a message that matches no attached consumer is skipped. Any consumer can set
    /// key filters, and must not be able to make a ledger skip an entry.
    pub(super) fn skips_unmatched(&self) -> bool {
        self.members.has_only_upstream() && !self.config.is_ordered && !self.config.is_audit_log
    }

    /// Finishes a message that matches no consumer.
    pub(super) fn skip_unmatched(&mut self, offset: Offset, out: &mut Vec<EngineEffect>) {
        out.push(EngineEffect::Note(DeliveryNotice::Unmatched(offset)));
        self.record_discarded(offset, offset.next(), DiscardReason::Unmatched, out);
        if let Some(id) = self.slots.find(offset) {
            self.untrack(id, out);
        }
        self.finish_range(offset, offset.next(), out);
    }
}
