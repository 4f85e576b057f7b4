//! Tests of pulls: their limits, and the deadlines of their leases.

use super::super::*;
use super::script::config;
use crate::delivery::{AcceptedDelivery, ConsumerKind, Extension, Settlement};
use proptest::prelude::*;

const POLICY: &str = "5,30000,0,0,block";
const STARTED: WallMs = WallMs(1_000_000);
const ALL: PullDemand = PullDemand {
    messages: u32::MAX,
    bytes: u32::MAX,
    lease_ms: 0,
    leases_max: 0,
    batches_keys: false,
    allows_overlap: false,
    isolates_suspects: false,
    retry: crate::RetryPolicy { retries: None, backoff_ms: None },
};

/// An engine on a log whose messages have 100 bytes and alternate between two keys.
struct Queue(DeliveryEngine);

impl Queue {
    fn new(kind: &str, options: &str, len: u64) -> Queue {
        let config = config(&format!("{kind} {POLICY} {options}"));
        Queue(DeliveryEngine::new(config, Progress::default(), Offset(len))).restart(STARTED)
    }

    /// Returns a new engine with this one's progress, whose tick 0 is at `wall`.
    fn restart(&self, wall: WallMs) -> Queue {
        let mut queue = Queue(DeliveryEngine::new(
            self.0.config().clone(),
            self.0.progress().clone(),
            self.0.tail,
        ));
        queue.0.set_clock(Tick(0), wall);
        assert!(queue.pull(0, PullDemand::default()).is_empty());
        queue
    }

    /// Handles an event and the reads that it causes. Returns the delivered offsets.
    fn send(&mut self, now: u64, event: EngineEvent) -> Vec<u64> {
        let mut effects = Vec::new();
        let mut delivered = Vec::new();
        self.0.step(Tick(now), event, &mut effects);
        let read = |from: Offset, max: u32| {
            let item = |at: u64| FetchedMessage {
                offset: Offset(at),
                key: (at % 2).to_string().into(),
                len: 100,
                task: None,
            };
            let next = from.plus(max.into());
            ((from.0..next.0).map(item).collect::<Vec<_>>(), next)
        };
        for effect in effects {
            match effect {
                EngineEffect::Deliver { offset, .. } => delivered.push(offset.0),
                EngineEffect::Fetch { from, max } => {
                    let (items, next) = read(from, max);
                    delivered.extend(self.send(now, EngineEvent::Fetched { items, next }));
                }
                EngineEffect::Refetch { from, max } => {
                    let (items, next) = read(from, max);
                    delivered.extend(self.send(now, EngineEvent::Refetched { from, items, next }));
                }
                _ => {}
            }
        }
        delivered
    }

    fn pull(&mut self, now: u64, demand: PullDemand) -> Vec<u64> {
        self.send(now, EngineEvent::Pulled(demand))
    }

    /// Pulls until two pulls in a row get nothing, since the first may only have read the log.
    fn drain(&mut self, now: u64) -> Vec<u64> {
        let twice = || [self.pull(now, ALL), self.pull(now, ALL)].concat();
        std::iter::repeat_with(twice).take_while(|offsets| !offsets.is_empty()).flatten().collect()
    }

    fn receipt_of(&self, offset: u64) -> AttemptId {
        let lease = self.0.lease(Offset(offset)).expect("leased");
        AttemptId { number: lease.attempt, consumer: ConsumerId::PULL, epoch: lease.epoch }
    }

    fn ack_of(&self, offset: u64) -> EngineEvent {
        Settlement::ACK.event(Offset(offset), Some(self.receipt_of(offset)))
    }
}

#[test]
fn a_pull_ends_at_its_count_or_size_and_leaves_no_demand() {
    let mut queue = Queue::new("shared", "", 6);
    assert_eq!(queue.pull(0, PullDemand { messages: 2, ..ALL }), [0, 1]);
    assert_eq!(queue.pull(0, PullDemand { bytes: 1, ..ALL }), [2]);
    assert_eq!(queue.pull(0, PullDemand { bytes: 200, ..ALL }), [3, 4]);
    assert_eq!(queue.pull(0, ALL), [5]);
    assert!(!queue.0.has_pullable(ALL));
    assert!(queue.send(0, EngineEvent::Tail { next: Offset(7) }).is_empty());
    assert!(queue.0.has_pullable(ALL));
}

#[test]
fn a_lease_is_limited_by_the_queue_but_never_to_less_than_the_ack_timeout() {
    for (options, lease_ms, granted_ms) in [
        ("", 0, 30_000),
        ("", 5, 5),
        ("lease=60000", u64::MAX, 60_000),
        ("total=40000", 50_000, 40_000),
        ("lease=10", 50_000, 30_000),
    ] {
        let mut queue = Queue::new("shared", options, 1);
        queue.pull(0, PullDemand { lease_ms, ..ALL });
        assert_eq!(queue.0.next_deadline(), Some(Tick(granted_ms)), "{options} {lease_ms}");
    }
}

#[test]
fn pulls_pause_at_the_limit_on_leases() {
    let max = u64::from(PULLED_LEASES_MAX);
    let mut queue = Queue::new("shared", "window=20000 lookahead=20000", max + 5);
    assert_eq!(queue.drain(0).len() as u64, max);
    assert!(!queue.0.has_pullable(ALL));
    queue.send(0, queue.ack_of(7));
    assert_eq!(queue.drain(0), [max]);
}

#[test]
fn a_key_has_one_lease_at_a_time_also_after_a_restart() {
    let mut queue = Queue::new("keyshared", "", 6);
    assert_eq!(queue.drain(0), [0, 1]);
    let ack = queue.ack_of(1);
    let mut queue = queue.restart(WallMs(STARTED.0 + 1));
    assert!(queue.drain(0).is_empty());
    queue.send(0, ack);
    assert_eq!(queue.drain(0), [3]);
}

#[test]
fn a_message_that_returns_after_a_restart_overtakes_none_that_returned_before() {
    let release = |offset| Settlement::Extend(Extension::By(0)).event(Offset(offset), None);
    for kind in ["exclusive", "failover"] {
        let mut queue = Queue::new(kind, "", 3);
        assert_eq!(queue.drain(0), [0, 1, 2]);
        queue.send(0, release(1));
        let progress = queue.0.progress().clone();
        let mut queue = Queue(DeliveryEngine::new(queue.0.config().clone(), progress, Offset(3)));
        queue.0.set_clock(Tick(0), STARTED);
        queue.send(0, release(0));
        queue.send(0, release(2));

        let consumer = ConsumerId(1);
        queue.send(0, EngineEvent::Attached { consumer, key_filters: Default::default() });
        assert_eq!(
            queue.send(
                0,
                EngineEvent::Opened { consumer, capacity: 10, kind: ConsumerKind::Unbuffered }
            ),
            [0, 1, 2]
        );
    }
}

#[test]
fn a_receipt_from_before_a_seek_is_stale() {
    let mut queue = Queue::new("shared", "", 1);
    queue.drain(0);
    let ack = queue.ack_of(0);
    queue.send(0, EngineEvent::Seek { to: Offset(0) });
    assert_eq!(queue.drain(0), [0]);
    assert_eq!(queue.0.step(Tick(0), ack, &mut Vec::new()), EventOutcome::Stale);
}

#[test]
fn an_extension_may_be_as_long_as_the_first_lease() {
    for (options, for_ms) in
        [("lease=10", 30_000), ("lease=60000", 60_000), ("lease=10 total=40000", 20_000)]
    {
        let mut queue = Queue::new("shared", options, 1);
        queue.drain(0);
        let attempt = Some(queue.receipt_of(0));
        let extend = Settlement::Extend(Extension::By(u64::MAX)).event(Offset(0), attempt);
        let outcome = queue.0.step(Tick(20_000), extend, &mut Vec::new());
        assert_eq!(outcome, EventOutcome::Extended { for_ms }, "{options}");
    }
}

/// Runs `steps` on one message. Returns which of their pulls, counted from 0, can then send the
/// event that `late` builds.
fn accepted_receipts(
    kind: &str,
    steps: &str,
    late: fn(Offset, AttemptId) -> EngineEvent,
) -> Vec<usize> {
    let mut queue = Queue::new(kind, "", 1);
    let mut now = 0;
    let offset = Offset(0);
    let mut receipts: Vec<AttemptId> = Vec::new();
    for step in steps.split(' ') {
        let attempt = receipts.last().copied();
        let event = match step {
            "pull" => {
                assert_eq!(queue.drain(now), [0], "{kind}: {steps}");
                receipts.push(queue.receipt_of(0));
                continue;
            }
            "restart" => {
                let config = queue.0.config().clone();
                let progress = queue.0.progress().clone();
                queue.0 = DeliveryEngine::new(config, progress, Offset(1));
                queue.0.set_clock(Tick(now), WallMs(STARTED.0 + now));
                continue;
            }
            // An empty snapshot is put back, and a new message gets the same offset.
            "restore" => {
                let config = queue.0.config().clone();
                queue.0 = DeliveryEngine::new(config, Progress::default(), Offset(1));
                queue.0.first_tail = Offset(0);
                queue.0.set_clock(Tick(now), WallMs(STARTED.0 + now));
                assert!(queue.pull(now, PullDemand::default()).is_empty());
                continue;
            }
            "expire" => {
                now += 30_000;
                EngineEvent::Deadline
            }
            "ack" => Settlement::ACK.event(offset, attempt),
            "nack" => Settlement::nack(Some(5), None).event(offset, attempt),
            "release" => Settlement::Extend(Extension::By(0)).event(offset, attempt),
            "park" => Settlement::Park(Box::default()).event(offset, None),
            "seek" => EngineEvent::Seek { to: offset },
            "purge" => EngineEvent::Purged { to: offset.next() },
            "dead-letter" => EngineEvent::PolicyChanged(crate::FailurePolicy {
                max_redelivery_count: 0,
                poison_policy: crate::PoisonPolicy::DeadLetter,
                ..queue.0.config().policy.clone()
            }),
            other => panic!("unknown step {other}"),
        };
        queue.send(now, event);
    }
    let is_accepted = |pull: &usize| {
        let mut engine = queue.0.clone();
        let receipt = receipts[*pull];
        let outcome = engine.step(Tick(now), late(offset, receipt), &mut Vec::new());
        match outcome {
            EventOutcome::Applied => {
                assert!(
                    engine.progress().is_finished(offset)
                        && engine.late_receipts.ended_pulls().is_empty()
                );
            }
            EventOutcome::Extended { for_ms } => {
                let mut queue = Queue(engine);
                assert_eq!(queue.receipt_of(0), receipt, "{kind}: {steps}");
                queue.send(now + for_ms - 1, EngineEvent::Deadline);
                assert!(queue.drain(now + for_ms - 1).is_empty(), "{kind}: {steps}");
                queue.send(now + for_ms, EngineEvent::Deadline);
                assert_eq!(queue.drain(now + for_ms), [0], "{kind}: {steps}");
                assert_eq!(queue.receipt_of(0).number, receipt.number + 1, "{kind}: {steps}");
            }
            _ => assert_eq!(engine.progress(), queue.0.progress(), "{kind}: {steps}"),
        }
        outcome != EventOutcome::Stale
    };
    (0..receipts.len()).filter(is_accepted).collect()
}

#[test]
fn only_the_latest_receipt_acks_or_extends_late() {
    let ack =
        |offset, attempt| Settlement::ack(AcceptedDelivery::Latest).event(offset, Some(attempt));
    let extend = |offset, attempt| {
        Settlement::Extend(Extension::LatestBy(7_000)).event(offset, Some(attempt))
    };
    for (steps, accepted) in [
        ("pull", Some(0)),
        ("pull ack", None),
        ("pull nack", Some(0)),
        ("pull expire", Some(0)),
        // An ordinary ack is stale here, and leaves the message.
        ("pull expire ack", Some(0)),
        ("pull expire pull", Some(1)),
        ("pull expire pull restart", Some(1)),
        ("pull expire pull expire", Some(1)),
        ("pull expire pull expire restart", Some(1)),
        ("pull restart expire expire", Some(0)),
        ("pull release", None),
        ("pull release pull expire", Some(1)),
        ("pull expire pull release", None),
        ("pull expire seek", None),
        ("pull expire seek restart", None),
        ("pull expire seek pull expire", Some(1)),
        ("pull expire park", None),
        ("pull expire purge", None),
        ("pull expire dead-letter", None),
    ] {
        for kind in ["exclusive", "shared", "keyshared"] {
            let mut expected = Vec::<usize>::from_iter(accepted);
            assert_eq!(accepted_receipts(kind, steps, ack), expected, "{kind}: {steps}");
            // The key of a message is unknown until it is read.
            if kind == "keyshared" && steps.ends_with("expire restart") {
                expected.clear();
            }
            assert_eq!(accepted_receipts(kind, steps, extend), expected, "{kind}: {steps}");
        }
    }
}

#[test]
fn an_ack_of_any_delivery_is_valid_until_a_seek_or_a_dead_letter() {
    let ack = |offset, attempt| Settlement::ack(AcceptedDelivery::Any).event(offset, Some(attempt));
    let cases: [(&str, &[usize]); 12] = [
        ("pull", &[0]),
        ("pull ack", &[]),
        ("pull expire pull", &[0, 1]),
        ("pull expire pull restart", &[0, 1]),
        ("pull expire pull expire restart", &[0, 1]),
        ("pull expire restore pull", &[1]),
        ("pull expire restore pull expire pull", &[1, 2]),
        ("pull expire pull ack", &[]),
        ("pull expire seek", &[]),
        ("pull expire seek pull expire pull", &[1, 2]),
        ("pull expire park", &[]),
        ("pull expire pull expire dead-letter", &[]),
    ];
    for (steps, accepted) in cases {
        assert_eq!(accepted_receipts("shared", steps, ack), accepted, "{steps}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    /// A negative outage is a clock that was set back, which must not lengthen the lease.
    #[test]
    fn a_lease_ends_exactly_at_its_deadline_after_a_restart(
        kind in prop::sample::select(vec!["exclusive", "failover", "shared", "keyshared"]),
        lease_ms in 1_u64..90_000,
        outage_ms in -50_000_i64..100_000,
    ) {
        let mut queue = Queue::new(kind, "", 1);
        prop_assert_eq!(queue.pull(0, PullDemand { lease_ms, ..ALL }), [0]);
        let mut queue = queue.restart(WallMs(STARTED.0.saturating_add_signed(outage_ms)));
        queue.send(0, EngineEvent::Detached { consumer: ConsumerId::PULL });
        let left_ms = lease_ms.saturating_sub(outage_ms.max(0) as u64);
        if let Some(before) = left_ms.checked_sub(1) {
            queue.send(before, EngineEvent::Deadline);
            prop_assert!(queue.drain(before).is_empty());
        }
        queue.send(left_ms, EngineEvent::Deadline);
        prop_assert_eq!(queue.drain(left_ms), [0]);
        prop_assert_eq!(queue.0.lease(Offset(0)).map(|lease| lease.attempt), Some(2));
    }
}
