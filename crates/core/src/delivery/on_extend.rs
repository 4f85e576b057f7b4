//! Handles requests to extend a message's lease (ack deadline). The new expiry is measured from the
//! time of the request, not from the old expiry.
//!
//! Invariant: only the current holder can extend a lease, never beyond the configured total, and an
//! expired lease cannot be revived.

use super::blame::Buffer;
use super::event::{AttemptId, EventOutcome};
use super::slot::{PULLED, SlotId, SlotState, StreamId};
use super::{DeliveryEngine, EngineEffect};
use crate::ids::{Offset, Tick};

impl DeliveryEngine {
    pub(super) fn on_extended(
        &mut self,
        now: Tick,
        offset: Offset,
        attempt: Option<AttemptId>,
        by_ms: u64,
        out: &mut Vec<EngineEffect>,
    ) -> EventOutcome {
        let Some(id) = self.slots.find(offset) else { return EventOutcome::Stale };
        if attempt.is_some_and(|attempt| !self.is_current(id, attempt)) {
            return EventOutcome::Stale;
        }
        if let SlotState::Queued { stream, ticket } = self.slots.get(id).state() {
            // The request arrived before the `Drained` event for this delivery. If it refers to an
            // earlier delivery instead, the connection may still send the new one.
            if by_ms == 0 {
                self.cancel_queued(id, out);
            }
            self.start_prefetched_before(now, stream, ticket, out);
            self.start_attempt(now, id, stream, out);
        }
        let SlotState::InFlight { stream, until } = self.slots.get(id).state() else {
            return EventOutcome::Stale;
        };
        // The lease has expired, even if the `Deadline` event has not been handled yet.
        if until <= now {
            return EventOutcome::Stale;
        }
        if by_ms == 0 {
            let is_reporting = self.buffer_of(id) == Buffer::Reporting;
            self.release_delivery(id, out);
            if is_reporting {
                self.recall_behind_release(offset);
            }
            return EventOutcome::Applied;
        }
        if let Some(stream) = self.streams.get_mut(stream) {
            stream.unrenewed_leases.remove(&offset);
        }
        let queue = &self.config.queue;
        let policy = &self.config.policy;
        let elapsed_ms = u64::from(self.slots.get(id).held_ms).saturating_sub(until.0 - now.0);
        let left_ms =
            queue.lease_total_ms_max.max(policy.ack_timeout_ms).saturating_sub(elapsed_ms);
        let longest_ms =
            if stream == PULLED { self.pulled_lease_ms_max() } else { queue.lease_ms_max };
        let for_ms = by_ms.min(longest_ms).min(left_ms);
        self.update_lease(id, stream, |_| now.after_ms(for_ms));
        EventOutcome::Extended { for_ms }
    }

    /// Assigns an in-flight message to `stream` and sets its lease expiry to the result of `end`.
    /// The time at which it was first delivered is kept, for the limit on total lease time.
    pub(super) fn update_lease(
        &mut self,
        id: SlotId,
        stream: StreamId,
        end: impl FnOnce(Tick) -> Tick,
    ) {
        let slot = self.slots.get_mut(id);
        let SlotState::InFlight { until: before, .. } = slot.state() else { return };
        let until = end(before);
        slot.held_ms =
            saturating_ms(until.0.saturating_add(slot.held_ms.into()).saturating_sub(before.0));
        self.transition(id, SlotState::InFlight { stream, until });
    }
}

/// Converts milliseconds to `u32`, saturating at about 49 days.
pub(super) fn saturating_ms(ms: u64) -> u32 {
    u32::try_from(ms).unwrap_or(u32::MAX)
}
