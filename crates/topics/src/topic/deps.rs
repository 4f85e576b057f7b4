//! The broker services that a topic actor depends on.

use super::sessions::MarkLocks;
use super::{
    CompletionTasks, KeptMemory, PublishPacing, ReadyQueue, TopicHandle, TopicIdentity,
    VolatileOffsets,
};
use crate::cluster_hooks::BrokerLease;
use crate::spawn_board::SpawnBoard;
use crate::step_retry::DeadCopy;
use crate::sweep_agenda::Agendas;
use danube_broker_access::AccessControl;
use danube_broker_access::shares::TopicMemory;
use danube_broker_access::shares::{Account, Holder, Resource};
use danube_broker_access::token_ref::{TokenRef, is_revoked};
use danube_broker_node::CatalogClient;
use danube_broker_node::storage::RemoteStorage;
use danube_broker_registry::Schemas;
use danube_broker_telemetry::Clock;
use danube_broker_telemetry::metrics::Metrics;
use danube_broker_telemetry::traces::Traces;
use danube_catalog::Companion;
use danube_core::Incarnation;
use danube_core::delivery::task_log::{LogHead, Predecessor};
use danube_core::key_moves::EarlierKeys;
use danube_core::{Epoch, Fault, FaultKind, Offset, SubscriptionName, TopicId, TopicName};
use danube_store::{ReadBatch, Store};
use danube_wire::peer::Copies;
use danube_wire::proto::task::HandoverRecord;
use futures::future::BoxFuture;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

/// Lets a topic's actor reach other topics, for example to publish dead letters.
pub(crate) trait TopicRouter: Send + Sync {
    /// Returns the topic's current actor, loading the topic if necessary; `None` if the topic was
    /// deleted.
    fn served(&self, id: TopicId) -> BoxFuture<'_, Result<Option<TopicHandle>, Fault>>;

    /// Returns, without waiting, a topic that writes to this broker's log.
    fn local_topic(&self, name: &TopicName) -> Result<TopicHandle, Fault>;

    /// Waits until this broker serves the internal topic `kind` of `queue`, and creates that topic
    /// if necessary.
    fn open_companion(&self, queue: TopicId, kind: Companion) -> BoxFuture<'_, Result<(), Fault>>;

    /// Removes expired steps and output from what a client has read from the topic `name`.
    fn filter_read<'a>(
        &'a self,
        name: &'a TopicName,
        batch: &'a mut ReadBatch,
    ) -> BoxFuture<'a, Result<(), Fault>>;

    /// Copies the step log of a task for its dead letter.
    fn keep_dead_log<'a>(
        &'a self,
        queue: &'a TopicIdentity,
        task: Offset,
        head: LogHead,
    ) -> BoxFuture<'a, Result<DeadCopy, Fault>>;

    /// Carries out a finished task's handover: publishes the next task of its session, and passes
    /// on or reports its untaken signals.
    fn hand_over_task(
        &self,
        queue: TopicId,
        of: Predecessor,
    ) -> BoxFuture<'_, Result<HandoverRecord, Fault>>;

    /// Returns the messages in other partitions for which `subscription` of `partition` must wait.
    /// If it `is_subscribing`, the partitions that lack it are awaited too.
    fn earlier_keys<'a>(
        &'a self,
        partition: &'a TopicName,
        subscription: &'a SubscriptionName,
        is_subscribing: bool,
    ) -> BoxFuture<'a, Result<EarlierKeys, Fault>>;

    /// Publishes to a topic on whichever broker owns it.
    fn publish(&self, copies: Copies) -> BoxFuture<'_, Result<(), Fault>>;

    /// Returns the offset counter of a non-reliable topic. The counter survives unloading and
    /// reloading the topic.
    fn volatile_offsets(&self, id: TopicId, epoch: Epoch) -> VolatileOffsets;
}

/// A broker-wide check that can refuse publishes to reliable topics, for example when an edge
/// broker's backlog is full.
pub trait PublishLimit: Send + Sync {
    /// Called before each batch is appended. Must not block.
    ///
    /// # Errors
    /// The refusal for the producer.
    fn admit(&self, topic: &TopicName, bytes: u64) -> Result<(), Fault>;

    /// Returns whether the messages of `topic` are sent on to a cluster.
    fn is_forwarded(&self, topic: &TopicName) -> bool;
}

/// The handles that all topic actors of one broker share.
pub(crate) struct TopicDeps {
    pub(crate) catalog: CatalogClient,
    pub(crate) store: Arc<Store>,
    pub(crate) storage: Arc<RemoteStorage>,
    pub(crate) schemas: Arc<Schemas>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) traces: Traces,
    pub(crate) clock: Clock,
    pub(crate) incarnation: Incarnation,
    /// This broker's URL, which the compatible API puts into message ids.
    pub(crate) broker_url: String,
    pub(crate) access: Arc<AccessControl>,
    /// The accounting of the topics' memory by namespace; `None` on a broker that requires no
    /// token.
    pub(crate) kept: Option<KeptMemory>,
    /// The memory of deduplication keys, unless `kept` counts it.
    pub(crate) dedup_memory: Option<TopicMemory>,
    pub(crate) pacing: PublishPacing,
    pub(crate) publish_limit: OnceLock<Arc<dyn PublishLimit>>,
    /// `None` on a standalone broker.
    pub(crate) lease: Option<Arc<dyn BrokerLease>>,
    /// Weak, because the table of topics owns the actors.
    pub(crate) route: Weak<dyn TopicRouter>,
    pub(crate) ready_queue: ReadyQueue,
    pub(crate) completions: CompletionTasks,
    pub(crate) spawn_board: SpawnBoard,
    pub(crate) sweeps: Agendas,
    pub(crate) mark_locks: MarkLocks,
    pub(crate) last_retries: Arc<super::last_retries::LastRetries>,
    pub(crate) stopping: AtomicBool,
}

impl TopicDeps {
    /// Returns the memory account for the messages of `topic` that wait for a consumer of the
    /// caller `holder`. The broker's own consumers are charged to the namespace, because they must
    /// not use up the operators' reserve.
    pub(super) fn delivery_account(&self, topic: &TopicName, holder: Option<&Holder>) -> Account {
        let pool = self.access.shares().pool(Resource::DeliveryBytes);
        match holder {
            None | Some(Holder::Operator) => pool.account(&Holder::Namespace(topic.namespace())),
            Some(holder) => pool.account(holder),
        }
    }

    /// Refuses a request that was admitted just before its token was revoked. Nothing would release
    /// the leases or slots that it acquires.
    pub(super) fn check_token(&self, token: Option<&TokenRef>) -> Result<(), Fault> {
        if token.is_some() && is_revoked(&self.catalog.view(), token) {
            return Err(Fault::new(FaultKind::Unauthenticated, "the token was revoked"));
        }
        Ok(())
    }

    /// Returns whether the broker has begun to shut down.
    pub(super) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Returns whether dead letters are written with [receipts](danube_core::receipts).
    pub(super) fn uses_receipts(&self) -> bool {
        self.catalog.in_cluster()
    }

    /// Returns the router through which other topics are reached.
    ///
    /// # Errors
    /// `Retry` if the broker is shutting down.
    pub(super) fn route(&self) -> Result<Arc<dyn TopicRouter>, Fault> {
        self.route.upgrade().ok_or_else(|| Fault::retry("the broker is stopping; connect again"))
    }

    /// Returns the offset counter of a non-reliable topic. The counter survives unloading and
    /// reloading the topic.
    pub(super) fn volatile_offsets(&self, id: TopicId, epoch: Epoch) -> VolatileOffsets {
        let route = self.route.upgrade();
        let new_counter =
            || VolatileOffsets::starting(self.incarnation, epoch, &self.catalog.view());
        route.map_or_else(new_counter, |route| route.volatile_offsets(id, epoch))
    }
}
