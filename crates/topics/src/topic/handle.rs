//! The handle through which the rest of the broker sends requests to a topic's actor.
//!
//! If the actor has stopped, a request is redirected to the topic's next actor.
//!
//! Invariant: every call completes within [`CALL_TIMEOUT`].

use super::TopicIdentity;
use super::actor::TopicActor;
use super::admission::PublishAdmission;
use super::deps::TopicDeps;
use super::describe::TopicDescription;
use super::gauges::TopicGauges;
use super::inheritance::any_inherits;
use super::mailbox::Mailbox;
use super::message::{AccessMode, OpenedProducer, OpenedStream, Reply, Subscribe, TopicMessage};
use super::settlement::{self, ClientSettlement, SettleCallback, SettlementOutcome};
use super::stream::{ActorSignals, ConsumerProtocol};
use super::task_logs::waits_for_outcomes;
use super::withdrawals::any_withdraws;
use crate::{Few, in_doubt};
use danube_broker_access::token_ref::TokenRef;
use danube_broker_node::CALL_TIMEOUT;
use danube_broker_registry::TopicValidator;
use danube_broker_telemetry::metrics::TopicMetrics;
use danube_catalog as catalog;
use danube_catalog::settings::Limit;
use danube_core::intent::Persistence;
use danube_core::name::ProducerName;
use danube_core::ownership::DrainReason;
use danube_core::prefetch::CacheLines;
use danube_core::{
    ConsumerId, Delivery, Fault, Offset, ProducerId, SubscriptionName, Tick, TopicName,
};
use danube_store::TopicLog;
use futures::FutureExt;
use std::ops::Deref;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use tokio::sync::oneshot;

/// Extra time, in milliseconds, that an idle topic stays loaded while it has non-pinning clients.
/// This avoids reloading a topic that gets a message every few seconds.
const UNPINNED_CLIENT_LINGER_MS: u64 = 60_000;
/// Maximum number of requests queued in a topic's mailbox.
const MAILBOX_LEN_MAX: usize = 1024;

/// A handle to a topic's actor. Cheap to clone.
///
/// If the actor has stopped, a request is redirected to the topic's next actor.
///
/// A handle pins its topic: the topic is not unloaded as idle while the handle exists. The only
/// exceptions are made by [`unpinned`](Self::unpinned), and a clone of those pins again.
pub struct TopicHandle(pub(super) Arc<TopicShared>, Pinning);

/// Whether a handle keeps its topic loaded, by being counted in `TopicShared::pins`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pinning {
    Pinned,
    Unpinned,
}

impl Clone for TopicHandle {
    fn clone(&self) -> TopicHandle {
        TopicHandle::pin(&self.0)
    }
}

impl Drop for TopicHandle {
    fn drop(&mut self) {
        if self.1 == Pinning::Pinned {
            self.0.pins.fetch_sub(1, Ordering::Release);
        }
    }
}

/// State shared between a topic's handles and its actor.
pub(super) struct TopicShared {
    pub(super) deps: Arc<TopicDeps>,
    pub(super) topic: Arc<TopicIdentity>,
    pub(super) admission: PublishAdmission,
    validator: TopicValidator,
    pub(super) metrics: Arc<TopicMetrics>,
    pub(super) gauges: TopicGauges,
    pub(super) signals: Arc<ActorSignals>,
    pub(super) mailbox: Mailbox<TopicMessage>,
    /// The topic's log; `None` for a non-reliable topic.
    pub(super) log: Option<TopicLog>,
    /// Number of connected clients that do not keep the topic loaded (see [`TopicClientKind`]).
    unpinned_clients: AtomicUsize,
    /// Number of consumers among `unpinned_clients`.
    unpinned_consumers: AtomicU64,
    /// The number of handles that keep the topic loaded.
    pins: AtomicUsize,
}

impl TopicShared {
    /// Queues a request for the actor and wakes it, waiting if the mailbox is full.
    ///
    /// # Errors
    /// Returns the request if the actor has stopped.
    pub(super) async fn enqueue(&self, message: TopicMessage) -> Result<(), TopicMessage> {
        self.mailbox.put(message).await.inspect(|()| self.signals.wake())
    }

    /// Tells the log where the topic's writes must be stored. Publishes bypass the actor, so this
    /// cannot wait until the actor next runs.
    fn apply_persistence(&self, catalog: &catalog::Catalog) {
        let Some(log) = &self.log else { return };
        let level = self.topic.persistence();
        let is_replicated = level.needs_object_store() && catalog.replicates();
        log.set_persistence(level);
        log.set_hides_unreplicated(level == Persistence::Tier && is_replicated);
        self.topic.is_replicated.store(is_replicated, Ordering::Relaxed);
        let has_former_copy =
            catalog.storage().is_some() && catalog.former_owners(self.topic.id).next().is_some();
        self.topic.has_former_copy.store(has_former_copy, Ordering::Relaxed);
    }

    /// Returns the number of active producers, judged by open streams or by recent activity.
    pub(super) fn producers(&self, now: Tick) -> usize {
        let consumers = self.unpinned_consumers.load(Ordering::Acquire) as usize;
        let streaming_producers =
            self.unpinned_clients.load(Ordering::Acquire).saturating_sub(consumers);
        self.admission.active_producers(now).max(streaming_producers)
    }
}

/// A topic handle that is held for as long as a client is connected.
pub struct ClientHandle {
    topic: TopicHandle,
    kind: TopicClientKind,
}

/// Whether an idle client keeps its topic loaded. Non-pinning clients reattach automatically when
/// the topic is needed again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TopicClientKind {
    /// Keeps the topic loaded, so that the client cannot lose its attachment to another client.
    Pinning,
    /// A consumer that lets the topic be unloaded and reattaches when the next message arrives.
    SharedConsumer,
    /// A producer that lets the topic be unloaded and reattaches when it next publishes.
    SharedProducer,
}

impl Deref for ClientHandle {
    type Target = TopicHandle;

    fn deref(&self) -> &TopicHandle {
        &self.topic
    }
}

impl Drop for ClientHandle {
    fn drop(&mut self) {
        let shared = &self.topic.0;
        if self.kind == TopicClientKind::SharedConsumer {
            shared.unpinned_consumers.fetch_sub(1, Ordering::Release);
        }
        if self.kind != TopicClientKind::Pinning {
            shared.unpinned_clients.fetch_sub(1, Ordering::Release);
        }
    }
}

/// The consumers and producers that were attached when a topic's actor stopped, and must reattach.
#[derive(Debug, Default)]
pub struct AttachedClients {
    pub(crate) consumers: Vec<ConsumerId>,
    pub(crate) producers: Vec<ProducerId>,
}

impl TopicHandle {
    fn pin(shared: &Arc<TopicShared>) -> TopicHandle {
        shared.pins.fetch_add(1, Ordering::Relaxed);
        TopicHandle(Arc::clone(shared), Pinning::Pinned)
    }

    /// Returns a handle that does not keep the topic loaded.
    pub(crate) fn unpinned(&self) -> TopicHandle {
        TopicHandle(Arc::clone(&self.0), Pinning::Unpinned)
    }

    /// Loads a topic from the catalog and the log. Returns its handle and a future that runs the
    /// actor until it is stopped and its last log write completes.
    ///
    /// The actor is stored inline in the future, so extend the future with combinators: an `async`
    /// block that awaits it reserves that space twice.
    pub(crate) fn load(
        deps: &Arc<TopicDeps>,
        catalog: &catalog::Catalog,
        name: &TopicName,
        topic: &catalog::Topic,
    ) -> (TopicHandle, impl Future<Output = AttachedClients> + Send + use<>) {
        let settings = deps.catalog.settings(catalog, name, topic);
        let identity = Arc::new(TopicIdentity::new(name, topic, settings));
        let metrics = deps.metrics.topic(name);
        let validator = TopicValidator::new(name, &metrics);
        validator.set(&deps.schemas, catalog, topic);
        let is_reliable = identity.delivery == Delivery::Reliable;
        let shared = Arc::new(TopicShared {
            deps: Arc::clone(deps),
            admission: PublishAdmission::new(&identity),
            validator,
            metrics,
            gauges: TopicGauges::default(),
            signals: Arc::default(),
            mailbox: Mailbox::new(MAILBOX_LEN_MAX),
            log: is_reliable.then(|| {
                // The commands that free space are refused unless the audit log records them.
                let purpose = if danube_catalog::is_audit_topic(&identity.name) {
                    danube_store::WritePurpose::Essential
                } else {
                    danube_store::WritePurpose::Publish
                };
                let log = deps.store.topic(identity.id, identity.epoch).writing_for(purpose);
                deps.completions.attach(&identity, log)
            }),
            unpinned_clients: AtomicUsize::new(0),
            pins: AtomicUsize::new(0),
            unpinned_consumers: AtomicU64::new(0),
            topic: identity,
        });
        // Before the subscriptions load, because they begin to read at once.
        shared.apply_persistence(catalog);
        let mut actor = TopicActor::load(&shared, topic);
        let handle = TopicHandle::pin(&shared);
        let actor_future = async move {
            // Catch panics, so that the topic can be loaded again after a bug in its actor.
            let ended = AssertUnwindSafe(actor.run()).catch_unwind().await;
            drop(actor);
            let identity = &shared.topic;
            let consumers = ended.unwrap_or_else(|_| {
                tracing::error!(
                    topic = %identity.name,
                    "the topic's actor failed, which is a defect of the broker; please report it. \
                     The next call loads the topic again"
                );
                Vec::new()
            });
            let producers = shared.admission.close();
            identity.writes.close();
            identity.writes.wait().await;
            if let Some(log) = &shared.log {
                shared.deps.sweeps.on_activity(identity.id);
                shared.deps.spawn_board.note_deferrals(log);
            }
            match shared.signals.stopping() {
                // An idle unload is transparent to clients, so they need no notification.
                Some(DrainReason::Idle) => AttachedClients::default(),
                _ => AttachedClients { consumers, producers },
            }
        };
        (handle, actor_future)
    }

    /// Signals the actor to stop after it has handled the requests already queued.
    pub(crate) fn stop(&self, why: DrainReason) {
        self.0.signals.stop(why);
    }

    /// Returns whether the topic can be unloaded at `now` without affecting any client or pending
    /// work. The caller must prevent new handles from being created during the check.
    pub(crate) fn is_idle(&self, now: Tick) -> bool {
        let shared = &self.0;
        // The acquire load makes the writes of the last pin's holder visible to this thread.
        if shared.pins.load(Ordering::Acquire) > 0 {
            return false;
        }
        let unpinned_clients = shared.unpinned_clients.load(Ordering::Acquire);
        let consumers = shared.unpinned_consumers.load(Ordering::Acquire);
        let now = if unpinned_clients > 0 {
            Tick(now.0.saturating_sub(UNPINNED_CLIENT_LINGER_MS))
        } else {
            now
        };
        let dead_letter_log = shared.log.as_ref().filter(|_| shared.topic.name.is_dead_letter());
        let has_dead_letters =
            dead_letter_log.map(TopicLog::bounds).is_some_and(|log| log.next > log.start);
        shared.gauges.is_quiescent(consumers) && !has_dead_letters && shared.admission.is_idle(now)
    }

    /// Converts this handle into one held by a connected client. `kind` decides whether it keeps
    /// the topic loaded.
    pub fn for_client(self, kind: TopicClientKind) -> ClientHandle {
        if kind != TopicClientKind::Pinning {
            self.0.unpinned_clients.fetch_add(1, Ordering::Release);
        }
        if kind == TopicClientKind::SharedConsumer {
            self.0.unpinned_consumers.fetch_add(1, Ordering::Release);
        }
        ClientHandle {
            topic: if kind == TopicClientKind::Pinning { self } else { self.unpinned() },
            kind,
        }
    }

    pub fn identity(&self) -> &Arc<TopicIdentity> {
        &self.0.topic
    }

    /// Returns the cache lines to prefetch before sending a request to the actor.
    pub fn call_cache_lines(&self) -> [CacheLines; 2] {
        [CacheLines::of(&self.0.mailbox), CacheLines::of(&self.0.signals)]
    }

    /// Returns the current value of one of the topic's limits; 0 means unlimited.
    pub fn limit(&self, limit: Limit) -> u32 {
        self.0.topic.limit(limit)
    }

    /// Returns the topic's gauges, as last updated by its actor.
    pub fn gauges(&self) -> &TopicGauges {
        &self.0.gauges
    }

    /// Returns whether the producer has recently published or sent a health check.
    pub fn has_producer(&self, producer: ProducerId) -> bool {
        self.0.admission.is_active(self.0.deps.clock.now(), producer)
    }

    /// Returns the schema validator that messages must pass before they are published.
    pub fn schema_validator(&self) -> &TopicValidator {
        &self.0.validator
    }

    pub fn metrics(&self) -> &Arc<TopicMetrics> {
        &self.0.metrics
    }

    /// Returns a handle to the actor that replaces this one, reloading the topic if necessary.
    pub(super) async fn next_actor(&self) -> Result<TopicHandle, Fault> {
        let name = &self.0.topic.name;
        let next = self.0.deps.route()?.served(self.0.topic.id).await?;
        let next = next.ok_or_else(|| Fault::retry(format!("topic `{name}` was deleted")))?;
        if Arc::ptr_eq(&next.0, &self.0) { Err(self.actor_failed_fault()) } else { Ok(next) }
    }

    fn actor_failed_fault(&self) -> Fault {
        in_doubt::fault(format!("topic `{}` failed and is being reloaded", self.0.topic.name))
    }

    /// Queues a message for the topic's current actor, following reloads of the topic.
    pub(super) async fn send(&self, message: TopicMessage) -> Result<(), Fault> {
        let mut sent = self.0.enqueue(message).await;
        let mut last: Option<TopicHandle> = None;
        while let Err(unsent) = sent {
            let next = Box::pin(last.as_ref().unwrap_or(self).next_actor()).await?;
            sent = last.insert(next).0.enqueue(unsent).await;
        }
        Ok(())
    }

    /// Awaits `sent` and then the response, failing with `Retry` after [`CALL_TIMEOUT`].
    pub(super) async fn await_response<T>(
        &self,
        sent: impl Future<Output = Result<(), Fault>>,
        response: oneshot::Receiver<Result<T, Fault>>,
    ) -> Result<T, Fault> {
        let completed = async {
            sent.await?;
            response.await.map_err(|_| self.actor_failed_fault())?
        };
        tokio::time::timeout(CALL_TIMEOUT, completed).await.unwrap_or_else(|_| {
            Err(in_doubt::fault(format!(
                "topic `{}` did not answer within {} s",
                self.0.topic.name,
                CALL_TIMEOUT.as_secs()
            )))
        })
    }

    pub(super) async fn call<T>(
        &self,
        make: impl FnOnce(Reply<T>) -> TopicMessage,
    ) -> Result<T, Fault> {
        let (reply, response) = oneshot::channel();
        self.await_response(self.send(make(reply)), response).await
    }

    /// Attaches a producer. Revoking `token` frees the producer's slot.
    pub async fn create_producer(
        &self,
        name: ProducerName,
        mode: AccessMode,
        token: Option<TokenRef>,
    ) -> Result<ProducerId, Fault> {
        self.call(|reply| TopicMessage::CreateProducer { name, mode, token, reply }).await
    }

    /// Records the token of a producer that a publish has reattached, as after a restart, so that a
    /// revocation can free its slot. `token` is called only for such a producer.
    pub fn claim_producer(&self, producer: ProducerId, token: impl FnOnce() -> TokenRef) {
        if self.0.admission.claim(producer, token) {
            // The token may have been revoked since the publish was authorized, so check for that
            // now.
            let deps = &self.0.deps;
            self.0.admission.release_revoked(deps.clock.now(), &deps.catalog.view());
        }
    }

    /// Checks whether a consumer may attach. Returns the offset at which a new subscription would
    /// start.
    pub(crate) async fn admit(&self, request: Subscribe) -> Result<Offset, Fault> {
        self.call(|reply| TopicMessage::Admit { request: Box::new(request), reply }).await
    }

    pub(crate) async fn attach(
        &self,
        request: Subscribe,
        record: catalog::Subscription,
    ) -> Result<ConsumerId, Fault> {
        let request = Box::new(request);
        let record = Box::new(record);
        self.call(|reply| TopicMessage::Attach { request, record, reply }).await
    }

    /// Opens the stream of an attached consumer, ending its previous stream if it has one. From now
    /// on, revoking `token` releases the consumer's leases and other resources.
    pub async fn open(
        &self,
        consumer: ConsumerId,
        wire: ConsumerProtocol,
        token: Option<TokenRef>,
    ) -> Result<OpenedStream, Fault> {
        let wire = Box::new(wire);
        self.call(|reply| TopicMessage::Open { consumer, wire, token, reply }).await
    }

    /// Attaches an idempotent producer (one that sends sequence numbers) and fences its earlier
    /// streams.
    pub async fn open_producer(
        &self,
        name: ProducerName,
        mode: AccessMode,
        token: Option<TokenRef>,
    ) -> Result<OpenedProducer, Fault> {
        self.call(|reply| TopicMessage::OpenProducer { name, mode, token, reply }).await
    }

    /// Returns whether the topic has seen so many producer epochs from edge brokers that it evicts
    /// the idle ones.
    pub fn evicts_edge_epochs(&self) -> bool {
        self.0.log.as_ref().is_some_and(|log| log.sequences().evicts_edge_epochs())
    }

    /// Stops counting a closed producer towards `max_producers_per_topic`.
    pub fn close_producer(&self, producer: ProducerId) {
        self.0.metrics.producers(self.0.admission.detach(producer));
    }

    /// Applies a client's acks, nacks and lease extensions. Returns the outcome of each once it is
    /// journaled.
    pub async fn settle(
        &self,
        subscription: SubscriptionName,
        settlements: Vec<ClientSettlement>,
    ) -> Result<Few<SettlementOutcome>, Fault> {
        let (reply, response) = oneshot::channel();
        // The caller may have dropped the receiver.
        let done: SettleCallback = Box::new(move |outcomes| drop(reply.send(outcomes)));
        self.await_response(self.settle_then(subscription, settlements, done), response).await
    }

    /// Submits settlements like [`settle`](Self::settle), but passes the outcomes to the callback
    /// `done`.
    ///
    /// # Errors
    /// Fails if the topic has no actor and cannot be reloaded; `done` is then dropped without being
    /// called.
    pub async fn settle_then(
        &self,
        subscription: SubscriptionName,
        mut settlements: Vec<ClientSettlement>,
        mut done: SettleCallback,
    ) -> Result<(), Fault> {
        if let Err(fault) = settlement::check(&settlements) {
            done(Err(fault));
            return Ok(());
        }
        if waits_for_outcomes(&mut settlements)
            && let Err(fault) =
                Box::pin(self.count_seen_outcomes(&subscription, &mut settlements)).await
        {
            done(Err(fault));
            return Ok(());
        }
        if any_withdraws(&settlements)
            && let Err(fault) = self.add_withdrawn(&subscription, &mut settlements).await
        {
            done(Err(fault));
            return Ok(());
        }
        if any_inherits(&settlements) {
            match self.add_inherited(&subscription, &mut settlements).await {
                Ok(None) => {}
                Ok(Some(permit)) => {
                    done = Box::new(move |outcomes| {
                        drop(permit);
                        done(outcomes);
                    });
                }
                Err(fault) => {
                    done(Err(fault));
                    return Ok(());
                }
            }
        }
        self.send(TopicMessage::Settle { subscription, settlements, done }).await
    }

    pub async fn consumer_health(&self, consumer: ConsumerId) -> Result<(), Fault> {
        self.call(|reply| TopicMessage::ConsumerHealth { consumer, reply }).await
    }

    pub async fn producer_health(&self, producer: ProducerId) -> Result<(), Fault> {
        self.call(|reply| TopicMessage::ProducerHealth { producer, reply }).await
    }

    pub async fn describe(&self) -> Result<TopicDescription, Fault> {
        self.call(|reply| TopicMessage::Describe { reply }).await
    }

    /// Applies a catalog change to the topic. Settings, durability and schema validation change
    /// immediately; the rest changes when the actor next runs.
    pub(crate) async fn apply_catalog(
        &self,
        catalog: &catalog::Catalog,
        name: &TopicName,
        topic: &catalog::Topic,
    ) {
        let settings = self.0.deps.catalog.settings(catalog, name, topic);
        self.0.topic.settings.store(settings);
        self.0.apply_persistence(catalog);
        self.0.validator.set(&self.0.deps.schemas, catalog, topic);
        // If the actor has just stopped, its replacement reads the catalog on load.
        let _ = self.0.enqueue(TopicMessage::CatalogChanged).await;
    }

    /// Wakes the actor after messages were appended to the topic's log from outside the actor.
    pub fn log_grew(&self) {
        self.0.signals.followers.notify_waiters();
        self.0.signals.wake();
    }

    /// Removes all messages below `to`. Returns once the purge is journaled.
    pub async fn purge(&self, to: Offset) -> Result<(), Fault> {
        loop {
            let reached = self.call(|reply| TopicMessage::Purge { to, reply }).await?;
            if reached >= to {
                return Ok(());
            }
        }
    }

    /// Moves a subscription's cursor. Returns the previous cursor once the move is journaled.
    pub async fn seek(&self, subscription: SubscriptionName, to: Offset) -> Result<Offset, Fault> {
        let (before, old) = oneshot::channel();
        self.call(|reply| TopicMessage::Seek { subscription, to, before, reply }).await?;
        old.await.map_err(|_| self.actor_failed_fault())
    }
}
