//! [`Meta`], the public handle to the replicated catalog.

use crate::cluster::{Ping, RaftCluster};
use crate::error::MetaError;
use crate::node::{self, ClusterTask, NodeRequest, PROPOSALS_MAX};
use crate::options::{ClusterOptions, MetaOptions};
use crate::peers::{BoxedFuture, MembershipChange, RaftMember};
use crate::published::{MetaStats, PublishedState};
use danube_catalog::change::{Change, Command, Outcome};
use danube_catalog::{BrokerHealth, Catalog};
use danube_core::{Fault, NodeId, TopicId, WallMs};
use futures::future::BoxFuture;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};

/// Capacity of the queue of cluster queries and membership requests for the Raft thread.
pub(crate) const TASKS_MAX: usize = 64;
/// Timeout of a catalog proposal in standalone mode.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of a catalog proposal in a cluster: long enough to wait twice for a leader.
const PROPOSE_TIMEOUT_CLUSTER: Duration = Duration::from_secs(11);

/// Handle to the replicated catalog. Clones share the same catalog. Dropping the last handle closes
/// it in the background; call [`Meta::close`] to wait for that.
#[derive(Debug, Clone)]
pub struct Meta {
    pub(crate) requests: mpsc::Sender<NodeRequest>,
    tasks: mpsc::Sender<ClusterTask>,
    timeout: Duration,
    published: Arc<PublishedState>,
    node: NodeId,
    cluster_name: Option<Arc<str>>,
    /// The Raft thread drops the sender of this channel after closing the catalog's files.
    alive: watch::Receiver<()>,
}

impl Meta {
    /// Opens the catalog as a single-node Raft cluster. On return, the node is the leader and
    /// [`Meta::view`] includes every committed change.
    ///
    /// # Errors
    /// Fails if the directory is inaccessible, locked by another process, or unreadable by this
    /// version.
    pub async fn open(options: MetaOptions) -> Result<Meta, MetaError> {
        Meta::start(options, None).await
    }

    /// Opens the catalog as a cluster member, first creating or joining the cluster if necessary.
    /// Waits without a time limit for a quorum. On return, [`Meta::view`] includes every change
    /// committed before the call.
    ///
    /// # Errors
    /// As [`Meta::open`].
    pub async fn open_in_cluster(
        options: MetaOptions,
        cluster: ClusterOptions,
    ) -> Result<Meta, MetaError> {
        Meta::start(options, Some(cluster)).await
    }

    fn start(
        options: MetaOptions,
        cluster: Option<ClusterOptions>,
    ) -> BoxFuture<'static, Result<Meta, MetaError>> {
        Box::pin(async move {
            let timeout = if cluster.is_some() { PROPOSE_TIMEOUT_CLUSTER } else { PROPOSE_TIMEOUT };
            let (requests, queue) = mpsc::channel(PROPOSALS_MAX);
            let (tasks, task_rx) = mpsc::channel(TASKS_MAX);
            let (ready, opened) = oneshot::channel();
            let (alive_tx, alive) = watch::channel(());
            let published = Arc::new(PublishedState::new());
            let dir = options.dir.clone();
            let not_started = |why: String| MetaError::NotStarted { dir: dir.clone(), why };
            let thread_published = Arc::clone(&published);
            std::thread::Builder::new()
                .name("danube-meta".to_owned())
                .spawn(move || {
                    node::run(&options, cluster, &thread_published, ready, queue, task_rx, alive_tx)
                })
                .map_err(|error| {
                    not_started(format!("failed to spawn the Raft thread: {error}"))
                })?;
            // The thread exits without reporting only if it panics, which redb may do on a
            // corrupted file.
            let info = opened.await.unwrap_or_else(|_| {
                Err(not_started(
                    "the Raft thread panicked; the catalog file may be damaged, see the log"
                        .to_owned(),
                ))
            })?;
            let node = NodeId(info.node);
            let cluster_name = info.cluster.map(Arc::from);
            Ok(Meta { requests, tasks, timeout, published, node, cluster_name, alive })
        })
    }

    /// Commits `change` through Raft and applies it, with `at` as its timestamp. On success the
    /// change is durable and visible in [`Meta::view`]. Dropping the future does not cancel the
    /// proposal.
    ///
    /// # Errors
    /// The catalog's rejection of the change; [`Retry`](danube_core::FaultKind::Retry) if there is
    /// no leader, the catalog is closing, or the proposal timed out (it may still be applied);
    /// [`Unsupported`](danube_core::FaultKind::Unsupported) or
    /// [`Internal`](danube_core::FaultKind::Internal) if the catalog has stopped permanently.
    pub async fn propose(&self, change: impl Into<Change>, at: WallMs) -> Result<Outcome, Fault> {
        self.propose_command(Command::new(change.into(), at)).await
    }

    /// Proposes a prebuilt command after checking it against the catalog's [admission
    /// rules](Catalog::admit).
    ///
    /// # Errors
    /// As [`Meta::propose`].
    pub fn propose_command(&self, command: Command) -> BoxFuture<'_, Result<Outcome, Fault>> {
        Box::pin(async move {
            self.view().check_level(&command)?;
            self.view().admit(&command.change)?;
            self.submit(command).await
        })
    }

    /// Proposes a command without any check.
    pub(crate) fn submit(&self, command: Command) -> BoxFuture<'_, Result<Outcome, Fault>> {
        Box::pin(async move {
            let command = command.from_node(self.node()).encode().into();
            let (reply, reply_rx) = oneshot::channel();
            let proposal = async {
                let request = NodeRequest::Propose { command, reply };
                self.requests.send(request).await.map_err(|_| self.closed_error())?;
                reply_rx.await.unwrap_or_else(|_| Err(self.closed_error()))
            };
            match tokio::time::timeout(self.timeout, proposal).await {
                Ok(result) => result,
                Err(_) => Err(Fault::retry(format!(
                    "the catalog did not respond within {} s; the change may still happen, so \
                     check the current state before retrying",
                    self.timeout.as_secs()
                ))),
            }
        })
    }

    /// Waits until [`Meta::view`] includes every change committed before the call.
    ///
    /// # Errors
    /// `Retry` if there is no leader or this broker lags too far behind.
    pub fn catch_up(&self) -> BoxFuture<'_, Result<(), Fault>> {
        Box::pin(async move {
            self.with_cluster(|cluster| async move { cluster.catch_up().await }).await?
        })
    }

    /// Obtains a liveness lease from the leader. Returns the milliseconds, counted from the start
    /// of the call, during which this broker will not be declared dead, unless [`Meta::view`] shows
    /// that it already was.
    ///
    /// # Errors
    /// As [`Meta::catch_up`].
    pub async fn lease(&self) -> Result<u64, Fault> {
        self.with_cluster(|cluster| async move { cluster.lease().await }).await?
    }

    /// Returns the cluster's members and their liveness as seen by the leader, or by pinging each
    /// one if the leader is unavailable.
    ///
    /// # Errors
    /// `Retry` if the catalog is closing, or its thread is blocked.
    pub fn members(&self) -> BoxFuture<'_, Result<Vec<RaftMember>, Fault>> {
        Box::pin(async move {
            if self.published.heartbeat.is_stalled() {
                return Err(Fault::retry(
                    "the catalog's disk is not responding; ask another broker",
                ));
            }
            self.with_cluster(|cluster| async move { cluster.member_status().await }).await
        })
    }

    /// Returns the members with the health that each one reports directly, and asks them to probe
    /// their disks. It needs no leader, and works after this broker's catalog has stopped.
    ///
    /// # Errors
    /// `Retry` if the catalog is closing.
    pub async fn poll_members(&self) -> Result<Vec<RaftMember>, Fault> {
        self.with_cluster(|cluster| async move { cluster.ping_members(Ping::WithProbe).await })
            .await
    }

    /// Sets the health that this broker reports to the others. The catalog adds its own state.
    pub fn report_health(&self, health: BrokerHealth) {
        self.published.set_health(health);
    }

    /// Returns whether another broker has [polled](Meta::poll_members) this one since the last
    /// call.
    pub fn take_probe_request(&self) -> bool {
        self.published.is_probe_requested.swap(false, Relaxed)
    }

    /// Asks the other brokers whether this one is still a member. Returns `None` if none of them
    /// reaches a leader. It works for a broker that no leader contacts any more.
    pub async fn is_member_for_leader(&self) -> Option<bool> {
        let asked =
            self.with_cluster(|cluster| async move { cluster.is_member_for_leader().await });
        asked.await.ok().flatten()
    }

    /// Returns the members and their liveness if this broker is the leader; otherwise clears its
    /// liveness data and returns `None`. Members reported as silent for too long get no
    /// [lease](Meta::lease) until the next call.
    ///
    /// # Errors
    /// `Retry` if the catalog is closing.
    pub async fn members_if_leader(&self) -> Result<Option<Vec<RaftMember>>, Fault> {
        self.with_cluster(|cluster| async move { cluster.members_if_leader().await }).await
    }

    /// Returns the node id of the broker at `address`, which need not be a cluster member.
    ///
    /// # Errors
    /// `Precondition` if no broker responds there.
    pub async fn node_id_at(&self, address: &str) -> Result<NodeId, Fault> {
        let address = address.to_owned();
        self.with_cluster(|cluster| async move { cluster.node_id_at(&address).await }).await?
    }

    /// Adds, promotes or removes a member of the Raft cluster.
    ///
    /// # Errors
    /// `Precondition` if the change is not allowed; `Retry` if there is no leader. The change
    /// can then be repeated.
    pub async fn change_membership(&self, change: MembershipChange) -> Result<(), Fault> {
        self.with_cluster(|cluster| async move { cluster.change_membership(&change).await }).await?
    }

    /// Runs `work` as a separate task on the Raft thread, so that it does not block proposals.
    pub(crate) async fn with_cluster<T: Send + 'static, F: Future<Output = T> + Send>(
        &self,
        work: impl FnOnce(Arc<RaftCluster>) -> F + Send + 'static,
    ) -> Result<T, Fault> {
        let (reply, reply_rx) = oneshot::channel();
        let task: ClusterTask = Box::new(move |cluster| {
            Box::pin(async move { drop(reply.send(work(cluster).await)) }) as BoxedFuture<()>
        });
        self.tasks.send(task).await.map_err(|_| self.closed_error())?;
        reply_rx.await.map_err(|_| self.closed_error())
    }

    /// Returns the catalog as applied on this broker so far. It may lag behind the leader.
    pub fn view(&self) -> Arc<Catalog> {
        self.published.view()
    }

    /// Subscribes to the catalog revisions that brokers must act on, such as a topic deletion.
    /// Revisions increase and may skip numbers. [`Meta::view`] is at least at the notified
    /// revision.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.published.watch()
    }

    /// Subscribes to topic creation. The value is the id that the next topic will get;
    /// [`Meta::view`] already includes the new topics.
    pub fn watch_topics(&self) -> watch::Receiver<TopicId> {
        self.published.watch_topics()
    }

    /// Subscribes to changes of the authorization settings. [`Meta::view`] already includes the
    /// change.
    pub fn watch_security(&self) -> watch::Receiver<u64> {
        self.published.watch_security()
    }

    /// Returns the fatal error that stopped this broker from applying catalog changes, if any. Only
    /// a restart clears it.
    pub fn failure(&self) -> Option<&Fault> {
        self.published.stopped()
    }

    /// Returns whether an error of its disk has stopped the catalog. Opening it again then clears
    /// the [failure](Meta::failure).
    pub fn has_disk_failed(&self) -> bool {
        self.failure().is_some() && self.published.has_file_failed()
    }

    /// Returns whether this broker takes no part in Raft, because its catalog has stopped or its
    /// disk is stalled. [`Meta::view`] may then be out of date.
    pub fn is_failing(&self) -> bool {
        self.published.is_failing()
    }

    /// Returns a number for the write to the Raft log that is in progress, or else for an empty
    /// task that the Raft thread has not run since the last call. Gives it the next such task.
    pub fn pending_operation(&self) -> Option<u64> {
        let heartbeat = self.published.heartbeat.pending_write();
        if heartbeat.is_none() {
            self.published.heartbeat.begin_write();
            let task: ClusterTask = Box::new(|cluster| {
                cluster.published.heartbeat.end_write();
                Box::pin(async {})
            });
            if self.tasks.try_send(task).is_err() {
                self.published.heartbeat.end_write();
            }
        }
        let write = self.published.disk.pending_write();
        write.map(|number| 2 * number).or(heartbeat.map(|number| 2 * number + 1))
    }

    /// Returns this broker's Raft node id.
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Returns the name of this broker's cluster, or `None` in standalone mode. Forced recovery
    /// appends a plus sign and a hash to the name.
    pub fn cluster_name(&self) -> Option<String> {
        self.cluster_name.as_deref().map(str::to_owned)
    }

    /// Returns the Raft address of a member. After a move, the catalog has it only later.
    pub fn raft_address(&self, node: NodeId) -> Option<String> {
        self.published.raft_address(node)
    }

    /// Returns current Raft statistics.
    pub fn stats(&self) -> MetaStats {
        self.published.stats()
    }

    /// Closes the catalog and waits until its files are released. Proposals in progress complete
    /// unless they are waiting for other brokers; later ones fail with
    /// [`Retry`](danube_core::FaultKind::Retry). Idempotent.
    pub async fn close(&self) {
        self.published.close();
        // A send error means that the Raft thread is already shutting down.
        let _ = self.requests.send(NodeRequest::Close).await;
        let mut alive = self.alive.clone();
        while alive.changed().await.is_ok() {}
    }

    /// Waits until [`Meta::close`] has been called.
    pub async fn closing(&self) {
        self.published.closing().await;
    }

    #[cfg(test)]
    pub(crate) fn alive(&self) -> watch::Receiver<()> {
        self.alive.clone()
    }

    fn closed_error(&self) -> Fault {
        match self.published.stopped() {
            Some(fault) => fault.clone(),
            None => {
                Fault::retry("the catalog is closed or closing; try another broker or retry later")
            }
        }
    }
}
