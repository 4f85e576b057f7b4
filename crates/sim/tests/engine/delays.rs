//! Ten thousand messages that wait an hour for a retry neither block new messages nor fill memory
//! with their bodies, whether they are later redelivered or dead-lettered.

use danube_core::delivery::{ConsumerKind, EngineConfig, EngineEvent, Settlement, WaitReason};
use danube_core::task::TaskOptions;
use danube_core::{ConsumerId, FailurePolicy, PoisonPolicy, SubscriptionType};
use danube_sim::engine::{BODY_LEN, Driver, Receipt, Record};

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

fn subscription(kind: SubscriptionType) -> Driver {
    let body_bytes_max = BODIES * u64::from(BODY_LEN);
    let config = EngineConfig { body_bytes_max, ..EngineConfig::new(kind, policy(5), 64) };
    let mut driver = Driver::scripted(config);
    driver.send([EngineEvent::Opened {
        consumer: CONSUMER,
        capacity: 32,
        kind: ConsumerKind::Unbuffered,
    }]);
    driver
}

fn publish(driver: &mut Driver, count: u64) {
    let first = driver.env.tail().0;
    let keys = (first..first + count).map(|offset| format!("key-{offset}").into());
    driver.append(keys.map(|key| Some(Record { key, task: TaskOptions::default() })));
    consume(driver);
}

/// Nacks the first [`DELAYED`] messages once, and acks all other deliveries.
fn consume(driver: &mut Driver) {
    while let Some(Receipt { offset, attempt }) = driver.env.received.pop_back() {
        driver.send([if offset.0 < DELAYED && attempt.number == 1 {
            let reason = Some("later".to_owned());
            Settlement::nack(Some(HOUR_MS), reason).event(offset, None)
        } else {
            Settlement::ACK.event(offset, None)
        }]);
    }
}

fn finished(driver: &Driver) -> u64 {
    driver.env.tail().0 - driver.engine.stats(driver.env.now()).backlog
}

#[test]
fn ten_thousand_delayed_messages_do_not_block_new_ones() {
    // The other types send nothing behind a retry.
    for kind in [SubscriptionType::Shared, SubscriptionType::KeyShared] {
        let mut driver = subscription(kind);
        publish(&mut driver, DELAYED);
        assert_eq!(driver.engine.stats(driver.env.now()).waiting_redelivery, DELAYED, "{kind:?}");
        assert!(
            driver.env.bodies.len() <= 64,
            "{kind:?}: {} bodies are cached",
            driver.env.bodies.len()
        );
        publish(&mut driver, NEW);
        assert_eq!(finished(&driver), NEW, "{kind:?}: new messages are blocked");
        assert!(
            matches!(driver.engine.wait_reason(driver.env.now()), WaitReason::AwaitingRetry { .. }),
            "{kind:?}"
        );

        // All retries become due at once, but bodies are refetched only as they can be delivered.
        driver.env.bodies_max = 0;
        driver.wait_late(HOUR_MS);
        consume(&mut driver);
        assert_eq!(
            (finished(&driver), driver.engine.wait_reason(driver.env.now())),
            (DELAYED + NEW, WaitReason::Drained)
        );
        assert!(
            driver.env.bodies_max <= 64 + 2 * 64,
            "{kind:?}: {} bodies at once",
            driver.env.bodies_max
        );
    }
}

#[test]
fn dead_lettering_ten_thousand_messages_at_once_stays_within_the_memory_budget() {
    let mut driver = subscription(SubscriptionType::Shared);
    publish(&mut driver, DELAYED);
    driver.env.bodies_max = 0;
    driver.send([EngineEvent::PolicyChanged(policy(0))]);
    while let Some(offset) = driver.env.dead_letters.pop_last() {
        driver.send([EngineEvent::DeadLettered { offset }]);
    }
    assert_eq!(
        (finished(&driver), driver.engine.wait_reason(driver.env.now())),
        (DELAYED, WaitReason::Drained)
    );
    let bodies_max = BODIES as usize + REFETCH_MAX;
    assert!(driver.env.bodies_max <= bodies_max, "{} bodies at once", driver.env.bodies_max);
}
