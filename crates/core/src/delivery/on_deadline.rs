//! Handles expired timers: ack timeouts, redelivery delays and retries.
//!
//! Timers use the monotonic clock. A late deadline event handles all timers that expired in the
//! meantime, with the same result.

use super::lease::RECONNECT_GRACE_MS_MAX;
use super::slot::{DISCONNECTED, PULLED, SlotState};
use super::suspects::Death;
use super::{DeliveryEngine, DeliveryNotice, EngineEffect};
use crate::ids::{Offset, Tick};

/// How late a timer must be to show that the broker itself has paused, in milliseconds.
pub const PAUSE_MS_MIN: u64 = 2_000;

impl DeliveryEngine {
    /// Gives workers time to renew the leases that ran out while the broker's process was stalled.
    /// They get as long as the oldest lease is overdue, up to the grace period for a reconnect. A
    /// pulled lease keeps the end that its client knows.
    pub(super) fn on_broker_paused(&mut self, now: Tick) {
        let mut renew_by = None;
        for offset in self.timers.due(&self.slots, now.after_ms(RECONNECT_GRACE_MS_MAX)) {
            let Some(id) = self.slots.find(offset) else { continue };
            let SlotState::InFlight { stream, until } = self.slots.get(id).state() else {
                continue;
            };
            if stream == PULLED || self.lease(offset).is_none() {
                continue;
            }
            let overdue_ms = now.0.saturating_sub(until.0);
            if renew_by.is_none() && overdue_ms < PAUSE_MS_MIN {
                return;
            }
            let end = *renew_by.get_or_insert(now.after_ms(overdue_ms.min(RECONNECT_GRACE_MS_MAX)));
            self.update_lease(id, stream, |until| until.max(end));
        }
    }

    pub(super) fn on_deadline(&mut self, now: Tick, out: &mut Vec<EngineEffect>) {
        self.reader.wake(now);
        self.retry_refetches(now, out);
        for offset in self.timers.due(&self.slots, now) {
            self.on_due(now, offset, out);
        }
    }

    pub(super) fn on_due(&mut self, now: Tick, offset: Offset, out: &mut Vec<EngineEffect>) {
        let Some(id) = self.slots.find(offset) else { return };
        match self.slots.get(id).state() {
            SlotState::InFlight { stream: DISCONNECTED, .. } => self.consumer_gone(now, id, out),
            SlotState::InFlight { stream, .. } => {
                let buffer = self.buffer_of(id);
                self.suspect(id, buffer);
                if !self.counts_timeout(id, buffer) {
                    self.restore_order_after_release();
                    return self.requeue_uncounted(id, out);
                }
                if self.isolate_timed_out(offset, stream, out) {
                    out.push(EngineEffect::Note(DeliveryNotice::AckTimeout(offset)));
                    self.requeue_uncounted(id, out);
                    return self.recall_behind_failure(offset);
                }
                let holder = self.lease(offset).and_then(|_| self.holder(id));
                out.extend(holder.map(|attempt| EngineEffect::Revoke { offset, attempt }));
                out.push(EngineEffect::Note(DeliveryNotice::AckTimeout(offset)));
                self.end_by_death(now, id, Death::AckTimeout, out);
                self.release_prefetched(stream, offset, out);
                self.recall_behind_failure(offset);
            }
            SlotState::Delayed { .. } => self.transition(id, SlotState::Ready),
            SlotState::DeadLettering { .. } => self.dead_letter(id, out),
            SlotState::Ready | SlotState::Queued { .. } | SlotState::Blocked { .. } => {}
        }
    }
}
