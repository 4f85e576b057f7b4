//! Per-message timers, and the accounting for delayed messages: failed ones that wait for
//! redelivery.
//!
//! Delayed messages count against neither the unacked window nor the look-ahead, so thousands of
//! long delays do not hold up other messages. In `KeyShared` they still hold up their keys. Those
//! beyond [`EngineConfig::delayed_max`](super::EngineConfig::delayed_max) do count, so that
//! delivery pauses when nearly everything fails instead of using up the attempts of the whole
//! backlog. With strict ordering (one consumer and a window of 1), every delayed message counts.
//!
//! Invariant: a slot is in the timer map exactly while its state has a deadline.

use super::slot::{NIL, SlotId, SlotState, Slots};
use super::{DeliveryEngine, EngineEffect};
use crate::ids::{Offset, Tick};
use crate::policy::SubscriptionType;
use crate::small_map::SmallMap;

/// Default number of messages that may wait for redelivery without counting against the limit on
/// unacknowledged messages.
pub const DELAYED_MAX: u32 = 65_536;

/// The per-message timers of a subscription, ordered by deadline.
#[derive(Debug, Clone, Default)]
pub(super) struct SlotTimers {
    /// Maps each deadline to the head of a linked list of the messages whose timers expire then.
    first: SmallMap<Tick, SlotId>,
}

impl SlotTimers {
    /// Returns the earliest deadline.
    pub fn next(&self) -> Option<Tick> {
        self.first.keys().next().copied()
    }

    /// Returns the offsets whose timers have expired, ordered by deadline and then by offset.
    pub fn due(&self, slots: &Slots, now: Tick) -> Vec<Offset> {
        let mut due = Vec::new();
        for (_, first) in self.first.range(..=now) {
            let begin = due.len();
            let mut id = *first;
            while id != NIL {
                due.push(slots.get(id).offset);
                id = slots.get(id).next;
            }
            due[begin..].sort_unstable();
        }
        due
    }

    /// Starts the timer that a message's delivery state requires, if any, such as its ack timeout.
    /// The message must not be in a dispatch list, which uses the same links.
    pub fn start(&mut self, slots: &mut Slots, id: SlotId) {
        let Some(tick) = slots.get(id).state().timer() else { return };
        let next = self.first.insert(tick, id).unwrap_or(NIL);
        let slot = slots.get_mut(id);
        slot.prev = NIL;
        slot.next = next;
        if next != NIL {
            slots.get_mut(next).prev = id;
        }
    }

    /// Cancels a message's running timer, if it has one.
    pub fn stop(&mut self, slots: &mut Slots, id: SlotId) {
        let Some(tick) = slots.get(id).state().timer() else { return };
        let prev = slots.get(id).prev;
        let next = slots.get(id).next;
        if next != NIL {
            slots.get_mut(next).prev = prev;
        }
        if prev != NIL {
            slots.get_mut(prev).next = next;
        } else if next != NIL {
            self.first.insert(tick, next);
        } else {
            self.first.remove(&tick);
        }
    }
}

impl DeliveryEngine {
    /// Schedules a failed message for redelivery at `until`. Its body stays cached unless memory is
    /// short or more than `window_max` messages are waiting, so that occasional failures need no
    /// second log read.
    pub(super) fn delay(&mut self, id: SlotId, until: Tick, out: &mut Vec<EngineEffect>) {
        self.transition(id, SlotState::Delayed { until });
        let are_many = self.slots.counts().delayed > self.config.window_max;
        if self.slots.get(id).has_body && (are_many || self.bodies.is_tight(&self.config)) {
            self.evict(id, out);
        }
    }

    /// Returns how many of the messages waiting for redelivery are exempt from the limit on
    /// unacknowledged messages and from the read-ahead limit.
    pub(super) fn delayed_outside_window(&self) -> u32 {
        if self.config.is_serial() {
            0
        } else {
            (self.slots.counts().delayed + self.blocked_keys()).min(self.config.delayed_max)
        }
    }

    /// Returns the number of blocked messages that hold up only their own keys. The limits treat
    /// them like messages that wait for redelivery.
    fn blocked_keys(&self) -> u32 {
        if self.config.kind == SubscriptionType::KeyShared {
            self.slots.counts().blocked
        } else {
            0
        }
    }

    /// Returns the number of messages that count against the limit on unacknowledged messages.
    pub(super) fn window_used(&self) -> u32 {
        let counts = self.slots.counts();
        // A message that waits for its turn never counts, or it could stop what it waits for.
        let retried = counts.delayed - self.order.waits.delayed_len();
        counts.out() + retried - self.delayed_outside_window().min(retried + self.blocked_keys())
    }

    /// Returns whether the limit on unacknowledged messages allows another delivery.
    pub(super) fn has_window(&self) -> bool {
        self.window_used() < self.config.window_max.max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::super::slot::SlotCounts;
    use super::*;

    #[test]
    fn timers_with_equal_deadlines_fire_in_offset_order_and_can_be_cancelled() {
        let mut slots = Slots::default();
        let mut timers = SlotTimers::default();
        let ids: Vec<SlotId> = (0..4).map(|o| slots.insert(Offset(o), 0, 0, 0)).collect();
        let put = |slots: &mut Slots, timers: &mut SlotTimers, id, state| {
            timers.stop(slots, id);
            slots.set(id, state);
            timers.start(slots, id);
        };
        for (offset, tick) in [(2, 7), (0, 7), (3, 5), (1, 7)] {
            put(&mut slots, &mut timers, ids[offset], SlotState::Delayed { until: Tick(tick) });
        }
        assert_eq!(timers.due(&slots, Tick(7)), [3, 0, 1, 2].map(Offset));
        put(&mut slots, &mut timers, ids[0], SlotState::Ready);
        timers.stop(&mut slots, ids[3]);
        slots.remove(ids[3]);
        assert_eq!(timers.due(&slots, Tick(7)), [1, 2].map(Offset));
        assert_eq!(timers.next(), Some(Tick(7)));
        timers.stop(&mut slots, ids[1]);
        slots.remove(ids[1]);
        put(&mut slots, &mut timers, ids[2], SlotState::Blocked { since: Tick(1) });
        assert_eq!((timers.due(&slots, Tick(99)).len(), timers.next()), (0, None));
        assert_eq!(slots.counts(), SlotCounts { ready: 1, blocked: 1, ..SlotCounts::default() });
    }
}
