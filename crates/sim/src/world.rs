//! The simulated driver of the engine: the log, the streams, the body cache, and pending reads and
//! dead-letter writes. It performs the engine's effects and checks the invariants at every step.
//!
//! The workload chooses what happens next; this module only carries it out.

use crate::invariants;
use crate::rng::Rng;
use crate::{Failure, Model, Mutant, Observation, Report};
use danube_core::delivery::{
    AttemptId, DeliveryEngine, EngineConfig, EngineEffect, EngineEvent, EventOutcome,
    FetchedMessage, Progress,
};
use danube_core::{ConsumerId, Offset, Tick};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// Number of recent events kept for a failure report.
const TRACE_LEN_MAX: usize = 30;
/// Number of recent deliveries that clients may still ack, nack or extend.
const RECEIVED_LEN_MAX: usize = 64;
/// Delay before the engine retries a failed log read.
const READ_RETRY_MS: u64 = 1_000;
/// Size of every message body, in bytes.
const BODY_LEN: u32 = 100;

/// An open stream.
#[derive(Debug, Default)]
pub(crate) struct Connection {
    pub size: usize,
    pub queue: VecDeque<Entry>,
}

/// A delivery in a stream's send queue.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Entry {
    ticket: u64,
    offset: Offset,
    attempt: u32,
    is_cancelled: bool,
}

/// The engine under test, its simulated environment and the reference model.
pub(crate) struct World {
    pub engine: DeliveryEngine,
    pub model: Model,
    pub now: Tick,
    pub connections: BTreeMap<ConsumerId, Connection>,
    /// Recent deliveries that reached a client: the offset, and the attempt ID that the client may
    /// send back. The protocol of prefetching clients carries no attempt IDs.
    pub received: VecDeque<(Offset, Option<AttemptId>)>,
    /// Consumers whose client libraries prefetch messages.
    pub prefetching: BTreeSet<ConsumerId>,
    pub bodies: BTreeSet<Offset>,
    pub fetch: Option<(Offset, u32)>,
    pub reads: Vec<(Offset, u32)>,
    pub dead_letters: BTreeSet<Offset>,
    /// The time before which a failed log read is not retried.
    pub unreadable_until: Tick,
    pub report: Report,
    pub rng: Rng,
    seed: u64,
    mutant: Option<Mutant>,
    trace: VecDeque<String>,
}

impl World {
    pub fn new(seed: u64, mut config: EngineConfig, rng: Rng, mutant: Option<Mutant>) -> World {
        let model = Model::new(&config);
        if mutant == Some(Mutant::DelaysFillTheWindow) {
            config.delayed_max = 0;
        }
        World {
            model,
            engine: DeliveryEngine::new(config, Progress::default(), Offset(0)),
            now: Tick(0),
            connections: BTreeMap::new(),
            received: VecDeque::new(),
            prefetching: BTreeSet::new(),
            bodies: BTreeSet::new(),
            fetch: None,
            reads: Vec::new(),
            dead_letters: BTreeSet::new(),
            unreadable_until: Tick(0),
            report: Report::default(),
            rng,
            seed,
            mutant,
            trace: VecDeque::new(),
        }
    }

    /// Passes `event` to the engine, performs the resulting effects and checks the invariants.
    pub fn send(&mut self, event: EngineEvent) -> Result<EventOutcome, Failure> {
        if self.trace.len() == TRACE_LEN_MAX {
            self.trace.pop_front();
        }
        self.trace.push_back(format!("{} {}", self.now, describe(&event)));
        self.report.steps += 1;
        self.model.begin(&event);
        let mut effects = Vec::new();
        let input = match self.mutant {
            Some(mutant) => mutant.event(event.clone(), &mut self.rng),
            None => Some(event.clone()),
        };
        let outcome = match input {
            Some(input) => self.engine.step(self.now, input, &mut effects),
            None => EventOutcome::Applied,
        };
        if let Some(mutant) = self.mutant {
            mutant.effects(&mut effects, &mut self.rng);
        }
        for effect in &effects {
            self.check_invariants(&Observation::Effect(effect))?;
            self.model.apply_effect(effect);
            self.perform(effect)?;
        }
        self.model.end(&event, outcome);
        self.check_invariants(&Observation::Stepped {
            event: &event,
            outcome,
            effects: &effects,
            engine: &self.engine,
            now: self.now,
            can_deliver: self.can_deliver(),
        })?;
        Ok(outcome)
    }

    fn can_deliver(&self) -> bool {
        let mut open = self.connections.values();
        let has_capacity = |open: &Connection| open.queue.len() < open.size;
        let is_reading = self.fetch.is_some() || !self.reads.is_empty();
        open.len() > 0 && open.all(has_capacity) && !is_reading && self.unreadable_until <= self.now
    }

    /// Checks the invariants at the end of a history.
    pub fn check_final_state(&self) -> Result<(), Failure> {
        self.check_invariants(&Observation::Recovered {
            engine: &self.engine,
            bodies: self.bodies.len(),
        })
    }

    fn check_invariants(&self, observation: &Observation<'_>) -> Result<(), Failure> {
        for (invariant, check) in invariants::ALL {
            check(&self.model, observation).map_err(|detail| self.failure(invariant, detail))?;
        }
        Ok(())
    }

    fn failure(&self, invariant: &'static str, detail: String) -> Failure {
        let trace = self.trace.iter().cloned().collect();
        Failure { seed: self.seed, step: self.report.steps, invariant, detail, trace }
    }

    fn perform(&mut self, effect: &EngineEffect) -> Result<(), Failure> {
        match effect {
            EngineEffect::Fetch { from, max } => {
                if self.fetch.replace((*from, *max)).is_some() {
                    return Err(self.failure("one fetch at a time", format!("{effect:?}")));
                }
            }
            EngineEffect::Refetch { from, max } => {
                self.report.refetched += u64::from(*max);
                self.reads.push((*from, *max));
            }
            EngineEffect::Deliver { consumer, offset, attempt, ticket } => {
                self.need_body(*offset)?;
                self.report.deliveries += 1;
                let connection = self.connections.get_mut(consumer);
                let Some(open) = connection.filter(|open| open.queue.len() < open.size) else {
                    return Err(
                        self.failure("deliveries fit the send queue", format!("{effect:?}"))
                    );
                };
                let ticket = *ticket;
                let offset = *offset;
                let attempt = *attempt;
                open.queue.push_back(Entry { ticket, offset, attempt, is_cancelled: false });
            }
            EngineEffect::CancelQueued { consumer, ticket } => {
                let queue = self.connections.get_mut(consumer).map(|open| &mut open.queue);
                let mut entries = queue.into_iter().flatten();
                if let Some(entry) = entries.find(|entry| entry.ticket == *ticket) {
                    entry.is_cancelled = true;
                }
            }
            EngineEffect::Release { offset } | EngineEffect::Evict { offset } => {
                self.bodies.remove(offset);
            }
            EngineEffect::DeadLetter { offset, .. } => {
                self.need_body(*offset)?;
                self.dead_letters.insert(*offset);
            }
            EngineEffect::Record(_)
            | EngineEffect::Note(_)
            | EngineEffect::History(_)
            | EngineEffect::Revoke { .. } => {}
        }
        Ok(())
    }

    fn need_body(&self, offset: Offset) -> Result<(), Failure> {
        if self.bodies.contains(&offset) {
            Ok(())
        } else {
            Err(self.failure("bodies are cached while needed", format!("{offset}")))
        }
    }

    pub fn publish(&mut self, key: Option<u8>) -> Result<(), Failure> {
        self.model.publish(key);
        self.send(EngineEvent::Tail { next: self.model.tail() })?;
        Ok(())
    }

    pub fn open(&mut self, consumer: ConsumerId, size: u32) -> Result<(), Failure> {
        let connection = Connection { size: size as usize, queue: VecDeque::new() };
        self.connections.insert(consumer, connection);
        self.send(EngineEvent::Opened { consumer, capacity: size })?;
        if self.prefetching.contains(&consumer) {
            self.send(EngineEvent::ReadsAhead { consumer })?;
        }
        Ok(())
    }

    pub fn close(&mut self, consumer: ConsumerId, clean: bool) -> Result<(), Failure> {
        self.connections.remove(&consumer);
        self.send(EngineEvent::Closed { consumer, clean })?;
        Ok(())
    }

    /// Sends up to `count` queued deliveries to the client, skipping cancelled ones.
    pub fn drain(&mut self, consumer: ConsumerId, count: usize) -> Result<(), Failure> {
        let Some(open) = self.connections.get_mut(&consumer) else { return Ok(()) };
        let count = count.min(open.queue.len());
        let sends_attempt_id = !self.prefetching.contains(&consumer);
        for entry in open.queue.drain(..count).filter(|entry| !entry.is_cancelled) {
            let epoch = self.model.epoch;
            let attempt_id = AttemptId { number: entry.attempt, consumer, epoch };
            self.received.push_back((entry.offset, sends_attempt_id.then_some(attempt_id)));
        }
        while self.received.len() > RECEIVED_LEN_MAX {
            self.received.pop_front();
        }
        self.send(EngineEvent::Drained { consumer, count: count as u32 })?;
        Ok(())
    }

    pub fn complete_fetch(&mut self, fewer: u64, succeeds: bool) -> Result<(), Failure> {
        let Some((from, max)) = self.fetch.take() else { return Ok(()) };
        if !succeeds {
            self.unreadable_until = self.now.after_ms(READ_RETRY_MS);
            self.send(EngineEvent::FetchFailed)?;
            return Ok(());
        }
        let (items, next) = self.read(from, max, fewer);
        self.send(EngineEvent::Fetched { items, next })?;
        Ok(())
    }

    pub fn complete_refetch(
        &mut self,
        index: usize,
        fewer: u64,
        succeeds: bool,
    ) -> Result<(), Failure> {
        if index >= self.reads.len() {
            return Ok(());
        }
        let (from, max) = self.reads.swap_remove(index);
        if !succeeds {
            self.unreadable_until = self.now.after_ms(READ_RETRY_MS);
            self.send(EngineEvent::RefetchFailed { from })?;
            return Ok(());
        }
        let (items, next) = self.read(from, max, fewer);
        self.send(EngineEvent::Refetched { from, items, next })?;
        Ok(())
    }

    pub fn complete_dead_letter(&mut self, offset: Offset, succeeds: bool) -> Result<(), Failure> {
        if self.dead_letters.remove(&offset) {
            self.send(if succeeds {
                EngineEvent::DeadLettered { offset }
            } else {
                EngineEvent::DeadLetterFailed { offset, reason: "disk full".to_owned() }
            })?;
        }
        Ok(())
    }

    pub fn seek(&mut self, to: Offset) -> Result<(), Failure> {
        self.dead_letters.clear();
        self.send(EngineEvent::Seek { to })?;
        Ok(())
    }

    /// Simulates a broker crash and restart that loses the last `lost` journal records.
    pub fn restart(&mut self, lost: usize) {
        self.trace.push_back(format!("{} restart, {lost} records are lost", self.now));
        self.report.restarts += 1;
        self.model.restart(self.model.journal.len().saturating_sub(lost));
        self.connections.clear();
        self.bodies.clear();
        self.reads.clear();
        self.dead_letters.clear();
        self.fetch = None;
        let config = self.engine.config().clone();
        let progress = self.model.progress.clone();
        self.engine = DeliveryEngine::new(config, progress, self.model.tail());
    }

    /// Advances the clock by `ms` and fires due timers: on time, or at the end if `is_late` is set.
    pub fn wait(&mut self, ms: u64, is_late: bool) -> Result<(), Failure> {
        let end = self.now.after_ms(ms);
        while let Some(at) = self.engine.next_deadline().filter(|at| *at <= end) {
            self.now = if is_late { end } else { self.now.max(at) };
            self.send(EngineEvent::Deadline)?;
            if self.mutant == Some(Mutant::ForgetsTimers) {
                break;
            }
            if self.engine.next_deadline().is_some_and(|next| next <= self.now) {
                return Err(self.failure("liveness", "an expired timer remains".to_owned()));
            }
        }
        self.now = end;
        Ok(())
    }

    fn read(&mut self, from: Offset, max: u32, fewer: u64) -> (Vec<FetchedMessage>, Offset) {
        let end = (from.0 + u64::from(max)).min(self.model.tail().0);
        let end = end.saturating_sub(fewer).max(from.0);
        if end == from.0 {
            // The engine treats a read that makes no progress as failed.
            self.unreadable_until = self.now.after_ms(READ_RETRY_MS);
        }
        let items: Vec<FetchedMessage> = (from.0..end)
            .filter_map(|offset| {
                let key = self.model.log[offset as usize]?;
                let key = Arc::from(format!("{}{}", char::from(b'a' + key % 3), key / 3));
                Some(FetchedMessage { offset: Offset(offset), key, len: BODY_LEN, task: None })
            })
            .collect();
        self.bodies.extend(items.iter().map(|item| item.offset));
        (items, Offset(end))
    }
}

fn describe(event: &EngineEvent) -> String {
    match event {
        EngineEvent::Fetched { items, next } => format!("Fetched {} up to {next}", items.len()),
        EngineEvent::Refetched { from, items, next } => {
            format!("Refetched {} of {from}..{next}", items.len())
        }
        event => format!("{event:?}"),
    }
}
