//! Throughput of the delivery engine alone, in delivery/ack pairs per second on one core, without
//! a log, streams or a network.
//!
//! Run with `cargo bench -p danube-sim --bench subscription [-- NAME]`. Each case advances the
//! clock by 1 ms per 1,000 pairs, drains the send queues in batches, and acks in delivery order.
//! CPU time is measured where Linux reports it, so other load does not distort the results. For
//! instruction counts, run a case with `--profile-time` under callgrind.

use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use danube_core::delivery::{
    ConsumerKind, DeliveryEngine, EngineConfig, EngineEffect, EngineEvent, FetchedMessage,
    Progress, Settlement,
};
use danube_core::{ConsumerId, FailurePolicy, Offset, SubscriptionType, Tick};
use std::collections::VecDeque;
use std::hint::black_box;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

/// Delivery/ack pairs per measured run; enough to make the setup cost negligible.
const PAIRS: u64 = 300_000;
/// Capacity of each consumer's send queue, as in the broker.
const SEND_QUEUE_CAPACITY: u32 = 32;

/// Parameters of one benchmark.
struct Case {
    name: &'static str,
    kind: SubscriptionType,
    keys: usize,
    consumers: u64,
    window_max: u32,
    /// Maximum number of deliveries that are acknowledged per loop iteration.
    batch: usize,
}

const CASES: &[Case] = &[
    case("shared", SubscriptionType::Shared, 1, 3, 256, 32),
    case("shared_one_by_one", SubscriptionType::Shared, 1, 3, 256, 1),
    case("shared_wide_window", SubscriptionType::Shared, 1, 400, 10_000, 32),
    case("exclusive", SubscriptionType::Exclusive, 1, 1, 256, 32),
    case("key_shared_10k_keys", SubscriptionType::KeyShared, 10_000, 3, 256, 32),
    case("key_shared_one_by_one", SubscriptionType::KeyShared, 10_000, 3, 256, 1),
    case("key_shared_hot_keys", SubscriptionType::KeyShared, 100, 3, 256, 32),
    case("key_shared_400_consumers", SubscriptionType::KeyShared, 10_000, 400, 10_000, 32),
    // More keys are ready than the window admits, so every consumer has messages waiting.
    case("key_shared_400_narrow", SubscriptionType::KeyShared, 10_000, 400, 256, 32),
];

const fn case(
    name: &'static str,
    kind: SubscriptionType,
    keys: usize,
    consumers: u64,
    window_max: u32,
    batch: usize,
) -> Case {
    Case { name, kind, keys, consumers, window_max, batch }
}

fn subscription(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("subscription");
    group.sample_size(10).throughput(Throughput::Elements(PAIRS));
    for case in CASES {
        group.bench_function(case.name, |bencher| {
            bencher.iter_custom(|times| {
                let started = clock();
                (0..times).for_each(|_| assert_eq!(run(case, black_box(PAIRS)), PAIRS));
                clock() - started
            });
        });
    }
    group.finish();
}

criterion_group!(benches, subscription);
criterion_main!(benches);

/// Returns this thread's CPU time, or the elapsed time where that is unavailable.
fn clock() -> Duration {
    static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);
    let spent = std::fs::read_to_string("/proc/thread-self/schedstat").ok();
    let spent = spent.and_then(|text| text.split_whitespace().next()?.parse().ok());
    spent.map_or_else(|| STARTED.elapsed(), Duration::from_nanos)
}

/// Delivers and acknowledges `total` messages. Returns the number of acks.
fn run(case: &Case, total: u64) -> u64 {
    let keys: Vec<Arc<str>> = (0..case.keys).map(|n| Arc::from(format!("key-{n}"))).collect();
    let config = EngineConfig::new(case.kind, FailurePolicy::default(), case.window_max);
    let mut subscription = DeliveryEngine::new(config, Progress::default(), Offset(total));
    let mut effects = Vec::new();
    // A new engine assumes that the first messages were in flight in a crash. A seek resets that.
    subscription.step(Tick(0), EngineEvent::Seek { to: Offset(0) }, &mut effects);
    for id in 1..=case.consumers {
        let consumer = ConsumerId(id);
        subscription.step(
            Tick(0),
            EngineEvent::Opened {
                consumer,
                capacity: SEND_QUEUE_CAPACITY,
                kind: ConsumerKind::Unbuffered,
            },
            &mut effects,
        );
    }
    let mut taken: Vec<u32> = vec![0; case.consumers as usize + 1];
    let mut in_flight: VecDeque<Offset> = VecDeque::new();
    let mut events: Vec<EngineEvent> = Vec::new();
    let mut done = 0;
    while done < total {
        let now = Tick(done / 1_000);
        let mut fetch = None;
        for effect in effects.drain(..) {
            match effect {
                EngineEffect::Deliver { consumer, offset, .. } => {
                    taken[consumer.0 as usize] += 1;
                    in_flight.push_back(offset);
                }
                EngineEffect::Fetch { from, max } => fetch = Some((from, max)),
                _ => {}
            }
        }
        if let Some((from, max)) = fetch {
            let next = Offset((from.0 + u64::from(max)).min(total));
            // Adjacent messages have different keys, as they would with many producers.
            let key = |offset: u64| {
                keys[(offset.wrapping_mul(7_919) % case.keys as u64) as usize].clone()
            };
            let items = (from.0..next.0)
                .map(|offset| FetchedMessage {
                    offset: Offset(offset),
                    key: key(offset),
                    len: 100,
                    task: None,
                })
                .collect();
            events.push(EngineEvent::Fetched { items, next });
        }
        for (id, count) in taken.iter_mut().enumerate().filter(|(_, count)| **count > 0) {
            let consumer = ConsumerId(id as u64);
            events.push(EngineEvent::Drained { consumer, count: std::mem::take(count) });
        }
        for offset in in_flight.drain(..in_flight.len().min(case.batch)) {
            events.push(Settlement::ACK.event(offset, None));
            done += 1;
        }
        for event in events.drain(..) {
            subscription.step(now, event, &mut effects);
        }
    }
    assert_eq!(subscription.progress().cursor(), Offset(total));
    done
}
