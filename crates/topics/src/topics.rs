//! The topics that this broker serves.
//!
//! Topics are loaded by the first request that needs them and stay until nobody does, or they are
//! deleted, unloaded, or the broker stops. What this leaves to others: whether a topic exists is the
//! catalog's word alone, and how an actor works is its own matter.
//!
//! Law: at most one actor per topic at a time, which [`table`] keeps; calls that come while a topic
//! is unloaded wait for its next actor.

mod attach;
mod audit_writer;
mod copies;
mod expiry;
mod handover;
mod idle;
mod resting;
pub mod schedules;
mod table;
#[cfg(test)]
pub(crate) mod tests;

use crate::cluster_hooks::{BrokerLease, RemotePublisher};
use crate::topic::{Arrivals, Attached, Route, TopicDeps, TopicHandle, VolatileOffsets};
pub use attach::key_filters;
use danube_broker_access::AccessControl;
use danube_broker_node::CALL_TIMEOUT;
use danube_broker_node::storage::RemoteStorage;
use danube_broker_node::{Availability, CatalogClient};
use danube_broker_registry::Schemas;
use danube_broker_telemetry::Clock;
use danube_broker_telemetry::metrics::Metrics;
use danube_broker_telemetry::traces::Traces;
use danube_catalog as catalog;
use danube_catalog::change::CreateTopic;
use danube_core::Incarnation;
use danube_core::idle::Idle;
use danube_core::ownership::{Drain, Event, State};
use danube_core::{
    ConsumerId, Delivery, Epoch, Fault, FaultKind, Intent, NodeId, Offset, ProducerId, TopicId,
    TopicName,
};
use danube_store::Bounds;
use danube_store::Store;
use danube_store::TopicLog;
use danube_wire::peer::Copies;
use futures::FutureExt;
use futures::future::{BoxFuture, lazy};
pub use handover::Suspended;
use parking_lot::Mutex;
pub use resting::Rest;
use resting::Resting;
use schedules::Schedules;
use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::{Arc, Weak};
use table::{Handle, Table, Unavailable};
use tokio::sync::Semaphore;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// Ids remembered to be told "close" at their next health check.
const CLOSING_LEN_MAX: usize = 65_536;

/// Topics looked at in one go at the start.
const LOADED_AT_ONCE: usize = 64;

/// The topics that a broker serves.
pub struct Topics {
    pub(crate) deps: Arc<TopicDeps>,
    table: Table<TopicHandle>,
    volatile: Mutex<HashMap<TopicId, VolatileOffsets>>,
    closing: Arc<Mutex<Closing>>,
    /// Topics that expire, from the end of their actor on.
    unused: Arc<Mutex<Idle>>,
    resting: Arc<Resting>,
    /// The first topic of which it is not known whether it is a bare branch, and those before it that may be.
    bare: Mutex<(TopicId, Vec<TopicId>)>,
    /// Topics that may not be loaded, because the last part of their log is being sent to another broker.
    suspended: Mutex<HashSet<TopicId>>,
    schedules: Schedules,
    access: Arc<AccessControl>,
    availability: Arc<Availability>,
    remote: Option<Arc<dyn RemotePublisher>>,
    stopping: CancellationToken,
    auto_create_topics: bool,
    default_intent: Option<Intent>,
}

/// The handles and settings from which [`Topics`] is built.
pub struct TopicsConfig {
    pub catalog: CatalogClient,
    pub store: Arc<Store>,
    pub storage: Arc<RemoteStorage>,
    pub availability: Arc<Availability>,
    pub schemas: Arc<Schemas>,
    /// Authorizes schedules and applies the quotas of their creators.
    pub access: Arc<AccessControl>,
    pub metrics: Arc<Metrics>,
    pub traces: Traces,
    pub clock: Clock,
    pub incarnation: Incarnation,
    /// The URL under which clients reach this broker.
    pub broker_url: String,
    /// One permit for each byte of publishes that may wait for the log.
    pub publish_memory: Arc<Semaphore>,
    /// `None` on a standalone broker.
    pub lease: Option<Arc<dyn BrokerLease>>,
    /// `None` on a standalone broker.
    pub remote: Option<Arc<dyn RemotePublisher>>,
    /// Cancelled when the broker begins to stop.
    pub stopping: CancellationToken,
    /// Whether the first producer of an unknown topic creates it.
    pub auto_create_topics: bool,
    /// The intent of topics that are created without one.
    pub default_intent: Option<Intent>,
}

impl Route for Topics {
    fn served(&self, id: TopicId) -> BoxFuture<'_, Result<Option<TopicHandle>, Fault>> {
        self.get_by_id(id).boxed()
    }

    fn neighbour(&self, name: &TopicName) -> Result<TopicHandle, Fault> {
        let id = self.known(name)?;
        self.table.get_now(id, || self.make(id)).map_err(|why| unavailable(name, why))
    }

    fn publish(&self, copies: Copies) -> BoxFuture<'_, Result<(), Fault>> {
        self.publish_copies(copies).boxed()
    }

    fn volatile_offsets(&self, id: TopicId) -> VolatileOffsets {
        let starting = || VolatileOffsets::starting(self.deps.incarnation);
        self.volatile.lock().entry(id).or_insert_with(starting).clone()
    }
}

impl Handle for TopicHandle {
    fn stop(&self, why: Drain) {
        TopicHandle::stop(self, why);
    }

    fn unpinned(&self) -> TopicHandle {
        TopicHandle::unpinned(self)
    }
}

/// A topic that is gone may come back where the client looks next, so it is told to look again.
pub fn look_again(fault: Fault) -> Fault {
    match fault.kind {
        FaultKind::NotFound => Fault::new(FaultKind::Retry, fault.message),
        _ => fault,
    }
}

fn served_by(name: &TopicName, node: NodeId) -> Fault {
    Fault::retry(format!("broker {node} serves topic `{name}`; look it up again"))
}

fn unavailable(name: &TopicName, why: Unavailable<Fault>) -> Fault {
    match why {
        Unavailable::Failed(fault) => fault,
        Unavailable::NotYet(_) => {
            Fault::retry(format!("topic `{name}` is being loaded or unloaded; try again"))
        }
        Unavailable::Refused(State::Draining(Drain::Shutdown)) => {
            Fault::retry("the broker is stopping; connect again")
        }
        Unavailable::Refused(State::Draining(Drain::Move(node)) | State::Elsewhere(node)) => {
            served_by(name, node)
        }
        Unavailable::Refused(_) => Fault::retry(format!("topic `{name}` was deleted")),
    }
}

impl Topics {
    pub fn new(config: TopicsConfig) -> Arc<Topics> {
        Arc::new_cyclic(|topics: &Weak<Topics>| Topics {
            deps: Arc::new(TopicDeps {
                catalog: config.catalog,
                store: config.store,
                storage: config.storage,
                schemas: config.schemas,
                metrics: config.metrics,
                traces: config.traces,
                clock: config.clock,
                incarnation: config.incarnation,
                broker_url: config.broker_url,
                publish_memory: config.publish_memory,
                lease: config.lease,
                route: topics.clone(),
                arrivals: Arrivals::start(config.clock),
            }),
            table: Table::new(),
            volatile: Mutex::default(),
            closing: Arc::default(),
            unused: Arc::default(),
            resting: Arc::default(),
            bare: Mutex::new((TopicId(0), Vec::new())),
            suspended: Mutex::default(),
            schedules: Schedules::default(),
            access: config.access,
            availability: config.availability,
            remote: config.remote,
            stopping: config.stopping,
            auto_create_topics: config.auto_create_topics,
            default_intent: config.default_intent,
        })
    }

    /// The number of the topic of that name.
    pub fn known(&self, name: &TopicName) -> Result<TopicId, Fault> {
        let view = self.deps.catalog.view();
        view.topic(name).map(|topic| topic.id).ok_or_else(|| {
            Fault::not_found(format!(
                "topic `{name}` not found; create it, or let its first producer do so"
            ))
        })
    }

    /// Makes the topic's actor from the catalog of this moment.
    fn make(
        &self,
        id: TopicId,
    ) -> Result<(TopicHandle, impl Future<Output = ()> + Send + use<>), Fault> {
        let view = self.deps.catalog.view();
        let (name, topic) = view
            .topic_by_id(id)
            .ok_or_else(|| Fault::not_found(format!("topic number {id} was deleted")))?;
        if topic.owner != self.deps.catalog.node() {
            return Err(served_by(name, topic.owner));
        }
        if let Some(why) = self.availability.may_have_lost(topic) {
            return Err(Fault::retry(format!("topic `{name}`: {why}")));
        }
        if self.suspended.lock().contains(&id) {
            return Err(served_by(name, topic.goes_to()));
        }
        if self.is_bare(topic) {
            return Err(Fault::retry(format!("topic `{name}` is being branched; try again")));
        }
        let (handle, life) = TopicHandle::load(&self.deps, &view, name, topic);
        let (deps, closing) = (Arc::clone(&self.deps), Arc::clone(&self.closing));
        let resting = Arc::clone(&self.resting);
        let made = topic.template.clone().map(|by| (by, name.clone(), Arc::clone(&self.unused)));
        let life = lazy(move |_| resting.wake(id)).then(|()| life).map(move |attached| {
            closing.lock().add(attached);
            if let Some((template, name, unused)) = made {
                unused.lock().rests(deps.clock.now(), &template, &name);
            }
        });
        Ok((handle, life))
    }

    /// The topic of that name, loaded if need be.
    ///
    /// # Errors
    /// `NotFound` when the catalog has no such topic; `Retry` while the broker stops, and where an
    /// unload takes longer than a call may.
    pub async fn get(&self, name: &TopicName) -> Result<TopicHandle, Fault> {
        let id = match self.known(name) {
            Ok(id) => id,
            Err(_) => Box::pin(self.deps.catalog.learn_of(name)).map(|()| self.known(name)).await?,
        };
        self.load(id, name).await
    }

    /// The topic of that number, loaded if need be; `None` when the catalog has no such topic.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn get_by_id(&self, id: TopicId) -> Result<Option<TopicHandle>, Fault> {
        if let Some(handle) = self.table.serving(id) {
            return Ok(Some(handle));
        }
        let view = self.deps.catalog.view();
        let Some((name, _)) = view.topic_by_id(id) else { return Ok(None) };
        match self.load(id, name).await {
            // It was removed while the call waited.
            Err(fault) if fault.kind == FaultKind::NotFound => Ok(None),
            found => found.map(Some),
        }
    }

    async fn load(&self, id: TopicId, name: &TopicName) -> Result<TopicHandle, Fault> {
        if let Some(handle) = self.table.serving(id) {
            return Ok(handle);
        }
        self.branch(id).await?;
        let found = timeout(CALL_TIMEOUT, self.table.get(id, || self.make(id))).await;
        let found = found.map_err(|_| {
            Fault::retry(format!(
                "topic `{name}` is being unloaded, and the log has not answered its last writes \
                 for {} s; try again",
                CALL_TIMEOUT.as_secs()
            ))
        })?;
        found.map_err(|why| unavailable(name, why))
    }

    /// Whether it is a branch, and the log does not have yet what it shares.
    fn is_bare(&self, topic: &catalog::Topic) -> bool {
        let shares = topic.branch_of.as_ref().is_some_and(|branch| branch.end > Offset(0));
        shares
            && topic.owner == self.deps.catalog.node()
            && !self.deps.store.topic(topic.id, topic.epoch).is_recorded()
    }

    /// Has every branch of a topic begin with what it shares, before the log forgets that one.
    pub async fn finish_branches_of(&self, id: TopicId) -> Result<(), Fault> {
        for branch in self.bare_branches_of(id) {
            self.branch(branch).await?;
        }
        Ok(())
    }

    /// Each topic is looked at once for this, however many topics leave the broker.
    fn bare_branches_of(&self, source: TopicId) -> Vec<TopicId> {
        let (next, bare) = &mut *self.bare.lock();
        let view = self.deps.catalog.view();
        let topic = |id: &TopicId| view.topic_by_id(*id).map(|(_, topic)| topic);
        bare.extend(view.topics_from(std::mem::replace(next, view.next_topic())).map(|(id, _)| id));
        bare.retain(|id| topic(id).is_some_and(|it| self.is_bare(it)));
        let is_of_it = |id: &TopicId| {
            topic(id).and_then(|it| it.branch_of.as_ref()).is_some_and(|of| of.id == source)
        };
        bare.iter().copied().filter(is_of_it).collect()
    }

    /// Has the log of a branch begin with what it shares, before anybody uses the topic.
    pub async fn branch(&self, id: TopicId) -> Result<(), Fault> {
        let view = self.deps.catalog.view();
        let Some((name, topic)) = view.topic_by_id(id).filter(|(_, it)| self.is_bare(it)) else {
            return Ok(());
        };
        let Some(catalog::Branch { source, id: from, end }) = topic.branch_of.clone() else {
            return Ok(());
        };
        if view.topic_by_id(from).is_none() {
            tracing::warn!(topic = %name, %source, "a topic was deleted while it was branched; what is left of it is shared");
        }
        let log = self.deps.store.topic(id, topic.epoch);
        log.set_persistence(self.deps.catalog.settings(&view, name, topic).persistence.value);
        let (deps, (tell, told)) = (Arc::clone(&self.deps), oneshot::channel());
        // It waits for the disk.
        let branch = move || {
            let from = deps.store.topic(from, Epoch(0));
            deps.store.branch(&from, &log, end, move |outcome| drop(tell.send(outcome)));
        };
        let branched = async {
            let _ = tokio::task::spawn_blocking(branch).await;
            told.await
        };
        let unclear =
            |_| Fault::retry(format!("topic `{name}` is still being branched; try again"));
        let branched = timeout(CALL_TIMEOUT, branched).await.map_err(unclear)?;
        branched.map_err(|_| Fault::retry("the log is closing; try again"))??;
        Ok(())
    }

    /// The topic of that name, which is made when there is none and a template says what it is.
    ///
    /// # Errors
    /// As [`Topics::get`], and whatever the catalog refuses.
    pub async fn get_or_make(&self, name: &TopicName) -> Result<TopicHandle, Fault> {
        match self.get(name).await {
            Err(fault) if fault.kind == FaultKind::NotFound && self.has_template(name) => {
                self.get_or_create(name, Delivery::NonReliable).await
            }
            found => found,
        }
    }

    fn has_template(&self, name: &TopicName) -> bool {
        self.deps.catalog.view().template_for(name).is_some()
    }

    /// The topic of that name, created when there is none: as a template says, else as `delivery`.
    ///
    /// # Errors
    /// As [`Topics::get`], and whatever the catalog refuses.
    pub async fn get_or_create(
        &self,
        name: &TopicName,
        delivery: Delivery,
    ) -> Result<TopicHandle, Fault> {
        match self.get(name).await {
            Err(fault) if fault.kind == FaultKind::NotFound => {}
            found => return found,
        }
        self.create(name, delivery, self.default_intent).await
    }

    /// Creates a topic for its first use: as a template says, else with `intent`, else as `delivery`.
    pub async fn create(
        &self,
        name: &TopicName,
        delivery: Delivery,
        intent: Option<Intent>,
    ) -> Result<TopicHandle, Fault> {
        // A template is a word of its own that such topics may be made.
        if !self.auto_create_topics && !self.has_template(name) {
            return Err(Fault::not_found(format!(
                "topic `{name}` not found, auto_create_topics is off, and no template matches it; \
                 create it with `danube ctl topics create {name}`"
            )));
        }
        let create = CreateTopic {
            name: name.clone(),
            partitions: None,
            intent: None,
            delivery,
            schema_subject: None,
            dead_letter_topic: None,
            implicit: true,
        };
        let create = create.or_intent(&self.deps.catalog.view(), intent);
        match self.deps.catalog.commit(create).await {
            Ok(_) => tracing::info!(topic = %name, "created for its first use"),
            // Another producer was first; or the name clashes, which `get` will tell below.
            Err(fault) if fault.kind == FaultKind::AlreadyExists => {
                return self.get(name).await.map_err(|_| fault);
            }
            Err(fault) => return Err(fault),
        }
        self.get(name).await.map_err(look_again)
    }

    /// Ends the topic's actor, if it has one, and returns once the log has answered its last write;
    /// its consumers and producers are told to close at their next health check.
    pub async fn drain(&self, id: TopicId, why: Drain) {
        self.table.tell(id, Event::Drain(why)).await;
    }

    /// As [`drain`](Self::drain), because the broker `to` is to serve the topic.
    pub async fn assign(&self, id: TopicId, to: NodeId) {
        self.table.tell(id, Event::Assigned(Some(to))).await;
    }

    /// Loads the topics with unfinished messages or dead letters, so that the metrics tell of them
    /// before anybody connects; and has schedules fire.
    pub async fn load_waiting(self: &Arc<Topics>) {
        let catalog = self.deps.catalog.view();
        let node = self.deps.catalog.node();
        for (index, (name, topic)) in catalog.topics().enumerate() {
            if topic.owner == node {
                schedules::follow(self, topic);
            }
            if topic.delivery == Delivery::Reliable
                && topic.owner == node
                && (self.is_bare(topic) || self.has_waiting(name, topic))
            {
                // One that was deleted meanwhile, or a broker that stops, needs no metrics.
                if let Ok(Some(handle)) = self.get_by_id(topic.id).await {
                    handle.log_grew();
                }
            }
            if index % LOADED_AT_ONCE == 0 {
                tokio::task::yield_now().await;
            }
        }
    }

    /// The topic of that number, if it is served now.
    pub fn if_loaded(&self, id: TopicId) -> Option<TopicHandle> {
        self.table.serving(id)
    }

    /// The same, once it is served, if it is just being made from what the catalog was.
    pub(crate) async fn if_served(&self, id: TopicId) -> Option<TopicHandle> {
        self.table.if_served(id).await
    }

    /// How many topics are loaded, come or go.
    pub fn len(&self) -> usize {
        self.table.len()
    }

    /// Ends every actor; none is loaded any more.
    pub async fn stop_all(&self) {
        self.table.close().await;
    }

    /// Whether `id` belonged to a topic that stopped since it was last asked about.
    pub fn take_closing(&self, id: u64) -> bool {
        self.closing.lock().remove(id)
    }

    /// A consumer that attached again need not be told to close.
    pub(crate) fn not_closing(&self, consumer: ConsumerId) {
        self.closing.lock().remove(consumer.0);
    }

    /// Whether messages of the topic wait for somebody.
    pub fn has_waiting(&self, name: &TopicName, topic: &catalog::Topic) -> bool {
        let log = self.deps.store.topic(topic.id, topic.epoch);
        let bounds = log.bounds();
        let behind = |known: &catalog::Subscription| {
            log.subscription(known.id, known.start).backlog(bounds.next) > 0
        };
        bounds.next > bounds.start
            && (name.is_dead_letter() || topic.subscriptions.values().any(behind))
    }

    /// Where a new subscription of the topic begins if nobody says so; `None` where nothing is kept.
    pub fn start(&self, name: &TopicName) -> Option<Offset> {
        let view = self.deps.catalog.view();
        let topic = view.topic(name).filter(|topic| topic.delivery == Delivery::Reliable)?;
        let Bounds { start, next } = self.deps.store.topic(topic.id, topic.epoch).bounds();
        Some(view.start(name, topic, start..next))
    }

    /// The log of a topic that has one.
    ///
    /// # Errors
    /// `Precondition` when the topic is `NonReliable`; `Retry` when it has just gone to another broker.
    pub fn log_of(&self, name: &TopicName, topic: &catalog::Topic) -> Result<TopicLog, Fault> {
        match topic.delivery {
            Delivery::Reliable if topic.owner != self.deps.catalog.node() => Err(Fault::retry(
                format!("broker {} serves topic `{name}`; try again", topic.owner),
            )),
            Delivery::Reliable => Ok(self.deps.store.topic(topic.id, topic.epoch)),
            Delivery::NonReliable => Err(Fault::precondition(format!(
                "topic `{name}` keeps no messages: it is NonReliable, and they go to who listens at that moment"
            ))),
        }
    }

    /// Tells those who wait for something from a topic that another broker has it.
    pub fn has_gone(&self, id: TopicId) {
        self.resting.wake(id);
    }

    /// Forgets what was kept for a topic that is deleted for good.
    pub(crate) fn forget(&self, id: TopicId) {
        self.volatile.lock().remove(&id);

        self.resting.wake(id);
    }
}

/// Ids to be told "close" once. Bounded: beyond its length the oldest are forgotten, and are then
/// told "not found", which ends a client's health check as well.
#[derive(Default)]
struct Closing {
    ids: HashSet<u64>,
    order: VecDeque<u64>,
}

impl Closing {
    fn add(&mut self, attached: Attached) {
        attached.consumers.into_iter().for_each(|ConsumerId(id)| self.insert(id));
        attached.producers.into_iter().for_each(|ProducerId(id)| self.insert(id));
    }

    fn insert(&mut self, id: u64) {
        if self.ids.insert(id) {
            self.order.push_back(id);
        }
        while self.order.len() > CLOSING_LEN_MAX {
            if let Some(oldest) = self.order.pop_front() {
                self.ids.remove(&oldest);
            }
        }
    }

    fn remove(&mut self, id: u64) -> bool {
        self.ids.remove(&id)
    }
}
