//! Tests that large windows stay fast and that arbitrary events never cause a panic.

use super::super::*;
use super::script::config;
use crate::delivery::{AcceptedDelivery, ConsumerKind, Extension, RetryDelay, Settlement};
use crate::task::{TaskOptions, attribute};
use proptest::prelude::*;
use std::sync::Arc;

/// Delivers and acks `total` messages, and returns how many each consumer received. It would take
/// minutes if the engine were quadratic in the number of pending messages.
fn run(setup: &str, total: u64, keys: u64, consumers: u64, newest_first: bool) -> Vec<u64> {
    let mut subscription = DeliveryEngine::new(config(setup), Progress::default(), Offset(total));
    let mut events: Vec<EngineEvent> = Vec::new();
    for id in 1..=consumers {
        events.push(EngineEvent::Opened {
            consumer: ConsumerId(id),
            capacity: 20_000,
            kind: ConsumerKind::Unbuffered,
        });
    }
    let mut received = vec![0; consumers as usize];
    let mut in_flight: std::collections::VecDeque<Offset> = std::collections::VecDeque::new();
    let mut effects = Vec::new();
    loop {
        for event in std::mem::take(&mut events) {
            subscription.step(Tick(0), event, &mut effects);
        }
        for effect in std::mem::take(&mut effects) {
            match effect {
                EngineEffect::Fetch { from, max } => {
                    let next = Offset((from.0 + u64::from(max)).min(total));
                    let item = |offset: u64| FetchedMessage {
                        offset: Offset(offset),
                        key: Arc::from(format!("k{}", offset % keys)),
                        len: 100,
                        task: None,
                    };
                    let items = (from.0..next.0).map(item).collect();
                    events.push(EngineEvent::Fetched { items, next });
                }
                EngineEffect::Deliver { consumer, offset, .. } => {
                    received[consumer.0 as usize - 1] += 1;
                    in_flight.push_back(offset);
                    events.push(EngineEvent::Drained { consumer, count: 1 });
                }
                _ => {}
            }
        }
        if events.is_empty() {
            let oldest = if newest_first { in_flight.pop_back() } else { in_flight.pop_front() };
            match oldest {
                Some(offset) => events.push(Settlement::ACK.event(offset, None)),
                None => break,
            }
        }
    }
    assert_eq!(subscription.wait_reason(Tick(0)), WaitReason::Drained);
    received
}

const BIG: &str = "5,30000,1000,60000,block window=10000 lookahead=65536";

#[test]
fn shared_distributes_messages_evenly() {
    assert_eq!(run("shared", 36, 1, 3, false), [12, 12, 12]);
}

#[test]
fn a_big_shared_window_is_cheap() {
    run(&format!("shared {BIG}"), 100_000, 1, 3, true);
}

#[test]
fn a_big_window_of_many_keys_is_cheap() {
    run(&format!("keyshared {BIG}"), 100_000, 30_000, 3, true);
}

#[test]
fn a_look_ahead_full_of_one_key_is_cheap() {
    run(&format!("keyshared {BIG}"), 70_000, 1, 3, false);
}

fn offsets() -> impl Strategy<Value = Offset> {
    prop_oneof![(0_u64..10).prop_map(Offset), any::<u64>().prop_map(Offset), Just(Offset(u64::MAX))]
}

fn consumers() -> impl Strategy<Value = ConsumerId> {
    prop_oneof![
        3 => (0_u64..4).prop_map(ConsumerId),
        2 => any::<u64>().prop_map(ConsumerId),
        1 => Just(ConsumerId::PULL),
    ]
}

fn tasks() -> impl Strategy<Value = Box<TaskOptions>> {
    const LARGE: &str = "18446744073709551615";
    let attributes = vec![
        (attribute::ROOT, "r"),
        (attribute::DELIVER_AT, "9000"),
        (attribute::DELIVER_AT, LARGE),
        (attribute::PRIORITY, "bulk"),
        (attribute::COST, "4294967295"),
        (attribute::WEIGHT, "4294967295"),
        (attribute::CONCURRENCY, "1"),
        (attribute::RATE, "1/18446744073709551615ms"),
        (attribute::RATE, "4294967295/ms"),
        (attribute::DEDUP_KEY, "d"),
        (attribute::DEDUP_KEEP, "latest"),
        (attribute::DEDUP_WINDOW, LARGE),
    ];
    prop::sample::subsequence(attributes, 0..6).prop_map(|attributes| {
        let mut task = Box::<TaskOptions>::default();
        attributes
            .iter()
            .for_each(|(name, value)| task.apply_attribute(name, value).expect("well formed"));
        task
    })
}

fn consumer_kind() -> impl Strategy<Value = ConsumerKind> {
    let worker = (prop_oneof![0_u32..5, Just(u32::MAX)], any::<bool>());
    prop_oneof![
        Just(ConsumerKind::Unbuffered),
        Just(ConsumerKind::ReadsAhead),
        worker.prop_map(|(concurrency, isolates_suspects)| {
            ConsumerKind::Worker { concurrency, isolates_suspects }
        }),
    ]
}

fn events() -> impl Strategy<Value = EngineEvent> {
    let item = || {
        (offsets(), "[ab]?", prop::option::of(tasks())).prop_map(|(offset, key, task)| {
            FetchedMessage { offset, key: key.into(), len: 100, task }
        })
    };
    let attempt = || {
        let attempt = (1_u32..4, consumers(), 0_u32..2);
        prop::option::of(attempt.prop_map(|(number, consumer, epoch)| AttemptId {
            number,
            consumer,
            epoch,
        }))
    };
    let pulled =
        || (1_u32..3).prop_map(|number| AttemptId { number, consumer: ConsumerId::PULL, epoch: 0 });
    let millis = || prop_oneof![0_u64..3_000, Just(u64::MAX)];
    let number = prop_oneof![0_u32..5, Just(u32::MAX)];
    prop_oneof![
        offsets().prop_map(|next| EngineEvent::Tail { next }),
        (offsets(), offsets()).prop_map(|(first, end)| EngineEvent::Gap { first, end }),
        (prop::collection::vec(item(), 0..6), offsets())
            .prop_map(|(items, next)| EngineEvent::Fetched { items, next }),
        Just(EngineEvent::FetchFailed),
        (offsets(), prop::collection::vec(item(), 0..6), offsets())
            .prop_map(|(from, items, next)| EngineEvent::Refetched { from, items, next }),
        offsets().prop_map(|from| EngineEvent::RefetchFailed { from }),
        (consumers(), prop::collection::vec("[ab*?]{0,3}", 0..3))
            .prop_map(|(consumer, key_filters)| EngineEvent::Attached { consumer, key_filters }),
        (consumers(), number.clone(), consumer_kind()).prop_map(|(consumer, capacity, kind)| {
            EngineEvent::Opened { consumer, capacity, kind }
        }),
        (consumers(), number.clone())
            .prop_map(|(consumer, count)| EngineEvent::Drained { consumer, count }),
        (consumers(), any::<bool>())
            .prop_map(|(consumer, clean)| EngineEvent::Closed { consumer, clean }),
        consumers().prop_map(|consumer| EngineEvent::Detached { consumer }),
        (offsets(), attempt()).prop_map(|(offset, attempt)| Settlement::ACK.event(offset, attempt)),
        (offsets(), attempt(), any::<Option<u64>>()).prop_map(|(offset, attempt, delay_ms)| {
            Settlement::nack(delay_ms, None).event(offset, attempt)
        }),
        (offsets(), attempt(), prop_oneof![0_u64..3_000, Just(u64::MAX)])
            .prop_map(|(offset, attempt, by_ms)| Settlement::Extend(Extension::By(by_ms))
                .event(offset, attempt)),
        offsets().prop_map(|offset| EngineEvent::DeadLettered { offset }),
        offsets()
            .prop_map(|offset| EngineEvent::DeadLetterFailed { offset, reason: "no".to_owned() }),
        (number.clone(), number.clone(), millis(), any::<bool>()).prop_map(
            |(messages, bytes, lease_ms, batches_keys)| EngineEvent::Pulled(PullDemand {
                messages,
                bytes,
                lease_ms,
                leases_max: messages,
                batches_keys,
                allows_overlap: batches_keys,
                isolates_suspects: true,
                retry: crate::RetryPolicy { retries: None, backoff_ms: None },
            })
        ),
        (offsets(), pulled())
            .prop_map(|(offset, attempt)| Settlement::ack(AcceptedDelivery::Any)
                .event(offset, Some(attempt))),
        (offsets(), pulled(), millis()).prop_map(|(offset, attempt, by_ms)| {
            Settlement::Extend(Extension::LatestBy(by_ms)).event(offset, Some(attempt))
        }),
        (offsets(), pulled(), any::<bool>()).prop_map(|(offset, attempt, is_standby)| {
            Settlement::Extend(Extension::Standby { is_standby }).event(offset, Some(attempt))
        }),
        (offsets(), pulled(), millis()).prop_map(|(offset, attempt, delay_ms)| {
            Settlement::Nack {
                delay: RetryDelay::Exactly(delay_ms),
                reason: None,
                is_permanent: false,
            }
            .event(offset, Some(attempt))
        }),
        Just(EngineEvent::Reorders),
        Just(EngineEvent::UsesLeases),
        consumers().prop_map(|consumer| EngineEvent::WorkerBusy { consumer }),
        consumers().prop_map(|consumer| EngineEvent::AwaitsCredit { consumer }),
        consumers().prop_map(|consumer| EngineEvent::LeasesReclaimed { consumer }),
        (offsets(), attempt(), any::<u64>()).prop_map(|(offset, attempt, by_ms)| {
            Settlement::Extend(Extension::Heartbeat(Box::new(TaskHeartbeat {
                by_ms,
                ..TaskHeartbeat::default()
            })))
            .event(offset, attempt)
        }),
        (offsets(), attempt(), prop::sample::select(vec![None, Some(5), Some(u64::MAX)])).prop_map(
            |(offset, attempt, timeout_ms)| Settlement::Park(Box::new(ParkOptions {
                timeout_ms,
                ..ParkOptions::default()
            }))
            .event(offset, attempt)
        ),
        offsets().prop_map(|offset| EngineEvent::Unblocked { offset }),
        offsets().prop_map(|offset| EngineEvent::Skipped { offset }),
        offsets().prop_map(|offset| EngineEvent::DeadLetterRequested { offset }),
        Just(EngineEvent::Stopping),
        offsets().prop_map(|offset| EngineEvent::Replayed { offset }),
        offsets().prop_map(|offset| EngineEvent::Resumed { offset, answer: Arc::default() }),
        prop::option::of(offsets())
            .prop_map(|offset| EngineEvent::Cancelled { root: "r".into(), offset }),
        number.clone().prop_map(EngineEvent::RateChanged),
        number.prop_map(EngineEvent::WindowChanged),
        any::<bool>().prop_map(|is_short| EngineEvent::MemoryChanged { is_short }),
        (3..6u64).prop_map(|bytes| EngineEvent::StateLimitChanged(StateLimit::of(bytes, 3))),
        Just(EngineEvent::BodiesReclaimed),
        offsets().prop_map(|to| EngineEvent::Seek { to }),
        offsets().prop_map(|to| EngineEvent::Purged { to }),
        Just(EngineEvent::Deadline),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn no_event_panics(
        kind in prop::sample::select(vec!["exclusive", "failover", "shared", "keyshared"]),
        poison in prop::sample::select(vec!["block", "dlq", "drop"]),
        start in offsets(),
        steps in prop::collection::vec((events(), 0_u64..5_000), 0..90),
    ) {
        let setup =
            format!("{kind} 1,1000,100,1000,{poison} window=3 lookahead=5 delayed=2 bytes=250");
        let mut subscription = DeliveryEngine::new(config(&setup), Progress::at(start), Offset(0));
        let mut now = Tick(0);
        let mut effects = Vec::new();
        for (event, pause_ms) in steps {
            now = now.after_ms(pause_ms);
            subscription.set_clock(now, WallMs(now.0));
            subscription.step(now, event, &mut effects);
            let _ = subscription.wait_reason(now);
            let _ = subscription.stats(now);
            let _ = subscription.stall(now);
            let _ = subscription.next_deadline();
            prop_assert!(subscription.window_used() as usize <= subscription.slots.len());
        }
    }
}
