//! Attaches a subscription's consumers, and opens and closes their streams.

use super::{ReliableSubscription, Turn};
use crate::topic::dispatch::AttachRefusal;
use crate::topic::stream::{
    ConsumerProtocol, ConsumerQueue, DeliveryTerms, QueueReader, StreamEndReason, StreamKey,
};
use crate::wall_time;
use danube_catalog::settings::Limit;
use danube_core::delivery::{ConsumerKind, DeliveryEngine, EngineConfig, EngineEvent};
use danube_core::{ConsumerId, FailurePolicy, Fault, SubscriptionType, Tick};
use std::sync::Arc;

/// How long a disconnected consumer's key filters stay in effect. Until then, a KeyShared
/// subscription holds back messages that match only that consumer; afterwards it skips them.
const ABSENCE_MAX_MS: u64 = 300_000;

impl ReliableSubscription {
    /// Checks whether `consumer` may attach now with subscription type `kind`.
    pub(in crate::topic::reliable) fn admit(
        &self,
        now: Tick,
        consumer: ConsumerId,
        kind: SubscriptionType,
    ) -> Result<(), AttachRefusal> {
        if kind == self.kind {
            let admitted = self.engine.admits(now, consumer);
            return admitted.map_err(|refusal| AttachRefusal::Held(refusal.holder));
        }
        if self.engine.has_live_consumers(now) {
            return Err(AttachRefusal::InUse(self.kind));
        }
        Ok(())
    }

    pub(in crate::topic::reliable) fn attach(
        &mut self,
        turn: &mut Turn<'_>,
        consumer: ConsumerId,
        kind: SubscriptionType,
        key_filters: Vec<String>,
    ) {
        if kind != self.kind {
            self.change_kind(turn, kind);
        }
        if !self.streams.contains_key(&consumer) {
            self.absent.insert(consumer, turn.now.after_ms(ABSENCE_MAX_MS));
        }
        self.step(turn, EngineEvent::Attached { consumer, key_filters });
    }

    /// Restarts the engine with another subscription type. No consumer may be connected.
    pub(super) fn change_kind(&mut self, turn: &mut Turn<'_>, kind: SubscriptionType) {
        self.kind = kind;
        self.bodies.clear();
        let EngineConfig {
            policy, queue, outcome_records, state_limit, is_sqs, is_ordered, ..
        } = self.engine.config().clone();
        let config = EngineConfig {
            queue,
            outcome_records,
            state_limit,
            is_sqs,
            is_ordered,
            ..EngineConfig::new(kind, policy, self.window_max)
        };
        let progress = self.engine.progress().clone();
        self.engine = DeliveryEngine::new(config, progress, turn.log.bounds().next);
        self.engine.set_time(turn.now, &wall_time::time());
        if self.timer.is_some() {
            self.engine.report_attempts();
        }
        self.reorders = false;
        self.begin_reload(turn);
        self.apply_queue_policy(turn);
        let rate = turn.topic.limit(Limit::MaxSubscriptionDispatchRate);
        self.set_rate(turn, rate);
        let cancelled = std::mem::take(&mut self.cancelled);
        self.cancel(turn, &cancelled, |_, _| ());
        self.continue_reload(turn);
    }

    /// Opens a delivery stream for the consumer and ends its previous stream, if any.
    pub(in crate::topic::reliable) fn open(
        &mut self,
        turn: &mut Turn<'_>,
        consumer: ConsumerId,
        wire: ConsumerProtocol,
    ) -> QueueReader {
        let mut events = Vec::new();
        if let Some(replaced) = self.streams.remove(&consumer) {
            replaced.end(StreamEndReason::Replaced(Fault::retry(format!(
                "subscription `{}`: the consumer opened another stream, which replaces this one",
                self.name
            ))));
            // A worker keeps the tasks that it received on the old stream.
            let is_worker = wire.kind().is_worker();
            events.extend(
                is_worker
                    .then(|| EngineEvent::Drained { consumer, count: replaced.take_drained() }),
            );
            events.extend(self.excuse_last_retry(consumer));
        }
        self.generation += 1;
        let key = StreamKey { subscription: self.id, consumer, generation: self.generation };
        let mut queue = ConsumerQueue::new(key, Arc::clone(turn.signals), wire.drained_max());
        queue.set_terms(self.terms(&self.engine.config().policy));
        queue.set_ordered(self.engine.config().is_ordered);
        let reader = queue.reader();
        self.absent.remove(&consumer);
        let kind = wire.kind();
        events.push(EngineEvent::Opened { consumer, capacity: wire.queue_len_max(), kind });
        queue.reports_starts = kind == ConsumerKind::Buffers { reports_starts: true };
        if let ConsumerProtocol::Compatible(connection) = wire {
            queue.connection = connection;
        }
        self.streams.insert(consumer, queue);
        self.step_all(turn, events);
        if let (ConsumerProtocol::Native { in_flight_max, .. }, Some(window_max)) =
            (wire, self.native_window)
        {
            self.window_max = match in_flight_max {
                // A consumer that requests no limit does not lower the current one.
                Some(max) => *self.native_window.insert(max.get()),
                None => self.window_max.max(window_max),
            };
            self.step(turn, EngineEvent::WindowChanged(self.window_max));
        }
        reader
    }

    fn terms(&self, policy: &FailurePolicy) -> DeliveryTerms {
        DeliveryTerms { epoch: self.engine.epoch(), lease_ms: policy.ack_timeout_ms }
    }

    pub(super) fn update_stream_terms(&self, policy: &FailurePolicy) {
        self.streams.values().for_each(|queue| queue.set_terms(self.terms(policy)));
    }

    pub(in crate::topic::reliable) fn drained(&mut self, turn: &mut Turn<'_>, key: StreamKey) {
        if let Some(queue) = self.stream(key) {
            let count = queue.take_drained();
            if count > 0 {
                self.step(turn, EngineEvent::Drained { consumer: key.consumer, count });
            }
        }
    }

    pub(in crate::topic::reliable) fn closed(&mut self, turn: &mut Turn<'_>, key: StreamKey) {
        self.drained(turn, key);
        if let Some(clean) = self.stream(key).map(ConsumerQueue::is_clean) {
            self.streams.remove(&key.consumer);
            self.absent.insert(key.consumer, turn.now.after_ms(ABSENCE_MAX_MS));
            let excuse = if clean { None } else { self.excuse_last_retry(key.consumer) };
            let closed = EngineEvent::Closed { consumer: key.consumer, clean };
            self.step_all(turn, excuse.into_iter().chain([closed]));
        }
    }

    fn stream(&self, key: StreamKey) -> Option<&ConsumerQueue> {
        self.streams.get(&key.consumer).filter(|queue| queue.generation() == key.generation)
    }

    /// Ends all consumer streams with the given reason.
    pub(in crate::topic::reliable) fn end_streams(&mut self, end: &StreamEndReason) {
        std::mem::take(&mut self.streams).values().for_each(|queue| queue.end(end.clone()));
    }

    /// Returns whether the consumer has an open stream, and how many messages are in flight to it.
    pub(in crate::topic::reliable) fn consumer(&self, consumer: ConsumerId) -> (bool, u64) {
        (self.streams.contains_key(&consumer), self.engine.held_by(consumer))
    }

    /// Returns the number of consumers with an open stream.
    pub(in crate::topic::reliable) fn connected(&self) -> u64 {
        self.streams.len() as u64
            + u64::from(self.pulls.as_ref().is_some_and(|pulls| pulls.is_active()))
    }
}
