//! A reliable topic: stores messages in the log and delivers them at least once, with
//! acknowledgements.
//!
//! Invariant: only the log's completion callback confirms a publish, or an ack that changes
//! progress.

mod bodies;
mod dead_letter;
mod history;
mod logs;
mod outbox;
mod progress;
mod questions;
mod stall_detector;
mod subscription;
mod subscription_set;
mod task_timer;
mod tasks;
#[cfg(test)]
mod tests;
mod watchers;
mod workers;

use super::describe::SubscriptionDescription;
use super::dispatch::{AttachRefusal, Dispatch, ReadableRange};
use super::gauges::SubscriptionTotals;
use super::message::{OpenedProducer, OpenedStream, PublishBatch, Reply, Subscribe};
use super::publish::append_fault;
use super::settlement::{ClientSettlement, JournalWaiter, SettleCallback};
use super::stream::{ActorSignals, ConsumerProtocol, StreamEndReason};
use super::tasks::TaskCall;
use super::{FeatureMark, TopicIdentity};
use crate::topic::TopicDeps;
use danube_broker_access::token_ref::TokenRef;
use danube_broker_telemetry::Clock;
use danube_broker_telemetry::metrics::TopicMetrics;
use danube_catalog as catalog;
use danube_catalog::settings::Limit;
use danube_core::delivery::task_log::LogKind;
use danube_core::delivery::{EngineEvent, LeaseReceipt, ProgressRecord, ProgressStep};
use danube_core::prefetch::CacheLines;
use danube_core::receipts;
use danube_core::{
    ConsumerId, Fault, Offset, ProducerId, SubscriptionId, SubscriptionName, SubscriptionType, Tick,
};
use danube_store::{AppendError, ReadBatch, ReadError, TopicLog};
use danube_wire::proto::control::TaskTimes;
use dead_letter::PendingDeadLetter;
pub use dead_letter::check_target;
use history::{HistoryLink, HistoryWriter, SettleRequest};
use logs::{DyingLog, LogStaging, StagedEntries};
use outbox::DeadLetterOutbox;
use parking_lot::Mutex;
use progress::ProgressJournal;
use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use subscription::{ReliableSubscription, Turn, outcome_records};
use subscription_set::SubscriptionSet;
use watchers::TaskWatchers;

/// The result of asynchronous work, sent back to the topic actor. The queue is bounded by the work
/// in progress: one progress rewrite per topic and, per subscription, one fetch, one read of the
/// oldest message, one search for expired messages, a few re-reads, and one dead letter per message
/// in the in-flight window.
enum Completion {
    Fetched {
        subscription: SubscriptionId,
        result: Result<ReadBatch, ReadError>,
    },
    /// Messages that were evicted from memory were read again, starting at `from`.
    Refetched {
        subscription: SubscriptionId,
        from: Offset,
        result: Result<ReadBatch, ReadError>,
    },
    /// The first unfinished message was read, for its age.
    FirstRead {
        subscription: SubscriptionId,
        from: Offset,
        result: Result<ReadBatch, ReadError>,
    },
    /// The first message that is younger than `age_ms` was found.
    ExpiredFound {
        subscription: SubscriptionId,
        age_ms: u64,
        result: Result<Offset, ReadError>,
    },
    DeadLettered {
        subscription: SubscriptionId,
        offset: Offset,
        result: Result<(), Fault>,
    },
    /// An attempt to create the history topic, or to move it to this broker, has ended.
    HistoryOpened(Result<(), Fault>),
    HistoryWritten {
        write: u64,
        is_durable: bool,
    },
    /// The records of the current batch of steps or output were written, from this offset on.
    LogWritten {
        kind: LogKind,
        result: Result<Offset, Fault>,
    },
    /// The step log of a pending dead letter was copied, up to this record.
    DeadLogCopied {
        log: Box<DyingLog>,
        result: Result<Offset, Fault>,
    },
    /// The messages of a pull have not reached its client.
    PullAbandoned {
        subscription: SubscriptionId,
        receipts: Vec<LeaseReceipt>,
    },
    /// A progress record could not be journaled.
    ProgressWriteFailed,
    /// The rewrite of all the topic's subscription progress reached the journal.
    ProgressRestated,
}

/// Queue through which asynchronous work returns its results to the topic actor and wakes it.
#[derive(Clone)]
struct Completions {
    done: Arc<Mutex<Vec<Completion>>>,
    signals: Arc<ActorSignals>,
}

impl Completions {
    fn new(signals: &Arc<ActorSignals>) -> Completions {
        Completions { done: Arc::default(), signals: Arc::clone(signals) }
    }

    fn send(&self, completion: Completion) {
        self.done.lock().push(completion);
        self.signals.completed();
    }

    fn take(&self) -> Option<Vec<Completion>> {
        self.signals.take_completed().then(|| std::mem::take(&mut *self.done.lock()))
    }
}

/// A topic that delivers at least once.
pub(super) struct ReliableTopic {
    deps: Arc<TopicDeps>,
    topic: Arc<TopicIdentity>,
    log: TopicLog,
    metrics: Arc<TopicMetrics>,
    signals: Arc<ActorSignals>,
    subscriptions: SubscriptionSet,
    completions: Completions,
    /// The log end offset that was last reported to the subscriptions.
    tail: Offset,
    progress: ProgressJournal,
    history: HistoryWriter,
    /// Created by the first step, output or signal.
    logs: Option<Box<LogStaging>>,
    watchers: TaskWatchers,
    /// Maximum messages per second that each subscription delivers; 0 means no limit.
    dispatch_rate: u32,
    /// Dead letters to write once the history has their errors, at most one per message in flight.
    dead_letters: Vec<PendingDeadLetter>,
    /// Created by the first dead letter for another broker.
    outbox: Option<DeadLetterOutbox>,
    /// The task cancellations that have been applied to the subscriptions.
    cancelled: catalog::Tombstones,
    /// Number of deliveries that recent cancellations revoked, by task tree. Kept until the
    /// cancelling call collects it.
    interrupted: VecDeque<(Arc<str>, u32)>,
    /// For each task feature flag ([`FeatureMark`]), whether it has been written to the log.
    marks: [bool; FeatureMark::ALL.len()],
}

impl ReliableTopic {
    pub(super) fn load(
        deps: &Arc<TopicDeps>,
        topic: &Arc<TopicIdentity>,
        record: &catalog::Topic,
        metrics: &Arc<TopicMetrics>,
        signals: &Arc<ActorSignals>,
    ) -> ReliableTopic {
        let log = deps.completions.attach(topic, deps.store.topic(topic.id, topic.epoch));
        let mut loaded = ReliableTopic {
            deps: Arc::clone(deps),
            topic: Arc::clone(topic),
            tail: log.bounds().next,
            marks: FeatureMark::ALL.map(|mark| mark.is_in(&log)),
            cancelled: record.cancelled.clone(),
            interrupted: VecDeque::new(),
            history: HistoryWriter::load(deps, topic, &log),
            log,
            metrics: Arc::clone(metrics),
            signals: Arc::clone(signals),
            subscriptions: SubscriptionSet::default(),
            completions: Completions::new(signals),
            progress: ProgressJournal::default(),
            logs: None,
            watchers: TaskWatchers::default(),
            dispatch_rate: 0,
            dead_letters: Vec::new(),
            outbox: None,
        };
        let now = deps.clock.now();
        for mark in FeatureMark::ALL.into_iter().filter(|mark| loaded.marks[*mark as usize]) {
            signals.mark(mark);
        }
        for (name, stored) in &record.subscriptions {
            loaded.insert(now, name, stored);
            if stored.kind == SubscriptionType::KeyShared {
                loaded.restore_consumers(name, stored);
            }
        }
        loaded.sync_log_subscriptions();
        loaded.load_unclaimed(now);
        loaded.set_rate(now);
        loaded
    }

    fn set_rate(&mut self, now: Tick) {
        let rate = self.topic.limit(Limit::MaxSubscriptionDispatchRate);
        if rate == self.dispatch_rate {
            return;
        }
        self.dispatch_rate = rate;
        self.with_each(now, |sub, turn| sub.set_rate(turn, rate));
    }

    /// Passes the subscriptions and the retention settings to the log, so that it keeps
    /// unacknowledged messages.
    fn sync_log_subscriptions(&self) {
        self.sync_log_retention();
        // Enable append notifications before the log end is read again, so that no append is
        // missed.
        self.signals.set_wakes_on_append(!self.subscriptions.all().is_empty());
        let subscriptions = self.subscriptions.all().iter();
        self.log.set_subscriptions(subscriptions.map(|sub| (sub.id, sub.start)));
    }

    fn sync_log_retention(&self) {
        let settings = self.topic.settings.load();
        let is_export = |name: &SubscriptionName| {
            name.is_export() && {
                let view = self.deps.catalog.view();
                view.topic(&self.topic.name).is_none_or(|topic| topic.is_for_export(name))
            }
        };
        let is_subscribed = self.subscriptions.all().iter().any(|sub| !is_export(&sub.name));
        let has_trees = is_subscribed && self.signals.has(FeatureMark::Trees);
        self.log.set_retention(settings.retention(is_subscribed).with_trees(has_trees));
    }

    /// Reattaches the consumers recorded in the catalog, so that their key filters apply from the
    /// first delivery after a restart, before they reconnect.
    fn restore_consumers(&mut self, name: &SubscriptionName, record: &catalog::Subscription) {
        let now = self.deps.clock.now();
        let id = self.topic.id;
        self.with_subscription(now, name, |subscription, turn| {
            for (consumer, stored) in &record.consumers {
                let consumer = ConsumerId::derive(id, name.as_str(), consumer.as_str());
                let filters = stored.key_filters.clone();
                subscription.attach(turn, consumer, record.kind, filters);
            }
        });
    }

    fn insert(&mut self, now: Tick, name: &SubscriptionName, record: &catalog::Subscription) {
        let mut loaded =
            ReliableSubscription::load(&self.deps, &self.topic, &self.log, name, record);
        if !loaded.engine.progress().tasks().leases.is_empty() {
            loaded.time_if_queue(&self.deps, &self.topic, true);
        }
        self.subscriptions.insert(loaded);
        let cancelled = self.cancelled.clone();
        self.with_subscription(now, name, |sub, turn| {
            sub.apply_queue_policy(turn);
            sub.cancel(turn, &cancelled, |_, _| ());
            sub.report_losses(turn, Offset(0));
            sub.release_revoked_leases(turn);
        });
    }

    /// Lets the subscriptions journal what the cluster's format level allows by now.
    fn sync_outcome_records(&mut self, now: Tick) {
        let records = outcome_records(&self.deps, &self.topic);
        self.with_each(now, |sub, _| sub.engine.set_outcome_records(records));
    }

    /// Adds a new subscription and registers it with the log.
    fn add_subscription(
        &mut self,
        now: Tick,
        name: &SubscriptionName,
        record: &catalog::Subscription,
    ) {
        self.insert(now, name, record);
        self.sync_log_subscriptions();
        self.hand_over_unclaimed(now);
        let rate = self.dispatch_rate;
        self.with_subscription(now, name, |sub, turn| sub.set_rate(turn, rate));
    }

    /// Runs `act` on the named subscription. Returns `None` if it does not exist.
    fn with_subscription<T>(
        &mut self,
        now: Tick,
        name: &SubscriptionName,
        act: impl FnOnce(&mut ReliableSubscription, &mut Turn<'_>) -> T,
    ) -> Option<T> {
        self.with_id(now, self.subscriptions.id(name)?, act)
    }

    /// Runs `act` on the subscription with this id. Returns `None` if it has been removed.
    fn with_id<T>(
        &mut self,
        now: Tick,
        id: SubscriptionId,
        act: impl FnOnce(&mut ReliableSubscription, &mut Turn<'_>) -> T,
    ) -> Option<T> {
        let sub = self.subscriptions.get_mut(id)?;
        let turn = &mut Turn {
            now,
            topic: &self.topic,
            log: &self.log,
            catalog: &self.deps.catalog,
            signals: &self.signals,
            completions: &self.completions,
            steps: &mut self.progress.steps,
            waiting: &mut self.progress.waiting,
            dead_letters: &mut self.dead_letters,
            history: &mut self.history,
        };
        Some(act(sub, turn))
    }

    /// Runs `act` on every subscription.
    fn with_each(
        &mut self,
        now: Tick,
        mut act: impl FnMut(&mut ReliableSubscription, &mut Turn<'_>),
    ) {
        let turn = &mut Turn {
            now,
            topic: &self.topic,
            log: &self.log,
            catalog: &self.deps.catalog,
            signals: &self.signals,
            completions: &self.completions,
            steps: &mut self.progress.steps,
            waiting: &mut self.progress.waiting,
            dead_letters: &mut self.dead_letters,
            history: &mut self.history,
        };
        for sub in self.subscriptions.all_mut() {
            act(sub, turn);
        }
    }

    fn on_tail(&mut self, now: Tick) {
        let next = self.log.end();
        if next > self.tail {
            let before = std::mem::replace(&mut self.tail, next);
            self.with_each(now, |sub, turn| {
                sub.report_gaps(turn, before);
                sub.step(turn, EngineEvent::Tail { next });
            });
        }
    }

    fn on_drained(&mut self, now: Tick) {
        for key in self.signals.take_drained() {
            self.with_id(now, key.subscription, |sub, turn| sub.drained(turn, key));
        }
    }

    /// Writes the pending dead letters in order, up to the first whose error or copy of its steps
    /// is not yet durable. A dead letter finishes its task, so the next owner would record neither.
    fn send_dead_letters(&mut self) {
        // A purge, an expiry or a cancellation may have overtaken a dead letter that had to wait.
        self.dead_letters.retain(|pending| {
            self.subscriptions.get(&pending.name).is_some_and(|sub| {
                sub.id == pending.subscription && !sub.engine.progress().is_finished(pending.offset)
            })
        });
        let copied = self.copy_dead_logs();
        let unwritten = self.history.unwritten_tasks();
        let is_ready = |pending: &&PendingDeadLetter| {
            let sub = self.subscriptions.get(&pending.name);
            !unwritten.contains(&pending.offset)
                && !sub.is_some_and(ReliableSubscription::awaits_expiry)
        };
        let ready = self.dead_letters.iter().take(copied).take_while(is_ready).count();
        for pending in self.dead_letters.drain(..ready) {
            pending.send(&self.deps, &self.topic, &self.log, &self.completions, &mut self.outbox);
        }
    }

    fn apply_request(&mut self, now: Tick, request: SettleRequest) {
        let SettleRequest { subscription, settlements, done, staged } = request;
        self.apply_settlements(now, &subscription, settlements, staged, done);
    }

    /// Applies a request whose entries, if it has any, are `staged`.
    fn apply_settlements(
        &mut self,
        now: Tick,
        subscription: &SubscriptionName,
        settlements: Vec<ClientSettlement>,
        mut staged: Option<Box<StagedEntries>>,
        done: SettleCallback,
    ) {
        if let Err(fault) = self.check_saved(subscription, &settlements) {
            return done(Err(fault));
        }
        let needs_history = self.needs_history(subscription, &settlements, staged.is_some());
        let link =
            HistoryLink { deps: &self.deps, topic: &self.topic, completions: &self.completions };
        let admitted =
            self.history.admit(&link, subscription, settlements, needs_history, &mut staged, done);
        let Some((settlements, done)) = admitted else { return };
        // First record which deliveries the clients have received, since a settlement refers to one
        // of them.
        self.on_drained(now);
        let outcomes = if let Some(staged) = staged {
            self.settle_staged(now, subscription, &settlements, *staged)
        } else {
            let note_bytes = self.note_bytes_elsewhere(subscription, &settlements);
            self.with_subscription(now, subscription, |sub, turn| {
                let settle = |settlement| sub.settle_noted(turn, settlement, note_bytes);
                settlements.iter().map(settle).collect()
            })
        };
        match outcomes {
            Some(outcomes) => self.progress.waiting.push(JournalWaiter::Settled(done, outcomes)),
            None => done(Err(self.topic.no_subscription(subscription))),
        }
    }

    fn on_completion(&mut self, now: Tick, completion: Completion) {
        match completion {
            Completion::Fetched { subscription, result } => {
                self.with_id(now, subscription, |sub, turn| sub.fetched(turn, result));
            }
            Completion::Refetched { subscription, from, result } => {
                self.with_id(now, subscription, |sub, turn| sub.refetched(turn, from, result));
            }
            Completion::DeadLettered { subscription, offset, result } => {
                self.with_id(now, subscription, |sub, turn| {
                    sub.dead_lettered(turn, offset, result);
                });
            }
            Completion::FirstRead { subscription, from, result } => {
                self.with_id(now, subscription, |sub, _| sub.first_read(from, result));
            }
            Completion::ExpiredFound { subscription, age_ms, result } => {
                self.with_id(now, subscription, |sub, turn| {
                    sub.expired_found(turn, age_ms, result);
                });
            }
            Completion::HistoryOpened(opened) => {
                for request in self.history.on_opened(opened.is_ok()) {
                    let SettleRequest { subscription, settlements, staged, .. } = &request;
                    let needs_history =
                        self.needs_history(subscription, settlements, staged.is_some());
                    match &opened {
                        Err(fault) if needs_history => (request.done)(Err(fault.clone())),
                        _ => self.apply_request(now, request),
                    }
                }
            }
            Completion::HistoryWritten { write, is_durable } => {
                self.history.on_written(write, is_durable)
            }
            Completion::LogWritten { kind, result } => {
                self.logs.get_or_insert_default().on_written(kind, result)
            }
            Completion::DeadLogCopied { log, result } => self.on_dead_log_copied(*log, result),
            Completion::PullAbandoned { subscription, receipts } => {
                self.with_id(now, subscription, |sub, turn| sub.release_pulled(turn, &receipts));
            }
            Completion::ProgressWriteFailed => self.progress.on_write_failed(now, &self.topic),
            Completion::ProgressRestated => self.progress.on_restated(&self.topic),
        }
    }
}

/// Returns the journal records that store the seek generations of all subscriptions.
fn seek_records(log: &TopicLog, subscriptions: &SubscriptionSet) -> Vec<ProgressRecord> {
    let current = subscriptions.all().iter().map(|sub| (sub.id, sub.seek_generation));
    log.read_entries(SubscriptionId::SEEKS, |stored| receipts::seek_records(stored, current))
}

impl Dispatch for ReliableTopic {
    /// Drops the batch, which fails the publish. Unreachable in practice, because publishes to a
    /// reliable topic go directly to the log.
    fn publish(&mut self, batch: PublishBatch) {
        drop(batch);
    }

    fn open_producer(&mut self, id: ProducerId, reply: Reply<OpenedProducer>) {
        let topic = Arc::clone(&self.topic);
        let sync = topic.wal_sync_mode();
        let write = topic.writes.token();
        let respond = move |result: Result<_, AppendError>| {
            let opened = result.map(|opened| OpenedProducer { id, opened });
            // The send fails only if the client has disconnected.
            let _ = reply.send(opened.map_err(|error| append_fault(&topic, &error)));
            drop(write);
        };
        let log = self.log.clone();
        self.log.open_producer(id, move |result| match result {
            // A producer may take the last sequence number to confirm its messages, as an edge
            // does.
            Ok(opened) if opened.last_sequence > 0 => {
                log.confirm(sync, move |confirmed| respond(confirmed.map(|()| opened)));
            }
            result => respond(result),
        });
    }

    fn range(&self) -> ReadableRange {
        let bounds = self.log.bounds();
        ReadableRange { start: bounds.start, next: bounds.next }
    }

    fn admit(
        &self,
        now: Tick,
        consumer: ConsumerId,
        subscription: &SubscriptionName,
        kind: Option<SubscriptionType>,
    ) -> Result<(), AttachRefusal> {
        let sub = self.subscriptions.get(subscription);
        sub.map_or(Ok(()), |sub| sub.admit(now, consumer, kind.unwrap_or(sub.kind)))
    }

    fn settings_changed(&mut self, now: Tick) {
        self.sync_outcome_records(now);
        self.sync_log_retention();
        self.set_rate(now);
        self.with_each(now, ReliableSubscription::apply_queue_policy);
    }

    fn sync_subscription(
        &mut self,
        now: Tick,
        name: &SubscriptionName,
        record: &catalog::Subscription,
    ) {
        if !self.has_subscription(name) {
            self.add_subscription(now, name, record);
        }
        self.with_subscription(now, name, |sub, turn| sub.apply_catalog(turn, record));
    }

    fn subscriptions(&self) -> Vec<(SubscriptionName, SubscriptionId)> {
        self.subscriptions.by_name().map(|sub| (sub.name.clone(), sub.id)).collect()
    }

    fn has_subscription(&self, subscription: &SubscriptionName) -> bool {
        self.subscriptions.id(subscription).is_some()
    }

    fn attach(
        &mut self,
        now: Tick,
        consumer: ConsumerId,
        request: &Subscribe,
        record: &catalog::Subscription,
    ) {
        if !self.has_subscription(&request.subscription) {
            self.add_subscription(now, &request.subscription, record);
        }
        let account = self.deps.delivery_account(&self.topic.name, Some(&request.holder));
        self.with_subscription(now, &request.subscription, |sub, turn| {
            sub.memory.transfer_to(&account, request.token.as_ref());
            sub.names.insert(consumer, request.consumer.clone());
            sub.attach(turn, consumer, request.kind, request.key_filters.clone());
        });
    }

    fn open(
        &mut self,
        now: Tick,
        consumer: ConsumerId,
        subscription: &SubscriptionName,
        key_filters: &[String],
        wire: ConsumerProtocol,
        token: Option<&TokenRef>,
    ) -> Result<OpenedStream, Fault> {
        let deps = Arc::clone(&self.deps);
        let is_worker = matches!(wire, ConsumerProtocol::Native { concurrency: Some(_), .. });
        let opened = self.with_subscription(now, subscription, |sub, turn| {
            sub.time_if_queue(&deps, turn.topic, is_worker);
            sub.attach(turn, consumer, sub.kind, key_filters.to_vec());
            let reader = sub.open(turn, consumer, wire);
            if let Some(token) = token {
                sub.record_stream_token(turn, consumer, token);
            }
            OpenedStream {
                reader,
                subscription: subscription.clone(),
                envelope: Arc::clone(&sub.envelope),
                cursor: sub.cursor(),
            }
        });
        opened.ok_or_else(|| self.topic.no_subscription(subscription))
    }

    fn settle(
        &mut self,
        now: Tick,
        subscription: &SubscriptionName,
        settlements: Vec<ClientSettlement>,
        done: SettleCallback,
    ) {
        if self.logs.as_ref().is_some_and(|staging| staging.is_busy())
            || settlements.iter().any(ClientSettlement::uses_logs)
        {
            let subscription = subscription.clone();
            let request = SettleRequest { subscription, settlements, done, staged: None };
            return self.stage_settlements(request);
        }
        self.apply_settlements(now, subscription, settlements, None, done);
    }

    fn seek(
        &mut self,
        now: Tick,
        subscription: &SubscriptionName,
        to: Offset,
        reply: Reply<()>,
    ) -> Option<Offset> {
        self.sync_outcome_records(now);
        let uses_receipts = self.deps.uses_receipts();
        let old = self.with_subscription(now, subscription, |sub, turn| {
            if uses_receipts {
                sub.seek_generation =
                    receipts::next_seek_generation(sub.seek_generation, Clock::wall());
            }
            // A dead letter that is written after the seek would finish its message again.
            turn.dead_letters.retain(|pending| pending.subscription != sub.id);
            turn.history.on_seek();
            sub.seek(turn, to)
        });
        self.progress.steps.extend(seek_records(&self.log, &self.subscriptions));
        match old {
            Some(_) => self.progress.waiting.push(JournalWaiter::CursorMoved(reply)),
            None => {
                let _ = reply.send(Err(self.topic.no_subscription(subscription)));
            }
        }
        old
    }

    fn purge(&mut self, now: Tick, to: Offset, reply: Reply<()>) {
        if to > self.log.bounds().start {
            self.sync_outcome_records(now);
            let previous = self.purged_to();
            self.with_each(now, |sub, turn| sub.purge(turn, previous, to));
            // One record has the purge and the cursors, so that it is atomic across a crash.
            let step = ProgressStep::Moved { cursor: to };
            self.progress.steps.push(ProgressRecord { subscription: SubscriptionId::PURGED, step });
        }
        self.progress.waiting.push(JournalWaiter::CursorMoved(reply));
    }

    fn cancel(&mut self, now: Tick, cancelled: &catalog::Tombstones) {
        self.on_tombstones(now, cancelled);
    }

    fn tasks(&mut self, now: Tick, call: TaskCall, name: &dyn Fn(ConsumerId) -> String) {
        self.on_task_call(now, call, name);
    }

    fn end_stalling_filters(&mut self, now: Tick, revoked: &[ConsumerId]) {
        self.with_each(now, |sub, turn| sub.end_stalling_filters(turn, revoked));
    }

    fn release_revoked(
        &mut self,
        now: Tick,
        view: &catalog::Catalog,
        consumers: &HashSet<ConsumerId>,
    ) {
        let namespace = self.deps.delivery_account(&self.topic.name, None);
        self.with_each(now, |sub, turn| sub.release_revoked(turn, view, consumers, &namespace));
    }

    fn remove(&mut self, subscription: &SubscriptionName, fault: &Fault) {
        if let Some(mut sub) = self.subscriptions.remove(subscription) {
            sub.end_streams(&StreamEndReason::Stopped(fault.clone()));
            self.sync_log_subscriptions();
        }
    }

    fn on_broker_paused(&mut self, now: Tick) {
        self.with_each(now, |sub, turn| _ = sub.step(turn, EngineEvent::BrokerPaused));
    }

    fn advance(&mut self, now: Tick) -> Vec<SubscriptionName> {
        self.record_new_marks(now);
        self.on_tail(now);
        self.on_drained(now);
        for key in self.signals.take_closed() {
            self.with_id(now, key.subscription, |sub, turn| sub.closed(turn, key));
        }
        let wall = Clock::wall();
        self.with_each(now, |sub, turn| sub.on_deadline(turn, wall));
        // Cached reads complete immediately and may trigger more reads, so repeat until none is
        // left.
        let mut has_more = true;
        while has_more {
            has_more = false;
            if let Some(completions) = self.completions.take() {
                for completion in completions {
                    self.on_completion(now, completion);
                    has_more = true;
                }
            }
            has_more |= self.logs.is_some() && self.advance_logs(now);
            self.with_each(now, |sub, turn| {
                has_more |=
                    sub.take_cached(turn) || sub.withdraw_expired(turn) || sub.serve_pulls(turn)
            });
        }
        if self.signals.stopping().is_some() {
            self.with_each(now, ReliableSubscription::withdraw_at_stop);
        }
        self.with_each(now, |sub, turn| sub.check_stall(turn));
        Vec::new()
    }

    fn flush(&mut self, now: Tick) {
        // A turn that only delivers has nothing to write.
        if self.progress.is_idle() && !self.history.is_kept() && self.dead_letters.is_empty() {
            return;
        }
        let topic = &self.topic;
        let log = &self.log;
        let mark = self.history.unwritten_mark(log);
        if !self.progress.steps.is_empty() {
            self.progress.steps.extend(mark.clone());
        }
        let restate = || {
            let subscriptions = self.subscriptions.all().iter();
            subscriptions
                .flat_map(ReliableSubscription::restate)
                .chain(seek_records(log, &self.subscriptions))
                .chain(self.logs.iter().flat_map(|staging| staging.restate()))
                .chain(mark)
                .collect()
        };
        self.watchers.on_progress(&self.progress.steps);
        let link = HistoryLink { deps: &self.deps, topic, completions: &self.completions };
        let history = |is_rewrite| self.history.take_write(&link, log, is_rewrite);
        self.progress.flush(now, topic, log, &self.completions, restate, history);
        if !self.dead_letters.is_empty() {
            self.send_dead_letters();
        }
    }

    fn next_deadline(&self) -> Option<Tick> {
        let deadlines =
            self.subscriptions.all().iter().filter_map(ReliableSubscription::next_deadline);
        deadlines.chain(self.progress.next_deadline()).min()
    }

    fn lines(&self) -> Vec<CacheLines> {
        let own = [self.log.lines_of_read(), CacheLines::shared(&self.completions.done)];
        match self.subscriptions.all().first() {
            Some(first) => own.into_iter().chain(first.lines()).collect(),
            None => own.to_vec(),
        }
    }

    fn subscription_count(&self) -> usize {
        self.subscriptions.all().len()
    }

    fn connected(&self) -> u64 {
        self.subscriptions.all().iter().map(ReliableSubscription::connected).sum()
    }

    fn measure(&mut self, now: Tick) -> SubscriptionTotals {
        let mut totals = SubscriptionTotals::default();
        let tail = self.tail;
        self.with_each(now, |sub, turn| {
            sub.release_memory(turn);
            sub.protect_unsent(turn);
            let stats = sub.measure(turn);
            totals.subscriptions += 1;
            totals.consumers += stats.consumers;
            totals.pull_consumers += u64::from(sub.has_pull_consumer());
            totals.task_times = TaskTimes::sum(totals.task_times, sub.task_times(now));
            totals.backlog += stats.backlog;
            totals.unattended += u64::from(stats.backlog > 0 && stats.consumers == 0);
            totals.in_flight += stats.queued + stats.in_flight;
            totals.waiting += stats.waiting_redelivery;
            totals.blocked += stats.blocked;
            totals.dead_lettering += stats.dead_lettering;
            totals.finished += tail.0.saturating_sub(stats.backlog);
        });
        if self.topic.name.is_dead_letter() {
            let bounds = self.log.bounds();
            let replayed = self.log.subscription(SubscriptionId::REPLAY, Offset(0));
            let waiting = replayed.backlog(bounds.next) - replayed.backlog(bounds.start);
            self.metrics.dead_letters(waiting);
        }
        totals
    }

    fn describe(&mut self, now: Tick) -> Vec<SubscriptionDescription> {
        // Include messages that the caller published just before this request.
        self.on_tail(now);
        self.describe_subscriptions(now)
    }

    fn consumer(&self, subscription: &SubscriptionName, consumer: ConsumerId) -> (bool, u64) {
        let sub = self.subscriptions.get(subscription);
        sub.map_or((false, 0), |sub| sub.consumer(consumer))
    }

    fn stop(&mut self, end: &StreamEndReason) {
        self.subscriptions.all_mut().iter_mut().for_each(|sub| sub.end_streams(end));
    }
}
