//! Histories of applications behind client buffers. Some messages crash every application that sees
//! them, and the engine must dead-letter those and no others.
//!
//! An application handles one message at a time, or several at once. Its library may report starts,
//! and may send acks and reports late, so that a crash loses them.

use super::driver::Mode;
use super::{Driver, Receipt, Record, Report};
use crate::Failure;
use crate::rng::Rng;
use danube_core::delivery::{
    ConsumerKind, EngineConfig, EngineEvent, EventOutcome, Extension, ISOLATION_MS_MAX, Settlement,
};
use danube_core::task::TaskOptions;
use danube_core::{ConsumerId, FailurePolicy, Offset, PoisonPolicy, SubscriptionType, TopicName};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

const KINDS: [SubscriptionType; 4] = [
    SubscriptionType::Exclusive,
    SubscriptionType::Failover,
    SubscriptionType::Shared,
    SubscriptionType::KeyShared,
];
const CONSUMERS: u64 = 3;
const BACKLOG_MAX: u64 = 30;
const ACK_TIMEOUT_MS: u64 = 30_000;

/// A planted bug, which the histories must detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BufferBug {
    /// The engine is not told that its consumers have buffers.
    CountsWhenSent,
    /// A library passes a message on without waiting for the confirmation of its start.
    SkipsConfirmation,
}

#[derive(Debug, Default)]
struct Application {
    reports_starts: bool,
    acks_late: bool,
    /// How many deliveries at the front of `buffer` the application handles at once.
    concurrency: usize,
    /// The deliveries that the application has not finished, each with `awaits_start`.
    buffer: VecDeque<(Receipt, bool)>,
    unsent_acks: Vec<Receipt>,
}

impl Application {
    /// Removes the delivery whose handler ends next. One with `awaits_start` is handled alone.
    fn take_next(&mut self, rng: &mut Rng) -> Option<(Receipt, bool)> {
        let front = self.buffer.iter().take(self.concurrency);
        let running = front.take_while(|(_, awaits_start)| !awaits_start).count();
        self.buffer.remove(rng.below(running.max(1) as u64) as usize)
    }
}

struct History {
    driver: Driver,
    rng: Rng,
    bug: Option<BufferBug>,
    /// Whether all libraries report starts, or none does. `None` mixes them.
    reports_starts: Option<bool>,
    applications: BTreeMap<ConsumerId, Application>,
    /// For each message that crashes its application, how often it has.
    crashes: BTreeMap<Offset, u32>,
    processed: BTreeSet<Offset>,
}

/// Runs `operations` random operations of applications with buffers, generated from `seed`.
///
/// # Errors
/// Returns a [`Failure`] for the first invariant violation.
pub fn run_buffers(seed: u64, operations: u32, bug: Option<BufferBug>) -> Result<Report, Failure> {
    let mut history = History::new(seed, bug);
    for _ in 0..operations {
        history.operate();
        history.driver.failure.take().map_or(Ok(()), Err)?;
    }
    history.recover();
    history.driver.failure.take().map_or(Ok(history.driver.env.report), Err)
}

impl History {
    fn new(seed: u64, bug: Option<BufferBug>) -> History {
        let mut rng = Rng::new(seed);
        let policy = FailurePolicy {
            max_redelivery_count: 1 + rng.below(3) as u32,
            ack_timeout_ms: ACK_TIMEOUT_MS,
            poison_policy: PoisonPolicy::DeadLetter,
            dead_letter_topic: TopicName::parse("/default/t-dlq").ok(),
            ..FailurePolicy::default()
        };
        let config = EngineConfig::new(*rng.pick(&KINDS), policy, 1 + rng.below(20) as u32);
        History {
            driver: Driver::new(Mode::Logs, config, seed, None),
            reports_starts: *rng.pick(&[Some(true), Some(false), None]),
            rng,
            bug,
            applications: BTreeMap::new(),
            crashes: BTreeMap::new(),
            processed: BTreeSet::new(),
        }
    }

    fn operate(&mut self) {
        let consumer = ConsumerId(1 + self.rng.below(CONSUMERS));
        match self.rng.below(40) {
            0..6 => self.publish(),
            6..12 => self.connect(consumer),
            12..31 => self.process_next(consumer),
            31..35 => self.send_acks(consumer),
            35 => self.close(consumer),
            36 => self.pause(),
            37 => {
                let is_ordered = self.rng.one_in(3);
                self.send([EngineEvent::Withdrawn, EngineEvent::OrderChanged { is_ordered }]);
            }
            38 => self.restart(),
            _ => self.stall(consumer),
        }
    }

    /// Steps the engine, fills the buffers, and checks the new dead letters.
    fn send(&mut self, events: impl IntoIterator<Item = EngineEvent>) -> EventOutcome {
        let outcome = self.driver.send(events);
        self.receive();
        outcome
    }

    fn receive(&mut self) {
        while let Some(&offset) = self.driver.env.dead_letters.first() {
            self.check_dead_letter(offset);
            self.driver.send([EngineEvent::DeadLettered { offset }]);
        }
        for receipt in std::mem::take(&mut self.driver.env.received) {
            let awaits = self.driver.engine.awaits_start(receipt.offset, receipt.attempt.number);
            if let Some(own) = self.applications.get_mut(&receipt.attempt.consumer) {
                own.buffer.retain(|(earlier, _)| earlier.offset != receipt.offset);
                own.buffer.push_back((receipt, awaits && own.reports_starts));
            }
        }
    }

    fn check_dead_letter(&mut self, offset: Offset) {
        if self.crashes.get(&offset).is_none_or(|crashes| *crashes == 0) {
            self.driver.fail("only the culprit is blamed", format!("offset {offset} is healthy"));
        }
    }

    fn publish(&mut self) {
        for _ in 0..=self.rng.below(8) {
            let tail = self.driver.env.tail();
            if self.driver.env.progress.backlog(tail) >= BACKLOG_MAX {
                return;
            }
            if self.rng.one_in(8) {
                self.crashes.insert(tail, 0);
            }
            let key = format!("k{}", self.rng.below(6)).into();
            self.driver.append([Some(Record { key, task: TaskOptions::default() })]);
            self.receive();
        }
    }

    fn connect(&mut self, consumer: ConsumerId) {
        let is_taken = self.driver.engine.admits(self.driver.env.now(), consumer).is_err();
        if is_taken || self.applications.contains_key(&consumer) {
            return;
        }
        let reports_starts = self.reports_starts.unwrap_or_else(|| self.rng.one_in(2));
        let acks_late = self.rng.one_in(2);
        let concurrency = *self.rng.pick(&[1, 1, 2, 4]);
        let application =
            Application { reports_starts, acks_late, concurrency, ..Application::default() };
        self.applications.insert(consumer, application);
        let kind = if self.bug == Some(BufferBug::CountsWhenSent) {
            ConsumerKind::Unbuffered
        } else {
            ConsumerKind::Buffers {
                reports_starts,
                isolates_suspects: false,
                has_other_topics: false,
            }
        };
        self.send([EngineEvent::Opened { consumer, capacity: 8, kind }]);
    }

    fn process_next(&mut self, consumer: ConsumerId) {
        let Some(own) = self.applications.get_mut(&consumer) else { return };
        let Some((receipt, awaits_start)) = own.take_next(&mut self.rng) else { return };
        let acks_late = own.acks_late && !awaits_start;
        let Receipt { offset, attempt } = receipt;
        if awaits_start && self.bug != Some(BufferBug::SkipsConfirmation) {
            self.send_acks(consumer);
            let start = Settlement::Extend(Extension::Standby { is_standby: false })
                .event(offset, Some(attempt));
            if self.send([start]) == EventOutcome::Stale {
                return;
            }
        }
        if let Some(crashes) = self.crashes.get_mut(&offset) {
            *crashes += 1;
            self.applications.remove(&consumer);
            self.send([EngineEvent::Closed { consumer, clean: false }]);
            return;
        }
        self.processed.insert(offset);
        if let Some(own) = self.applications.get_mut(&consumer) {
            own.unsent_acks.push(receipt);
        }
        if !acks_late {
            self.send_acks(consumer);
        }
    }

    fn send_acks(&mut self, consumer: ConsumerId) {
        let Some(own) = self.applications.get_mut(&consumer) else { return };
        for Receipt { offset, attempt } in std::mem::take(&mut own.unsent_acks) {
            self.send([Settlement::ACK.event(offset, Some(attempt))]);
        }
    }

    fn close(&mut self, consumer: ConsumerId) {
        self.send_acks(consumer);
        if self.applications.remove(&consumer).is_some() {
            self.send([EngineEvent::Closed { consumer, clean: true }]);
        }
    }

    /// Lets each application whose library reports nothing work until its buffer is empty, because
    /// the engine must blame a message that such an application holds alone for a long time.
    fn finish_silent_work(&mut self) {
        let is_busy = |own: &Application| {
            let is_idle = own.buffer.is_empty() && own.unsent_acks.is_empty();
            !own.reports_starts && !is_idle
        };
        while let Some((&consumer, _)) = self.applications.iter().find(|(_, own)| is_busy(own)) {
            self.process_next(consumer);
            self.send_acks(consumer);
        }
    }

    fn pause(&mut self) {
        self.finish_silent_work();
        self.driver.wait(ISOLATION_MS_MAX);
        self.receive();
    }

    /// Lets the buffers time out, if the engine can be expected to blame nothing for that.
    fn stall(&mut self, consumer: ConsumerId) {
        if self.applications.values().all(|own| own.reports_starts) {
            self.send_acks(consumer);
            self.driver.wait(ACK_TIMEOUT_MS);
            self.receive();
        }
    }

    fn restart(&mut self) {
        self.finish_silent_work();
        self.applications.clear();
        self.driver.restart(0);
        self.receive();
    }

    /// Checks that one application that is restarted after each crash gets through the backlog.
    fn recover(&mut self) {
        (1..=CONSUMERS).map(ConsumerId).for_each(|consumer| self.close(consumer));
        let consumer = ConsumerId(1);
        let tail = self.driver.env.tail();
        for _ in 0..100 * BACKLOG_MAX {
            if self.driver.env.progress.backlog(tail) == 0 {
                break;
            }
            self.connect(consumer);
            self.process_next(consumer);
            if self.applications.get(&consumer).is_some_and(|own| own.buffer.is_empty()) {
                self.send_acks(consumer);
                self.pause();
            }
        }
        let is_missed = |offset: &Offset| {
            !self.driver.env.progress.is_finished(*offset)
                || !(self.processed.contains(offset) || self.crashes.contains_key(offset))
        };
        if let Some(missed) = (0..tail.0).map(Offset).find(is_missed) {
            self.driver.fail("every message ends", format!("offset {missed} is not processed"));
        }
    }
}
