//! Accepts an ack or an extension for a pulled delivery that has timed out or was nacked, as Amazon
//! SQS does.
//!
//! Attempt numbers repeat after a seek or a release, so the engine remembers which delivery ended
//! last. That is not journaled: for a delivery that ended before a restart, the attempt number
//! alone decides.
//!
//! Invariant: a late ack or extension never affects a message that is parked or being
//! dead-lettered. Only an ack that accepts [any delivery](super::AcceptedDelivery::Any), and an
//! extension in a standard SQS queue, affect one that has been dispatched again.

use super::dispatcher::Dispatcher;
use super::event::{AttemptId, EventOutcome};
use super::history::Ending;
use super::on_extend::saturating_ms;
use super::settlement::TaskHeartbeat;
use super::slot::{PULLED, SlotId, SlotState};
use super::{DeliveryEngine, EngineEffect};
use crate::chunk_map::ChunkMap;
use crate::ids::{ConsumerId, Offset, Tick};
use crate::lazy_box::LazyBox;
use crate::policy::SubscriptionType;
use std::sync::Arc;

/// The state that decides whether to accept an ack or an extension for a pulled delivery that has
/// already ended.
#[derive(Debug, Clone, Default)]
pub(super) struct LateReceipts {
    /// The highest limit on concurrent leases that any pull request has asked for. It also applies
    /// when a late extension revives a lease.
    leases_max: u32,
    /// Whether the receipt of a message's earlier delivery may extend its latest lease. The latest
    /// SQS receive [sets this](super::PullDemand::allows_overlap).
    pub allows_overlap: bool,
    /// For each pending message whose pulled delivery has ended, the delivery that may still ack
    /// it.
    ended_pulls: LazyBox<ChunkMap<Offset, Option<AttemptId>>>,
}

impl LateReceipts {
    pub fn allow_leases(&mut self, leases_max: u32) {
        self.leases_max = self.leases_max.max(leases_max);
    }

    pub fn finish(&mut self, first: Offset, end: Offset) {
        if let Some(ended_pulls) = self.ended_pulls.allocated_mut() {
            ended_pulls.remove_range(first, end, drop);
        }
    }

    #[cfg(test)]
    pub fn ended_pulls(&self) -> &LazyBox<ChunkMap<Offset, Option<AttemptId>>> {
        &self.ended_pulls
    }

    pub fn forget_deliveries(&mut self) {
        self.ended_pulls = LazyBox::default();
    }
}

impl DeliveryEngine {
    /// Call this before a delivery ends without an ack.
    pub(super) fn remember_ended_pull(&mut self, id: SlotId, counts_as_attempt: bool) {
        let slot = self.slots.get(id);
        let is_pulled = matches!(slot.state(), SlotState::InFlight { stream: PULLED, .. });
        if is_pulled || self.late_receipts.ended_pulls.contains_key(&slot.offset) {
            let attempt = self.holder(id).filter(|_| is_pulled && counts_as_attempt);
            self.late_receipts.ended_pulls.insert(slot.offset, attempt);
        }
    }

    pub(super) fn on_acked_latest(
        &mut self,
        now: Tick,
        offset: Offset,
        attempt: AttemptId,
        out: &mut Vec<EngineEffect>,
    ) -> EventOutcome {
        if !self.is_latest_ended(offset, attempt) {
            return self.on_acked(now, offset, Some(attempt), false, out);
        }
        self.finish_late(offset, attempt, out)
    }

    pub(super) fn on_acked_any(
        &mut self,
        now: Tick,
        offset: Offset,
        attempt: AttemptId,
        out: &mut Vec<EngineEffect>,
    ) -> EventOutcome {
        let holder = self.slots.find(offset).and_then(|id| self.holder(id));
        if holder == Some(attempt) || !self.was_pulled(offset, attempt) {
            return self.on_acked(now, offset, Some(attempt), false, out);
        }
        out.extend(holder.map(|attempt| EngineEffect::Revoke { offset, attempt }));
        self.finish_late(offset, attempt, out)
    }

    pub(super) fn on_extended_latest(
        &mut self,
        now: Tick,
        offset: Offset,
        attempt: AttemptId,
        by_ms: u64,
        out: &mut Vec<EngineEffect>,
    ) -> EventOutcome {
        let attempt = self.superseding_pull(offset, attempt).unwrap_or(attempt);
        // Expire an overdue lease first, because its `Deadline` event may not have arrived yet.
        let has_expired = |id: SlotId| {
            let until = self.slots.get(id).state().timer();
            self.is_current(id, attempt) && until.is_some_and(|until| until <= now)
        };
        if self.slots.find(offset).is_some_and(has_expired) {
            self.on_due(now, offset, out);
        }
        let Some(id) = self.slot_to_revive(offset, attempt) else {
            let report = TaskHeartbeat { by_ms, ..TaskHeartbeat::default() };
            return self.on_reported(now, offset, Some(attempt), report, out);
        };
        let for_ms = by_ms.min(self.pulled_lease_ms_max());
        let until = now.after_ms(for_ms);
        self.slots.get_mut(id).held_ms = saturating_ms(for_ms);
        self.dispatcher.mark_sent(&self.slots, id);
        self.transition(id, SlotState::InFlight { stream: PULLED, until });
        self.record_lease(id, attempt, self.clock.wall_at(now), self.clock.wall_at(until), out);
        EventOutcome::Extended { for_ms }
    }

    /// Returns the message's latest delivery to a pull request, if a client may extend it with the
    /// older receipt of `attempt`. Only a standard SQS queue can allow that.
    fn superseding_pull(&self, offset: Offset, attempt: AttemptId) -> Option<AttemptId> {
        let is_allowed =
            self.late_receipts.allows_overlap && self.config.kind == SubscriptionType::Shared;
        if !is_allowed || !self.was_pulled(offset, attempt) {
            return None;
        }
        if let Some(holder) = self.slots.find(offset).and_then(|id| self.holder(id)) {
            return (holder.consumer == ConsumerId::PULL).then_some(holder);
        }
        match self.late_receipts.ended_pulls.get(&offset) {
            Some(ended) => *ended,
            // The message's latest delivery ended before a restart, so only its attempt number is
            // known.
            None => Some(AttemptId { number: self.progress.attempts(offset)?.count, ..attempt }),
        }
    }

    /// Returns the message's slot if a late extension may revive the ended lease of `attempt`.
    /// Creates the slot if the message has not been read since a restart, unless the subscription
    /// orders messages by key.
    fn slot_to_revive(&mut self, offset: Offset, attempt: AttemptId) -> Option<SlotId> {
        let is_allowed = attempt.consumer == ConsumerId::PULL
            && self.is_latest_ended(offset, attempt)
            && !self.is_exhausted(offset, attempt.number)
            && self.may_lease_more(self.late_receipts.leases_max)
            && self.has_window();
        if !is_allowed {
            return None;
        }
        if let Some(id) = self.slots.find(offset) {
            let keeps_order = self.dispatcher.may_revive(&self.slots, id)
                && !self.may_overtake_unread(id)
                && !self.has_wait(id)
                && self.order_allows(id);
            return keeps_order.then_some(id);
        }
        if offset < self.reader.next() || matches!(self.dispatcher, Dispatcher::PerKey(_)) {
            return None;
        }
        let key = self.dispatcher.key_id(&Arc::default());
        let id = self.slots.insert(offset, key, attempt.number, 0);
        self.slots.get_mut(id).has_body = false;
        self.dispatcher.insert(&mut self.slots, id, None);
        Some(id)
    }

    fn finish_late(
        &mut self,
        offset: Offset,
        attempt: AttemptId,
        out: &mut Vec<EngineEffect>,
    ) -> EventOutcome {
        self.report_ending(offset, Ending::Succeeded { attempt: attempt.number }, out);
        match self.slots.find(offset) {
            Some(id) => self.finish(id, out),
            None => self.finish_range(offset, offset.next(), out),
        }
        EventOutcome::Applied
    }

    /// Returns whether `attempt` could be a delivery to a pull request since the last seek, and the
    /// message can still be acked.
    fn was_pulled(&self, offset: Offset, attempt: AttemptId) -> bool {
        let latest = match self.slots.find(offset) {
            Some(id) if matches!(self.slots.get(id).state(), SlotState::DeadLettering { .. }) => 0,
            Some(id) => self.slots.get(id).attempts,
            None => self.progress.attempts(offset).map_or(0, |attempts| attempts.count),
        };
        // Only a message that was stored before this engine started can have a receipt from an
        // earlier engine. For a later offset, such a receipt may refer to another message, if the
        // log was restored from a snapshot.
        let may_predate_start = offset < self.first_tail;
        attempt.consumer == ConsumerId::PULL
            && (1..=latest).contains(&attempt.number)
            && self.parked(offset).is_none()
            && (may_predate_start || self.lease_epochs.is_since_seek(attempt.epoch))
    }

    /// Returns whether `attempt` is the message's latest delivery, and has ended.
    fn is_latest_ended(&self, offset: Offset, attempt: AttemptId) -> bool {
        let is_waiting = |id: SlotId| {
            let state = self.slots.get(id).state();
            !state.is_out() && !matches!(state, SlotState::DeadLettering { .. })
        };
        self.progress.attempts(offset).is_some_and(|attempts| attempts.count == attempt.number)
            && self.slots.find(offset).is_none_or(is_waiting)
            && self.parked(offset).is_none()
            && match self.late_receipts.ended_pulls.get(&offset) {
                Some(ended) => *ended == Some(attempt),
                None => offset < self.first_tail,
            }
    }
}
