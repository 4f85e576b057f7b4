//! Tests of what FIFO queues need: batches of one key, deduplication by time, and many leases.

use super::super::*;
use super::script::config;
use crate::delivery::{AcceptedDelivery, Extension, Settlement};
use crate::task::{KeyHash, TaskOptions};
use proptest::prelude::*;
use std::collections::VecDeque;

const STARTED: WallMs = WallMs(1_000_000_000);
const LEASE_MS: u64 = 30_000;

/// A `KeyShared` engine whose log reads complete only when the test says so.
struct Fifo {
    engine: DeliveryEngine,
    log: Vec<FetchedMessage>,
    now: Tick,
    /// The reads and the dead-letter copies that are in progress.
    pending: VecDeque<EngineEffect>,
}

#[derive(Debug, Clone, Copy)]
struct Receipt {
    offset: Offset,
    attempt: AttemptId,
}

fn log_of(keys: impl Iterator<Item = String>) -> Vec<FetchedMessage> {
    let message = |(key, at): (String, u64)| FetchedMessage {
        offset: Offset(at),
        key: key.into(),
        len: 100,
        task: None,
    };
    keys.zip(0..).map(message).collect()
}

fn offsets(receipts: &[Receipt]) -> Vec<u64> {
    receipts.iter().map(|receipt| receipt.offset.0).collect()
}

impl Fifo {
    fn new(options: &str, log: Vec<FetchedMessage>) -> Fifo {
        let config = config(&format!("keyshared 2,{LEASE_MS},0,0,dlq {options}"));
        let engine = DeliveryEngine::new(config, Progress::default(), Offset(log.len() as u64));
        let mut fifo = Fifo { engine, log, now: Tick(0), pending: VecDeque::new() };
        fifo.restart();
        fifo
    }

    fn of_keys(options: &str, keys: &str) -> Fifo {
        Fifo::new(options, log_of(keys.chars().map(String::from)))
    }

    fn of_sqs(kind: SubscriptionType, keys: &str) -> Fifo {
        let mut fifo = Fifo::of_keys("", keys);
        fifo.engine.config.kind = kind;
        fifo.engine.config.is_sqs = true;
        fifo.restart();
        fifo
    }

    fn restart(&mut self) {
        let config = self.engine.config().clone();
        self.engine = DeliveryEngine::new(config, self.engine.progress().clone(), self.engine.tail);
        self.pending.clear();
        self.advance(0);
    }

    fn advance(&mut self, ms: u64) {
        self.now = self.now.after_ms(ms);
        self.engine.set_clock(self.now, WallMs(STARTED.0 + self.now.0));
        self.send(EngineEvent::Deadline);
    }

    fn send(&mut self, event: EngineEvent) -> Vec<Receipt> {
        let mut effects = Vec::new();
        self.engine.step(self.now, event, &mut effects);
        let mut receipts = Vec::new();
        for effect in effects {
            match effect {
                EngineEffect::Deliver { offset, attempt: number, consumer, .. } => {
                    let epoch = self.engine.lease(offset).expect("leased").epoch;
                    let attempt = AttemptId { number, consumer, epoch };
                    receipts.push(Receipt { offset, attempt });
                }
                EngineEffect::Fetch { .. }
                | EngineEffect::Refetch { .. }
                | EngineEffect::DeadLetter { .. } => self.pending.push_back(effect),
                _ => {}
            }
        }
        receipts
    }

    /// Completes one of the operations in progress.
    fn complete(&mut self, index: usize) {
        let read = |from: Offset, max: u32| self.log[from.0 as usize..][..max as usize].to_vec();
        let event = match self.pending.remove(index) {
            Some(EngineEffect::Fetch { from, max }) => {
                EngineEvent::Fetched { items: read(from, max), next: from.plus(max.into()) }
            }
            Some(EngineEffect::Refetch { from, max }) => {
                EngineEvent::Refetched { from, items: read(from, max), next: from.plus(max.into()) }
            }
            Some(EngineEffect::DeadLetter { offset, .. }) => EngineEvent::DeadLettered { offset },
            _ => return,
        };
        self.send(event);
    }

    fn pull(&mut self, messages: u32) -> Vec<Receipt> {
        self.send(EngineEvent::Pulled(PullDemand {
            messages,
            bytes: u32::MAX,
            lease_ms: 0,
            leases_max: REQUESTED_LEASES_MAX,
            batches_keys: true,
            allows_overlap: true,
            isolates_suspects: false,
            retry: crate::RetryPolicy { retries: None, backoff_ms: None },
        }))
    }

    /// Pulls as the broker does, which waits for the reads in progress.
    fn receive(&mut self, messages: u32) -> Vec<Receipt> {
        loop {
            let receipts = self.pull(messages);
            let is_done = !receipts.is_empty() || self.pending.is_empty();
            while !self.pending.is_empty() {
                self.complete(0);
            }
            if is_done {
                return receipts;
            }
        }
    }

    fn ack(&mut self, Receipt { offset, attempt }: Receipt) {
        self.send(Settlement::ack(AcceptedDelivery::Latest).event(offset, Some(attempt)));
    }

    fn nack(&mut self, Receipt { offset, attempt }: Receipt) {
        let attempt = Some(attempt);
        self.send(Settlement::nack(None, None).event(offset, attempt));
    }

    /// Returns whether the receipt has a lease afterwards.
    fn extend(&mut self, receipt: Receipt) -> bool {
        let Receipt { offset, attempt } = receipt;
        self.send(Settlement::Extend(Extension::LatestBy(LEASE_MS)).event(offset, Some(attempt)));
        self.holds(receipt)
    }

    fn holds(&self, Receipt { offset, attempt }: Receipt) -> bool {
        self.engine.slots.find(offset).is_some_and(|id| self.engine.is_current(id, attempt))
    }
}

#[test]
fn a_batch_holds_its_key_until_its_last_message_has_ended() {
    let mut fifo = Fifo::of_keys("", "abaaab");
    let batch = fifo.receive(3);
    assert_eq!(offsets(&batch), [0, 2, 3]);
    assert_eq!(offsets(&fifo.receive(10)), [1, 5]);
    fifo.nack(batch[0]);
    fifo.ack(batch[1]);
    assert!(fifo.receive(10).is_empty());
    fifo.nack(batch[2]);
    assert_eq!(offsets(&fifo.receive(10)), [0, 3, 4]);
}

#[test]
fn failing_messages_take_turns_only_in_an_sqs_queue() {
    for kind in [SubscriptionType::Shared, SubscriptionType::KeyShared] {
        for (is_sqs, expected) in [(true, [0, 1, 2, 0, 1, 2]), (false, [0, 0, 0, 1, 1, 1])] {
            let mut fifo = Fifo::of_sqs(kind, "abc");
            fifo.engine.config.is_sqs = is_sqs;
            for offset in expected {
                let batch = fifo.receive(1);
                assert_eq!(offsets(&batch), [offset], "{kind:?} {is_sqs}");
                fifo.nack(batch[0]);
            }
        }
    }
}

#[test]
fn a_standard_sqs_queue_reloads_evicted_bodies() {
    let mut fifo = Fifo::of_sqs(SubscriptionType::Shared, "abc");
    let first = fifo.receive(1)[0];
    fifo.nack(first);
    fifo.send(EngineEvent::BodiesReclaimed);
    assert_eq!(offsets(&fifo.receive(10)), [1, 2, 0]);
}

#[test]
fn an_sqs_queue_redelivers_a_batch_up_to_its_first_message_in_flight() {
    for restarts in [false, true] {
        let mut fifo = Fifo::of_sqs(SubscriptionType::KeyShared, "aaaaa");
        let batch = fifo.receive(4);
        fifo.nack(batch[1]);
        fifo.nack(batch[3]);
        assert!(fifo.receive(10).is_empty());
        fifo.nack(batch[0]);
        if restarts {
            fifo.restart();
        }
        let again = fifo.receive(10);
        assert_eq!(offsets(&again), [0, 1]);
        again.into_iter().for_each(|receipt| fifo.ack(receipt));
        assert!(fifo.receive(10).is_empty());
        fifo.ack(batch[2]);
        assert_eq!(offsets(&fifo.receive(10)), [3, 4]);
    }
}

#[test]
fn batches_are_whole_although_their_bodies_were_evicted() {
    let mut fifo = Fifo::of_keys("bytes=2000", &"a".repeat(40));
    for first in [0, 10, 20, 30] {
        let batch = fifo.receive(10);
        assert_eq!(offsets(&batch), Vec::from_iter(first..first + 10));
        batch.into_iter().for_each(|receipt| fifo.ack(receipt));
    }
}

#[test]
fn a_restored_lease_does_not_overtake_an_unread_message_of_its_batch() {
    let mut fifo = Fifo::of_keys("", "aaa");
    let batch = fifo.receive(3);
    fifo.nack(batch[0]);
    fifo.restart();
    fifo.advance(LEASE_MS);
    assert!(fifo.pull(3).is_empty());
    assert!(matches!(fifo.pending.make_contiguous(), [EngineEffect::Fetch { .. }]));
    assert_eq!(offsets(&fifo.receive(3)), [0, 1, 2]);
}

#[test]
fn a_late_extension_is_refused_once_another_pull_has_had_the_key() {
    let mut fifo = Fifo::of_keys("", "aaa");
    let batch = fifo.receive(3);
    fifo.advance(LEASE_MS);
    assert!(batch.iter().all(|receipt| fifo.extend(*receipt)));
    fifo.advance(LEASE_MS);
    assert_eq!(offsets(&fifo.receive(1)), [0]);
    assert!(!batch.iter().any(|receipt| fifo.extend(*receipt)));
}

#[test]
fn deduplication_by_time_ignores_what_has_become_of_the_first_message() {
    let seconds = [0, 299, 310, 609, 610, 100];
    let mut log = log_of((0..seconds.len()).map(|key| key.to_string()));
    for (message, second) in log.iter_mut().zip(seconds) {
        message.task = Some(Box::new(TaskOptions {
            published: WallMs(STARTED.0 + second * 1_000),
            dedup_key: Some(KeyHash::of("id")),
            dedup_window_ms: Some(300_000),
            dedups_by_time: true,
            ..TaskOptions::default()
        }));
    }
    let mut fifo = Fifo::new("", log);
    fifo.advance(610_000);
    // The last one is an old message that a failover has recovered.
    assert_eq!(offsets(&fifo.receive(10)), [0, 2, 4, 5]);
    fifo.restart();
    fifo.advance(LEASE_MS);
    let mut again = [fifo.receive(10), fifo.receive(10)].concat();
    again.sort_by_key(|receipt| receipt.offset);
    assert_eq!(offsets(&again), [0, 2, 4, 5]);
}

/// It would take minutes if a pull or an expiry were linear in the number of leases.
#[test]
fn a_pull_can_raise_the_limit_on_leases() {
    let max = u64::from(REQUESTED_LEASES_MAX);
    let log = log_of((0..max + 2_000).map(|at| (at / 10).to_string()));
    let mut fifo = Fifo::new("window=200000 lookahead=65536", log);
    // Unit tests give all keys one of four hashes, which makes `KeyShared` slow with many keys.
    fifo.engine.config.kind = SubscriptionType::Shared;
    fifo.restart();
    while !fifo.receive(10).is_empty() {}
    let depth = fifo.engine.depth(fifo.now, &mut Default::default(), Offset(u64::MAX)).depth;
    assert_eq!((depth.running, depth.ready, depth.delayed), (max, 2_000, 0));
    for to in 1..=1_000 {
        fifo.send(EngineEvent::Purged { to: Offset(to) });
        assert!(!fifo.engine.has_pullable(PullDemand::default()));
        assert_eq!(offsets(&fifo.receive(10)), [max + to - 1]);
    }
}

#[test]
fn a_late_extension_exceeds_the_limit_on_leases_only_if_a_pull_has_raised_it() {
    let log = log_of((0..=PULLED_LEASES_MAX).map(|at| at.to_string()));
    let mut fifo = Fifo::new("window=20000 lookahead=65536", log);
    fifo.engine.config.kind = SubscriptionType::Shared;
    fifo.restart();
    let first = fifo.receive(1)[0];
    while !fifo.receive(1_000).is_empty() {}
    fifo.nack(first);
    fifo.restart();
    assert!(!fifo.extend(first));
    assert!(fifo.receive(0).is_empty());
    assert!(fifo.extend(first));
}

#[test]
fn long_keys_lower_the_raised_limit_on_leases() {
    let log = log_of((0..11_000).map(|_| "k".repeat(1_000)));
    let mut fifo = Fifo::new("window=20000 lookahead=65536", log);
    assert_eq!(fifo.receive(11_000).len(), PULLED_LEASES_MAX as usize);
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_key_stays_in_order_and_with_one_pull(
        keys in "[abc]{1,16}",
        is_sqs in any::<bool>(),
        options in prop::sample::select(vec!["", "bytes=500", "lookahead=6", "window=4"]),
        steps in prop::collection::vec((0_u8..16, 0_usize..1_000), 0..150),
    ) {
        let mut fifo = Fifo::of_keys(options, &keys);
        fifo.engine.config.is_sqs = is_sqs;
        let key_of = |offset: Offset| keys.as_bytes()[offset.0 as usize];
        // Each receipt, with the step of its pull.
        let mut issued: Vec<(usize, Receipt)> = Vec::new();
        for (step, (action, choice)) in steps.into_iter().enumerate() {
            let recent = issued.iter().rev().nth(choice % 6).map(|(_, receipt)| *receipt);
            match (action, recent) {
                (0..=3, _) => {
                    let batch = fifo.pull(1 + choice as u32 % 5);
                    for (position, receipt) in batch.iter().enumerate() {
                        let is_passed = |earlier: &Offset| {
                            key_of(*earlier) == key_of(receipt.offset)
                                && !fifo.engine.progress().is_finished(*earlier)
                                && !offsets(&batch[..position]).contains(&earlier.0)
                        };
                        let passed = (0..receipt.offset.0).map(Offset).find(is_passed);
                        prop_assert_eq!(passed, None, "{:?}", batch);
                    }
                    issued.extend(batch.into_iter().map(|receipt| (step, receipt)));
                }
                (4..=7, _) => fifo.complete(choice % fifo.pending.len().max(1)),
                (8, _) => fifo.restart(),
                (9, _) => fifo.advance(LEASE_MS / (1 + choice as u64 % 2)),
                (10, Some(receipt)) => fifo.ack(receipt),
                (11..=12, Some(receipt)) => fifo.nack(receipt),
                (_, Some(receipt)) => _ = fifo.extend(receipt),
                (_, None) => {}
            }
            let mut pulls = BTreeMap::new();
            for (pull, receipt) in issued.iter().filter(|(_, receipt)| fifo.holds(*receipt)) {
                let first_pull = *pulls.entry(key_of(receipt.offset)).or_insert(*pull);
                // In an SQS queue, a redelivery can overlap with the rest of its batch.
                prop_assert!(first_pull == *pull || (is_sqs && receipt.attempt.number > 1));
            }
        }
        for _ in 0..2 * keys.len() {
            fifo.advance(LEASE_MS);
            fifo.receive(10).into_iter().for_each(|receipt| fifo.ack(receipt));
        }
        prop_assert_eq!(fifo.engine.progress().cursor(), Offset(keys.len() as u64));
    }
}
