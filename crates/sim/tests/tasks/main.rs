//! Task queue tests: random histories checked against a naive model, and each feature in isolation.
//!
//! This file has their shared driver, with an in-memory log, a journal and a simulated clock. They
//! are a separate test binary because the tests in `tests/it` measure the heap of their process.

mod features;
mod histories;
mod model;

use danube_core::delivery::{
    AttemptId, DeliveryEngine, EngineConfig, EngineEffect, EngineEvent, EventOutcome,
    FetchedMessage, Progress, PullDemand, WaitReason,
};
use danube_core::task::{QueuePolicy, TaskOptions, attribute};
use danube_core::{
    Backoff, ConsumerId, FailurePolicy, Offset, PoisonPolicy, SubscriptionType, Tick, WallMs,
};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

const LEASE_MS: u64 = 30_000;
const RETRY_MS: u64 = 1_000;
const ATTEMPTS_MAX: u32 = 4;

/// A delivery as its worker identifies it: the offset and the attempt ID.
type Held = (Offset, AttemptId);

struct Driver {
    config: EngineConfig,
    engine: DeliveryEngine,
    /// Wall-clock time in milliseconds. Engine ticks count from `started`, the last restart.
    wall: u64,
    started: u64,
    log: Vec<(Arc<str>, TaskOptions)>,
    journal: Progress,
    cancelled: BTreeSet<Arc<str>>,
    reorders: bool,
    bodies: BTreeSet<Offset>,
    /// While set, log reads stay pending.
    is_slow: bool,
    reads: VecDeque<EngineEffect>,
    delivered: VecDeque<Held>,
    revoked: Vec<Held>,
}

impl Driver {
    /// Creates a driver whose queue policy is given by `settings`, a list of `name=value` pairs.
    fn new(kind: SubscriptionType, settings: &str) -> Driver {
        let mut queue = QueuePolicy::default();
        pairs(settings).for_each(|(name, value)| queue.set(name, value).expect("a setting"));
        let policy = FailurePolicy {
            max_redelivery_count: ATTEMPTS_MAX - 1,
            ack_timeout_ms: LEASE_MS,
            base_redelivery_delay_ms: RETRY_MS,
            backoff_strategy: Backoff::Fixed,
            poison_policy: PoisonPolicy::Drop,
            ..FailurePolicy::default()
        };
        // The memory budget fits only a few bodies, so most messages have to be refetched.
        let config = EngineConfig {
            queue: queue.into(),
            records_end_reasons: true,
            body_bytes_max: 2_000,
            ..EngineConfig::new(kind, policy, 1_000)
        };
        let mut driver = Driver {
            engine: DeliveryEngine::new(config.clone(), Progress::default(), Offset(0)),
            reorders: config.queue.reorders(),
            config,
            wall: 1_000_000,
            started: 0,
            log: Vec::new(),
            journal: Progress::default(),
            cancelled: BTreeSet::new(),
            bodies: BTreeSet::new(),
            is_slow: false,
            reads: VecDeque::new(),
            delivered: VecDeque::new(),
            revoked: Vec::new(),
        };
        driver.restart(0);
        driver
    }

    fn now(&self) -> Tick {
        Tick(self.wall - self.started)
    }

    /// Simulates a broker crash and, `outage_ms` later, recovery from a checkpoint of the journal.
    fn restart(&mut self, outage_ms: u64) {
        assert_eq!(&self.journal, self.engine.progress(), "the journal must match the engine");
        let mut copy = Progress::default();
        self.journal.snapshot_steps().iter().for_each(|step| copy.apply(step));
        assert_eq!(copy, self.journal, "a checkpoint must preserve all progress");
        self.wall += outage_ms + 1;
        self.started = self.wall;
        self.bodies = BTreeSet::new();
        self.reads = VecDeque::new();
        self.engine = DeliveryEngine::new(self.config.clone(), copy, Offset(self.log.len() as u64));
        self.send(self.reorders.then_some(EngineEvent::Reorders));
    }

    /// Publishes `times` identical tasks. `attributes` lists `name=value` pairs without the
    /// attribute prefix; `in=N` delays delivery by N milliseconds.
    fn publish(&mut self, key: &str, attributes: &str, times: usize) {
        let mut task = TaskOptions { published: WallMs(self.wall), ..TaskOptions::default() };
        for (name, value) in pairs(attributes) {
            let read = match name {
                "in" => task.apply_attribute(
                    attribute::DELIVER_AT,
                    &(self.wall + value.parse::<u64>().expect("ms")).to_string(),
                ),
                _ => task.apply_attribute(&format!("{}{name}", attribute::PREFIX), value),
            };
            read.expect("an attribute");
        }
        if task.reorders && !std::mem::replace(&mut self.reorders, true) {
            self.send([EngineEvent::Reorders]);
        }
        self.log.extend(std::iter::repeat_n((key.into(), task), times));
        self.send([EngineEvent::Tail { next: Offset(self.log.len() as u64) }]);
    }

    fn join(&mut self, worker: u64, concurrency: u32) {
        let consumer = ConsumerId(worker);
        self.send([
            EngineEvent::Opened { consumer, capacity: 1_024 },
            EngineEvent::WorkerOpened { consumer, concurrency },
        ]);
    }

    /// Pulls as the broker does: again after each log read, until there are messages. Returns
    /// whether there were any.
    fn pull(&mut self, messages: u32, lease_ms: u64) -> bool {
        for _ in 0..1_000 {
            self.step(vec![EngineEvent::Pulled(PullDemand {
                messages,
                bytes: u32::MAX,
                lease_ms,
            })]);
            let has_leased = self.delivered.iter().any(|(_, by)| by.consumer == ConsumerId::PULL);
            let is_answered = has_leased || self.is_slow || !self.engine.is_reading();
            self.send([]);
            if is_answered {
                return has_leased;
            }
        }
        panic!("a pull keeps reading the log");
    }

    /// Discards all state but `journal`, for the next restart.
    fn recover_from(&mut self, journal: Progress) {
        self.engine = DeliveryEngine::new(self.config.clone(), journal.clone(), Offset(0));
        self.journal = journal;
    }

    fn ack(&mut self, (offset, attempt): Held) -> EventOutcome {
        self.send([EngineEvent::Acked { offset, attempt: Some(attempt) }])
    }

    fn extend(&mut self, (offset, attempt): Held, by_ms: u64) -> EventOutcome {
        self.send([EngineEvent::Extended { offset, attempt: Some(attempt), by_ms }])
    }

    fn cancel(&mut self, root: &str) {
        self.cancelled.insert(root.into());
        self.send([EngineEvent::Cancelled { root: root.into(), offset: None }]);
    }

    /// Advances the clock to the next timer or to `end`. Returns whether a timer fired.
    fn tick(&mut self, end: u64) -> bool {
        let next =
            self.engine.next_deadline().map(|at| at.0 + self.started).filter(|at| *at <= end);
        self.wall = next.unwrap_or(end).max(self.wall);
        if next.is_some() {
            self.send([EngineEvent::Deadline]);
            assert!(
                self.engine.next_deadline().is_none_or(|at| self.now() < at),
                "an expired timer remains"
            );
        }
        next.is_some()
    }

    fn wait(&mut self, ms: u64) {
        let end = self.wall + ms;
        while self.tick(end) {}
    }

    /// Passes `events` to the engine, then completes pending log reads unless the disk is slow.
    fn send(&mut self, events: impl IntoIterator<Item = EngineEvent>) -> EventOutcome {
        let answer = self.step(events.into_iter().collect());
        while let Some(read) = self.reads.pop_front_if(|_| !self.is_slow) {
            let (EngineEffect::Fetch { from, max } | EngineEffect::Refetch { from, max }) = read
            else {
                continue;
            };
            let next = from.plus(max.into());
            let items = (from.0..next.0).map(|offset| self.read(Offset(offset))).collect();
            self.step(vec![match read {
                EngineEffect::Fetch { .. } => EngineEvent::Fetched { items, next },
                _ => EngineEvent::Refetched { from, items, next },
            }]);
        }
        assert_ne!(self.engine.stall(self.now()), Some(WaitReason::Stalled));
        answer
    }

    fn read(&mut self, offset: Offset) -> FetchedMessage {
        let (key, mut task) = self.log[offset.0 as usize].clone();
        task.is_cancelled = task.root.as_ref().is_some_and(|root| self.cancelled.contains(root));
        self.bodies.insert(offset);
        FetchedMessage { offset, key, len: 100, task: Some(Box::new(task)) }
    }

    fn step(&mut self, events: Vec<EngineEvent>) -> EventOutcome {
        let mut answer = EventOutcome::Applied;
        let mut effects = Vec::new();
        let mut taken = Vec::new();
        self.engine.set_clock(self.now(), WallMs(self.wall));
        self.engine.step_all(self.now(), events, |outcome| answer = outcome, &mut effects);
        for effect in effects {
            match effect {
                EngineEffect::Deliver { consumer, offset, attempt: number, .. } => {
                    assert!(self.bodies.contains(&offset), "bodies are cached while needed");
                    let epoch =
                        self.journal.tasks().leases.get(&offset).map_or(0, |lease| lease.epoch);
                    self.delivered.push_back((offset, AttemptId { number, consumer, epoch }));
                    if consumer != ConsumerId::PULL {
                        taken.push(EngineEvent::Drained { consumer, count: 1 });
                    }
                }
                EngineEffect::Fetch { .. } | EngineEffect::Refetch { .. } => {
                    self.reads.push_back(effect)
                }
                EngineEffect::Release { offset } | EngineEffect::Evict { offset } => {
                    self.bodies.remove(&offset);
                }
                EngineEffect::Revoke { offset, attempt } => self.revoked.push((offset, attempt)),
                EngineEffect::Record(step) => self.journal.apply(&step),
                EngineEffect::CancelQueued { .. }
                | EngineEffect::DeadLetter { .. }
                | EngineEffect::Note(_)
                | EngineEffect::History(_) => {}
            }
        }
        if !taken.is_empty() {
            self.step(taken);
        }
        answer
    }
}

fn pairs(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.split_whitespace().map(|pair| pair.split_once('=').expect("name=value"))
}
