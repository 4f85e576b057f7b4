//! Drives the delivery state machine (the engine) of one reliable subscription: feeds it events and
//! performs the effects that it returns.
//!
//! The engine makes all delivery decisions and enforces the memory budget. This driver holds the
//! message bodies and the consumer streams.

mod events;
mod tasks;

use super::super::TopicIdentity;
use super::super::describe::SubscriptionDescription;
use super::super::dispatch::AttachRefusal;
use super::super::settlement::{
    ClientDisposition, ClientSettlement, JournalWaiter, SettlementOutcome,
};
use super::super::stream::{
    ActorSignals, ConsumerProtocol, ConsumerQueue, DeliveryTerms, QueueReader, StreamEndReason,
    StreamKey,
};
use super::bodies::MessageBodies;
use super::dead_letter::PendingDeadLetter;
use super::history::HistoryWriter;
use super::stall_detector::StallDetector;
use super::{Completion, Completions};
use crate::Few;
use crate::topic::{FeatureMark, TopicDeps};
use danube_broker_telemetry::Clock;
use danube_broker_telemetry::metrics::SubscriptionMetrics;
use danube_broker_telemetry::traces::DeliverySpans;
use danube_catalog::Tombstones;
use danube_core::delivery::{
    DeliveryEngine, DeliveryNotice, DeliveryStats, EngineConfig, EngineEffect, EngineEvent,
    EventOutcome, FetchedMessage, ProgressRecord, ProgressStep, WaitReason,
};
use danube_core::name::ConsumerName;
use danube_core::prefetch::CacheLines;
use danube_core::receipts;
use danube_core::small_map::SmallMap;
use danube_core::{
    ConsumerId, FailurePolicy, Fault, Offset, SubscriptionId, SubscriptionName, SubscriptionType,
    Tick, WallMs,
};
use danube_store::{ReadBatch, ReadError, ReadLimit, TopicLog};
use danube_wire::delivery::Envelope;
use danube_wire::record::Record;
use danube_wire::stream::Delivered;
use std::cell::Cell;
use std::ops::Range;
use std::sync::Arc;

/// Maximum size of one log read, in bytes.
const FETCH_BYTES_MAX: usize = 1 << 20;
/// Maximum number of failing messages listed in a subscription's description.
const FAILING_LEN_MAX: usize = 20;
/// How long a disconnected consumer's key filters stay in effect. Until then, a KeyShared
/// subscription holds back messages that match only that consumer; afterwards it skips them.
const ABSENCE_MAX_MS: u64 = 300_000;

thread_local! {
    /// Reusable buffer for the engine's effects, empty between steps. It is per thread rather than
    /// per subscription so that it stays in the CPU cache.
    static EFFECTS: Cell<Vec<EngineEffect>> = const { Cell::new(Vec::new()) };
}

/// The context that the topic actor passes to its subscriptions during one loop iteration (a turn),
/// including the buffers for their output.
pub(super) struct Turn<'a> {
    pub(super) now: Tick,
    pub(super) topic: &'a Arc<TopicIdentity>,
    pub(super) log: &'a TopicLog,
    pub(super) signals: &'a Arc<ActorSignals>,
    pub(super) completions: &'a Completions,
    /// Progress to journal at the end of the turn.
    pub(super) steps: &'a mut Vec<ProgressRecord>,
    /// Responses to send once `steps` are durable.
    pub(super) waiting: &'a mut Few<JournalWaiter>,
    /// Dead letters to write after `steps` have been submitted.
    pub(super) dead_letters: &'a mut Vec<PendingDeadLetter>,
    pub(super) history: &'a mut HistoryWriter,
}

/// One reliable subscription: its delivery state machine, consumer streams and fetched message
/// bodies.
pub(super) struct ReliableSubscription {
    pub(super) id: SubscriptionId,
    pub(super) name: SubscriptionName,
    /// The offset at which the subscription started when it was created.
    pub(super) start: Offset,
    /// Identifies the last seek in the [`receipts`] of dead letters.
    pub(super) seek_generation: u64,
    pub(super) kind: SubscriptionType,
    pub(super) engine: DeliveryEngine,
    policy: FailurePolicy,
    window_max: u32,
    /// The in-flight limit to apply when a native-protocol consumer opens a stream. `None` if the
    /// subscription has an explicit limit.
    native_window: Option<u32>,
    streams: SmallMap<ConsumerId, ConsumerQueue>,
    /// Attached consumers without an open stream, and the time at which each is detached.
    absent: SmallMap<ConsumerId, Tick>,
    /// The names of the attached consumers, for the history.
    pub(super) names: SmallMap<ConsumerId, ConsumerName>,
    bodies: MessageBodies,
    /// A batch that was read from the log's cache and has not yet been passed to the engine.
    cached: Option<ReadBatch>,
    pub(super) envelope: Arc<Envelope>,
    /// Consumers that have deliveries staged in the current step and not yet pushed to their
    /// streams.
    filled: Few<ConsumerId>,
    generation: u64,
    stall_detector: StallDetector,
    /// Whether the pending fetch waits for its first message to be replicated.
    awaits_replication: bool,
    metrics: SubscriptionMetrics,
    /// Offset of the oldest unfinished message, once its publish time is known or is being read.
    oldest: Option<Offset>,
    traced: DeliverySpans,
    /// The task cancellations that have been applied to the engine.
    cancelled: Tombstones,
    /// Whether out-of-order delivery has been enabled in the engine.
    reorders: bool,
    /// Deliveries queued for busy workers, as (consumer, ticket), and the time at which they are
    /// reassigned.
    stranded: Option<(Tick, Vec<(ConsumerId, u64)>)>,
}

impl ReliableSubscription {
    /// Builds a subscription from its catalog record and the progress stored in the log.
    pub(super) fn load(
        deps: &TopicDeps,
        topic: &TopicIdentity,
        log: &TopicLog,
        name: &SubscriptionName,
        record: &danube_catalog::Subscription,
    ) -> ReliableSubscription {
        let policy = record.failure_policy.clone().unwrap_or_default();
        let window_max = record
            .max_unacked_messages
            .unwrap_or(deps.catalog.defaults().max_unacked_messages)
            .max(1);
        let progress = log.subscription(record.id, record.start);
        let config = EngineConfig {
            queue: Arc::clone(&topic.settings.load().queue),
            records_end_reasons: deps.catalog.check_tasks().is_ok(),
            ..EngineConfig::new(record.kind, policy.clone(), window_max)
        };
        let mut engine = DeliveryEngine::new(config, progress, log.bounds().next);
        engine.set_clock(deps.clock.now(), Clock::wall());
        ReliableSubscription {
            id: record.id,
            name: name.clone(),
            start: record.start,
            seek_generation: log.read_entries(SubscriptionId::SEEKS, |stored| {
                receipts::seek_generation(stored, record.id)
            }),
            kind: record.kind,
            engine,
            policy,
            window_max,
            native_window: match record.max_unacked_messages {
                Some(_) => None,
                None => Some(deps.catalog.defaults().max_unacked_messages_native),
            },
            streams: SmallMap::default(),
            absent: SmallMap::default(),
            names: SmallMap::default(),
            bodies: MessageBodies::default(),
            cached: None,
            envelope: Arc::new(Envelope::new(&topic.name, deps.broker_url.as_str(), name)),
            filled: Few::new(),
            generation: 0,
            stall_detector: StallDetector::default(),
            awaits_replication: false,
            metrics: deps.metrics.subscription(&topic.name, name),
            oldest: None,
            traced: deps.traces.deliveries(),
            cancelled: Tombstones::default(),
            reorders: false,
            stranded: None,
        }
    }

    /// Checks whether `consumer` may attach now with subscription type `kind`.
    pub(super) fn admit(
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

    pub(super) fn attach(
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
    fn change_kind(&mut self, turn: &mut Turn<'_>, kind: SubscriptionType) {
        self.kind = kind;
        self.bodies.clear();
        let EngineConfig { queue, records_end_reasons, .. } = self.engine.config().clone();
        let config = EngineConfig {
            queue,
            records_end_reasons,
            ..EngineConfig::new(kind, self.policy.clone(), self.window_max)
        };
        let progress = self.engine.progress().clone();
        self.engine = DeliveryEngine::new(config, progress, turn.log.bounds().next);
        self.engine.set_clock(turn.now, Clock::wall());
        self.reorders = false;
        self.apply_queue_policy(turn);
    }

    /// Opens a delivery stream for the consumer and ends its previous stream, if any.
    pub(super) fn open(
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
            let is_worker = matches!(wire, ConsumerProtocol::Native { concurrency: Some(_), .. });
            events.extend(
                is_worker
                    .then(|| EngineEvent::Drained { consumer, count: replaced.take_drained() }),
            );
        }
        self.generation += 1;
        let key = StreamKey { subscription: self.id, consumer, generation: self.generation };
        let mut queue = ConsumerQueue::new(key, Arc::clone(turn.signals), wire.drained_max());
        queue.set_terms(self.terms());
        let reader = queue.reader();
        self.absent.remove(&consumer);
        events.push(EngineEvent::Opened { consumer, capacity: wire.queue_len_max() });
        match wire {
            ConsumerProtocol::Compatible(connection) => {
                queue.connection = connection;
                events.push(EngineEvent::ReadsAhead { consumer });
            }
            ConsumerProtocol::Native { concurrency, .. } => {
                events.extend(
                    concurrency
                        .map(|max| EngineEvent::WorkerOpened { consumer, concurrency: max.get() }),
                );
            }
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

    fn terms(&self) -> DeliveryTerms {
        DeliveryTerms { epoch: self.engine.epoch(), lease_ms: self.policy.ack_timeout_ms }
    }

    fn update_stream_terms(&self) {
        self.streams.values().for_each(|queue| queue.set_terms(self.terms()));
    }

    pub(super) fn drained(&mut self, turn: &mut Turn<'_>, key: StreamKey) {
        if let Some(queue) = self.stream(key) {
            let count = queue.take_drained();
            if count > 0 {
                self.step(turn, EngineEvent::Drained { consumer: key.consumer, count });
            }
        }
    }

    pub(super) fn closed(&mut self, turn: &mut Turn<'_>, key: StreamKey) {
        self.drained(turn, key);
        if let Some(clean) = self.stream(key).map(ConsumerQueue::is_clean) {
            self.streams.remove(&key.consumer);
            self.absent.insert(key.consumer, turn.now.after_ms(ABSENCE_MAX_MS));
            self.step(turn, EngineEvent::Closed { consumer: key.consumer, clean });
        }
    }

    /// Applies a client's ack, nack or other settlement to a range of delivered messages.
    pub(super) fn settle(
        &mut self,
        turn: &mut Turn<'_>,
        settlement: &ClientSettlement,
    ) -> SettlementOutcome {
        if settlement.attempt.is_none() && !self.accepts_settlement(turn, settlement) {
            return SettlementOutcome { stale: vec![settlement.first], held_ms: None };
        }
        let mut outcome = SettlementOutcome::default();
        let mut offset = settlement.first;
        let mut effects = EFFECTS.take();
        let (mut acked, mut extended, traced) = (0, 0, &mut self.traced);
        let on_result = |event_outcome: EventOutcome| {
            match (&settlement.disposition, &event_outcome) {
                (_, EventOutcome::Extended { .. }) => extended += 1,
                (_, EventOutcome::Stale) => {}
                (ClientDisposition::Ack | ClientDisposition::Complete(_), _) => {
                    acked += u64::from(matches!(event_outcome, EventOutcome::Applied));
                    traced.end(offset, "ack");
                }
                // A nacked message may already be redelivered; its trace span was ended by the
                // nack's `Note`.
                _ => {}
            }
            outcome.add(offset, event_outcome);
            offset = offset.next();
        };
        // Once there is a history, a worker's ack without an event would look expired, or like the
        // outcome of the task's run before a seek.
        let records_acks = turn.history.is_kept() && self.engine.lease(settlement.first).is_some();
        let events = settlement.events().map(|event| match event {
            EngineEvent::Acked { offset, attempt: Some(attempt) } if records_acks => {
                EngineEvent::Completed { offset, attempt }
            }
            event => event,
        });
        self.engine.step_all(turn.now, events, on_result, &mut effects);
        self.metrics.settled(acked, extended);
        if settlement.history_bytes().is_some() {
            let is_own = |effect: &EngineEffect| matches!(effect, EngineEffect::History(entry) if entry.offset == settlement.first);
            let own = effects.iter().position(is_own).map(|at| effects.remove(at));
            if let Some(EngineEffect::History(entry)) = own {
                self.add_to_history(turn, *entry, Some(&settlement.disposition), Clock::wall());
            }
        }
        self.perform_all(turn, effects);
        outcome
    }

    fn stream(&self, key: StreamKey) -> Option<&ConsumerQueue> {
        self.streams.get(&key.consumer).filter(|queue| queue.generation() == key.generation)
    }

    /// Ends all consumer streams with the given reason.
    pub(super) fn end_streams(&mut self, end: &StreamEndReason) {
        std::mem::take(&mut self.streams).values().for_each(|queue| queue.end(end.clone()));
    }

    pub(super) fn fetched(&mut self, turn: &mut Turn<'_>, result: Result<ReadBatch, ReadError>) {
        self.awaits_replication = false;
        let event = match self.load_batch(turn, result) {
            Some((items, next)) => EngineEvent::Fetched { items, next },
            None => EngineEvent::FetchFailed,
        };
        self.step(turn, event);
    }

    /// Passes a pending cached read to the engine. Returns whether there was one.
    pub(super) fn take_cached(&mut self, turn: &mut Turn<'_>) -> bool {
        self.cached.take().map(|batch| self.fetched(turn, Ok(batch))).is_some()
    }

    pub(super) fn refetched(
        &mut self,
        turn: &mut Turn<'_>,
        from: Offset,
        result: Result<ReadBatch, ReadError>,
    ) {
        let event = match self.load_batch(turn, result) {
            Some((items, next)) => EngineEvent::Refetched { from, items, next },
            None => EngineEvent::RefetchFailed { from },
        };
        self.step(turn, event);
    }

    /// Parses a batch from the log and stores its bodies. Returns the engine's items and the next
    /// offset, or `None` if the read or the parsing failed.
    fn load_batch(
        &mut self,
        turn: &mut Turn<'_>,
        result: Result<ReadBatch, ReadError>,
    ) -> Option<(Vec<FetchedMessage>, Offset)> {
        let batch = match result {
            Ok(batch) => batch,
            Err(error) => {
                tracing::warn!(topic = %turn.topic.name, subscription = %self.name, %error, "cannot read the log");
                return None;
            }
        };
        // Consecutive messages with the same key share one allocation.
        let (by_key, is_fair) = (self.kind == SubscriptionType::KeyShared, self.engine.is_fair());
        let (mut key, mut reorders, mut has_trees) = (Arc::<str>::default(), false, false);
        let mut items = Vec::with_capacity(batch.records.len());
        let mut bodies = Few::with_capacity(batch.records.len());
        for (offset, bytes) in batch.records {
            match Record::parse(bytes) {
                Ok(record) => {
                    let len = u32::try_from(record.bytes().len()).unwrap_or(u32::MAX);
                    if by_key || is_fair {
                        let record_key = if by_key { record.key() } else { record.fairness_key() };
                        if record_key != &*key {
                            key = record_key.into();
                        }
                    }
                    let task = self.task(&record);
                    reorders |= task.as_ref().is_some_and(|task| task.reorders);
                    has_trees |= task.as_ref().is_some_and(|task| task.root.is_some());
                    items.push(FetchedMessage { offset, key: Arc::clone(&key), len, task });
                    bodies.push((offset, record));
                }
                // The checksum was valid, so the record has an unknown format version.
                Err(error) => {
                    tracing::error!(topic = %turn.topic.name, %offset, %error, "cannot read a record of the log; delivery stops before it");
                    return None;
                }
            }
        }
        if has_trees && self.engine.config().records_end_reasons {
            turn.signals.mark(FeatureMark::Trees);
        }
        if reorders && !self.reorders {
            // The message bypassed this topic's admission checks: it was replayed, or the topic is
            // a branch.
            turn.signals.mark(FeatureMark::Reorders);
            self.apply_queue_policy(turn);
        }
        self.bodies.extend(bodies);
        Some((items, batch.next))
    }

    pub(super) fn dead_lettered(
        &mut self,
        turn: &mut Turn<'_>,
        offset: Offset,
        result: Result<(), Fault>,
    ) {
        match result {
            Ok(()) => {
                self.step(turn, EngineEvent::DeadLettered { offset });
            }
            Err(fault) => {
                tracing::warn!(topic = %turn.topic.name, subscription = %self.name, %offset, reason = %fault, "dead-letter copy failed; retrying");
                self.step(turn, EngineEvent::DeadLetterFailed { offset, reason: fault.message });
            }
        }
    }

    /// Applies the failure policy and the in-flight limit from the catalog record.
    pub(super) fn apply_catalog(
        &mut self,
        turn: &mut Turn<'_>,
        record: &danube_catalog::Subscription,
    ) {
        if let Some(policy) = &record.failure_policy
            && *policy != self.policy
        {
            self.set_policy(turn, policy.clone());
        }
        if let Some(window_max) = record.max_unacked_messages
            && (window_max != self.window_max || self.native_window.is_some())
        {
            self.set_window(turn, window_max);
        }
    }

    fn set_policy(&mut self, turn: &mut Turn<'_>, policy: FailurePolicy) {
        self.policy = policy.clone();
        self.update_stream_terms();
        self.step(turn, EngineEvent::PolicyChanged(policy));
    }

    pub(super) fn set_rate(&mut self, turn: &mut Turn<'_>, per_second: u32) {
        self.step(turn, EngineEvent::RateChanged(per_second));
    }

    /// Sets an explicit in-flight limit, which overrides the protocol defaults.
    fn set_window(&mut self, turn: &mut Turn<'_>, window_max: u32) {
        (self.window_max, self.native_window) = (window_max, None);
        self.step(turn, EngineEvent::WindowChanged(window_max));
    }

    /// Moves the cursor and returns its previous position. Deliveries queued in consumer streams
    /// are cancelled.
    pub(super) fn seek(&mut self, turn: &mut Turn<'_>, to: Offset) -> Offset {
        let old = self.engine.progress().cursor();
        self.step(turn, EngineEvent::Seek { to });
        // Reapply the cancellations, so that cancelled tasks are not delivered after the seek.
        let cancelled = std::mem::take(&mut self.cancelled);
        self.cancel(turn, &cancelled, |_, _| ());
        // Report the gaps again, so that offsets without a message do not count as backlog.
        self.report_gaps(turn, to);
        self.traced.end_all("seek");
        self.update_stream_terms();
        old
    }

    /// Returns the cursor: no message below this offset will be delivered again.
    pub(super) fn cursor(&self) -> Offset {
        self.engine.progress().cursor()
    }

    pub(super) fn next_deadline(&self) -> Option<Tick> {
        let stall_check = self.stall_detector.next_deadline(self.engine.overdue_at());
        let deadlines = self.engine.next_deadline().into_iter().chain(stall_check);
        deadlines
            .chain(self.stranded.as_ref().map(|stranded| stranded.0))
            .chain(self.absent.values().copied())
            .min()
    }

    /// Checks whether delivery has stalled although it could proceed, and if so logs an error and
    /// counts it.
    pub(super) fn check_stall(&mut self, turn: &Turn<'_>) {
        self.note_stranded(turn.now);
        let Some(alarm) = self.stall_detector.observe(turn.now, self.engine.stall(turn.now)) else {
            return;
        };
        if self.awaits_replication {
            return;
        }
        let stats = self.engine.stats(turn.now);
        self.metrics.stalled();
        tracing::error!(topic = %turn.topic.name, subscription = %self.name, ?stats, for_ms = alarm.for_ms, "{alarm}");
    }

    pub(super) fn on_deadline(&mut self, turn: &mut Turn<'_>, wall: WallMs) {
        let now = turn.now;
        self.engine.set_clock(now, wall);
        self.move_stranded(turn);
        if !self.absent.is_empty() {
            let expired = self.absent.iter().filter(|(_, at)| **at <= now).map(|(id, _)| *id);
            for consumer in expired.collect::<Vec<_>>() {
                self.absent.remove(&consumer);
                self.step(turn, EngineEvent::Detached { consumer });
                self.names.remove(&consumer);
            }
        }
        if self.engine.next_deadline().is_some_and(|deadline| deadline <= turn.now) {
            self.step(turn, EngineEvent::Deadline);
        }
    }

    /// Updates the subscription's gauges and returns its statistics.
    pub(super) fn measure(&mut self, turn: &Turn<'_>) -> DeliveryStats {
        let stats = self.engine.stats(turn.now);
        self.metrics.measure(&stats);
        let first = self.engine.progress().cursor();
        if stats.backlog == 0 {
            self.oldest = None;
            self.metrics.oldest_unacked(WallMs(0));
        } else if self.oldest != Some(first) {
            self.oldest = Some(first);
            match self.bodies.get(first) {
                Some(body) => self.metrics.oldest_unacked(body.publish_time()),
                None => self.read_first(turn, first),
            }
        }
        stats
    }

    /// Starts reading the oldest unfinished message from the log, to obtain its publish time for
    /// the age metric.
    fn read_first(&self, turn: &Turn<'_>, from: Offset) {
        let (completions, subscription) = (turn.completions.clone(), self.id);
        turn.log.read(from, limit(1), move |result| {
            completions.send(Completion::FirstRead { subscription, from, result });
        });
    }

    /// Updates the oldest-message metric from a log read. Errors are ignored here; fetching the
    /// message reports them.
    pub(super) fn first_read(&mut self, from: Offset, result: Result<ReadBatch, ReadError>) {
        let first = result.ok().and_then(|batch| batch.records.into_iter().next());
        let record = first.and_then(|(_, bytes)| Record::parse(bytes).ok());
        if self.oldest == Some(from) {
            self.metrics.oldest_unacked(record.map_or(WallMs(0), |record| record.publish_time()));
        }
    }

    pub(super) fn describe(&self, now: Tick) -> SubscriptionDescription {
        let stats = self.engine.stats(now);
        let (why, why_code) = match self.engine.wait_reason(now) {
            WaitReason::Fetching | WaitReason::Overdue { .. } if self.awaits_replication => {
                let why = "the next message is waiting for a majority of its replicas";
                (why.to_owned(), WaitReason::Fetching.code())
            }
            why => (why.to_string(), why.code()),
        };
        SubscriptionDescription {
            name: self.name.clone(),
            kind: self.kind,
            cursor: self.engine.progress().cursor(),
            backlog: stats.backlog,
            in_flight: stats.queued + stats.in_flight,
            waiting_redelivery: stats.waiting_redelivery,
            blocked: stats.blocked,
            consumers: Vec::new(),
            window_max: self.window_max,
            unmatched: self.metrics.unmatched_total(),
            dropped: self.metrics.dropped_total(),
            why,
            why_code,
            failing: self.engine.failing(now, FAILING_LEN_MAX),
        }
    }

    /// Returns whether the consumer has an open stream, and how many messages are in flight to it.
    pub(super) fn consumer(&self, consumer: ConsumerId) -> (bool, u64) {
        (self.streams.contains_key(&consumer), self.engine.held_by(consumer))
    }

    /// Returns the cache lines that delivering a message accesses, for prefetching.
    pub(super) fn lines(&self) -> impl Iterator<Item = CacheLines> {
        let own =
            [CacheLines::of(self), CacheLines::of(self.name.as_str()), self.metrics.cache_lines()];
        let stream = self.streams.values().take(1).flat_map(ConsumerQueue::lines);
        own.into_iter().chain(self.engine.cache_lines()).chain(stream)
    }

    /// Returns the number of consumers with an open stream.
    pub(super) fn connected(&self) -> u64 {
        self.streams.len() as u64
    }

    /// Returns the subscription's complete progress, as journal records that supersede all earlier
    /// ones.
    pub(super) fn restate(&self) -> impl Iterator<Item = ProgressRecord> {
        let subscription = self.id;
        self.engine
            .progress()
            .snapshot_steps()
            .into_iter()
            .map(move |step| ProgressRecord { subscription, step })
    }

    /// Reports to the engine the offset ranges at or after `from` that contain no messages.
    pub(super) fn report_gaps(&mut self, turn: &mut Turn<'_>, from: Offset) {
        for Range { start: first, end } in turn.log.gaps() {
            if end > from {
                self.step(turn, EngineEvent::Gap { first, end });
            }
        }
    }

    /// Passes one event to the engine and performs the resulting effects.
    pub(super) fn step(&mut self, turn: &mut Turn<'_>, event: EngineEvent) -> EventOutcome {
        let mut effects = EFFECTS.take();
        let outcome = self.engine.step(turn.now, event, &mut effects);
        self.perform_all(turn, effects);
        outcome
    }

    /// Passes several events to the engine, with no deliveries between them, and performs the
    /// resulting effects.
    fn step_all(&mut self, turn: &mut Turn<'_>, events: impl IntoIterator<Item = EngineEvent>) {
        let mut effects = EFFECTS.take();
        self.engine.step_all(turn.now, events, drop, &mut effects);
        self.perform_all(turn, effects);
    }

    fn perform_all(&mut self, turn: &mut Turn<'_>, mut effects: Vec<EngineEffect>) {
        let mut wall = None;
        for effect in effects.drain(..) {
            self.perform(turn, effect, &mut wall);
        }
        EFFECTS.set(effects);
        self.push_filled(turn);
    }

    /// Pushes each consumer's staged deliveries to its stream as one batch.
    fn push_filled(&mut self, turn: &mut Turn<'_>) {
        for consumer in std::mem::take(&mut self.filled) {
            let Some(queue) = self.streams.get_mut(&consumer) else { continue };
            let granted = queue.hold_back(|offset| Some(self.engine.lease(offset)?.epoch));
            turn.waiting.extend(granted.map(JournalWaiter::Granted));
            let (count, bytes) = queue.push_staged();
            self.metrics.delivered(count, bytes);
        }
    }

    /// Performs one engine effect. `wall` caches the wall-clock time, which is read on first use.
    fn perform(&mut self, turn: &mut Turn<'_>, effect: EngineEffect, wall: &mut Option<WallMs>) {
        match effect {
            EngineEffect::Fetch { from, max } => self.fetch(turn, from, max),
            EngineEffect::Refetch { from, max } => self.refetch(turn, from, max),
            EngineEffect::Deliver { consumer, offset, attempt, ticket } => {
                self.deliver(turn, consumer, (offset, attempt), ticket);
                if attempt == 1 {
                    let now = *wall.get_or_insert_with(Clock::wall);
                    self.metrics.delivery_latency(self.publish_time(offset), now, 1);
                }
            }
            EngineEffect::CancelQueued { consumer, ticket } => {
                // The delivery to cancel may still be staged.
                self.push_filled(turn);
                if let Some(queue) = self.streams.get(&consumer) {
                    queue.cancel_delivery(ticket);
                }
            }
            EngineEffect::Revoke { offset, attempt } => {
                self.traced.end(offset, "revoked");
                if let Some(queue) = self.streams.get(&attempt.consumer) {
                    queue.revoke(offset, attempt);
                }
            }
            EngineEffect::Release { offset } | EngineEffect::Evict { offset } => {
                self.bodies.remove(offset);
            }
            EngineEffect::Record(step) => self.record(turn, step),
            EngineEffect::DeadLetter { offset, attempt, reason } => {
                self.dead_letter(turn, offset, attempt, reason);
            }
            EngineEffect::History(entry) => {
                self.add_to_history(turn, *entry, None, *wall.get_or_insert_with(Clock::wall))
            }
            EngineEffect::Note(note) => self.note(turn, note),
        }
    }

    fn fetch(&mut self, turn: &Turn<'_>, from: Offset, max: u32) {
        self.cached = turn.log.read_deliverable_cached(from, limit(max));
        if self.cached.is_some() {
            return;
        }
        let (completions, subscription) = (turn.completions.clone(), self.id);
        let done = move |result| completions.send(Completion::Fetched { subscription, result });
        self.awaits_replication = turn.log.read_deliverable(from, limit(max), Box::new(done));
    }

    fn refetch(&self, turn: &Turn<'_>, from: Offset, max: u32) {
        let (completions, subscription) = (turn.completions.clone(), self.id);
        turn.log.read(from, limit(max), move |result| {
            completions.send(Completion::Refetched { subscription, from, result });
        });
    }

    fn deliver(
        &mut self,
        turn: &Turn<'_>,
        consumer: ConsumerId,
        (offset, attempt): (Offset, u32),
        ticket: u64,
    ) {
        let (Some(body), Some(queue)) = (self.bodies.get(offset), self.streams.get_mut(&consumer))
        else {
            tracing::error!(topic = %turn.topic.name, subscription = %self.name, %offset, %consumer, "a delivery has no message or no stream, which is a defect of the broker; please report it. Unload the topic to have the message delivered");
            return;
        };
        self.traced.begin(&turn.topic.name, &self.name, (offset, attempt), body);
        let saved = self.engine.progress().tasks().saved.get(&offset);
        let record = saved.map_or_else(
            || body.clone(),
            |saved| tasks::with_saved(turn.topic, offset, body, saved),
        );
        if queue.stage(ticket, Delivered { offset, attempt, record }) {
            self.filled.push(consumer);
        }
    }

    fn publish_time(&self, offset: Offset) -> WallMs {
        self.bodies.get(offset).map_or(WallMs(0), Record::publish_time)
    }

    fn record(&self, turn: &mut Turn<'_>, step: ProgressStep) {
        turn.steps.push(ProgressRecord { subscription: self.id, step });
    }

    fn dead_letter(
        &self,
        turn: &mut Turn<'_>,
        offset: Offset,
        attempt: u32,
        reason: Option<String>,
    ) {
        let Some(body) = self.bodies.get(offset) else {
            let result = Err(Fault::internal("the message to copy is not in memory"));
            let subscription = self.id;
            return turn.completions.send(Completion::DeadLettered {
                subscription,
                offset,
                result,
            });
        };
        turn.dead_letters.push(PendingDeadLetter {
            subscription: self.id,
            name: self.name.clone(),
            offset,
            cursor: self.cursor(),
            seek_generation: self.seek_generation,
            attempt,
            reason,
            target: self.policy.dead_letter_topic.clone(),
            body: body.clone(),
        });
    }

    fn note(&mut self, turn: &Turn<'_>, note: DeliveryNotice) {
        let (topic, subscription) = (&turn.topic.name, &self.name);
        match note {
            DeliveryNotice::Unmatched(_) => {
                tracing::debug!(%topic, %subscription, "skipped a message that matches no consumer's key filter");
            }
            DeliveryNotice::Nack(offset) => self.traced.end(offset, "nack"),
            DeliveryNotice::AckTimeout(offset) => self.traced.end(offset, "ack_timeout"),
            DeliveryNotice::ConsumerGone(offset) => self.traced.end(offset, "consumer_gone"),
            DeliveryNotice::Gap { first, end } => {
                tracing::warn!(%topic, %subscription, %first, %end, "unacknowledged messages are missing from the log because of retention or a \
                     power loss; delivery continues after them");
            }
            _ => {}
        }
        self.metrics.note(note);
    }
}

fn limit(records: u32) -> ReadLimit {
    ReadLimit { records_max: records as usize, bytes_max: FETCH_BYTES_MAX }
}
