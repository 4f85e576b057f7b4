//! Detects a stalled subscription: one that delivers nothing although it has a backlog and a
//! consumer with capacity.
//!
//! A stall is always a bug in the engine or its driver, never a state that users can cause, and
//! should be logged and counted. The check is cheap enough to run after every step.

use super::why::Owed;
use super::{Subscription, Why};
use crate::ids::{Offset, Tick};

/// How long a log read or a timer may be overdue before it is reported as a stall, in milliseconds.
pub const LATE_MS: u64 = 10_000;

impl Subscription {
    /// Checks for a stall. Returns [`WaitReason::Overdue`] if a log read or timer is overdue by
    /// more than [`OVERDUE_MS`], and [`WaitReason::Stalled`] if nothing explains the lack of
    /// progress.
    pub fn stall(&self, now: Tick) -> Option<Why> {
        if self.progress.backlog(self.tail) == 0 || !self.members.any_open() {
            return None;
        }
        let asked = self.asked();
        let read = asked.map(|(since, from)| (since, Owed::Read { from }));
        let timer = self.next_deadline().map(|since| (since, Owed::Deadline));
        if let Some((since, owed)) = read.into_iter().chain(timer).min_by_key(|(since, _)| *since) {
            let for_ms = now.0.saturating_sub(since.0);
            if for_ms > LATE_MS {
                return Some(Why::Overdue { owed, for_ms });
            }
        }
        if !self.has_window() || asked.is_some() || self.paused_until.is_some() {
            return None;
        }
        let is_reading = self.reader.retry().is_some() || self.bodies.are_coming();
        let has_nothing = self.slots.len() == 0 && !is_reading && self.why_deferred(now).is_none();
        let is_stalled =
            has_nothing || self.gate.has_taker(&self.slots, &self.members, &self.streams);
        is_stalled.then_some(Why::Stalled)
    }

    /// Returns when the oldest outstanding log read becomes overdue, so that the driver can check
    /// for a stall even if no event arrives.
    pub fn overdue_at(&self) -> Option<Tick> {
        self.asked().map(|(asked, _)| asked.after_ms(LATE_MS + 1))
    }

    /// Returns the request time and first offset of the oldest outstanding log read.
    fn asked(&self) -> Option<(Tick, Offset)> {
        self.reader.asked().into_iter().chain(self.bodies.asked()).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::delivery::{Config, Event, Item, Progress};
    use crate::ids::ConsumerId;
    use crate::policy::{FailurePolicy, SubscriptionType};

    #[test]
    fn what_the_driver_owes_too_long_is_named() {
        let policy = FailurePolicy { ack_timeout_ms: 1_000, ..FailurePolicy::default() };
        let config = Config::new(SubscriptionType::Shared, policy, 5);
        let mut engine = Subscription::new(config, Progress::default(), Offset(1));
        let mut effects = Vec::new();
        let consumer = ConsumerId(1);
        engine.step(Tick(0), Event::Opened { consumer, room: 5 }, &mut effects);
        let owed = Owed::Read { from: Offset(0) };
        assert_eq!(engine.overdue_at(), Some(Tick(10_001)));
        assert_eq!(engine.stall(Tick(10_000)), None);
        assert_eq!(engine.stall(Tick(10_001)), Some(Why::Overdue { owed, for_ms: 10_001 }));

        let items = vec![Item { offset: Offset(0), key: "k".into(), len: 1, task: None }];
        engine.step(Tick(20_000), Event::Fetched { items, next: Offset(1) }, &mut effects);
        engine.step(Tick(20_000), Event::Drained { consumer, count: 1 }, &mut effects);
        assert_eq!((engine.overdue_at(), engine.stall(Tick(31_000))), (None, None));
        let owed = Owed::Deadline;
        assert_eq!(engine.stall(Tick(31_001)), Some(Why::Overdue { owed, for_ms: 10_001 }));
        engine.step(Tick(31_001), Event::Deadline, &mut effects);
        assert_eq!(engine.stall(Tick(31_001)), None);
    }
}
