//! Attaches a subscription's consumers, and opens and closes their streams.

use super::{ReliableSubscription, Turn};
use crate::topic::dispatch::AttachRefusal;
use crate::topic::stream::{
    ConsumerProtocol, ConsumerQueue, DeliveryTerms, QueueReader, StreamEndReason, StreamKey,
};
use crate::wall_time;
use danube_catalog::settings::Limit;
use danube_core::delivery::{ConsumerKind, DeliveryEngine, EngineConfig, EngineEvent};
use danube_core::{ConsumerId, FailurePolicy, Fault, RetryPolicy, SubscriptionType, Tick};
use std::sync::Arc;

/// How long a topic stays loaded after a consumer has disconnected. A consumer that restarts then
/// finds what is not journaled, such as which messages are suspected of crashing it.
const RETURN_WAIT_MS: u64 = 300_000;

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
            self.loaded_until = Some(turn.now.after_ms(RETURN_WAIT_MS));
        }
        self.step(turn, EngineEvent::Attached { consumer, key_filters });
    }

    /// Restarts the engine with another subscription type. No consumer may be connected.
    pub(super) fn change_kind(&mut self, turn: &mut Turn<'_>, kind: SubscriptionType) {
        self.kind = kind;
        self.bodies.clear();
        let EngineConfig {
            policy,
            has_own_policy,
            queue,
            outcome_records,
            state_limit,
            is_sqs,
            is_ordered,
            ..
        } = self.engine.config().clone();
        let config = EngineConfig {
            has_own_policy,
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
        if let Some(moved) = &mut self.moved_keys
            && !self.engine.members().any_open()
        {
            moved.on_first_consumer();
        }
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
        let kind = wire.kind();
        events.push(EngineEvent::Opened { consumer, capacity: wire.queue_len_max(), kind });
        if let ConsumerProtocol::Native { retry, .. } = wire
            && retry != RetryPolicy::default()
        {
            events.push(EngineEvent::RetryDeclared { consumer, retry });
        }
        queue.reports_starts = matches!(kind, ConsumerKind::Buffers { reports_starts: true, .. });
        queue.is_worker = kind.is_worker();
        if let ConsumerProtocol::Compatible(connection) = wire {
            queue.connection = connection;
            queue.is_compatible = true;
        }
        self.streams.insert(consumer, queue);
        self.step_all(turn, events);
        self.end_wait_for_return();
        if let ConsumerProtocol::Native { in_flight_max, .. } = wire {
            self.request_window(turn, consumer, in_flight_max);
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

    /// Ends the streams `keys` in one step, so that their messages do not go to each other.
    /// While the topic or the broker `is_stopping`, a stream that ends is no consumer's failure.
    pub(in crate::topic::reliable) fn closed(
        &mut self,
        turn: &mut Turn<'_>,
        keys: &[StreamKey],
        is_stopping: bool,
    ) {
        let mut events = Vec::new();
        for key in keys {
            let Some(queue) = self.stream(*key) else { continue };
            let consumer = key.consumer;
            let clean = queue.is_clean();
            if is_stopping && !clean {
                continue;
            }
            events.push(EngineEvent::Drained { consumer, count: queue.take_drained() });
            events.extend(if clean { None } else { self.excuse_last_retry(consumer) });
            events.push(EngineEvent::Closed { consumer, clean });
            self.streams.remove(&consumer);
            self.loaded_until = Some(turn.now.after_ms(RETURN_WAIT_MS));
        }
        self.step_all(turn, events);
        self.end_window_requests(turn);
    }

    /// Lets the topic be unloaded if every attached consumer has a stream.
    pub(super) fn end_wait_for_return(&mut self) {
        let members = self.engine.members();
        if members.len() <= self.streams.len() + usize::from(members.is_attached(ConsumerId::PULL))
        {
            self.loaded_until = None;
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
