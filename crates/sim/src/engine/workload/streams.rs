//! Random runs with plain consumers, which may prefetch. Sends and reads complete late, partly or
//! not at all. Faults range from none to every fourth operation.

use super::{Weighted, Workload, choose, is_audit_log, is_ordered};
use crate::engine::driver::Mode;
use crate::engine::operations::ReadResult;
use crate::engine::{Driver, Mutant, Receipt, Record};
use crate::rng::Rng;
use danube_core::delivery::{EngineConfig, EngineEvent, Extension, Settlement};
use danube_core::task::{QueuePolicy, TaskOptions};
use danube_core::{
    Backoff, ConsumerId, FailurePolicy, Offset, PoisonPolicy, SubscriptionType, TopicName,
};

const KINDS: [SubscriptionType; 4] = [
    SubscriptionType::Exclusive,
    SubscriptionType::Failover,
    SubscriptionType::Shared,
    SubscriptionType::KeyShared,
];
const FILTERS: [&[&str]; 5] = [&[], &[], &["a*"], &["b?"], &["c0", "a1"]];
/// Number of recent deliveries that clients may still ack, nack or extend.
const RECEIVED_LEN_MAX: usize = 64;
/// The consumer that drains the backlog at the end of a history. Until then it has no stream.
const FINAL_CONSUMER: ConsumerId = ConsumerId(99);

const ROUTINE: &[Weighted<StreamWorkload>] = &[
    (12, StreamWorkload::publish),
    (12, StreamWorkload::connect),
    (22, StreamWorkload::drain),
    (20, StreamWorkload::answer_received),
    (16, StreamWorkload::answer_blindly),
    (15, StreamWorkload::complete_fetch),
    (6, StreamWorkload::complete_refetch),
    (4, StreamWorkload::complete_dead_letter),
    (12, StreamWorkload::wait),
];

const FAULTS: &[Weighted<StreamWorkload>] = &[
    (5, |w| w.driver.restart_losing(w.rng.below(5) as usize, 0)),
    (4, |w| w.driver.wait_late(w.rng.below(100_000))),
    (8, StreamWorkload::open),
    (6, StreamWorkload::change_filters),
    (10, |w| w.send(|w| EngineEvent::Closed { consumer: w.consumer(), clean: w.rng.one_in(2) })),
    (4, |w| w.send(|w| EngineEvent::Detached { consumer: w.consumer() })),
    (4, |w| w.send(|w| EngineEvent::Seek { to: Offset(w.rng.below(w.driver.env.tail().0 + 3)) })),
    (5, |w| w.send(|w| EngineEvent::PolicyChanged(policy(&mut w.rng)))),
    (4, |w| w.send(|w| EngineEvent::WindowChanged(w.small(12) as u32))),
    (4, |w| w.send(|w| ack(Offset(w.rng.next_u64() >> w.rng.below(64))))),
    (2, |w| w.send(|_| EngineEvent::Drained { consumer: FINAL_CONSUMER, count: u32::MAX })),
    (6, StreamWorkload::answer_unrequested_fetch),
    (6, |w| w.driver.set_paused(w.rng.one_in(3))),
    (4, StreamWorkload::skip),
    (6, |w| w.driver.request_dead_letter()),
];

pub(super) struct StreamWorkload {
    driver: Driver,
    rng: Rng,
    consumers: u64,
    keys: u64,
    /// Number of unfinished messages at which publishing pauses.
    backlog_max: usize,
    /// On average, one in this many operations is a fault. 0 disables faults.
    fault_one_in: u64,
    /// Consumers send only one in this many acks. The other deliveries tend to fail.
    ack_one_in: u64,
    /// Whether consumers set key filters whenever they open a stream.
    has_filters: bool,
    /// Whether the subscription has a filter that excludes some messages.
    excludes: bool,
}

impl StreamWorkload {
    pub fn new(seed: u64, mutant: Option<Mutant>) -> StreamWorkload {
        let mut rng = Rng::new(seed);
        let kind = *rng.pick(&KINDS);
        let is_tight = rng.one_in(2);
        let window_max = 1 + rng.below(if is_tight { 5 } else { 12 }) as u32;
        let queue =
            QueuePolicy { lease_ms_max: 4_000, lease_total_ms_max: 9_000, ..Default::default() };
        let config = EngineConfig {
            lookahead_max: 1 + rng.below(if is_tight { 11 } else { 60 }) as u32,
            delayed_max: *rng.pick(&[0, 2, 2, 100, 1_000]),
            body_bytes_max: *rng.pick(&[100, 400, 1_000, 100_000, 100_000]),
            queue: queue.into(),
            is_ordered: is_ordered(seed),
            is_audit_log: is_audit_log(seed, kind),
            ..EngineConfig::new(kind, policy(&mut rng), window_max)
        };
        StreamWorkload {
            driver: Driver::new(Mode::Streams, config, seed, mutant),
            consumers: 1 + rng.below(6),
            keys: *rng.pick(&[1, 2, 6, 6, 30]),
            backlog_max: *rng.pick(&[5, 40, 200]),
            fault_one_in: *rng.pick(&[0, 200, 40, 4, 4]),
            ack_one_in: *rng.pick(&[1, 2, 8]),
            has_filters: rng.one_in(3),
            excludes: seed % 7 == 3,
            rng,
        }
    }

    fn send(&mut self, event: fn(&mut StreamWorkload) -> EngineEvent) {
        let event = event(self);
        self.driver.send([event]);
    }

    fn consumer(&mut self) -> ConsumerId {
        ConsumerId(1 + self.rng.below(self.consumers))
    }

    /// Returns a number below `end`, and more often a small one.
    fn small(&mut self, end: u64) -> u64 {
        let end = if self.rng.one_in(2) { end } else { end.div_ceil(2) };
        self.rng.below(end)
    }

    /// Returns an offset near the cursor, in whatever state its message is.
    fn near_cursor(&mut self) -> Offset {
        Offset((self.driver.env.progress.cursor().0 + self.small(12)).saturating_sub(1))
    }

    fn skip(&mut self) {
        let offset = self.near_cursor();
        self.driver.skip(offset);
    }

    fn publish(&mut self) {
        if self.driver.ledger.unfinished.len() >= self.backlog_max {
            return;
        }
        for _ in 0..=self.small(6) {
            let key = self.rng.below(self.keys) as u8;
            let key = format!("{}{}", char::from(b'a' + key % 3), key / 3).into();
            let is_gap = self.rng.one_in(20);
            let is_excluded = self.excludes && self.rng.one_in(3);
            let task = TaskOptions { is_excluded, ..TaskOptions::default() };
            self.driver.append([(!is_gap).then_some(Record { key, task })]);
        }
    }

    /// Opens a stream for a consumer that has none.
    fn connect(&mut self) {
        let consumer = self.consumer();
        if !self.driver.env.streams.contains_key(&consumer) {
            self.open_for(consumer);
        }
    }

    /// Opens a stream, which may replace an open one.
    fn open(&mut self) {
        let consumer = self.consumer();
        self.open_for(consumer);
    }

    fn open_for(&mut self, consumer: ConsumerId) {
        if self.has_filters {
            self.attach(consumer);
        }
        let capacity = self.small(9) as u32;
        self.driver.open(consumer, capacity, self.rng.one_in(2));
    }

    fn change_filters(&mut self) {
        let consumer = self.consumer();
        self.attach(consumer);
    }

    fn attach(&mut self, consumer: ConsumerId) {
        let key_filters = self.rng.pick(&FILTERS).iter().map(|glob| (*glob).to_owned()).collect();
        self.driver.send([EngineEvent::Attached { consumer, key_filters }]);
    }

    fn drain(&mut self) {
        self.send(|w| EngineEvent::Drained {
            consumer: w.consumer(),
            count: w.rng.below(5) as u32,
        });
    }

    /// Acks, nacks or extends a recent delivery, which may already be stale.
    fn answer_received(&mut self) {
        let received = &mut self.driver.env.received;
        received.drain(..received.len().saturating_sub(RECEIVED_LEN_MAX));
        if received.is_empty() {
            return;
        }
        let index = self.rng.below(received.len() as u64) as usize;
        let Receipt { offset, attempt } = received[index];
        if self.rng.one_in(2) {
            received.remove(index);
        }
        let attempt = self.rng.one_in(2).then_some(attempt);
        let event = match self.rng.below(20) {
            0..13 if !self.rng.one_in(self.ack_one_in) => return,
            0..13 => Settlement::ACK.event(offset, attempt),
            13..17 => {
                let delay_ms = self.rng.one_in(2).then_some(self.rng.below(2_000));
                Settlement::nack(delay_ms, Some("no".to_owned())).event(offset, attempt)
            }
            _ => {
                let by_ms = *self.rng.pick(&[0, 500, 3_000, u64::MAX]);
                Settlement::Extend(Extension::By(by_ms)).event(offset, attempt)
            }
        };
        self.driver.send([event]);
    }

    /// Acks or nacks messages that may still be in a send queue, or were never delivered.
    fn answer_blindly(&mut self) {
        let offset = self.near_cursor();
        let events = match self.rng.below(7) {
            0..4 if !self.rng.one_in(self.ack_one_in) => return,
            0..3 => vec![ack(offset)],
            3 => vec![ack(offset), ack(offset.next()), ack(offset.plus(2 + self.rng.below(5)))],
            _ => {
                let delay_ms = self.rng.one_in(3).then_some(self.rng.below(1_300));
                vec![Settlement::nack(delay_ms, None).event(offset, None)]
            }
        };
        self.driver.send(events);
    }

    fn read_result(&mut self, fewer_end: u64) -> ReadResult {
        if self.rng.one_in(10) {
            return ReadResult::Failed;
        }
        let fewer = if self.rng.one_in(3) { 0 } else { self.small(fewer_end) };
        ReadResult::Read { fewer, is_reversed: self.rng.one_in(8) }
    }

    fn complete_fetch(&mut self) {
        let result = self.read_result(8);
        self.driver.complete_fetch(result);
    }

    fn complete_refetch(&mut self) {
        let result = self.read_result(3);
        self.driver.complete_refetch(self.rng.below(16) as usize, result);
    }

    fn answer_unrequested_fetch(&mut self) {
        let from = self.near_cursor();
        let next = self.driver.env.tail();
        if self.driver.env.fetch.is_some() {
            self.driver.complete_fetch(ReadResult::Failed);
        } else if self.rng.one_in(2) {
            self.driver.send([EngineEvent::FetchFailed]);
        } else {
            let items = self.driver.env.read(from, next);
            self.driver.send([EngineEvent::Fetched { items, next }]);
        }
    }

    fn complete_dead_letter(&mut self) {
        let pending: Vec<Offset> = self.driver.env.dead_letters.iter().copied().collect();
        if pending.is_empty() {
            return;
        }
        let offset = *self.rng.pick(&pending);
        self.driver.send([if self.rng.one_in(3) {
            EngineEvent::DeadLetterFailed { offset, reason: "disk full".to_owned() }
        } else {
            EngineEvent::DeadLettered { offset }
        }]);
    }

    fn wait(&mut self) {
        let ms = self.small(1_800);
        if self.rng.one_in(2) {
            self.driver.wait_late(ms);
        } else {
            self.driver.wait(ms);
        }
    }
}

impl Workload for StreamWorkload {
    fn driver(&mut self) -> &mut Driver {
        &mut self.driver
    }

    fn operate(&mut self) {
        let is_fault = self.fault_one_in > 0 && self.rng.one_in(self.fault_one_in);
        choose(&mut self.rng, if is_fault { FAULTS } else { ROUTINE })(self);
    }

    fn recover(&mut self) {
        let driver = &mut self.driver;
        driver.set_paused(false);
        for consumer in (1..=self.consumers).map(ConsumerId) {
            driver.send([EngineEvent::Detached { consumer }]);
        }
        driver.open(FINAL_CONSUMER, *self.rng.pick(&[3, 8]), self.rng.one_in(2));
        for _ in 0..4 * driver.ledger.unfinished.len() + 20 {
            driver.complete_fetch(ReadResult::WHOLE);
            while !driver.env.refetches.is_empty() {
                driver.complete_refetch(0, ReadResult::WHOLE);
            }
            if driver.ledger.unfinished.is_empty() {
                break;
            }
            while let Some(&offset) = driver.env.dead_letters.first() {
                driver.send([EngineEvent::DeadLettered { offset }]);
            }
            driver.send([EngineEvent::Drained { consumer: FINAL_CONSUMER, count: 8 }]);
            let out = driver.ledger.out.keys().copied();
            for offset in out.chain(driver.env.first_blocked()).collect::<Vec<_>>() {
                driver.send([ack(offset)]);
            }
            if let Some(at) = driver.engine.next_deadline() {
                driver.wait(at.0.saturating_sub(driver.env.now().0));
            }
        }
    }
}

fn ack(offset: Offset) -> EngineEvent {
    Settlement::ACK.event(offset, None)
}

fn policy(rng: &mut Rng) -> FailurePolicy {
    let poison_policies = [PoisonPolicy::Block, PoisonPolicy::DeadLetter, PoisonPolicy::Drop];
    FailurePolicy {
        max_redelivery_count: rng.below(4) as u32,
        ack_timeout_ms: *rng.pick(&[300, 2_000, 3_000, 5_000]),
        base_redelivery_delay_ms: *rng.pick(&[0, 100, 200, 400]),
        max_redelivery_delay_ms: *rng.pick(&[400, 1_000]),
        backoff_strategy: *rng.pick(&[Backoff::Fixed, Backoff::Exponential]),
        dead_letter_topic: Some(TopicName::parse("/default/t-dlq").expect("a valid topic name")),
        poison_policy: *rng.pick(&poison_policies),
    }
}
