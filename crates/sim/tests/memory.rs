//! Heap use of a subscription per message, as counted by the allocator.
//!
//! The counter covers the whole process, so the tests take turns.

use danube_core::delivery::task_log::{EntryRole, LogKind, StepWait};
use danube_core::delivery::{
    AttemptId, ConsumerKind, DeliveryEngine, EngineConfig, EngineEffect, EngineEvent,
    FetchedMessage, ParkOptions, Progress, Settlement,
};
use danube_core::task::TaskOptions;
use danube_core::{ConsumerId, FailurePolicy, Offset, SubscriptionType, Tick, WallMs};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use test_limit as _;

#[global_allocator]
static HEAP: peak_alloc::PeakAlloc = peak_alloc::PeakAlloc;

static TURN: Mutex<()> = Mutex::new(());

const MILLION: u64 = 1_000_000;

/// Builds an engine that has fetched all `total` messages and delivered as many as it can.
fn load(kind: SubscriptionType, window_max: u32, total: u64, keys: &[Arc<str>]) -> DeliveryEngine {
    let config = EngineConfig {
        lookahead_max: u32::MAX,
        body_bytes_max: u64::MAX,
        ..EngineConfig::new(kind, FailurePolicy::default(), window_max)
    };
    let mut engine = DeliveryEngine::new(config, Progress::default(), Offset(total));
    // A new engine assumes that the first messages were in flight in a crash. A seek resets that.
    let mut effects = Vec::new();
    engine.step(Tick(0), EngineEvent::Seek { to: Offset(0) }, &mut effects);
    let consumer = ConsumerId(1);
    engine.step(
        Tick(0),
        EngineEvent::Opened { consumer, capacity: u32::MAX, kind: ConsumerKind::Unbuffered },
        &mut effects,
    );
    let mut now = 0;
    while !effects.is_empty() {
        now += 7;
        let mut events = Vec::new();
        for effect in effects.drain(..) {
            match effect {
                EngineEffect::Fetch { from, max } => {
                    let next = Offset((from.0 + u64::from(max)).min(total));
                    let key = |offset: u64| keys[(offset % keys.len() as u64) as usize].clone();
                    let item = |offset| FetchedMessage {
                        offset: Offset(offset),
                        key: key(offset),
                        len: 1,
                        task: None,
                    };
                    let items = (from.0..next.0).map(item).collect();
                    events.push(EngineEvent::Fetched { items, next });
                }
                EngineEffect::Deliver { .. } => {
                    events.push(EngineEvent::Drained { consumer, count: 1 })
                }
                _ => {}
            }
        }
        for event in events {
            engine.step(Tick(now), event, &mut effects);
        }
    }
    engine
}

/// Calls `build` and returns the heap growth in bytes per message, along with the built value.
fn measure_heap<T>(messages: u64, build: impl FnOnce() -> T) -> (u64, T) {
    let before = HEAP.current_usage();
    let built = build();
    let bytes = HEAP.current_usage().saturating_sub(before) as u64;
    (bytes / messages, built)
}

#[test]
fn an_unsettled_message_uses_less_than_64_bytes() {
    let _turn = TURN.lock();
    let keys: Vec<Arc<str>> = (0..10_000).map(|n| Arc::from(format!("key-{n}"))).collect();
    let window_max = MILLION as u32;
    let (bytes, mut engine) =
        measure_heap(MILLION, || load(SubscriptionType::Shared, window_max, MILLION, &keys));
    println!("in flight, Shared: {bytes} bytes a message");
    assert_eq!(engine.stats(Tick(0)).in_flight, MILLION);
    assert!(bytes < 64, "{bytes} bytes for a message in flight");

    // Ack every second message, which leaves half a million separate acknowledged ranges.
    let mut effects = Vec::new();
    for offset in (1..MILLION).step_by(2) {
        let event = Settlement::ACK.event(Offset(offset), None);
        engine.step(Tick(0), event, &mut effects);
        effects.clear();
    }
    let (bytes, restarted) = measure_heap(MILLION / 2, || {
        let mut restarted = Progress::default();
        engine.progress().steps().for_each(|step| restarted.apply(&step));
        restarted
    });
    println!("acknowledged out of order: {bytes} bytes a message");
    assert_eq!(restarted.finished_above_cursor().count() as u64, MILLION / 2);
    assert!(bytes < 64, "{bytes} bytes for an out-of-order ack");
    drop((engine, restarted));

    let (bytes, engine) =
        measure_heap(MILLION, || load(SubscriptionType::KeyShared, window_max, MILLION, &keys));
    println!("held behind 10,000 keys, KeyShared: {bytes} bytes a message");
    assert_eq!(engine.stats(Tick(0)).ready, MILLION - 10_000);
    assert!(bytes < 64, "{bytes} bytes for a message that waits for its key");
    drop(engine);

    let (bytes, engine) = measure_heap(MILLION, a_million_delayed_and_one_that_is_not);
    println!("delayed: {bytes} bytes a message");
    assert_eq!(engine.stats(Tick(0)).queued, 1, "delayed messages must not block others");
    assert!(bytes < 40, "{bytes} bytes for a delayed message");
}

fn a_million_delayed_and_one_that_is_not() -> DeliveryEngine {
    let config = EngineConfig::new(SubscriptionType::Shared, FailurePolicy::default(), 64);
    let mut engine = DeliveryEngine::new(config, Progress::default(), Offset(MILLION + 1));
    let mut effects = Vec::new();
    engine.step(
        Tick(0),
        EngineEvent::Opened {
            consumer: ConsumerId(1),
            capacity: 64,
            kind: ConsumerKind::Unbuffered,
        },
        &mut effects,
    );
    while let Some(EngineEffect::Fetch { from, max }) = std::mem::take(&mut effects).pop() {
        let item = |offset| {
            let task = TaskOptions {
                deliver_at: Some(WallMs(MILLION - offset)),
                ..TaskOptions::default()
            };
            FetchedMessage {
                offset: Offset(offset),
                key: Arc::default(),
                len: 1,
                task: Some(Box::new(task)),
            }
        };
        let next = from.plus(max.into());
        engine.step(
            Tick(0),
            EngineEvent::Fetched { items: (from.0..next.0).map(item).collect(), next },
            &mut effects,
        );
    }
    engine
}

#[test]
fn a_task_that_waits_with_a_step_uses_less_than_256_bytes_in_the_engine_and_the_log() {
    const TASKS: u64 = 50_000;
    let _turn = TURN.lock();
    let (bytes, (engine, stored)) = measure_heap(TASKS, || waiting_with_a_step(TASKS));
    println!("waiting with a step: {bytes} bytes a task");
    assert_eq!(stored.tasks().saved.parks().count() as u64, TASKS);
    assert!(bytes < 256, "{bytes} bytes for a waiting task");
    assert!(stored.tasks().limited_bytes() as u64 <= 240 * TASKS);

    let (bytes, _copy) = measure_heap(TASKS, || engine.progress().clone());
    assert_eq!(bytes, 0, "a load or a checkpoint must not copy the tasks");
}

/// Lets each task record a step and wait with a timeout. Also returns the log's own progress.
fn waiting_with_a_step(tasks: u64) -> (DeliveryEngine, Progress) {
    let config = EngineConfig::new(SubscriptionType::Shared, FailurePolicy::default(), 64);
    let mut engine = DeliveryEngine::new(config, Progress::default(), Offset(tasks));
    let mut stored = Progress::default();
    let consumer = ConsumerId(1);
    let mut events = VecDeque::from([EngineEvent::Opened {
        consumer,
        capacity: 64,
        kind: ConsumerKind::Worker { concurrency: 64, isolates_suspects: false },
    }]);
    let mut effects = Vec::new();
    while let Some(event) = events.pop_front() {
        engine.step(Tick(0), event, &mut effects);
        for effect in effects.drain(..) {
            match effect {
                EngineEffect::Fetch { from, max } => {
                    let next = from.plus(max.into());
                    let item =
                        |offset| FetchedMessage { offset, key: Arc::default(), len: 1, task: None };
                    let items = (from.0..next.0).map(Offset).map(item).collect();
                    events.push_back(EngineEvent::Fetched { items, next });
                }
                EngineEffect::Deliver { offset, .. } => {
                    events.push_back(EngineEvent::Drained { consumer, count: 1 });
                    events.extend(record_and_wait(&engine, offset));
                }
                EngineEffect::Record(step) => stored.apply(&step),
                _ => {}
            }
        }
    }
    (engine, stored)
}

fn record_and_wait(engine: &DeliveryEngine, offset: Offset) -> [EngineEvent; 2] {
    let lease = engine.lease(offset).expect("a worker has the task");
    let attempt =
        Some(AttemptId { number: lease.attempt, consumer: lease.consumer, epoch: lease.epoch });
    let mut draft = engine.draft_log(offset, attempt).expect("it is leased");
    draft.add_step(0, EntryRole::Step, 200).expect("it fits");
    draft.place(LogKind::Steps, offset);
    let park = Box::new(ParkOptions {
        wait: Some(StepWait { seen: 1, ..StepWait::default() }),
        timeout_ms: Some(3_600_000),
        reason: r#"waiting for signal "approval""#.into(),
        ..ParkOptions::default()
    });
    [EngineEvent::Logged(Box::new(draft)), Settlement::Park(park).event(offset, attempt)]
}
