//! Reports the start and end of attempts, from which the broker measures the wait time, run time
//! and failure rate of a queue.

use super::on_extend::saturating_ms;
use super::slot::{SlotId, SlotState};
use super::{DeliveryEngine, DeliveryNotice, EngineEffect};
use crate::ids::{Tick, WallMs};

/// What has happened to an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AttemptNotice {
    /// The consumer has the message. This follows the message's `Deliver` effect.
    Started,
    Succeeded {
        ran_ms: u32,
    },
    Failed {
        ran_ms: u32,
    },
    /// The consumer gave the message back or parked it, so the attempt does not count.
    Released,
}

impl DeliveryEngine {
    /// Makes the engine report each attempt with [`DeliveryNotice::Attempt`] from now on.
    pub fn report_attempts(&mut self) {
        self.reports_attempts = true;
    }

    /// Returns the wall-clock time that the engine assumes at `now`.
    pub fn wall_time(&self, now: Tick) -> WallMs {
        self.clock.wall_at(now)
    }

    #[inline]
    pub(super) fn note_attempt(
        &self,
        id: SlotId,
        notice: AttemptNotice,
        out: &mut Vec<EngineEffect>,
    ) {
        if self.reports_attempts {
            let offset = self.slots.get(id).offset;
            out.push(EngineEffect::Note(DeliveryNotice::Attempt(offset, notice)));
        }
    }

    /// Reports the end of a message's attempt, if it has one. Call this before its state changes.
    #[inline]
    pub(super) fn note_attempt_end(
        &self,
        now: Tick,
        id: SlotId,
        ending: fn(u32) -> AttemptNotice,
        out: &mut Vec<EngineEffect>,
    ) {
        if !self.reports_attempts {
            return;
        }
        let slot = self.slots.get(id);
        let ran_ms = match slot.state() {
            SlotState::InFlight { until, .. } => {
                u64::from(slot.held_ms).saturating_sub(until.0.saturating_sub(now.0))
            }
            // The ack has arrived before the `Drained` event that reports the message as sent, so
            // the attempt's start has not been reported yet.
            SlotState::Queued { .. } => {
                self.note_attempt(id, AttemptNotice::Started, out);
                0
            }
            _ => return,
        };
        self.note_attempt(id, ending(saturating_ms(ran_ms)), out);
    }
}
