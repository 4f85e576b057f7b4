//! Non-reliable topics, which deliver messages from memory to the consumers currently attached.
//!
//! Invariant: a publish never waits for a consumer and never writes to the log.

mod memory;
mod offsets;
mod replies;
mod subscription;

pub(crate) use offsets::VolatileOffsets;
pub(crate) use replies::ephemeral;

use super::TopicIdentity;
use super::describe::SubscriptionDescription;
use super::dispatch::{AttachRefusal, Dispatch, ReadableRange};
use super::gauges::SubscriptionTotals;
use super::message::{BatchFault, OpenedProducer, OpenedStream, PublishBatch, Reply, Subscribe};
use super::settlement::{ClientSettlement, SettleCallback, SettlementOutcome};
use super::stream::{ActorSignals, ConsumerProtocol, StreamEndReason};
use super::tasks::{TaskCall, TaskInspection};
use super::workers::WorkerCall;
use crate::topic::TopicDeps;
use bytes::Bytes;
use danube_broker_access::token_ref::TokenRef;
use danube_broker_telemetry::metrics::TopicMetrics;
use danube_catalog as catalog;
use danube_catalog::Tombstones;
use danube_catalog::settings::Limit;
use danube_core::delivery::task_log::{LogRefusal, RefusalKind};
use danube_core::sequence;
use danube_core::task::attribute::ROOT;
use danube_core::{
    ConsumerId, Fault, Offset, ProducerId, SubscriptionId, SubscriptionName, SubscriptionType, Tick,
};
use danube_store::Appended;
use danube_wire::record::Record;
use danube_wire::stream::Delivered;
use memory::BatchMemory;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use subscription::FanoutSubscription;

const NO_TASK_LOGS: &str =
    "the topic does not store messages, so they have no steps or output; use a task_queue";

/// The dispatcher of a non-reliable topic, which fans messages out from memory without storing
/// them.
pub(super) struct FanoutTopic {
    deps: Arc<TopicDeps>,
    topic: Arc<TopicIdentity>,
    offsets: VolatileOffsets,
    metrics: Arc<TopicMetrics>,
    signals: Arc<ActorSignals>,
    subscriptions: BTreeMap<SubscriptionName, FanoutSubscription>,
    /// Maximum messages dispatched per second per subscription; 0 means unlimited.
    dispatch_rate: u32,
    cancelled: Tombstones,
}

impl FanoutTopic {
    pub(super) fn load(
        deps: &Arc<TopicDeps>,
        topic: &Arc<TopicIdentity>,
        record: &catalog::Topic,
        metrics: &Arc<TopicMetrics>,
        signals: &Arc<ActorSignals>,
    ) -> FanoutTopic {
        let now = deps.clock.now();
        let dispatch_rate = topic.limit(Limit::MaxSubscriptionDispatchRate);
        let load = |(name, stored): (&SubscriptionName, &catalog::Subscription)| {
            let mut loaded = FanoutSubscription::load(now, deps, topic, name, stored);
            loaded.set_rate(dispatch_rate);
            (name.clone(), loaded)
        };
        FanoutTopic {
            deps: Arc::clone(deps),
            topic: Arc::clone(topic),
            offsets: deps.volatile_offsets(topic.id, topic.epoch),
            metrics: Arc::clone(metrics),
            signals: Arc::clone(signals),
            subscriptions: record.subscriptions.iter().map(load).collect(),
            dispatch_rate,
            cancelled: record.cancelled.clone(),
        }
    }

    /// Assigns offsets to `count` records and dispatches them to every subscription. Returns the
    /// first offset.
    fn fan_out(
        &mut self,
        count: usize,
        bytes: usize,
        records: impl Iterator<Item = Bytes>,
    ) -> Result<Offset, Fault> {
        let now = self.deps.clock.now();
        let first = self.offsets.next();
        let mut batch = Vec::with_capacity(count);
        for (index, record) in (0_u64..).zip(records) {
            let record = Record::parse(record).map_err(|error| {
                Fault::internal(format!(
                    "topic `{}`: cannot decode a record that this broker encoded: {error}",
                    self.topic.name
                ))
            })?;
            batch.push(Delivered::new(first.plus(index), 1, record));
        }
        // Advance the offset counter only after parsing, so that an invalid batch uses no offsets.
        self.offsets.take(batch.len() as u64);
        if !self.cancelled.is_empty() {
            batch.retain(|delivery| {
                delivery
                    .record
                    .attribute(ROOT)
                    .is_none_or(|root| self.cancelled.get(root).is_none())
            });
        }
        let mut memory = BatchMemory::new(bytes);
        for subscription in self.subscriptions.values_mut() {
            subscription.publish(now, &batch, &mut memory);
        }
        Ok(first)
    }
}

impl Dispatch for FanoutTopic {
    /// Opens a producer with its sequence numbers reset: a non-reliable topic stores nothing to
    /// deduplicate against.
    fn open_producer(&mut self, id: ProducerId, reply: Reply<OpenedProducer>) {
        let opened = sequence::OpenedProducer { epoch: 1, last_sequence: 0 };
        // The client may have disconnected.
        let _ = reply.send(Ok(OpenedProducer { id, opened }));
    }

    fn publish(&mut self, batch: PublishBatch) {
        let PublishBatch { batch, arrived, done, .. } = batch;
        let first = match self.fan_out(batch.len(), batch.byte_len(), batch.records()) {
            Ok(first) => first,
            Err(fault) => return done(Err(BatchFault::Fault(fault))),
        };
        let latency = self.deps.clock.elapsed().saturating_sub(arrived);
        self.metrics.published(batch.len(), batch.byte_len(), latency);
        // A batch is far below 2^32 records.
        done(Ok(Appended { first, count: batch.len() as u32 }));
    }

    fn range(&self) -> ReadableRange {
        ReadableRange { start: self.offsets.next(), next: self.offsets.next() }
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

    fn has_subscription(&self, subscription: &SubscriptionName) -> bool {
        self.subscriptions.contains_key(subscription)
    }

    fn settings_changed(&mut self, _: Tick) {
        self.dispatch_rate = self.topic.limit(Limit::MaxSubscriptionDispatchRate);
        for sub in self.subscriptions.values_mut() {
            sub.set_rate(self.dispatch_rate);
        }
    }

    /// Does nothing: non-reliable subscriptions have no catalog settings and are not created before
    /// a consumer attaches.
    fn sync_subscription(&mut self, _: Tick, _: &SubscriptionName, _: &catalog::Subscription) {}

    fn subscriptions(&self) -> Vec<(SubscriptionName, SubscriptionId)> {
        let listed = self.subscriptions.iter().filter(|(_, sub)| !replies::is_ephemeral(sub.id));
        listed.map(|(name, sub)| (name.clone(), sub.id)).collect()
    }

    fn attach(
        &mut self,
        now: Tick,
        consumer: ConsumerId,
        request: &Subscribe,
        record: &catalog::Subscription,
    ) {
        let sub = self.subscriptions.entry(request.subscription.clone()).or_insert_with(|| {
            FanoutSubscription::load(now, &self.deps, &self.topic, &request.subscription, record)
        });
        sub.set_rate(self.dispatch_rate);
        let account = self.deps.delivery_account(&self.topic.name, Some(&request.holder));
        sub.attach(
            now,
            &self.signals,
            consumer,
            request.kind,
            request.key_filters.clone(),
            account,
        );
    }

    fn open(
        &mut self,
        now: Tick,
        consumer: ConsumerId,
        subscription: &SubscriptionName,
        key_filters: &[String],
        _: ConsumerProtocol,
        _: Option<&TokenRef>,
    ) -> Result<OpenedStream, Fault> {
        let cursor = self.offsets.next();
        let Some(sub) = self.subscriptions.get_mut(subscription) else {
            return Err(self.topic.no_subscription(subscription));
        };
        let account = sub.account_of(consumer);
        let account = account.unwrap_or_else(|| self.deps.delivery_account(&self.topic.name, None));
        sub.attach(now, &self.signals, consumer, sub.kind, key_filters.to_vec(), account.clone());
        let reader = sub.open(now, &self.signals, consumer, account);
        let subscription = subscription.clone();
        let envelope = Arc::clone(&sub.envelope);
        Ok(OpenedStream { reader, subscription, envelope, cursor })
    }

    /// Accepts acks and nacks without effect, because a non-reliable topic does not track
    /// deliveries.
    fn settle(
        &mut self,
        _: Tick,
        _: &SubscriptionName,
        settlements: Vec<ClientSettlement>,
        done: SettleCallback,
    ) {
        let settle = |settlement: &ClientSettlement| {
            let mut outcome = SettlementOutcome::default();
            if settlement.uses_logs() {
                let refusal = LogRefusal::new(RefusalKind::Unsupported, NO_TASK_LOGS);
                outcome.refuse(settlement.first, &refusal);
            }
            outcome
        };
        done(Ok(settlements.iter().map(settle).collect()));
    }

    /// Rejects the seek, because a non-reliable topic stores no messages.
    fn seek(
        &mut self,
        _: Tick,
        _: &SubscriptionName,
        _: Offset,
        reply: Reply<()>,
    ) -> Option<Offset> {
        let _ = reply.send(Err(Fault::precondition(format!(
            "topic `{}` is NonReliable: its messages are not kept, so a cursor cannot be set",
            self.topic.name
        ))));
        None
    }

    fn purge(&mut self, _: Tick, _: Offset, reply: Reply<Offset>) {
        let _ = reply.send(Err(Fault::precondition(format!(
            "topic `{}` is NonReliable: it stores no messages, so there is nothing to purge",
            self.topic.name
        ))));
    }

    fn cancel(&mut self, _: Tick, cancelled: &Tombstones) {
        self.cancelled = cancelled.clone();
    }

    /// Replies with empty results, because a non-reliable topic tracks no tasks.
    fn tasks(&mut self, _: Tick, call: TaskCall, _: &dyn Fn(ConsumerId) -> String) {
        match call {
            TaskCall::Pull { call, .. } => drop(call.reply.send(Ok(None))),
            TaskCall::CancelDescendants(_) => {}
            TaskCall::Logs(call) => call.fail(Fault::precondition(NO_TASK_LOGS)),
            TaskCall::Workers(WorkerCall::CountRunning(reply)) => {
                drop(reply.send(Ok(Default::default())))
            }
            TaskCall::Workers(WorkerCall::Renewed { .. }) => {}
            TaskCall::Interrupted { reply, .. } => drop(reply.send(Ok(0))),
            TaskCall::Barrier { reply } => drop(reply.send(Ok(()))),
            TaskCall::Change { reply, .. } => drop(reply.send(Ok(Vec::new()))),
            TaskCall::Count { call, .. } => drop(call.reply.send(Ok(Default::default()))),
            TaskCall::Inspect { reply, .. } => drop(reply.send(Ok(TaskInspection {
                consumers: self.connected(),
                ..TaskInspection::default()
            }))),
        }
    }

    fn release_revoked(
        &mut self,
        now: Tick,
        _: &catalog::Catalog,
        consumers: &HashSet<ConsumerId>,
    ) {
        for sub in self.subscriptions.values_mut() {
            sub.remove_unopened(now, consumers);
        }
    }

    fn remove(&mut self, subscription: &SubscriptionName, fault: &Fault) {
        if let Some(mut sub) = self.subscriptions.remove(subscription) {
            sub.end_streams(&StreamEndReason::Stopped(fault.clone()));
        }
    }

    fn advance(&mut self, now: Tick) -> Vec<SubscriptionName> {
        // Discard drain notifications: there are no ack timers to start and no credit to return.
        self.signals.take_drained();
        for key in self.signals.take_closed() {
            let mut subscriptions = self.subscriptions.values_mut();
            if let Some(sub) = subscriptions.find(|candidate| candidate.id == key.subscription) {
                sub.closed(now, key);
            }
        }
        self.subscriptions
            .values()
            .filter(|sub| sub.expires_at().is_some_and(|tick| tick <= now))
            .map(|sub| sub.name.clone())
            .collect()
    }

    /// Does nothing, because a non-reliable topic does not batch output.
    fn flush(&mut self, _: Tick) {}

    fn next_deadline(&self) -> Option<Tick> {
        self.subscriptions.values().filter_map(FanoutSubscription::expires_at).min()
    }

    fn subscription_count(&self) -> usize {
        self.subscriptions.len()
    }

    fn connected(&self) -> u64 {
        self.subscriptions.values().map(FanoutSubscription::connected).sum()
    }

    fn measure(&mut self, _: Tick) -> SubscriptionTotals {
        self.subscriptions.values().for_each(FanoutSubscription::measure);
        let subscriptions = self.subscriptions.len() as u64;
        let lost = self.subscriptions.values().map(FanoutSubscription::lost).sum();
        let offered = self.offsets.next().0.saturating_mul(subscriptions);
        let consumers = self.connected();
        let finished = offered.saturating_sub(lost);
        SubscriptionTotals { subscriptions, consumers, finished, ..SubscriptionTotals::default() }
    }

    fn describe(&mut self, _: Tick) -> Vec<SubscriptionDescription> {
        let next = self.offsets.next();
        self.subscriptions.values().map(|sub| sub.describe(next)).collect()
    }

    fn consumer(&self, subscription: &SubscriptionName, consumer: ConsumerId) -> (bool, u64) {
        let sub = self.subscriptions.get(subscription);
        (sub.is_some_and(|sub| sub.is_connected(consumer)), 0)
    }

    fn stop(&mut self, end: &StreamEndReason) {
        self.subscriptions.values_mut().for_each(|sub| sub.end_streams(end));
    }
}
