//! Ten thousand messages that wait an hour for a retry neither block new messages nor fill memory
//! with their bodies, whether they are later redelivered or dead-lettered.

use danube_core::delivery::{
    DeliveryEngine, EngineConfig, EngineEffect, EngineEvent, FetchedMessage, Progress, WaitReason,
};
use danube_core::{ConsumerId, FailurePolicy, Offset, PoisonPolicy, SubscriptionType, Tick};
use std::collections::BTreeSet;
use std::sync::Arc;

const DELAYED: u64 = 10_000;
const NEW: u64 = 1_000;
/// Number of message bodies that fit in the engine's memory budget.
const BODIES: u64 = 500;
/// Maximum number of messages that the engine refetches at once: 16 reads of 64.
const REFETCH_MAX: usize = 1_024;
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

/// An engine driver whose consumer nacks the first [`DELAYED`] messages once and acks the rest.
struct Driver {
    engine: DeliveryEngine,
    now: Tick,
    tail: u64,
    bodies: BTreeSet<Offset>,
    bodies_max: usize,
    /// Offsets with a pending write to the dead-letter topic.
    dead_letters: Vec<Offset>,
    acked: u64,
}

impl Driver {
    fn new(kind: SubscriptionType) -> Driver {
        let config = EngineConfig {
            body_bytes_max: BODIES * 1_000,
            ..EngineConfig::new(kind, policy(5), 64)
        };
        let engine = DeliveryEngine::new(config, Progress::default(), Offset(0));
        let now = Tick(0);
        let bodies = BTreeSet::new();
        let dead_letters = Vec::new();
        let mut driver =
            Driver { engine, now, tail: 0, bodies, bodies_max: 0, dead_letters, acked: 0 };
        driver.send(EngineEvent::Opened { consumer: CONSUMER, capacity: 32 });
        driver
    }

    fn publish(&mut self, count: u64) {
        self.tail += count;
        self.send(EngineEvent::Tail { next: Offset(self.tail) });
    }

    fn send(&mut self, event: EngineEvent) {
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
                        let delay_ms = Some(HOUR_MS);
                        let reason = Some("later".to_owned());
                        events.push(if offset.0 < DELAYED && attempt == 1 {
                            EngineEvent::Nacked { offset, attempt: None, delay_ms, reason }
                        } else {
                            EngineEvent::Acked { offset, attempt: None }
                        });
                        events.push(EngineEvent::Drained { consumer, count: 1 });
                    }
                    EngineEffect::DeadLetter { offset, .. } => self.dead_letters.push(offset),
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
fn ten_thousand_delayed_messages_do_not_block_new_ones() {
    for kind in [
        SubscriptionType::Exclusive,
        SubscriptionType::Failover,
        SubscriptionType::Shared,
        SubscriptionType::KeyShared,
    ] {
        let mut driver = Driver::new(kind);
        driver.publish(DELAYED);
        assert_eq!(driver.engine.stats(driver.now).waiting_redelivery, DELAYED, "{kind:?}");
        assert!(driver.bodies.len() <= 64, "{kind:?}: {} bodies are cached", driver.bodies.len());
        driver.publish(NEW);
        assert_eq!(driver.acked, NEW, "{kind:?}: new messages are blocked");
        assert!(
            matches!(driver.engine.wait_reason(driver.now), WaitReason::AwaitingRetry { .. }),
            "{kind:?}"
        );

        // All retries become due at once, but bodies are refetched only as they can be delivered.
        driver.bodies_max = 0;
        driver.now = driver.now.after_ms(HOUR_MS);
        driver.send(EngineEvent::Deadline);
        assert_eq!(
            (driver.acked, driver.engine.wait_reason(driver.now)),
            (DELAYED + NEW, WaitReason::Drained)
        );
        assert!(driver.bodies_max <= 64 + 2 * 64, "{kind:?}: {} bodies at once", driver.bodies_max);
    }
}

#[test]
fn dead_lettering_ten_thousand_messages_at_once_stays_within_the_memory_budget() {
    let mut driver = Driver::new(SubscriptionType::Shared);
    driver.publish(DELAYED);
    driver.bodies_max = 0;
    driver.send(EngineEvent::PolicyChanged(policy(0)));
    while let Some(offset) = driver.dead_letters.pop() {
        driver.send(EngineEvent::DeadLettered { offset });
    }
    assert_eq!(
        (driver.acked, driver.engine.wait_reason(driver.now)),
        (DELAYED, WaitReason::Drained)
    );
    let bodies_max = BODIES as usize + REFETCH_MAX;
    assert!(driver.bodies_max <= bodies_max, "{} bodies at once", driver.bodies_max);
}
