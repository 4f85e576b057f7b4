//! What every part of one broker has: its options, clocks, catalog, log, counters.
//!
//! The parts stand upon each other, and each has what is below it: the node, then the
//! [schemas](crate::schema::Schemas), the [topics](crate::topics::Topics), and what
//! [calls](crate::context::Context) share. Nothing here knows a topic.
//!
//! Law: nothing in here is locked across an await.

use crate::audit::Audit;
use crate::clock::Clock;
use crate::cluster::Brokers;
use crate::cluster::drain::STALLED;
use crate::connections::Connections;
use crate::guard::{Caller, Quotas};
use crate::metrics::Metrics;
use crate::options::BrokerOptions;
use crate::storage;
use crate::storage::CUT_OFF;
use crate::traces::Traces;
use danube_catalog::change::{Change, Command, Outcome, TASKS_LEVEL};
use danube_catalog::settings::{BrokerDefaults, TopicSettings};
use danube_catalog::{Catalog, Topic};
use danube_core::intent::Persistence;
use danube_core::{Fault, Incarnation, TopicName, WallMs};
use danube_meta::Meta;
use danube_store::Store;
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio_util::sync::CancellationToken;

/// Bytes of publishes that may wait for their answer at a time, over all topics.
const PUBLISH_BYTES_MAX: usize = 64 << 20;
/// How long a call waits for a topic before it answers "try again". Official clients set no
/// deadline of their own, so every call must end by itself.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// How long the leader may take to say which topics there are.
const LEARN_TIMEOUT: Duration = Duration::from_secs(2);

/// Where a broker listens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Addresses {
    /// For clients (gRPC), and for administrators unless they have an address of their own.
    pub broker: SocketAddr,
    /// For administrators (gRPC).
    pub admin: SocketAddr,
    /// For people and Prometheus (HTTP).
    pub http: SocketAddr,
}

/// What every part of one broker has.
pub(crate) struct Node {
    pub(crate) options: BrokerOptions,
    pub(crate) clock: Clock,
    pub(crate) meta: Meta,
    pub(crate) store: Store,
    pub(crate) metrics: Metrics,
    pub(crate) traces: Traces,
    pub(crate) incarnation: Incarnation,
    pub(crate) connections: Connections,
    pub(crate) quotas: Arc<Quotas>,
    pub(crate) audit: Audit,
    /// How it stands with the log's second home.
    pub(crate) storage: Arc<storage::Shared>,
    /// The way to others, where there are some.
    pub(crate) brokers: Option<Brokers>,
    /// When this broker started.
    pub(crate) started_at: WallMs,
    /// What topics inherit of the options.
    pub(crate) defaults: BrokerDefaults,
    /// One permit per byte of a publish on its way.
    pub(crate) publish_memory: Arc<Semaphore>,
    /// Cancelled when the broker begins to stop: streams end by themselves then.
    pub(crate) stopping: CancellationToken,
    /// The revision of the catalog that this broker works by.
    pub(crate) followed: watch::Sender<u64>,
    last_settings: Mutex<Option<Arc<TopicSettings>>>,
    bound: OnceLock<Bound>,
}

/// What is known once the listeners are bound.
struct Bound {
    addresses: Addresses,
    broker_url: String,
}

impl Node {
    pub(crate) fn new(
        options: BrokerOptions,
        meta: Meta,
        store: Store,
        incarnation: Incarnation,
        brokers: Option<Brokers>,
    ) -> Node {
        Node {
            defaults: options.defaults(),
            metrics: Metrics::new(&options.metrics),
            traces: Traces::new(options.tracer.clone()),
            connections: Connections::new(
                options.admin_addr.is_some(),
                options.security.tokens.is_some(),
            ),
            quotas: Arc::new(Quotas::new(options.security.quota)),
            brokers,
            options,
            audit: Audit::default(),
            storage: Arc::default(),
            clock: Clock::start(),
            meta,
            store,
            incarnation,
            started_at: Clock::wall(),
            publish_memory: Arc::new(Semaphore::new(PUBLISH_BYTES_MAX)),
            stopping: CancellationToken::new(),
            followed: watch::Sender::new(0),
            last_settings: Mutex::default(),
            bound: OnceLock::new(),
        }
    }

    /// Changes the catalog. When this returns an outcome, this broker works by it.
    ///
    /// # Errors
    /// As [`Meta::propose`].
    pub(crate) async fn change(&self, change: impl Into<Change>) -> Result<Outcome, Fault> {
        self.propose(Command::new(change.into(), Clock::wall())).await
    }

    /// The same at the request of `caller`, who is authorized for it and recorded in the catalog's trail.
    ///
    /// # Errors
    /// As [`Caller::command`] and [`Meta::propose`].
    pub(crate) async fn change_by(
        &self,
        change: impl Into<Change>,
        caller: &Caller,
    ) -> Result<Outcome, Fault> {
        self.propose(caller.command(self, change.into())?.by(caller.by(""))).await
    }

    /// The same for a change that records its requester itself, and so gets no line in the trail.
    ///
    /// # Errors
    /// As [`Node::change_by`].
    pub(crate) async fn change_for(
        &self,
        change: impl Into<Change>,
        caller: &Caller,
    ) -> Result<Outcome, Fault> {
        self.propose(caller.command(self, change.into())?).await
    }

    async fn propose(&self, command: Command) -> Result<Outcome, Fault> {
        let outcome = self.meta.propose_command(command).await?;
        self.catch_up().await;
        Ok(outcome)
    }

    /// Waits until this broker works by the catalog as it is now.
    async fn catch_up(&self) {
        let revision = *self.meta.watch().borrow();
        let mut followed = self.followed.subscribe();
        let followed = followed.wait_for(|followed| *followed >= revision);
        if tokio::time::timeout(CALL_TIMEOUT, followed).await.is_err() {
            tracing::warn!(revision, "this broker does not yet work by a change of the catalog");
        }
    }

    /// Whether every broker that may come to read the log knows the steps of tasks.
    ///
    /// # Errors
    /// `Precondition`, while a cluster is at the level of an earlier version.
    pub(crate) fn check_tasks(&self) -> Result<(), Fault> {
        if self.brokers.is_none() || self.meta.view().level() >= TASKS_LEVEL {
            return Ok(());
        }
        Err(Fault::precondition(format!(
            "tasks need format level {TASKS_LEVEL}; once all brokers run this version, raise the cluster to it: \
             danube ctl cluster finalize-upgrade"
        )))
    }

    /// Why another broker may serve a topic that this one's catalog calls its own, if one may.
    pub(crate) fn may_have_lost(&self, topic: &Topic) -> Option<&'static str> {
        self.given_up().filter(|_| topic.persistence() != Persistence::Wal)
    }

    /// Why the others go on without this broker, which its catalog may never hear of.
    pub(crate) fn given_up(&self) -> Option<&'static str> {
        let stalled = self.brokers.as_ref()?.is_stalled.borrow().then_some(STALLED);
        stalled.or_else(|| self.storage.is_cut_off().then_some(CUT_OFF))
    }

    /// Resolves when the log of this broker of a cluster next begins to count as stalled.
    pub(crate) async fn stalls(&self) {
        let Some(brokers) = &self.brokers else { return std::future::pending().await };
        let mut told = brokers.is_stalled.subscribe();
        while told.changed().await.is_ok() && !*told.borrow_and_update() {}
    }

    /// Asks the leader before this broker says that there is no such topic: another one may have made it a moment ago. Without a
    /// quorum none was made, so that is not waited for long.
    pub(crate) async fn learn_of(&self, name: &TopicName) {
        if self.brokers.is_some() && self.meta.view().partitions(name).is_empty() {
            let _ = tokio::time::timeout(LEARN_TIMEOUT, self.meta.catch_up()).await;
        }
    }

    /// Waits until something holds of the catalog.
    pub(crate) async fn until(&self, holds: impl Fn(&Catalog) -> bool) {
        let mut revisions = self.meta.watch();
        while !holds(&self.meta.view()) {
            if revisions.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Waits until the shared store has all that was written so far.
    ///
    /// # Errors
    /// `Retry`: it does not have it in time.
    pub(crate) async fn shipped(&self) -> Result<(), Fault> {
        let (tell, told) = oneshot::channel();
        self.store.when_shipped(move |outcome| drop(tell.send(outcome)));
        let Ok(Ok(outcome)) = tokio::time::timeout(CALL_TIMEOUT, told).await else {
            let why =
                "the shared store does not take the log; see danube ctl cluster storage status";
            return Err(Fault::retry(why));
        };
        Ok(outcome?)
    }

    /// Sets the addresses; once, when the listeners are bound and before anybody connects.
    pub(crate) fn set_addresses(&self, addresses: Addresses, broker_url: String) {
        let first = self.bound.set(Bound { addresses, broker_url });
        assert!(first.is_ok(), "the listeners are bound once");
    }

    /// What holds for a topic, with all layers resolved. Topics that are alike and come one after the other share it.
    pub(crate) fn settings(
        &self,
        catalog: &Catalog,
        name: &TopicName,
        topic: &Topic,
    ) -> Arc<TopicSettings> {
        let settings = TopicSettings::resolve(catalog, name, topic, &self.defaults);
        let mut last = self.last_settings.lock();
        last.take_if(|last| **last != settings);
        Arc::clone(last.get_or_insert_with(|| Arc::new(settings)))
    }

    /// The topic, or the partitions of it, that `name` stands for.
    ///
    /// # Errors
    /// `NotFound` when there are none.
    pub(crate) fn partitions(&self, name: &TopicName) -> Result<Vec<TopicName>, Fault> {
        let partitions = self.meta.view().partitions(name);
        if partitions.is_empty() {
            return Err(Fault::not_found(format!(
                "topic `{name}` not found; `danube ctl topics list --namespace {}` shows what is there",
                name.namespace()
            )));
        }
        Ok(partitions)
    }

    fn bound(&self) -> &Bound {
        self.bound.get().expect("set before anything is served")
    }

    /// Where this broker listens.
    pub(crate) fn addresses(&self) -> Addresses {
        self.bound().addresses
    }

    /// The address that clients are told: with scheme, without trailing slash.
    pub(crate) fn broker_url(&self) -> &str {
        &self.bound().broker_url
    }
}
