//! Tests of evicting message bodies and reading them again.

use super::super::*;
use super::script::{check, config};
use crate::delivery::{ConsumerKind, Settlement};
use expect_test::expect;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Other keys keep flowing while thousands of messages wait behind a blocked key. Once it is
/// unblocked, the evicted messages are delivered in order.
#[test]
fn thousands_behind_a_blocked_key_do_not_stop_other_keys() {
    let setup = "keyshared 0,30000,1000,60000,block lookahead=65536 bytes=10000";
    let blocked_count = 20_000_u64;
    let key = |offset: u64| if offset <= blocked_count { "k" } else { "j" };
    let total = blocked_count + 101;
    let mut harness = EvictionHarness::new(setup, total, key);
    let consumer = ConsumerId(1);
    harness.step(EngineEvent::Opened { consumer, capacity: 10, kind: ConsumerKind::Unbuffered });
    harness.step(Settlement::nack(None, None).event(Offset(0), None));
    let others = harness.delivered.split_off(1);
    assert_eq!(others, (blocked_count + 1..total).collect::<Vec<_>>());
    assert!(matches!(
        harness.engine.wait_reason(Tick(0)),
        WaitReason::KeyBlocked { offset: Offset(0), .. }
    ));
    // The budget is 100 bodies, which one fetch may exceed until eviction runs.
    assert!(harness.bodies_max <= 1_024 + 100, "{} bodies were cached", harness.bodies_max);
    harness.delivered.clear();
    harness.step(Settlement::ACK.event(Offset(0), None));
    assert_eq!(harness.delivered, (1..=blocked_count).collect::<Vec<_>>());
    assert_eq!(harness.engine.wait_reason(Tick(0)), WaitReason::Drained);
    assert!(harness.bodies.is_empty());
}

#[test]
fn every_message_is_delivered_after_the_bodies_were_reclaimed() {
    let consumer = ConsumerId(1);
    for (kind, reorders) in [("shared", false), ("shared", true), ("keyshared", false)] {
        let setup = format!("{kind} 5,30000,1000,60000,block window=2000 lookahead=4000");
        let key = |offset: u64| ["first", "a", "b"][offset.min(1 + offset % 2) as usize];
        let mut harness = EvictionHarness::new(&setup, 1_500, key);
        if reorders {
            harness.step(EngineEvent::Reorders);
        }
        harness.step(EngineEvent::Opened { consumer, capacity: 0, kind: ConsumerKind::Unbuffered });
        assert!(harness.engine.held_bytes() > SHORT_MEMORY_BYTES);
        harness.step(EngineEvent::Closed { consumer, clean: true });
        harness.step(EngineEvent::BodiesReclaimed);
        assert_eq!((harness.engine.held_bytes(), harness.bodies.len()), (0, 0), "{kind}");
        harness.step(EngineEvent::MemoryChanged { is_short: true });
        harness.step(EngineEvent::Opened {
            consumer,
            capacity: 10,
            kind: ConsumerKind::Unbuffered,
        });
        if kind == "keyshared" || reorders {
            harness.delivered.sort_unstable();
        }
        assert_eq!(harness.delivered, (0..1_500).collect::<Vec<_>>(), "{kind}");
    }
}

#[test]
fn a_send_queue_is_bounded_in_bytes() {
    let setup = "shared 5,30000,1000,60000,block window=100 lookahead=100";
    let mut engine = DeliveryEngine::new(config(setup), Progress::default(), Offset(20));
    let mut deliveries = |event| {
        let mut effects = Vec::new();
        engine.step(Tick(0), event, &mut effects);
        effects.iter().filter(|effect| matches!(effect, EngineEffect::Deliver { .. })).count()
    };
    let consumer = ConsumerId(1);
    let item = |at| FetchedMessage { offset: Offset(at), key: "".into(), len: 1 << 20, task: None };
    let items = (0..20).map(item).collect();
    deliveries(EngineEvent::Opened { consumer, capacity: 100, kind: ConsumerKind::Unbuffered });
    assert_eq!(deliveries(EngineEvent::Fetched { items, next: Offset(20) }), 8);
    assert_eq!(deliveries(EngineEvent::Drained { consumer, count: 3 }), 3);
    deliveries(EngineEvent::MemoryChanged { is_short: true });
    assert_eq!(deliveries(EngineEvent::Drained { consumer, count: 8 }), 1);
    assert_eq!(deliveries(EngineEvent::MemoryChanged { is_short: false }), 7);
}

/// A stand-in for the broker that runs a delivery engine with one consumer, which acks every
/// message except the first.
struct EvictionHarness<K> {
    engine: DeliveryEngine,
    total: u64,
    key: K,
    delivered: Vec<u64>,
    bodies: BTreeSet<u64>,
    bodies_max: usize,
}

impl<K: Fn(u64) -> &'static str> EvictionHarness<K> {
    fn new(setup: &str, total: u64, key: K) -> EvictionHarness<K> {
        let engine = DeliveryEngine::new(config(setup), Progress::default(), Offset(total));
        let delivered = Vec::new();
        let bodies = BTreeSet::new();
        EvictionHarness { engine, total, key, delivered, bodies, bodies_max: 0 }
    }

    fn step(&mut self, event: EngineEvent) {
        let mut events = vec![event];
        while let Some(event) = events.pop() {
            let mut effects = Vec::new();
            self.engine.step(Tick(0), event, &mut effects);
            assert_eq!(self.engine.stall(Tick(0)), None);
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
                    EngineEffect::Deliver { consumer, offset, .. } => {
                        assert!(self.bodies.contains(&offset.0));
                        self.delivered.push(offset.0);
                        events.insert(0, EngineEvent::Drained { consumer, count: 1 });
                        if offset.0 > 0 {
                            events.insert(0, Settlement::ACK.event(offset, None));
                        }
                    }
                    EngineEffect::Release { offset } | EngineEffect::Evict { offset } => {
                        assert!(self.bodies.remove(&offset.0));
                    }
                    _ => {}
                }
            }
        }
    }

    fn read(&mut self, from: Offset, max: u32) -> (Vec<FetchedMessage>, Offset) {
        let next = (from.0 + u64::from(max)).min(self.total);
        let item = |offset| {
            let key = Arc::from((self.key)(offset));
            FetchedMessage { offset: Offset(offset), key, len: 100, task: None }
        };
        let items = (from.0..next).map(item).collect();
        self.bodies.extend(from.0..next);
        self.bodies_max = self.bodies_max.max(self.bodies.len());
        (items, Offset(next))
    }
}

#[test]
fn a_keys_next_message_is_refetched_while_the_previous_is_in_flight() {
    check(
        "keyshared 5,30000,1000,60000,block bytes=400
        join a
        hold
        publish k*3 j*3
        answer
        ack 0
        ack 3 1 4
        ack 2 5
        why",
        expect![[r#"
            join a                 |
            hold                   |
            publish k*3 j*3        |
            answer                 | a<-0#1 evict:0 a<-3#1 evict:3 evict:5 evict:4
            ack 0                  | done:0 a<-1#1
            ack 3 1 4              | done:3 read:4..5 a<-4#1 evict:4 read:5..6 done:1 a<-2#1 done:4 a<-5#1
            ack 2 5                | done:2 done:5
            why                    | drained: every message is finished
        "#]],
    );
}

#[test]
fn failed_evicted_messages_are_refetched_in_order() {
    check(
        "shared 5,30000,1000,60000,block bytes=300 window=4
        join a
        publish m*6
        kill a
        hold
        join b
        why
        lost
        why
        +1s
        answer
        ack 0..6
        why",
        expect![[r#"
            join a                 |
            publish m*6            | a<-0#1 evict:0 a<-1#1 evict:1 a<-2#1 evict:2 a<-3#1 evict:3
            kill a                 | failed:0#1(consumer gone) failed:1#1(consumer gone) failed:2#1(consumer gone) failed:3#1(consumer gone)
            hold                   |
            join b                 | read:0..4
            why                    | reading the log
            lost                   |
            why                    | the log cannot be read, next try in 1.0 s
            +1s                    | 1.000s:read:0..4
            answer                 | b<-0#2 evict:0 b<-1#2 evict:1 b<-2#2 evict:2 b<-3#2 evict:3
            ack 0..6               | done:0 b<-4#1 evict:4 done:1 b<-5#1 done:2 done:3 done:4 done:5
            why                    | drained: every message is finished
        "#]],
    );
}

#[test]
fn an_evicted_message_is_read_before_it_is_dead_lettered() {
    check(
        "shared 0,30000,1000,60000,dlq bytes=100
        join a
        publish m
        hold
        nack 0 no
        why
        lost
        +1s
        answer
        dead ok 0
        why",
        expect![[r#"
            join a                 |
            publish m              | a<-0#1 evict:0
            hold                   |
            nack 0 no              | failed:0#1(no) read:0..1
            why                    | dead-letter copy of offset 0 is being written
            lost                   |
            +1s                    | 1.000s:read:0..1
            answer                 | DLQ:0#1(no)
            dead ok 0              | ended:0(DeadLettered) done:0
            why                    | drained: every message is finished
        "#]],
    );
}

#[test]
fn an_evicted_message_missing_from_the_log_is_reported_as_a_gap() {
    check(
        "exclusive 5,30000,1000,60000,block bytes=100
        join a
        publish m*2
        kill a
        hold
        join a
        forget 0
        answer
        ack 1
        why",
        expect![[r#"
            join a                 |
            publish m*2            | a<-0#1 evict:0 a<-1#1 evict:1
            kill a                 | failed:0#1(consumer gone) failed:1#1(consumer gone)
            hold                   |
            join a                 | read:0..2
            forget 0               |
            answer                 | gap:0..1 discarded:0..1(Deleted) done:0 a<-1#2 evict:1
            ack 1                  | done:1
            why                    | drained: every message is finished
        "#]],
    );
}

#[test]
fn a_larger_window_looks_further_ahead() {
    check(
        "shared 5,30000,1000,60000,block window=1 lookahead=2
        join a
        publish m*9
        window 8
        stats",
        expect![[r#"
            join a                 |
            publish m*9            | a<-0#1
            window 8               | a<-1#1 a<-2#1 a<-3#1 a<-4#1 a<-5#1 a<-6#1 a<-7#1
            stats                  | backlog=9 ready=1 in_flight=8 consumers=1 attached=1
        "#]],
    );
}
