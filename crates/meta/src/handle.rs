//! The face of the replicated catalog.

use crate::cluster::{Cluster, Member};
use crate::error::MetaError;
use crate::node::{self, PROPOSALS_MAX, Request, Task};
use crate::options::{ClusterOptions, MetaOptions};
use crate::peers::Enrol;
use crate::published::{MetaStats, Published};
use danube_catalog::Catalog;
use danube_catalog::change::{Change, Command, Outcome};
use danube_core::{Fault, NodeId, TopicId, WallMs};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};

/// Questions about the cluster that may wait for the consensus thread.
pub(crate) const TASKS_MAX: usize = 64;
/// How long a proposal may take: with other brokers, twice as long as it may be looked for a leader.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
const PROPOSE_TIMEOUT_CLUSTER: Duration = Duration::from_secs(11);

/// The replicated catalog. A clone is another handle to the same; when the last one is dropped the
/// catalog closes by itself, but only [`Meta::close`] says when.
#[derive(Debug, Clone)]
pub struct Meta {
    pub(crate) requests: mpsc::Sender<Request>,
    tasks: mpsc::Sender<Task>,
    timeout: Duration,
    published: Arc<Published>,
    node: NodeId,
    /// Its sender lives as long as the thread has files open.
    alive: watch::Receiver<()>,
}

impl Meta {
    /// Opens the catalog as a cluster of one. When this returns, the node leads and
    /// [`Meta::view`] has everything that was ever confirmed.
    ///
    /// # Errors
    /// The directory cannot be used, is in use, or holds what this version cannot read.
    pub async fn open(options: MetaOptions) -> Result<Meta, MetaError> {
        Meta::start(options, None).await
    }

    /// Opens the catalog as one of a cluster, which is formed, found or waited for as `cluster` says. When this returns,
    /// [`Meta::view`] has everything that the cluster had agreed upon when it was called; until then it may take as long as it
    /// takes the others to be there.
    ///
    /// # Errors
    /// As [`Meta::open`].
    pub async fn open_in_cluster(
        options: MetaOptions,
        cluster: ClusterOptions,
    ) -> Result<Meta, MetaError> {
        Meta::start(options, Some(cluster)).await
    }

    async fn start(
        options: MetaOptions,
        cluster: Option<ClusterOptions>,
    ) -> Result<Meta, MetaError> {
        let timeout = if cluster.is_some() { PROPOSE_TIMEOUT_CLUSTER } else { PROPOSE_TIMEOUT };
        let (requests, queue) = mpsc::channel(PROPOSALS_MAX);
        let (tasks, asked) = mpsc::channel(TASKS_MAX);
        let (ready, opened) = oneshot::channel();
        let (living, alive) = watch::channel(());
        let published = Arc::new(Published::new());
        let dir = options.dir.clone();
        let not_started = |why: String| MetaError::NotStarted { dir: dir.clone(), why };
        let shown = Arc::clone(&published);
        std::thread::Builder::new()
            .name("danube-meta".to_owned())
            .spawn(move || node::run((&options, cluster), &shown, ready, (queue, asked), living))
            .map_err(|error| not_started(format!("no thread: {error}")))?;
        // The thread ends without a word only when it panics; the database may do that over a
        // file that was altered behind its back.
        let node = opened.await.unwrap_or_else(|_| {
            Err(not_started("its thread failed; the file may be damaged, see the log".to_owned()))
        })?;
        Ok(Meta { requests, tasks, timeout, published, node, alive })
    }

    /// Puts `change` in order behind all earlier ones and applies it. `at` is the time that the
    /// catalog will remember for it. When this returns an outcome, the change is on the device and
    /// in [`Meta::view`]. Dropping the future does not take the proposal back.
    ///
    /// # Errors
    /// The refusal of the change; [`Retry`](danube_core::FaultKind::Retry) when there is no leader,
    /// the catalog is closing, or no answer came in time (the change may then still
    /// happen); [`Unsupported`](danube_core::FaultKind::Unsupported) or
    /// [`Internal`](danube_core::FaultKind::Internal) when the catalog has stopped for good.
    pub async fn propose(&self, change: impl Into<Change>, at: WallMs) -> Result<Outcome, Fault> {
        self.propose_command(Command::new(change.into(), at)).await
    }

    /// The same, asked for by `by`, which the catalog's trail is to have.
    ///
    /// # Errors
    /// As [`Meta::propose`].
    pub async fn propose_by(
        &self,
        change: impl Into<Change>,
        at: WallMs,
        by: String,
    ) -> Result<Outcome, Fault> {
        self.propose_command(Command::new(change.into(), at).by(by)).await
    }

    /// Proposes a command that the caller has built. Every proposal passes here, and is held against
    /// the [admission rules](Catalog::admit) first.
    ///
    /// # Errors
    /// As [`Meta::propose`].
    pub async fn propose_command(&self, command: Command) -> Result<Outcome, Fault> {
        self.view().check_level(&command)?;
        self.view().admit(&command.change)?;
        let command = command.from_node(self.node()).encode();
        let (reply, answer) = oneshot::channel();
        let asking = async {
            let request = Request::Propose { command, reply };
            self.requests.send(request).await.map_err(|_| self.gone())?;
            answer.await.unwrap_or_else(|_| Err(self.gone()))
        };
        match tokio::time::timeout(self.timeout, asking).await {
            Ok(end) => end,
            Err(_) => Err(Fault::retry(format!(
                "the catalog gave no answer within {} s; the change may still happen, so look \
                 before trying again",
                self.timeout.as_secs()
            ))),
        }
    }

    /// Waits until [`Meta::view`] has everything that the cluster has agreed upon by now.
    ///
    /// # Errors
    /// `Retry`: there is no leader, or this broker is far behind.
    pub async fn catch_up(&self) -> Result<(), Fault> {
        self.with_cluster(|cluster| async move { cluster.catch_up().await }).await?
    }

    /// For how many milliseconds from this call on the broker is not given up for silence, unless [`Meta::view`] says that it was.
    ///
    /// # Errors
    /// As [`Meta::catch_up`].
    pub async fn lease(&self) -> Result<u64, Fault> {
        self.with_cluster(|cluster| async move { cluster.lease().await }).await?
    }

    /// Who belongs to the cluster, and how they do: as the leader has heard, or else as they answer now.
    ///
    /// # Errors
    /// `Retry`: the catalog is closing.
    pub async fn members(&self) -> Result<Vec<Member>, Fault> {
        self.with_cluster(|cluster| async move { cluster.survey().await }).await
    }

    /// The same as this broker has heard, if it leads; else nobody, and what it had heard is forgotten. Who is silent for too long
    /// in the answer gets no [lease](Meta::lease) until the next call.
    ///
    /// # Errors
    /// `Retry`: the catalog is closing.
    pub async fn led_members(&self) -> Result<Option<Vec<Member>>, Fault> {
        self.with_cluster(|cluster| async move { cluster.led_members().await }).await
    }

    /// The number of the broker at `address`, which need not belong to the cluster.
    ///
    /// # Errors
    /// `Precondition`: none answers there.
    pub async fn who_is(&self, address: &str) -> Result<NodeId, Fault> {
        let address = address.to_owned();
        self.with_cluster(|cluster| async move { cluster.who_is(&address).await }).await?
    }

    /// Changes who belongs to the cluster.
    ///
    /// # Errors
    /// `Precondition` for what cannot be; `Retry` without a leader, or while another change is under way.
    pub async fn enrol(&self, change: Enrol) -> Result<(), Fault> {
        self.with_cluster(|cluster| async move { cluster.enrol(&change).await }).await?
    }

    /// Has the consensus thread do something, which proposals do not wait for.
    async fn with_cluster<T: Send + 'static, F: Future<Output = T> + Send>(
        &self,
        work: impl FnOnce(Arc<Cluster>) -> F + Send + 'static,
    ) -> Result<T, Fault> {
        let (reply, answer) = oneshot::channel();
        let task: Task = Box::new(move |cluster| {
            Box::pin(async move { drop(reply.send(work(cluster).await)) }) as Pending<()>
        });
        self.tasks.send(task).await.map_err(|_| self.gone())?;
        answer.await.map_err(|_| self.gone())
    }

    /// The catalog as applied here so far.
    pub fn view(&self) -> Arc<Catalog> {
        self.published.view()
    }

    /// Tells of each revision of the catalog that brokers have to act upon: see
    /// [`Outcome::is_followed`]. Revisions grow, and may skip numbers. The view is then at least of
    /// that revision.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.published.watch()
    }

    /// Tells when topics were made, with the number that the next one gets. The view has them then.
    pub fn watch_topics(&self) -> watch::Receiver<TopicId> {
        self.published.watch_topics()
    }

    /// Tells when it has changed who may do what. The view has it then.
    pub fn watch_security(&self) -> watch::Receiver<u64> {
        self.published.watch_security()
    }

    /// Why this broker's catalog follows no change any more, until a restart.
    pub fn failure(&self) -> Option<&Fault> {
        self.published.stopped()
    }

    /// This broker's number in its cluster.
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// How the consensus stands now.
    pub fn stats(&self) -> MetaStats {
        self.published.stats()
    }

    /// Closes the catalog: what was taken is finished unless it waits for other brokers, and when this returns the files are closed
    /// and another process may have them. Proposals from now on are refused with
    /// [`Retry`](danube_core::FaultKind::Retry). Closing twice does no harm.
    pub async fn close(&self) {
        self.published.close();
        // Where nobody takes the request any more it is closing already.
        let _ = self.requests.send(Request::Close).await;
        let mut alive = self.alive.clone();
        while alive.changed().await.is_ok() {}
    }

    #[cfg(test)]
    pub(crate) fn alive(&self) -> watch::Receiver<()> {
        self.alive.clone()
    }

    fn gone(&self) -> Fault {
        match self.published.stopped() {
            Some(fault) => fault.clone(),
            None => Fault::retry("the catalog is closed or closing; try another broker, or later"),
        }
    }
}
