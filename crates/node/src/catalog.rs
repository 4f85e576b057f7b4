//! This broker's access to the catalog: reads of the local replica, and changes through Raft.

use crate::CALL_TIMEOUT;
use crate::change_turns::ChangeTurns;
use crate::proposal::{self, Hold};
use crate::shared_read::SharedRead;
use danube_broker_telemetry::Clock;
use danube_catalog::change::{Change, Command, Fence, Outcome};
use danube_catalog::settings::{BrokerDefaults, TopicSettings};
use danube_catalog::{Catalog, Topic};
use danube_core::{Fault, NodeId, TopicName};
use danube_meta::Meta;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;

/// How long to wait for the local replica to catch up with the leader before reporting a topic as
/// missing.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the creation of a topic waits to learn the end offset of a deleted task queue with the
/// same name.
const QUEUE_END_TIMEOUT: Duration = Duration::from_secs(3);

/// A check that refuses a catalog change that would exceed a limit. The guard that it returns is
/// kept until the change has been applied or has failed.
type ChangeLimiter =
    Box<dyn Fn(&Catalog, &Change) -> Result<Box<dyn Send + Sync>, Fault> + Send + Sync>;

/// Reads and changes the catalog on behalf of one broker. Cheap to clone.
///
/// Catalog changes go through this client. The exception is the broker's registration with the
/// cluster, which uses [`Meta`] directly because it first runs before this client and the
/// reconciler exist.
#[derive(Clone)]
pub struct CatalogClient(Arc<Inner>);

struct Inner {
    meta: Meta,
    in_cluster: bool,
    defaults: BrokerDefaults,
    /// The newest catalog revision that the reconciler has applied to this broker's topics.
    reconciled: watch::Sender<u64>,
    last_settings: Mutex<Option<Arc<TopicSettings>>>,
    limiter: OnceLock<ChangeLimiter>,
    turns: ChangeTurns,
    reads: SharedRead,
}

impl CatalogClient {
    /// Creates the client. `defaults` are the topic settings from this broker's own configuration.
    pub fn new(meta: Meta, in_cluster: bool, defaults: BrokerDefaults) -> CatalogClient {
        let reconciled = watch::Sender::new(0);
        let last_settings = Mutex::default();
        let limiter = OnceLock::new();
        let turns = ChangeTurns::default();
        let reads = SharedRead::default();
        let inner =
            Inner { meta, in_cluster, defaults, reconciled, last_settings, limiter, turns, reads };
        CatalogClient(Arc::new(inner))
    }

    /// Sets the check that every later catalog change must pass before it is proposed, and starts
    /// limiting each namespace's concurrent proposals. Only the first call has an effect.
    pub fn limit_changes(&self, limiter: ChangeLimiter) {
        let _ = self.0.limiter.set(limiter);
    }

    /// Returns the Raft node, for membership changes, statistics and linearizable reads.
    pub fn meta(&self) -> &Meta {
        &self.0.meta
    }

    /// Returns an immutable snapshot of the local replica.
    pub fn view(&self) -> Arc<Catalog> {
        self.0.meta.view()
    }

    /// Returns a catalog with every change that was committed before the call. Concurrent callers
    /// share one request to the leader.
    ///
    /// # Errors
    /// As [`Meta::catch_up`], or the error that has stopped the catalog.
    pub async fn current_view(&self) -> Result<Arc<Catalog>, Fault> {
        if let Some(failure) = self.meta().failure() {
            return Err(failure.clone());
        }
        if self.in_cluster() {
            Box::pin(self.0.reads.run(self.meta().catch_up())).await?;
        }
        Ok(self.view())
    }

    /// Returns this broker's id.
    pub fn node(&self) -> NodeId {
        self.0.meta.node()
    }

    /// Returns a channel that reports each new revision of the local catalog replica.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.0.meta.watch()
    }

    /// Returns whether this broker is a cluster member, as opposed to a standalone broker.
    pub fn in_cluster(&self) -> bool {
        self.0.in_cluster
    }

    /// Returns the topic settings that apply where the catalog sets none.
    pub fn defaults(&self) -> &BrokerDefaults {
        &self.0.defaults
    }

    /// Commits a change through Raft. Loaded topics may not have seen it yet when this returns.
    ///
    /// # Errors
    /// As [`Meta::propose`].
    pub async fn commit(&self, change: impl Into<Change>) -> Result<Outcome, Fault> {
        self.commit_command(Command::new(change.into(), Clock::wall())).await
    }

    /// Like [`commit`](Self::commit), for a command that names its author.
    ///
    /// # Errors
    /// As [`Meta::propose`].
    pub async fn commit_command(&self, command: Command) -> Result<Outcome, Fault> {
        self.commit_holding(command, Hold::default()).await
    }

    /// Commits a [deletion](Change::needs_fence). Keeps `hold`, which blocks writes to what is
    /// being deleted, until the local catalog shows the final outcome. That can be long after this
    /// call has failed or was cancelled.
    ///
    /// # Errors
    /// As [`Meta::propose`].
    pub fn commit_holding(
        &self,
        mut command: Command,
        mut hold: Hold,
    ) -> BoxFuture<'_, Result<Outcome, Fault>> {
        Box::pin(async move {
            if self.view().should_await_queue_end(&command.change) {
                let reported = self.until(|view| !view.should_await_queue_end(&command.change));
                let _ = tokio::time::timeout(QUEUE_END_TIMEOUT, reported).await;
            }
            let admitted = match self.0.limiter.get() {
                Some(check) => {
                    let turn = self.0.turns.wait(self.view(), &command).await?;
                    Some((turn, check(&self.view(), &command.change)?))
                }
                None => None,
            };
            let needs_fence = command.change.needs_fence();
            if needs_fence {
                // Without a quorum, the deletion fails here, before it is proposed, so clients'
                // writes do not stay blocked.
                let view = self.current_view().await?;
                if self.in_cluster() {
                    let fence =
                        Fence { incarnation: view.incarnation(), unused: hold.unused.take() };
                    command = command.with_fence(fence);
                }
            }
            let meta = self.0.meta.clone();
            // The proposal continues if its caller disconnects, so a separate task owns its permits
            // and the guard `hold`, which blocks writes during a deletion.
            let proposal = tokio::spawn(async move {
                let fence = command.fence.as_ref().map(|fence| fence.incarnation);
                let outcome = proposal::propose(&meta, command).await;
                drop(admitted);
                if needs_fence && outcome.as_ref().is_err_and(proposal::is_in_doubt) {
                    tokio::spawn(async move {
                        proposal::settle(&meta, fence).await;
                        drop(hold);
                    });
                }
                outcome
            });
            proposal
                .await
                .unwrap_or_else(|_| Err(Fault::retry("the broker is stopping; try again")))
        })
    }

    /// Commits a change, then waits until the reconciler has applied it to this broker's topics.
    /// A topic actor must not call this, because the reconciler may be waiting for that actor.
    ///
    /// # Errors
    /// As [`Meta::propose`].
    pub async fn commit_and_wait(&self, change: impl Into<Change>) -> Result<Outcome, Fault> {
        self.commit_command_and_wait(Command::new(change.into(), Clock::wall())).await
    }

    /// Commits a command, which can record who made the change, then waits until the reconciler has
    /// applied it to this broker's topics.
    ///
    /// # Errors
    /// As [`Meta::propose`].
    pub async fn commit_command_and_wait(&self, command: Command) -> Result<Outcome, Fault> {
        let outcome = self.commit_command(command).await?;
        self.wait_for_reconciler().await;
        Ok(outcome)
    }

    /// Waits, for at most [`CALL_TIMEOUT`], until this broker's topics reflect the local catalog.
    pub async fn wait_for_reconciler(&self) {
        let revision = *self.watch().borrow();
        let reached = self.until_reconciled(revision);
        if tokio::time::timeout(CALL_TIMEOUT, reached).await.is_err() {
            tracing::warn!(revision, "timed out waiting for catalog revision to be applied");
        }
    }

    /// Waits until this broker's topics reflect the catalog up to `revision`.
    pub async fn until_reconciled(&self, revision: u64) {
        // Cannot fail: `self` owns the sender.
        let _ = self.0.reconciled.subscribe().wait_for(|reconciled| *reconciled >= revision).await;
    }

    /// Records that this broker's topics reflect the catalog up to `revision`.
    pub fn set_reconciled(&self, revision: u64) {
        self.0.reconciled.send_replace(revision);
    }

    /// Catches up with the catalog leader if the topic is not in the local replica, since another
    /// broker may have just created it. The wait is short, because without a quorum no topic can
    /// have been created.
    pub async fn catch_up_if_missing(&self, name: &TopicName) {
        if self.in_cluster() && self.view().partitions(name).is_empty() {
            self.catch_up().await;
        }
    }

    /// Waits briefly for the changes that were made through other brokers.
    pub async fn catch_up(&self) {
        if self.in_cluster() {
            let _ = tokio::time::timeout(CATCH_UP_TIMEOUT, self.meta().catch_up()).await;
        }
    }

    /// Waits until the local catalog replica satisfies `predicate`.
    pub async fn until(&self, predicate: impl Fn(&Catalog) -> bool) {
        let mut revisions = self.watch();
        while !predicate(&self.view()) {
            if revisions.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Returns a topic's effective settings, with all defaults and overrides resolved. Consecutive
    /// calls with equal results share one allocation.
    pub fn settings(
        &self,
        catalog: &Catalog,
        name: &TopicName,
        topic: &Topic,
    ) -> Arc<TopicSettings> {
        let settings = TopicSettings::resolve(catalog, name, topic, self.defaults());
        let mut last = self.0.last_settings.lock();
        last.take_if(|last| **last != settings);
        Arc::clone(last.get_or_insert_with(|| Arc::new(settings)))
    }

    /// Returns the partitions of the topic `name`, or the topic itself if it is not partitioned.
    ///
    /// # Errors
    /// `NotFound` if the topic does not exist.
    pub fn partitions(&self, name: &TopicName) -> Result<Vec<TopicName>, Fault> {
        let partitions = self.view().partitions(name);
        if partitions.is_empty() {
            return Err(Fault::not_found(format!(
                "topic `{name}` not found; `danube ctl topics list --namespace {}` lists the \
                 existing topics",
                name.namespace()
            )));
        }
        Ok(partitions)
    }
}
