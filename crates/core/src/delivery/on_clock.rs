//! Handles what the broker learns about its clocks: a jump that it has followed, a sleep of the
//! machine, and a downtime that may be a wrong clock.
//!
//! Invariant: a wait lasts as long as was asked, and a message that only a downtime in doubt has
//! expired is neither delivered nor discarded.

use super::clock::SeenJumps;
use super::deferred::CLOCK_CHECK_MS;
use super::slot::{Slot, SlotState};
use super::{DeliveryEngine, EngineEffect};
use crate::clock::{DOUBT_MS, FollowedJumps};
use crate::ids::{Offset, Tick, WallMs};

impl DeliveryEngine {
    pub(super) fn on_jumps_changed(&mut self, now: Tick, jumps: FollowedJumps) {
        let has_parks_to_move = jumps.has_held_jump();
        self.seen_jumps =
            Some(Box::new(SeenJumps { jumps, first_window: None, has_parks_to_move }));
        if let Some(expiries) = &mut self.expiries {
            expiries.convert(now, &jumps, |held| self.deferred.release(held));
        }
    }

    /// Moves the parks that began while the broker was ignoring a jump that it has now followed.
    /// Their timers fire early, and are then set again.
    #[inline]
    pub(super) fn move_parks(&mut self, out: &mut Vec<EngineEffect>) {
        let Some(seen) = self.seen_jumps.as_deref_mut() else { return };
        if !std::mem::take(&mut seen.has_parks_to_move) {
            return;
        }
        let jumps = seen.jumps;
        let parks = self.progress.tasks().saved.parks();
        let missed: Vec<(Offset, u64)> = parks
            .map(|(offset, park)| (offset, jumps.missed_ms(park.since)))
            .filter(|(_, missed_ms)| *missed_ms > 0)
            .collect();
        for (offset, missed_ms) in missed {
            let moved = |at: WallMs| WallMs(at.0.saturating_add(missed_ms));
            self.update_saved_state(offset, out, |saved| {
                if let Some(park) = &mut saved.parked {
                    park.since = moved(park.since);
                    park.until = park.until.map(moved);
                }
            });
        }
    }

    /// Shortens the retry delays by a sleep of the machine, which the monotonic clock lacks.
    pub(super) fn on_slept(&mut self, now: Tick, slept_ms: u64) {
        for id in self.find_slots(|slot| matches!(slot.state(), SlotState::Delayed { .. })) {
            if let SlotState::Delayed { until } = self.slots.get(id).state() {
                let until = Tick(until.0.saturating_sub(slept_ms)).max(now);
                self.transition(id, SlotState::Delayed { until });
            }
        }
    }

    /// Returns when the broker must report the time again, although no timer is due by then. A
    /// sleep or a correction of the clock can end a wait earlier than its timer.
    pub fn next_clock_check(&self) -> Option<Tick> {
        let is_waiting = self.slots.counts().delayed > 0 || self.holds_outlived();
        is_waiting.then(|| self.clock.read_at().after_ms(CLOCK_CHECK_MS))
    }

    /// Returns whether [`OutlivedInDoubt`](super::EngineEvent::OutlivedInDoubt) holds any message.
    pub fn holds_outlived(&self) -> bool {
        self.progress.cursor() < self.deferred.doubted_end
    }

    pub(super) fn on_outlived_in_doubt(&mut self, to: Offset, out: &mut Vec<EngineEffect>) {
        let before = std::mem::replace(&mut self.deferred.doubted_end, to);
        let mut offset = self.progress.first_unfinished(to);
        while offset < before.min(self.reader.next()) {
            self.deferred.release(offset);
            offset = self.progress.first_unfinished(offset.next());
        }
        let is_waiting = |slot: &Slot| {
            slot.offset < to && matches!(slot.state(), SlotState::Ready | SlotState::Delayed { .. })
        };
        for id in self.find_slots(is_waiting) {
            let offset = self.slots.get(id).offset;
            self.untrack(id, out);
            self.hold_if_outlived(offset);
        }
    }

    /// Defers a message that only a downtime in doubt has made older than `expire_after`. Returns
    /// whether it did.
    pub(super) fn hold_if_outlived(&mut self, offset: Offset) -> bool {
        let is_held = offset < self.deferred.doubted_end;
        if is_held {
            // The broker discards or releases the message before that time.
            let until = WallMs(self.clock.wall().0.saturating_add(DOUBT_MS));
            self.deferred.defer_until(until, offset);
        }
        is_held
    }
}
