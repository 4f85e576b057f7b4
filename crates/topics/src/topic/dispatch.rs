//! The interface through which a topic's actor drives either delivery mode.
//!
//! [`ReliableTopic`](super::reliable::ReliableTopic) uses the log and the subscription engine;
//! [`FanoutTopic`](super::fanout::FanoutTopic) delivers from memory to connected consumers.
//!
//! Invariant: no method blocks. The results of slow work are collected later by
//! [`Dispatch::advance`].

use super::describe::SubscriptionDescription;
use super::gauges::SubscriptionTotals;
use super::message::{OpenedProducer, OpenedStream, PublishBatch, Reply, Subscribe};
use super::settlement::{ClientSettlement, SettleCallback};
use super::stream::{ConsumerProtocol, StreamEndReason};
use super::tasks::TaskCall;
use danube_broker_access::token_ref::TokenRef;
use danube_catalog as catalog;
use danube_core::prefetch::CacheLines;
use danube_core::{
    ConsumerId, Fault, Offset, ProducerId, SubscriptionId, SubscriptionName, SubscriptionType, Tick,
};
use std::collections::HashSet;

/// A topic's readable offsets, from the oldest retained message up to the next offset to be
/// assigned.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReadableRange {
    pub(super) start: Offset,
    pub(super) next: Offset,
}

/// Why a consumer may not attach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AttachRefusal {
    /// The subscription is exclusive, and the given consumer holds it.
    Held(ConsumerId),
    /// The subscription has a different type and still has consumers.
    InUse(SubscriptionType),
}

/// A topic's delivery mode: reliable (through the log) or non-reliable (in-memory fan-out).
pub(super) trait Dispatch: Send {
    /// Publishes a batch to a non-reliable topic. Reliable publishes bypass the actor and go
    /// directly to the log.
    fn publish(&mut self, batch: PublishBatch);

    /// Opens an idempotent producer (one that sends sequence numbers) that is already attached to
    /// the topic.
    fn open_producer(&mut self, producer: ProducerId, reply: Reply<OpenedProducer>);

    /// Returns the range of readable offsets. A new subscription starts at its end.
    fn range(&self) -> ReadableRange;

    /// Returns whether the topic, which was just loaded, is still reading messages to rebuild the
    /// in-memory state of its tasks.
    fn is_reloading(&self) -> bool {
        false
    }

    /// Handles the log reads with which a newly loaded topic rebuilds its tasks' state. Unlike
    /// `advance`, it lets no lease expire, because a renewal may be waiting in the actor's mailbox.
    fn advance_reload(&mut self, _now: Tick) {}

    /// Returns a counter of published messages. Unlike offsets, which can jump, it grows by exactly
    /// one per message.
    fn published(&self) -> u64 {
        self.range().next.0
    }

    /// Checks whether `consumer` may attach to `subscription` with type `kind`, or with the
    /// existing type if `kind` is `None`.
    ///
    /// # Errors
    /// [`AttachRefusal`] if another consumer conflicts with it.
    fn admit(
        &self,
        now: Tick,
        consumer: ConsumerId,
        subscription: &SubscriptionName,
        kind: Option<SubscriptionType>,
    ) -> Result<(), AttachRefusal>;

    /// Returns whether the topic has a subscription with this name.
    fn has_subscription(&self, subscription: &SubscriptionName) -> bool;

    /// Attaches an admitted consumer to the subscription whose catalog entry is `record`.
    fn attach(
        &mut self,
        now: Tick,
        consumer: ConsumerId,
        request: &Subscribe,
        record: &catalog::Subscription,
    );

    /// Opens the stream of an admitted consumer, ending its previous stream if it has one.
    ///
    /// # Errors
    /// `NotFound` if the subscription does not exist.
    fn open(
        &mut self,
        now: Tick,
        consumer: ConsumerId,
        subscription: &SubscriptionName,
        key_filters: &[String],
        wire: ConsumerProtocol,
        token: Option<&TokenRef>,
    ) -> Result<OpenedStream, Fault>;

    /// Applies a client's acks, nacks and lease extensions, and reports their outcomes to `done`.
    fn settle(
        &mut self,
        now: Tick,
        subscription: &SubscriptionName,
        settlements: Vec<ClientSettlement>,
        done: SettleCallback,
    );

    /// Applies the topic's current settings.
    fn settings_changed(&mut self, now: Tick);

    /// Updates a subscription from its catalog entry, creating it if no consumer has attached yet.
    fn sync_subscription(
        &mut self,
        now: Tick,
        name: &SubscriptionName,
        record: &catalog::Subscription,
    );

    /// Returns the loaded subscriptions that have a catalog entry.
    fn subscriptions(&self) -> Vec<(SubscriptionName, SubscriptionId)>;

    /// Moves a subscription's cursor and cancels deliveries still queued for its consumers. Returns
    /// the previous cursor, or `None` after sending an error to `reply`.
    fn seek(
        &mut self,
        now: Tick,
        subscription: &SubscriptionName,
        to: Offset,
        reply: Reply<()>,
    ) -> Option<Offset>;

    /// Removes the oldest messages below `to`, for every subscription. `reply` gets the offset that
    /// was reached, once that is journaled.
    fn purge(&mut self, now: Tick, to: Offset, reply: Reply<Offset>);

    /// Applies the task cancellation tombstones that have not been applied yet.
    fn cancel(&mut self, now: Tick, cancelled: &catalog::Tombstones);

    /// Handles a task request. `name` maps a consumer id to its display name.
    fn tasks(&mut self, now: Tick, call: TaskCall, name: &dyn Fn(ConsumerId) -> String);

    /// Releases the leases and other resources that were acquired with tokens that the catalog
    /// `view` has revoked. `consumers` have attached with such tokens.
    fn release_revoked(
        &mut self,
        now: Tick,
        view: &catalog::Catalog,
        consumers: &HashSet<ConsumerId>,
    );

    /// Drops the state of a consumer that has departed. Returns `false`, and changes nothing, while
    /// it is connected.
    fn forget_consumer(
        &mut self,
        _now: Tick,
        subscription: &SubscriptionName,
        consumer: ConsumerId,
    ) -> bool {
        !self.consumer(subscription, consumer).0
    }

    /// Removes a subscription and ends its consumers' streams with `fault`.
    fn remove(&mut self, subscription: &SubscriptionName, fault: &Fault);

    /// Processes external events: log growth, drained or closed streams, completed work and expired
    /// deadlines. Returns the subscriptions that have been idle for too long and must be removed.
    fn advance(&mut self, now: Tick) -> Vec<SubscriptionName>;

    /// Throttles the subscriptions while their namespace exceeds its share of `limits.state_bytes`,
    /// and lifts the throttle afterwards. The actor calls it at its next wake-up after each
    /// [`Dispatch::measure`].
    fn check_share(&mut self, _now: Tick) {}

    /// Reports that the broker's process has not run for a while. The actor calls it before it
    /// handles further requests.
    fn on_broker_paused(&mut self, _now: Tick) {}

    /// Submits the output that was batched during the current actor turn.
    fn flush(&mut self, now: Tick);

    /// Predicts the lease that a waiting worker will get, so that the next publish can journal it
    /// with its message. Call it after `flush`.
    fn offer_lease(&mut self, _now: Tick) {}

    /// Returns when [`Dispatch::advance`] must next be called if no event occurs first.
    fn next_deadline(&self) -> Option<Tick>;

    /// Returns the cache lines, apart from `self`, to prefetch before handling a message.
    fn lines(&self) -> Vec<CacheLines> {
        Vec::new()
    }

    fn subscription_count(&self) -> usize;

    /// Returns the number of consumers with an open stream.
    fn connected(&self) -> u64;

    /// Updates the subscriptions' gauges and returns their totals.
    fn measure(&mut self, now: Tick) -> SubscriptionTotals;

    /// Returns a snapshot of each subscription. It lists only the consumers that use pull requests;
    /// for those with streams, see [`Dispatch::consumer`].
    fn describe(&mut self, now: Tick) -> Vec<SubscriptionDescription>;

    /// Returns whether a consumer has an open stream, and its number of in-flight messages.
    fn consumer(&self, subscription: &SubscriptionName, consumer: ConsumerId) -> (bool, u64);

    /// Ends all consumer streams because the topic is stopping.
    fn stop(&mut self, end: &StreamEndReason);
}
