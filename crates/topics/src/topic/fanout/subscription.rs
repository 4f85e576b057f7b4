//! A subscription of a `NonReliable` topic, which delivers from memory to its current consumers.
//!
//! Each consumer has a bounded queue. When it is full, the oldest message is dropped and counted,
//! so a slow consumer receives recent messages and never delays others. Consumer selection is the
//! same as for reliable subscriptions.

use super::super::TopicIdentity;
use super::super::describe::SubscriptionDescription;
use super::super::dispatch::AttachRefusal;
use super::super::stream::{
    ActorSignals, ConsumerQueue, QueueReader, StreamEndReason, StreamKey, queued_len,
};
use super::memory::BatchMemory;
use super::replies::is_ephemeral;
use crate::topic::TopicDeps;
use danube_broker_access::shares::Account;
use danube_broker_telemetry::Clock;
use danube_broker_telemetry::metrics::SubscriptionMetrics;
use danube_core::delivery::{ConsumerPick, ConsumerSet};
use danube_core::rate::RateLimit;
use danube_core::{
    ConsumerId, Fault, Offset, SubscriptionId, SubscriptionName, SubscriptionType, Tick,
};
use danube_wire::delivery::Envelope;
use danube_wire::stream::Delivered;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

/// How long a subscription without consumers is kept.
pub(super) const IDLE_MAX_MS: u64 = 60_000;
/// Time allowed between subscribing and opening a stream, after which a consumer counts as gone.
const OPENING_MAX_MS: u64 = 10_000;

struct Consumer {
    queue: ConsumerQueue,
    /// The memory account that is charged for the messages in `queue`.
    account: Account,
    opened: bool,
    attached_at: Tick,
}

impl Consumer {
    fn is_live(&self, now: Tick) -> bool {
        self.opened || now < self.attached_at.after_ms(OPENING_MAX_MS)
    }
}

/// One subscription of a `NonReliable` topic.
pub(super) struct FanoutSubscription {
    pub(super) id: SubscriptionId,
    pub(super) name: SubscriptionName,
    pub(super) kind: SubscriptionType,
    members: ConsumerSet,
    consumers: HashMap<ConsumerId, Consumer>,
    /// The consumers that have not opened their streams, by when they attached.
    unopened: BTreeSet<(Tick, ConsumerId)>,
    idle_since: Tick,
    pub(super) envelope: Arc<Envelope>,
    generation: u64,
    rate: RateLimit,
    metrics: SubscriptionMetrics,
}

impl FanoutSubscription {
    pub(super) fn load(
        now: Tick,
        deps: &TopicDeps,
        topic: &TopicIdentity,
        name: &SubscriptionName,
        record: &danube_catalog::Subscription,
    ) -> FanoutSubscription {
        FanoutSubscription {
            id: record.id,
            name: name.clone(),
            kind: record.kind,
            members: ConsumerSet::default(),
            consumers: HashMap::new(),
            unopened: BTreeSet::new(),
            idle_since: now,
            envelope: Arc::new(Envelope::new(&topic.name, deps.broker_url.as_str(), name)),
            generation: 0,
            rate: RateLimit::new(0),
            metrics: deps.metrics.subscription(&topic.name, name),
        }
    }

    /// Checks whether `consumer` may attach with subscription type `kind`.
    pub(super) fn admit(
        &self,
        now: Tick,
        consumer: ConsumerId,
        kind: SubscriptionType,
    ) -> Result<(), AttachRefusal> {
        let mut others = self.consumers.iter().filter(|(id, _)| **id != consumer);
        match others.find(|(_, other)| other.is_live(now)) {
            Some(_) if kind != self.kind => Err(AttachRefusal::InUse(self.kind)),
            Some((holder, _)) if kind == SubscriptionType::Exclusive => {
                Err(AttachRefusal::Held(*holder))
            }
            _ => Ok(()),
        }
    }

    /// Attaches a consumer. Messages published before it opens its stream wait in its queue.
    pub(super) fn attach(
        &mut self,
        now: Tick,
        signals: &Arc<ActorSignals>,
        consumer: ConsumerId,
        kind: SubscriptionType,
        key_filters: Vec<String>,
        account: Account,
    ) {
        self.kind = kind;
        let overdue = self.unopened.iter().take_while(|(at, _)| at.after_ms(OPENING_MAX_MS) <= now);
        let gone: Vec<ConsumerId> =
            overdue.map(|(_, id)| *id).filter(|id| *id != consumer).collect();
        for other in gone {
            self.remove(now, other);
        }
        self.members.attach(now, consumer, key_filters);
        self.members.open(consumer);
        match self.consumers.get_mut(&consumer) {
            Some(attached) => attached.account = account,
            None => self.insert(now, signals, consumer, account),
        }
    }

    pub(super) fn account_of(&self, consumer: ConsumerId) -> Option<Account> {
        self.consumers.get(&consumer).map(|attached| attached.account.clone())
    }

    fn insert(
        &mut self,
        now: Tick,
        signals: &Arc<ActorSignals>,
        consumer: ConsumerId,
        account: Account,
    ) {
        self.generation += 1;
        let key = StreamKey { subscription: self.id, consumer, generation: self.generation };
        // A non-reliable topic ignores drain counts, so use the highest wake-up threshold.
        let queue = ConsumerQueue::new(key, Arc::clone(signals), u32::MAX);
        self.consumers
            .insert(consumer, Consumer { queue, account, opened: false, attached_at: now });
        self.unopened.insert((now, consumer));
    }

    /// Opens the consumer's stream, ending its previous stream if it has one.
    pub(super) fn open(
        &mut self,
        now: Tick,
        signals: &Arc<ActorSignals>,
        consumer: ConsumerId,
        account: Account,
    ) -> QueueReader {
        if self.consumers.get(&consumer).is_none_or(|attached| attached.opened) {
            if let Some(replaced) = self.consumers.remove(&consumer) {
                replaced.queue.end(StreamEndReason::Replaced(Fault::retry(format!(
                    "subscription `{}`: the consumer opened another stream, which replaces this \
                     one",
                    self.name
                ))));
            }
            self.insert(now, signals, consumer, account);
        }
        let attached = self.consumers.get_mut(&consumer).expect("inserted above");
        attached.opened = true;
        self.unopened.remove(&(attached.attached_at, consumer));
        attached.queue.reader()
    }

    pub(super) fn closed(&mut self, now: Tick, key: StreamKey) {
        let current = self.consumers.get(&key.consumer);
        if current.is_some_and(|attached| attached.queue.generation() == key.generation) {
            self.remove(now, key.consumer);
        }
    }

    /// Removes those of `consumers` that have not opened their streams, and frees their queues.
    pub(super) fn remove_unopened(&mut self, now: Tick, consumers: &HashSet<ConsumerId>) {
        let selected = self.unopened.iter().map(|(_, id)| *id).filter(|id| consumers.contains(id));
        for consumer in selected.collect::<Vec<_>>() {
            self.remove(now, consumer);
        }
    }

    fn remove(&mut self, now: Tick, consumer: ConsumerId) {
        if let Some(removed) = self.consumers.remove(&consumer) {
            self.unopened.remove(&(removed.attached_at, consumer));
        }
        self.members.detach(consumer);
        if self.consumers.is_empty() {
            self.idle_since = now;
        }
    }

    /// Ends all consumer streams of this subscription with the reason `end`.
    pub(super) fn end_streams(&mut self, end: &StreamEndReason) {
        self.unopened.clear();
        for (_, consumer) in self.consumers.drain() {
            consumer.queue.end(end.clone());
        }
    }

    /// Sets the dispatch rate limit in messages per second; 0 means unlimited.
    pub(super) fn set_rate(&mut self, per_second: u32) {
        self.rate.set(per_second);
    }

    /// Dispatches each message, in order, to the selected consumer, or counts it as dropped.
    pub(super) fn publish(&mut self, now: Tick, batch: &[Delivered], memory: &mut BatchMemory) {
        if self.rate.is_limited() {
            return batch
                .iter()
                .for_each(|delivery| self.publish_within_rate(now, delivery, memory));
        }
        match self.sole_recipient() {
            Some(recipient) => self.push(recipient, batch, memory),
            None => batch.iter().for_each(|delivery| self.publish_one(delivery, memory)),
        }
    }

    /// Dispatches one message, or counts it as dropped if the dispatch rate limit is reached.
    fn publish_within_rate(&mut self, now: Tick, delivery: &Delivered, memory: &mut BatchMemory) {
        if self.rate.wait_ms(now) > 0 {
            return self.metrics.dropped(1);
        }
        self.rate.take(1);
        self.publish_one(delivery, memory);
    }

    /// Returns the consumer that receives all of the subscription's messages, if there is exactly
    /// one.
    fn sole_recipient(&mut self) -> Option<ConsumerId> {
        match self.kind {
            SubscriptionType::Exclusive | SubscriptionType::Failover => {
                match self.members.pick(self.kind, "", |_| true) {
                    ConsumerPick::To(consumer) => Some(consumer),
                    _ => None,
                }
            }
            SubscriptionType::Shared if self.consumers.len() == 1 => {
                self.consumers.keys().next().copied()
            }
            _ => None,
        }
    }

    fn publish_one(&mut self, delivery: &Delivered, memory: &mut BatchMemory) {
        let len = queued_len(delivery);
        let consumers = &self.consumers;
        let has_capacity = |consumer: ConsumerId| {
            consumers.get(&consumer).is_some_and(|attached| attached.queue.has_fanout_capacity(len))
        };
        match self.members.pick(self.kind, &delivery.record.key_at(delivery.offset), has_capacity) {
            ConsumerPick::To(consumer) | ConsumerPick::Full(consumer) => {
                self.push(consumer, std::slice::from_ref(delivery), memory);
            }
            ConsumerPick::NoMatch => self.metrics.unmatched(),
            ConsumerPick::NoConsumer => self.metrics.dropped(1),
        }
    }

    fn push(&self, consumer: ConsumerId, batch: &[Delivered], memory: &mut BatchMemory) {
        if let Some(attached) = self.consumers.get(&consumer) {
            let enqueued = memory.enqueue(&attached.queue, &attached.account, batch);
            if enqueued.dropped > 0 {
                self.metrics.dropped(enqueued.dropped);
            }
            if !enqueued.is_queued {
                return;
            }
            let bytes = batch.iter().map(queued_len).sum();
            self.metrics.delivered(batch.len(), bytes);
            if let Some(first) = batch.first() {
                self.metrics.delivery_latency(
                    first.record.publish_time(),
                    Clock::wall(),
                    batch.len(),
                );
            }
        }
    }

    /// Returns when the subscription will be removed for having no consumers; `None` while it is in
    /// use.
    pub(super) fn expires_at(&self) -> Option<Tick> {
        if is_ephemeral(self.id) && self.connected() == 0 {
            let open_deadlines = self
                .consumers
                .values()
                .map(|consumer| consumer.attached_at.after_ms(OPENING_MAX_MS));
            return open_deadlines.max().or(Some(self.idle_since));
        }
        self.consumers.is_empty().then(|| self.idle_since.after_ms(IDLE_MAX_MS))
    }

    pub(super) fn connected(&self) -> u64 {
        (self.consumers.len() - self.unopened.len()) as u64
    }

    /// Updates the subscription's active consumers gauge.
    pub(super) fn measure(&self) {
        self.metrics.active_consumers(self.connected());
    }

    /// Returns the number of messages that no consumer received, because they were dropped or
    /// matched no key filter.
    pub(super) fn lost(&self) -> u64 {
        self.metrics.unmatched_total() + self.metrics.dropped_total()
    }

    pub(super) fn is_connected(&self, consumer: ConsumerId) -> bool {
        self.consumers.get(&consumer).is_some_and(|attached| attached.opened)
    }

    pub(super) fn describe(&self, next: Offset) -> SubscriptionDescription {
        SubscriptionDescription {
            name: self.name.clone(),
            kind: self.kind,
            is_ordered: false,
            cursor: next,
            backlog: 0,
            in_flight: 0,
            waiting_redelivery: 0,
            blocked: 0,
            consumers: Vec::new(),
            window_max: 0,
            unmatched: self.metrics.unmatched_total(),
            dropped: self.metrics.dropped_total(),
            why_code: "",
            holdup: None,
            failing: Vec::new(),
            why: "the topic is NonReliable: messages go to connected consumers and are not stored"
                .to_owned(),
        }
    }
}
