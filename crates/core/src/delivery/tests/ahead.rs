//! Tests of prefetching clients: a message that the application has not seen never uses up an
//! attempt.

use crate::delivery::{
    ConsumerKind, DeliveryEngine, EngineConfig, EngineEffect, EngineEvent, FetchedMessage,
    Progress, Settlement,
};
use crate::ids::{ConsumerId, Offset, Tick};
use crate::intent::PoisonPolicy;
use crate::policy::{Backoff, FailurePolicy, SubscriptionType};
use std::collections::VecDeque;

const A: ConsumerId = ConsumerId(1);
const B: ConsumerId = ConsumerId(2);
const TIMEOUT_MS: u64 = 2_000;

/// A stand-in for the broker that runs a delivery engine with prefetching clients, which read every
/// message as soon as it is sent.
struct PrefetchHarness {
    engine: DeliveryEngine,
    now: Tick,
    /// Deliveries that the test has not inspected yet.
    delivered: Vec<(ConsumerId, u64, u32)>,
    /// The consumer of each message that is still in a send queue, in delivery order.
    queued: VecDeque<ConsumerId>,
    dead: Vec<u64>,
}

impl PrefetchHarness {
    fn open(kind: SubscriptionType, messages: u64, consumers: &[ConsumerId]) -> PrefetchHarness {
        let policy = FailurePolicy {
            max_redelivery_count: 2,
            ack_timeout_ms: TIMEOUT_MS,
            base_redelivery_delay_ms: 100,
            max_redelivery_delay_ms: 500,
            backoff_strategy: Backoff::Fixed,
            dead_letter_topic: None,
            poison_policy: PoisonPolicy::DeadLetter,
        };
        let config = EngineConfig::new(kind, policy, 100);
        let engine = DeliveryEngine::new(config, Progress::at(Offset(0)), Offset(messages));
        let mut harness = PrefetchHarness {
            engine,
            now: Tick(0),
            delivered: vec![],
            queued: VecDeque::new(),
            dead: vec![],
        };
        for consumer in consumers {
            harness.connect(*consumer);
        }
        harness
    }

    fn connect(&mut self, consumer: ConsumerId) {
        self.send(EngineEvent::Attached { consumer, key_filters: Vec::new() });
        self.step(EngineEvent::Opened {
            consumer,
            capacity: 1_000,
            kind: ConsumerKind::ReadsAhead,
        });
    }

    /// Sends one event to the engine, then lets the clients read everything in their send queues.
    fn step(&mut self, event: EngineEvent) {
        self.send(event);
        while let Some(consumer) = self.queued.pop_front() {
            self.send(EngineEvent::Drained { consumer, count: 1 });
        }
    }

    fn send(&mut self, event: EngineEvent) {
        let mut effects = Vec::new();
        self.engine.step(self.now, event, &mut effects);
        for effect in effects {
            match effect {
                EngineEffect::Fetch { from, max } => {
                    let offsets = from.0..from.0 + u64::from(max);
                    let next = Offset(offsets.end);
                    let item = |offset| FetchedMessage {
                        offset: Offset(offset),
                        key: "k".into(),
                        len: 1,
                        task: None,
                    };
                    self.send(EngineEvent::Fetched { items: offsets.map(item).collect(), next });
                }
                EngineEffect::Deliver { consumer, offset, attempt, .. } => {
                    self.delivered.push((consumer, offset.0, attempt));
                    self.queued.push_back(consumer);
                }
                EngineEffect::DeadLetter { offset, .. } => {
                    self.dead.push(offset.0);
                    self.send(EngineEvent::DeadLettered { offset });
                }
                _ => {}
            }
        }
    }

    fn ack(&mut self, offset: u64) {
        self.step(Settlement::ACK.event(Offset(offset), None));
    }

    /// Advances the clock by `ms` and fires every deadline on the way.
    fn pass(&mut self, ms: u64) {
        let end = self.now.after_ms(ms);
        while let Some(deadline) = self.engine.next_deadline().filter(|at| *at <= end) {
            self.now = deadline;
            self.step(EngineEvent::Deadline);
        }
        self.now = end;
    }

    fn take(&mut self) -> Vec<(ConsumerId, u64, u32)> {
        std::mem::take(&mut self.delivered)
    }
}

/// A slow consumer needs half a second for each of 50 prefetched messages. None may hit the ack
/// timeout of two seconds while it waits in the client's buffer.
#[test]
fn messages_do_not_time_out_in_the_prefetch_buffer() {
    let mut harness = PrefetchHarness::open(SubscriptionType::Exclusive, 50, &[A]);
    assert_eq!(harness.take().len(), 50, "all messages are prefetched");
    for offset in 0..50 {
        harness.pass(500);
        harness.ack(offset);
    }
    assert_eq!((harness.take(), harness.dead.as_slice()), (vec![], [].as_slice()));
    assert_eq!(harness.engine.progress().cursor(), Offset(50));
}

#[test]
fn only_messages_the_application_has_seen_time_out() {
    let mut harness = PrefetchHarness::open(SubscriptionType::Exclusive, 3, &[A]);
    harness.take();
    harness.pass(TIMEOUT_MS + 100);
    assert_eq!(harness.take(), [(A, 0, 2)], "only the message being processed times out");
    harness.ack(2);
    // The ack of the third message shows that the application has received the second.
    harness.pass(TIMEOUT_MS + 100);
    let redelivered: Vec<u64> = harness.take().iter().map(|(_, offset, _)| *offset).collect();
    assert!(redelivered.contains(&1), "{redelivered:?}");
}

#[test]
fn a_crash_counts_only_against_messages_the_application_has_seen() {
    let mut harness = PrefetchHarness::open(SubscriptionType::Exclusive, 4, &[A]);
    harness.take();
    // The application crashes repeatedly on the first message.
    for _ in 0..2 {
        harness.step(EngineEvent::Closed { consumer: A, clean: false });
        harness.connect(A);
    }
    let last: Vec<(u64, u32)> = harness
        .take()
        .split_off(4)
        .iter()
        .map(|(_, offset, attempt)| (*offset, *attempt))
        .collect();
    assert_eq!(last, [(0, 3), (1, 1), (2, 1), (3, 1)], "unseen messages stay at attempt 1");
    harness.step(EngineEvent::Closed { consumer: A, clean: false });
    harness.connect(A);
    assert_eq!(harness.dead, [0]);
    for offset in 1..4 {
        harness.ack(offset);
    }
    assert_eq!(harness.engine.progress().cursor(), Offset(4));
}

#[test]
fn a_stuck_clients_buffer_goes_to_other_consumers() {
    let mut harness = PrefetchHarness::open(SubscriptionType::Shared, 6, &[A, B]);
    for (consumer, offset, _) in harness.take() {
        if consumer == B {
            harness.ack(offset);
        }
    }
    harness.pass(TIMEOUT_MS);
    // The first of A's three messages timed out. The other two are offered to both consumers,
    // without counting an attempt.
    let redelivered = harness.take();
    let to_b = redelivered.iter().filter(|(consumer, ..)| *consumer == B).count();
    assert!(to_b >= 1, "{redelivered:?}");
    assert!(redelivered.iter().all(|(_, _, attempt)| *attempt == 1), "{redelivered:?}");
}
