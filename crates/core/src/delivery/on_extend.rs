//! Handles lease extensions, which count from the time of the request.
//!
//! Invariant: only the current holder can extend a lease, never beyond the configured total, and an
//! expired lease cannot be revived.

use super::event::{Answer, AttemptId};
use super::slot::{SlotId, State, StreamNo};
use super::{Effect, Subscription};
use crate::ids::{Offset, Tick};

impl Subscription {
    pub(super) fn on_extended(
        &mut self,
        now: Tick,
        offset: Offset,
        attempt: Option<AttemptId>,
        by_ms: u64,
        out: &mut Vec<Effect>,
    ) -> Answer {
        let Some(id) = self.slots.find(offset) else { return Answer::Stale };
        if attempt.is_some_and(|attempt| !self.is_current(id, attempt)) {
            return Answer::Stale;
        }
        if let State::Queued { stream, ticket } = self.slots.get(id).state() {
            // The request arrived before the `Drained` event for this delivery. If it refers to an
            // earlier delivery instead, the connection may still send the new one.
            if by_ms == 0 {
                self.void(id, out);
            }
            self.seen(now, stream, ticket, out);
            self.start(now, id, stream, out);
        }
        let State::InFlight { stream, until } = self.slots.get(id).state() else {
            return Answer::Stale;
        };
        // The lease has expired, even if the `Deadline` event has not been handled yet.
        if until <= now {
            return Answer::Stale;
        }
        if by_ms == 0 {
            self.give_back(id, out);
            return Answer::Taken;
        }
        if let Some(stream) = self.streams.get_mut(stream) {
            stream.inherited.remove(&offset);
        }
        let (queue, policy) = (&self.config.queue, &self.config.policy);
        let so_far_ms = u64::from(self.slots.get(id).held_ms).saturating_sub(until.0 - now.0);
        let left_ms = queue.lease_total_ms_max.max(policy.ack_timeout_ms).saturating_sub(so_far_ms);
        let for_ms = by_ms.min(queue.lease_ms_max).min(left_ms);
        self.hold(id, stream, |_| now.after_ms(for_ms));
        Answer::Extended { for_ms }
    }

    /// Changes the stream or the lease expiry of an in-flight message, and keeps its original
    /// delivery time.
    pub(super) fn hold(&mut self, id: SlotId, stream: StreamNo, end: impl FnOnce(Tick) -> Tick) {
        let slot = self.slots.get_mut(id);
        let State::InFlight { until: before, .. } = slot.state() else { return };
        let until = end(before);
        slot.held_ms =
            saturated(until.0.saturating_add(slot.held_ms.into()).saturating_sub(before.0));
        self.put(id, State::InFlight { stream, until });
    }
}

/// Converts milliseconds to `u32`, saturating at about 49 days.
pub(super) fn saturated(ms: u64) -> u32 {
    u32::try_from(ms).unwrap_or(u32::MAX)
}
