//! A naive reference model of a subscription, which the invariants compare the engine against.
//!
//! It is built only from the engine's inputs and outputs, never from its internal state.

use crate::prefetch::PrefetchModel;
use danube_core::delivery::{
    AttemptId, DeliveryEngine, DeliveryNotice, EngineConfig, EngineEffect, EngineEvent,
    EventOutcome, Progress, ProgressStep,
};
use danube_core::{ConsumerId, Offset, SubscriptionType, Tick};
use std::collections::{BTreeMap, BTreeSet};

/// A point in a simulation at which the invariants are checked.
#[derive(Debug)]
pub enum Observation<'a> {
    /// The engine emitted an effect, which has not been applied to the model yet.
    Effect(&'a EngineEffect),
    /// An engine step has completed and has been applied to the model.
    Stepped {
        /// The input of the step.
        event: &'a EngineEvent,
        /// The engine's result for the event.
        outcome: EventOutcome,
        /// The effects that the step emitted.
        effects: &'a [EngineEffect],
        /// The engine after the step.
        engine: &'a DeliveryEngine,
        /// The simulated time.
        now: Tick,
        /// Whether nothing outside the engine can block delivery: at least one stream is open, all
        /// have spare capacity, and no log read is pending or waiting for a retry.
        can_deliver: bool,
    },
    /// The history is over: fault injection has stopped and the backlog has had time to drain.
    Recovered {
        /// The engine in its final state.
        engine: &'a DeliveryEngine,
        /// Number of message bodies that the driver still caches.
        bodies: usize,
    },
}

/// A delivery that is neither settled nor failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InFlightDelivery {
    /// The consumer that received the delivery.
    pub consumer: ConsumerId,
    /// The attempt number, starting at 1.
    pub attempt: u32,
    /// The sequence number that the engine assigned to the delivery.
    pub ticket: u64,
}

/// The expected state of a subscription, kept in plain sets and maps of offsets.
#[derive(Debug)]
pub struct Model {
    /// The subscription type.
    pub kind: SubscriptionType,
    /// Maximum number of in-flight messages.
    pub window_max: u32,
    /// Maximum number of delayed messages that do not count towards the window.
    pub delayed_max: u32,
    /// The message key at each log offset; `None` for a gap in the log.
    pub log: Vec<Option<u8>>,
    /// Offsets that are not finished.
    pub unfinished: BTreeSet<u64>,
    /// The unfinished offsets, grouped by message key.
    pub by_key: BTreeMap<u8, BTreeSet<u64>>,
    /// The progress that results from replaying the journal.
    pub progress: Progress,
    /// In-flight deliveries by offset.
    pub in_flight: BTreeMap<u64, InFlightDelivery>,
    /// Number of seeks since the last restart.
    pub epoch: u32,
    /// Offsets acknowledged since the last seek, each with the journal's length after the ack.
    pub acked: BTreeMap<u64, usize>,
    /// All progress records written so far.
    pub journal: Vec<ProgressStep>,
    /// Offsets that the current step has a valid cause to finish.
    pub finishable: BTreeSet<u64>,
    /// Highest offset delivered as a first attempt since the last restart or seek.
    pub newest: Option<u64>,
    /// Offsets delivered as a first attempt since the last restart or seek.
    pub seen: BTreeSet<u64>,
    /// Whether the delivery attempt that the current event names was in flight before the event.
    /// `None` if the event names no attempt.
    pub attempt_is_current: Option<bool>,
    /// The send queues and prefetch buffers of the open streams.
    pub prefetch: PrefetchModel,
    /// Offsets that clients had prefetched, but no application can have seen, before this step.
    pub unseen: BTreeSet<u64>,
}

impl Model {
    /// Creates the model of a new subscription on an empty log.
    pub fn new(config: &EngineConfig) -> Model {
        Model {
            kind: config.kind,
            window_max: config.window_max,
            delayed_max: config.delayed_max,
            log: Vec::new(),
            unfinished: BTreeSet::new(),
            by_key: BTreeMap::new(),
            progress: Progress::default(),
            in_flight: BTreeMap::new(),
            epoch: 0,
            acked: BTreeMap::new(),
            journal: Vec::new(),
            finishable: BTreeSet::new(),
            newest: None,
            seen: BTreeSet::new(),
            attempt_is_current: None,
            prefetch: PrefetchModel::default(),
            unseen: BTreeSet::new(),
        }
    }

    /// Returns the offset after the last one in the log.
    pub fn tail(&self) -> Offset {
        Offset(self.log.len() as u64)
    }

    /// Appends a message with this key to the log, or a gap if `key` is `None`.
    pub fn publish(&mut self, key: Option<u8>) {
        let offset = self.log.len() as u64;
        self.log.push(key);
        self.track_if_unfinished(offset);
    }

    /// Applies the direct consequences of `event`. Called before the engine processes it.
    pub fn begin(&mut self, event: &EngineEvent) {
        self.finishable.clear();
        self.attempt_is_current = None;
        match event {
            EngineEvent::Acked { offset, attempt } => {
                self.finishable.insert(offset.0);
                self.record_request(*offset, *attempt);
            }
            EngineEvent::Nacked { offset, attempt, .. } => self.record_request(*offset, *attempt),
            EngineEvent::Extended { offset, attempt, by_ms } => {
                self.record_request(*offset, *attempt);
                if *by_ms == 0 && self.attempt_is_current != Some(false) {
                    self.in_flight.remove(&offset.0);
                }
            }
            EngineEvent::DeadLettered { offset } => {
                self.finishable.insert(offset.0);
            }
            EngineEvent::Drained { consumer, count } => {
                self.prefetch.drain(*consumer, *count, is_in_flight(&self.in_flight));
            }
            EngineEvent::ReadsAhead { consumer } => self.prefetch.enable_prefetch(*consumer),
            EngineEvent::WindowChanged(window_max) => self.window_max = *window_max,
            EngineEvent::Seek { .. } => {
                self.in_flight.clear();
                self.epoch += 1;
            }
            _ => {}
        }
        self.unseen = self.prefetch.unseen().collect();
        if let EngineEvent::Opened { consumer, .. }
        | EngineEvent::Closed { consumer, .. }
        | EngineEvent::Detached { consumer } = event
        {
            self.in_flight.retain(|_, held| held.consumer != *consumer);
            self.prefetch.close(*consumer);
        }
        if let EngineEvent::Opened { consumer, .. } = event {
            self.prefetch.open(*consumer);
        }
    }

    /// Records an ack, nack or extension. A request that names no attempt is attributed to the
    /// consumer that currently holds the message.
    fn record_request(&mut self, offset: Offset, attempt: Option<AttemptId>) {
        self.attempt_is_current = attempt.map(|attempt| self.holds(offset, attempt));
        if let Some(held) = self.in_flight.get(&offset.0)
            && self.attempt_is_current != Some(false)
        {
            self.prefetch.record_request(held.consumer, (offset.0, held.ticket));
        }
    }

    /// Returns whether a message has failed and is waiting for a delayed retry.
    pub fn is_delayed(&self, offset: u64) -> bool {
        self.progress.attempts(Offset(offset)).is_some_and(|attempts| attempts.delay_ms > 0)
    }

    /// Applies an engine effect to the model.
    pub fn apply_effect(&mut self, effect: &EngineEffect) {
        match effect {
            EngineEffect::Deliver { consumer, offset, attempt, ticket } => {
                let held =
                    InFlightDelivery { consumer: *consumer, attempt: *attempt, ticket: *ticket };
                self.in_flight.insert(offset.0, held);
                self.prefetch.deliver(*consumer, (offset.0, *ticket));
                if *attempt == 1 && self.seen.insert(offset.0) {
                    self.newest = self.newest.max(Some(offset.0));
                }
            }
            EngineEffect::Record(step) => self.record(step),
            EngineEffect::DeadLetter { offset, .. } => {
                self.in_flight.remove(&offset.0);
            }
            EngineEffect::Note(DeliveryNotice::AckTimeout(offset)) => self.release_unseen(*offset),
            EngineEffect::Note(
                DeliveryNotice::Dropped(offset) | DeliveryNotice::Unmatched(offset),
            ) => {
                self.finishable.insert(offset.0);
            }
            EngineEffect::Note(DeliveryNotice::Gap { first, end }) => {
                let gone = (first.0..end.0).filter(|o| self.log.get(*o as usize) == Some(&None));
                self.finishable.extend(gone.collect::<Vec<_>>());
            }
            _ => {}
        }
    }

    /// Applies the outcome of `event`. Called after the engine has processed it.
    pub fn end(&mut self, event: &EngineEvent, outcome: EventOutcome) {
        if let (EngineEvent::Acked { offset, .. }, EventOutcome::Applied) = (event, outcome) {
            self.acked.insert(offset.0, self.journal.len());
        }
        self.prefetch.advance(is_in_flight(&self.in_flight));
    }

    /// Handles an ack timeout at `offset`. In a Shared subscription with other consumers, the
    /// unseen messages that the same client has prefetched become available for redelivery.
    fn release_unseen(&mut self, offset: Offset) {
        if self.kind != SubscriptionType::Shared || self.prefetch.streams() < 2 {
            return;
        }
        let holder = self.in_flight.get(&offset.0).map(|held| held.consumer);
        for entry in holder.map(|holder| self.prefetch.release_unseen(holder)).unwrap_or_default() {
            if is_in_flight(&self.in_flight)(entry) {
                self.in_flight.remove(&entry.0);
            }
        }
    }

    /// Simulates a broker crash that only the first `kept` journal records survive.
    pub fn restart(&mut self, kept: usize) {
        self.journal.truncate(kept);
        self.acked.retain(|_, journal_len| *journal_len <= kept);
        let mut progress = Progress::default();
        self.journal.iter().for_each(|step| progress.apply(step));
        self.progress = progress;
        self.in_flight.clear();
        self.prefetch.clear();
        self.epoch = 0;
        self.rebuild_unfinished();
    }

    fn holds(&self, offset: Offset, attempt: AttemptId) -> bool {
        attempt.epoch == self.epoch
            && self.in_flight.get(&offset.0).is_some_and(|held| {
                (held.consumer, held.attempt) == (attempt.consumer, attempt.number)
            })
    }

    fn record(&mut self, step: &ProgressStep) {
        self.progress.apply(step);
        self.journal.push(step.clone());
        match step {
            ProgressStep::Finished { first, end } => {
                for offset in first.0..end.0 {
                    self.unfinished.remove(&offset);
                    self.in_flight.remove(&offset);
                    if let Some(Some(key)) = self.log.get(offset as usize)
                        && let Some(open) = self.by_key.get_mut(key)
                    {
                        open.remove(&offset);
                    }
                }
            }
            ProgressStep::Failed { offset, .. } => {
                self.in_flight.remove(&offset.0);
            }
            ProgressStep::Moved { .. } => {
                self.acked.clear();
                self.rebuild_unfinished();
            }
            ProgressStep::Delivered { .. }
            | ProgressStep::Delayed { .. }
            | ProgressStep::Task(_) => {}
        }
    }

    /// Rebuilds the sets of unfinished offsets from the journaled progress.
    fn rebuild_unfinished(&mut self) {
        self.newest = None;
        self.seen.clear();
        self.unfinished.clear();
        self.by_key.clear();
        for offset in 0..self.log.len() as u64 {
            self.track_if_unfinished(offset);
        }
    }

    fn track_if_unfinished(&mut self, offset: u64) {
        if !self.progress.is_finished(Offset(offset)) {
            self.unfinished.insert(offset);
            if let Some(key) = self.log[offset as usize] {
                self.by_key.entry(key).or_default().insert(offset);
            }
        }
    }
}

/// Returns a predicate that tests whether an `(offset, ticket)` delivery is still in flight.
fn is_in_flight(in_flight: &BTreeMap<u64, InFlightDelivery>) -> impl Fn((u64, u64)) -> bool {
    |(offset, ticket)| in_flight.get(&offset).is_some_and(|held| held.ticket == ticket)
}
