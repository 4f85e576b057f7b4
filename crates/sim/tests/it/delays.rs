//! A work queue in which ten thousand jobs wait for another try in an hour goes on with new ones, and
//! their bodies do not fill the memory, whatever becomes of them.

use danube_core::delivery::{
    DeliveryEngine, EngineConfig, EngineEffect, EngineEvent, FetchedMessage, Progress, WaitReason,
};
use danube_core::{ConsumerId, FailurePolicy, Offset, PoisonPolicy, SubscriptionType, Tick};
use std::collections::BTreeSet;
use std::sync::Arc;

const DELAYED: u64 = 10_000;
const NEW: u64 = 1_000;
/// For how many bodies there is room.
const BODIES: u64 = 500;
/// Most messages that the engine has read again at a time: 16 reads of 64.
const READ_AGAIN: usize = 1_024;
const HOUR_MS: u64 = 3_600_000;
const CONSUMER: ConsumerId = ConsumerId(1);

fn policy(max_redelivery_count: u32) -> FailurePolicy {
    let max_redelivery_delay_ms = HOUR_MS;
    let poison_policy = PoisonPolicy::DeadLetter;
    FailurePolicy {
        max_redelivery_count,
        max_redelivery_delay_ms,
        poison_policy,
        ..FailurePolicy::default()
    }
}

/// A log, bodies, and a consumer that nacks the first [`DELAYED`] messages once and acks the rest.
struct Desk {
    engine: DeliveryEngine,
    now: Tick,
    tail: u64,
    bodies: BTreeSet<Offset>,
    bodies_max: usize,
    /// Dead-letter copies under way.
    copies: Vec<Offset>,
    acked: u64,
}

impl Desk {
    fn new(kind: SubscriptionType) -> Desk {
        let config = EngineConfig {
            body_bytes_max: BODIES * 1_000,
            ..EngineConfig::new(kind, policy(5), 64)
        };
        let engine = DeliveryEngine::new(config, Progress::default(), Offset(0));
        let (now, bodies, copies) = (Tick(0), BTreeSet::new(), Vec::new());
        let mut desk = Desk { engine, now, tail: 0, bodies, bodies_max: 0, copies, acked: 0 };
        desk.tell(EngineEvent::Opened { consumer: CONSUMER, capacity: 32 });
        desk
    }

    fn publish(&mut self, count: u64) {
        self.tail += count;
        self.tell(EngineEvent::Tail { next: Offset(self.tail) });
    }

    fn tell(&mut self, event: EngineEvent) {
        let mut events = vec![event];
        while let Some(event) = events.pop() {
            let mut effects = Vec::new();
            self.engine.step(self.now, event, &mut effects);
            assert_eq!(self.engine.stall(self.now), None);
            for effect in effects {
                match effect {
                    EngineEffect::Fetch { from, max } => {
                        let (items, next) = self.read(from, max);
                        events.push(EngineEvent::Fetched { items, next });
                    }
                    EngineEffect::Refetch { from, max } => {
                        let (items, next) = self.read(from, max);
                        events.push(EngineEvent::Refetched { from, items, next });
                    }
                    EngineEffect::Deliver { consumer, offset, attempt, .. } => {
                        assert!(self.bodies.contains(&offset));
                        let (delay_ms, reason) = (Some(HOUR_MS), Some("later".to_owned()));
                        events.push(match offset.0 < DELAYED && attempt == 1 {
                            true => EngineEvent::Nacked { offset, attempt: None, delay_ms, reason },
                            false => EngineEvent::Acked { offset, attempt: None },
                        });
                        events.push(EngineEvent::Drained { consumer, count: 1 });
                    }
                    EngineEffect::DeadLetter { offset, .. } => self.copies.push(offset),
                    EngineEffect::Release { offset } | EngineEffect::Evict { offset } => {
                        assert!(self.bodies.remove(&offset));
                    }
                    _ => {}
                }
            }
        }
        self.acked = self.tail - self.engine.stats(self.now).backlog;
    }

    fn read(&mut self, from: Offset, max: u32) -> (Vec<FetchedMessage>, Offset) {
        let end = (from.0 + u64::from(max)).min(self.tail);
        let key = |offset| Arc::from(format!("key-{offset}"));
        let item = |offset| FetchedMessage {
            offset: Offset(offset),
            key: key(offset),
            len: 1_000,
            task: None,
        };
        self.bodies.extend((from.0..end).map(Offset));
        self.bodies_max = self.bodies_max.max(self.bodies.len());
        ((from.0..end).map(item).collect(), Offset(end))
    }
}

#[test]
fn ten_thousand_delayed_messages_hold_up_nobody() {
    for kind in [
        SubscriptionType::Exclusive,
        SubscriptionType::Failover,
        SubscriptionType::Shared,
        SubscriptionType::KeyShared,
    ] {
        let mut desk = Desk::new(kind);
        desk.publish(DELAYED);
        assert_eq!(desk.engine.stats(desk.now).waiting_redelivery, DELAYED, "{kind:?}");
        assert!(desk.bodies.len() <= 64, "{kind:?}: {} bodies wait as well", desk.bodies.len());
        desk.publish(NEW);
        assert_eq!(desk.acked, NEW, "{kind:?}: new ones are held up");
        assert!(
            matches!(desk.engine.wait_reason(desk.now), WaitReason::AwaitingRetry { .. }),
            "{kind:?}"
        );

        // All are due at the same moment, and read again as they can go.
        desk.bodies_max = 0;
        desk.now = desk.now.after_ms(HOUR_MS);
        desk.tell(EngineEvent::Deadline);
        assert_eq!(
            (desk.acked, desk.engine.wait_reason(desk.now)),
            (DELAYED + NEW, WaitReason::Drained)
        );
        assert!(desk.bodies_max <= 64 + 2 * 64, "{kind:?}: {} bodies at once", desk.bodies_max);
    }
}

#[test]
fn ten_thousand_messages_condemned_at_once_are_copied_within_the_budget() {
    let mut desk = Desk::new(SubscriptionType::Shared);
    desk.publish(DELAYED);
    desk.bodies_max = 0;
    desk.tell(EngineEvent::PolicyChanged(policy(0)));
    while let Some(offset) = desk.copies.pop() {
        desk.tell(EngineEvent::DeadLettered { offset });
    }
    assert_eq!((desk.acked, desk.engine.wait_reason(desk.now)), (DELAYED, WaitReason::Drained));
    let bodies_max = BODIES as usize + READ_AGAIN;
    assert!(desk.bodies_max <= bodies_max, "{} bodies at once", desk.bodies_max);
}
