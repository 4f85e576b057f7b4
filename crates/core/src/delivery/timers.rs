//! Slots by the moment at which their state ends, and what follows for delayed messages: those that
//! failed and wait for their next delivery.
//!
//! Delayed messages stand outside the window and the look-ahead, so that ten thousand that wait for
//! an hour hold up nobody; in KeyShared they hold their keys. They have a limit of their own,
//! [`Config::delayed_max`](super::Config::delayed_max): each one beyond it takes a place of the
//! window, so that delivery pauses where nearly everything fails instead of wearing out the whole
//! backlog. Whoever asked for one message at a time has order over retries: there none stands outside.
//!
//! Law: a slot has a timer exactly while its state has one; what a timer costs does not grow with
//! how many there are, but for the logarithm.

use super::slot::{NIL, SlotId, Slots, State};
use super::{Effect, Subscription};
use crate::ids::{Offset, Tick};
use crate::small_map::SmallMap;

/// Delayed messages of a subscription outside its window, unless configured otherwise.
pub const DELAYED_MAX: u32 = 65_536;

/// All timers of a subscription's messages.
#[derive(Debug, Clone, Default)]
pub(super) struct Timers {
    /// First slot of each moment; the others of it are linked through the slots.
    first: SmallMap<Tick, SlotId>,
}

impl Timers {
    /// The earliest timer.
    pub fn next(&self) -> Option<Tick> {
        self.first.keys().next().copied()
    }

    /// Messages whose timer is due, earliest first.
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

    /// Sets the timer of a slot's state, if it has one. The slot must be in no list.
    pub fn start(&mut self, slots: &mut Slots, id: SlotId) {
        let Some(tick) = slots.get(id).state().timer() else { return };
        let next = self.first.insert(tick, id).unwrap_or(NIL);
        let slot = slots.get_mut(id);
        (slot.prev, slot.next) = (NIL, next);
        if next != NIL {
            slots.get_mut(next).prev = id;
        }
    }

    /// Stops the timer of a slot's state, if it has one.
    pub fn stop(&mut self, slots: &mut Slots, id: SlotId) {
        let Some(tick) = slots.get(id).state().timer() else { return };
        let (prev, next) = (slots.get(id).prev, slots.get(id).next);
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

impl Subscription {
    /// Lets a failed message wait for its next delivery. As many as the window has keep their
    /// bodies if there is room, so that what fails now and then is not read twice; others are evicted.
    pub(super) fn delay(&mut self, id: SlotId, until: Tick, out: &mut Vec<Effect>) {
        self.put(id, State::Delayed { until });
        let are_many = self.slots.counts().delayed > self.config.window_max;
        if self.slots.get(id).has_body && (are_many || self.bodies.are_tight(&self.config)) {
            self.evict(id, out);
        }
    }

    /// How many delayed messages take no place of the window, nor of the look-ahead.
    pub(super) fn delayed_outside(&self) -> u32 {
        match self.config.keeps_order() {
            true => 0,
            false => self.slots.counts().delayed.min(self.config.delayed_max),
        }
    }

    /// How many places of the window are taken.
    pub(super) fn window_used(&self) -> u32 {
        let counts = self.slots.counts();
        counts.out() + counts.delayed - self.delayed_outside()
    }

    /// Whether the window lets another message go.
    pub(super) fn has_window(&self) -> bool {
        self.window_used() < self.config.window_max.max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::super::slot::Counts;
    use super::*;

    #[test]
    fn timers_of_one_moment_come_in_offset_order_and_can_be_stopped() {
        let (mut slots, mut timers) = (Slots::default(), Timers::default());
        let ids: Vec<SlotId> = (0..4).map(|o| slots.insert(Offset(o), 0, 0, 0)).collect();
        let put = |slots: &mut Slots, timers: &mut Timers, id, state| {
            timers.stop(slots, id);
            slots.set(id, state);
            timers.start(slots, id);
        };
        for (offset, tick) in [(2, 7), (0, 7), (3, 5), (1, 7)] {
            put(&mut slots, &mut timers, ids[offset], State::Delayed { until: Tick(tick) });
        }
        assert_eq!(timers.due(&slots, Tick(7)), [3, 0, 1, 2].map(Offset));
        put(&mut slots, &mut timers, ids[0], State::Ready);
        timers.stop(&mut slots, ids[3]);
        slots.remove(ids[3]);
        assert_eq!(timers.due(&slots, Tick(7)), [1, 2].map(Offset));
        assert_eq!(timers.next(), Some(Tick(7)));
        timers.stop(&mut slots, ids[1]);
        slots.remove(ids[1]);
        put(&mut slots, &mut timers, ids[2], State::Blocked { since: Tick(1) });
        assert_eq!((timers.due(&slots, Tick(99)).len(), timers.next()), (0, None));
        assert_eq!(slots.counts(), Counts { ready: 1, blocked: 1, ..Counts::default() });
    }
}
