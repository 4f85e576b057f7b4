//! Handles expired timers: ack timeouts, redelivery delays and retries.
//!
//! Timers use the monotonic clock. A late deadline event handles all timers that expired in the
//! meantime, with the same result.

use super::slot::{AWAY, State};
use super::{Effect, Note, Subscription};
use crate::ids::{Offset, Tick};

/// The failure reason that is recorded for a delivery that was not acknowledged in time.
const ACK_TIMEOUT: &str = "ack timeout";

impl Subscription {
    pub(super) fn on_deadline(&mut self, now: Tick, out: &mut Vec<Effect>) {
        self.reader.wake(now);
        self.read_again(now, out);
        for offset in self.timers.due(&self.slots, now) {
            self.on_due(now, offset, out);
        }
    }

    fn on_due(&mut self, now: Tick, offset: Offset, out: &mut Vec<Effect>) {
        let Some(id) = self.slots.find(offset) else { return };
        match self.slots.get(id).state() {
            State::InFlight { stream: AWAY, .. } => self.consumer_gone(now, id, out),
            State::InFlight { stream, .. } => {
                let holder = self.lease(offset).and_then(|_| self.holder(id));
                out.extend(holder.map(|attempt| Effect::Revoke { offset, attempt }));
                out.push(Effect::Note(Note::AckTimeout(offset)));
                let delay_ms = self.redelivery_delay_ms(id, None);
                self.fail(now, id, ACK_TIMEOUT.to_owned(), delay_ms, out);
                self.relieve(stream, offset, out);
            }
            State::Delayed { .. } => self.put(id, State::Ready),
            State::DeadLettering { .. } => self.dead_letter(id, out),
            State::Ready | State::Queued { .. } | State::Blocked { .. } => {}
        }
    }
}
