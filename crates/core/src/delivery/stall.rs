//! Detects a stalled subscription: one that delivers nothing although it has a backlog and a
//! consumer with capacity.
//!
//! A stall is always a bug in the engine or its driver, never a state that users can cause, and
//! should be logged and counted. The check is cheap enough to run after every step.

use super::wait_reason::OverdueOperation;
use super::{DeliveryEngine, WaitReason};
use crate::ids::{Offset, Tick};

/// How long a log read or a timer may be overdue before it is reported as a stall, in milliseconds.
pub const OVERDUE_MS: u64 = 10_000;

impl DeliveryEngine {
    /// Checks for a stall. Returns [`WaitReason::Overdue`] if a log read or timer is overdue by
    /// more than [`OVERDUE_MS`], and [`WaitReason::Stalled`] if nothing explains the lack of
    /// progress.
    pub fn stall(&self, now: Tick) -> Option<WaitReason> {
        if self.progress.backlog(self.tail) == 0 || !self.members.any_open() {
            return None;
        }
        let oldest_read = self.oldest_read();
        let read = oldest_read.map(|(since, from)| (since, OverdueOperation::Read { from }));
        let timer = self.next_deadline().map(|since| (since, OverdueOperation::Deadline));
        if let Some((since, operation)) =
            read.into_iter().chain(timer).min_by_key(|(since, _)| *since)
        {
            let for_ms = now.0.saturating_sub(since.0);
            if for_ms > OVERDUE_MS {
                return Some(WaitReason::Overdue { operation, for_ms });
            }
        }
        if self.config.is_paused || self.is_discarding() {
            return None;
        }
        if !self.has_window() || oldest_read.is_some() || self.paused_until.is_some() {
            return None;
        }
        let is_reading = self.reader.retry().is_some() || self.bodies.is_reading();
        let is_idle = self.slots.len() == 0
            && !is_reading
            && self.first_unmatched().is_none()
            && self.deferred_wait_reason(now).is_none()
            && !self.is_held_by_state_limit();
        (is_idle || self.can_dispatch()).then_some(WaitReason::Stalled)
    }

    /// Returns when the oldest outstanding log read will count as overdue, so that the broker can
    /// schedule a stall check even if no event arrives.
    pub fn overdue_at(&self) -> Option<Tick> {
        self.oldest_read().map(|(requested_at, _)| requested_at.after_ms(OVERDUE_MS + 1))
    }

    /// Returns the request time and first offset of the oldest outstanding log read.
    fn oldest_read(&self) -> Option<(Tick, Offset)> {
        self.reader.pending_read().into_iter().chain(self.bodies.oldest_read()).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::delivery::ConsumerKind;
    use crate::delivery::{EngineConfig, EngineEvent, FetchedMessage, Progress};
    use crate::ids::ConsumerId;
    use crate::policy::{FailurePolicy, SubscriptionType};

    #[test]
    fn an_overdue_read_or_timer_is_reported() {
        let policy = FailurePolicy { ack_timeout_ms: 1_000, ..FailurePolicy::default() };
        let config = EngineConfig::new(SubscriptionType::Shared, policy, 5);
        let mut engine = DeliveryEngine::new(config, Progress::default(), Offset(1));
        let mut effects = Vec::new();
        let consumer = ConsumerId(1);
        engine.step(
            Tick(0),
            EngineEvent::Opened { consumer, capacity: 5, kind: ConsumerKind::Unbuffered },
            &mut effects,
        );
        let expected = OverdueOperation::Read { from: Offset(0) };
        assert_eq!(engine.overdue_at(), Some(Tick(10_001)));
        assert_eq!(engine.stall(Tick(10_000)), None);
        assert_eq!(
            engine.stall(Tick(10_001)),
            Some(WaitReason::Overdue { operation: expected, for_ms: 10_001 })
        );

        let items = vec![FetchedMessage { offset: Offset(0), key: "k".into(), len: 1, task: None }];
        engine.step(Tick(20_000), EngineEvent::Fetched { items, next: Offset(1) }, &mut effects);
        engine.step(Tick(20_000), EngineEvent::Drained { consumer, count: 1 }, &mut effects);
        assert_eq!((engine.overdue_at(), engine.stall(Tick(31_000))), (None, None));
        let expected = OverdueOperation::Deadline;
        assert_eq!(
            engine.stall(Tick(31_001)),
            Some(WaitReason::Overdue { operation: expected, for_ms: 10_001 })
        );
        engine.step(Tick(31_001), EngineEvent::Deadline, &mut effects);
        assert_eq!(engine.stall(Tick(31_001)), None);
    }
}
