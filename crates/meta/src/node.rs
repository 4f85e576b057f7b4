//! Starts and runs the Raft node on a dedicated thread with its own runtime.
//!
//! The thread shares only queues with the rest of the broker, so message traffic cannot delay Raft
//! and Raft's fsyncs cannot delay messages. Proposals that arrive during a write are batched into
//! the next log entry.
//!
//! Invariant: when the node reports ready, it has applied every entry committed until then.

use crate::bootstrap::{BootstrapStep, next_step};
use crate::cluster::addresses::{self, IDENTIFY_TIMEOUT, JOIN_INTERVAL};
use crate::cluster::vote_guard;
use crate::cluster::{PeerRpcHandler, RaftCluster, into_fault};
use crate::compaction::Compaction;
use crate::elections;
use crate::erasure;
use crate::error::MetaError;
use crate::file::{CatalogFile, ClusterIdentity};
use crate::log::{APPEND_BYTES_MAX, RaftLogStore};
use crate::network::RaftClientFactory;
use crate::options::{ClusterOptions, MetaOptions, StartupWait};
use crate::peers::{BoxedFuture, MembershipChange, NodeInfo, PeerRpc};
use crate::published::PublishedState;
use crate::recovery::recover;
use crate::seed_promotion;
use crate::startup_wait::WaitReporter;
use crate::state_machine::{CatalogStateMachine, Raft};
use crate::stored_command::StoredCommand;
use crate::types::CommandBatch;
use danube_catalog::change::Outcome;
use danube_core::{Fault, NodeId};
use openraft::async_runtime::WatchReceiver;
use openraft::{BasicNode, Config, SnapshotPolicy};
use std::collections::BTreeMap;
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Capacity of the proposal queue, and the maximum number of proposals batched into one Raft log
/// entry.
pub(crate) const PROPOSALS_MAX: usize = 1024;
/// Raft log entries kept after a snapshot in standalone mode.
const ENTRIES_KEPT: u64 = 100;
/// Raft log entries kept after a snapshot in a cluster, so that a lagging follower needs no
/// snapshot.
const ENTRIES_KEPT_CLUSTER: u64 = 10_000;
/// How long a standalone node may take to elect itself, which needs only a few disk writes.
const SELF_ELECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between polls of other brokers while creating, joining or rejoining a cluster.
const DISCOVERY_INTERVAL: Duration = Duration::from_millis(500);
/// Node id stored in a new catalog file in standalone mode.
const STANDALONE_NODE: u64 = NodeId::STANDALONE.0;

/// A request to the Raft thread.
#[derive(Debug)]
pub(crate) enum NodeRequest {
    /// Commit and apply an encoded catalog command.
    Propose {
        command: StoredCommand,
        reply: oneshot::Sender<Result<Outcome, Fault>>,
    },
    Close,
}

/// Work other than a proposal that runs on the Raft thread.
pub(crate) type ClusterTask = Box<dyn FnOnce(Arc<RaftCluster>) -> BoxedFuture<()> + Send>;

/// Runs the Raft node until it is closed or all handles are dropped. Must be called on a dedicated
/// thread. Drops `alive` after closing all files.
pub(crate) fn run(
    options: &MetaOptions,
    cluster: Option<ClusterOptions>,
    published: &Arc<PublishedState>,
    mut ready: oneshot::Sender<Result<NodeInfo, MetaError>>,
    requests: mpsc::Receiver<NodeRequest>,
    tasks: mpsc::Receiver<ClusterTask>,
    alive: watch::Sender<()>,
) {
    let (runtime, cluster) = match start(options, cluster, published, &mut ready) {
        Ok(Some(started)) => started,
        Ok(None) => return,
        Err(error) => {
            let _ = ready.send(Err(error));
            return;
        }
    };
    let _ = ready.send(Ok(cluster.node_info()));
    runtime.spawn(run_tasks(Arc::clone(&cluster), tasks));
    runtime.block_on(serve(&cluster, requests));
    drop(cluster);
    // Dropping the runtime cancels all tasks and waits for any snapshot write. The last task closes
    // and unlocks the file.
    drop(runtime);
    drop(alive);
}

type Started = (tokio::runtime::Runtime, Arc<RaftCluster>);

/// Opens the catalog file and starts Raft. Returns `None` if the caller stopped waiting for
/// startup.
fn start(
    options: &MetaOptions,
    options_cluster: Option<ClusterOptions>,
    published: &Arc<PublishedState>,
    ready: &mut oneshot::Sender<Result<NodeInfo, MetaError>>,
) -> Result<Option<Started>, MetaError> {
    let not_started = |why: String| MetaError::NotStarted { dir: options.dir.clone(), why };
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_time().thread_name("danube-meta-io");
    if options_cluster.is_some() {
        runtime.enable_io();
    }
    let runtime = runtime.build().map_err(|error| not_started(error.to_string()))?;
    #[cfg(test)]
    if let Some(clock) = options.clock.clone() {
        runtime.block_on(clock.follow());
    }
    let new = options_cluster.as_ref().map_or(STANDALONE_NODE, |cluster| cluster.new_node.0);
    let is_restart = CatalogFile::exists(&options.dir)?;
    let file = Arc::new(CatalogFile::open(&options.dir, new)?);
    let read = |error| file.error("read", &error);
    let node = file.node().map_err(read)?;
    let identity = file.identity().map_err(read)?;
    if options_cluster.is_none() && identity.cluster.is_some() {
        return Err(not_started(
            "it belongs to a broker of a cluster; start it with --mode cluster and the Raft \
             address that the other brokers know (--raft-addr)"
                .to_owned(),
        ));
    }
    let machine = CatalogStateMachine::load(Arc::clone(&file), Arc::clone(published))
        .map_err(read)?
        .map_err(|fault| MetaError::Unreadable { dir: options.dir.clone(), fault })?;
    let log = RaftLogStore::new(Arc::clone(&file), Arc::clone(published));
    let backlog = machine.erasure_backlog();
    let joined = options_cluster.as_ref();
    let address = joined.map(|cluster| cluster.address.clone()).unwrap_or_default();
    let seeds = joined.map(|cluster| cluster.seeds.clone()).unwrap_or_default();
    let peers = joined.map(|cluster| Arc::clone(&cluster.peers));
    let cluster = RaftCluster::new(
        node,
        address,
        seeds,
        peers,
        Arc::clone(&file),
        identity,
        Arc::clone(published),
    );
    if let Some(cluster_options) = &options_cluster {
        runtime.block_on(addresses::check_id_is_unused(&cluster, &file)).map_err(not_started)?;
        let survivors = if cluster_options.force_recovery { &*cluster_options.seeds } else { &[] };
        runtime.block_on(recover(&cluster, &file, survivors)).map_err(not_started)?;
    }
    let term_before = file.vote().map_err(read)?.map_or(0, |vote| vote.leader_id.term);
    let started = runtime.block_on(async {
        let started = async {
            match options_cluster {
                None => start_standalone(options, &cluster, log, machine).await,
                Some(cluster_options) => {
                    start_clustered(options, cluster_options, &cluster, log, machine, is_restart)
                        .await
                }
            }
        };
        tokio::select! {
            started = started => Some(started),
            () = ready.closed() => None,
        }
    });
    match started {
        None => Ok(None),
        Some(Ok(raft)) => {
            published.set_metrics_source(raft.metrics(), term_before);
            published.watch_file(Arc::clone(&file.flags));
            runtime.spawn(erasure::run(raft, file, backlog));
            Ok(Some((runtime, cluster)))
        }
        Some(Err(why)) => Err(match published.stopped() {
            Some(fault) => MetaError::Unreadable { dir: options.dir.clone(), fault: fault.clone() },
            None => not_started(why),
        }),
    }
}

/// Creates the openraft instance and registers it with `cluster`.
async fn start_raft(
    config: Config,
    compaction: Compaction,
    cluster: &Arc<RaftCluster>,
    log: RaftLogStore,
    machine: CatalogStateMachine,
) -> Result<Raft, String> {
    let network = RaftClientFactory::new(Arc::clone(cluster));
    let growth = machine.log_growth();
    let raft = Raft::new(cluster.node, Arc::new(config), network, log, machine).await;
    let raft = raft.map_err(|error| error.to_string())?;
    cluster.set_raft(raft.clone());
    tokio::spawn(compaction.run(raft.clone(), growth));
    Ok(raft)
}

/// Starts Raft in standalone mode and waits until this node is the leader and has applied its log.
pub(crate) async fn start_standalone(
    options: &MetaOptions,
    cluster: &Arc<RaftCluster>,
    log: RaftLogStore,
    machine: CatalogStateMachine,
) -> Result<Raft, String> {
    let entries_min = options.snapshot_every;
    let compaction = Compaction { entries_min, entries_kept: ENTRIES_KEPT.min(entries_min) };
    let raft = start_raft(config(), compaction, cluster, log, machine).await?;
    let initialised = raft.is_initialized().await.map_err(|error| error.to_string())?;
    if initialised {
        // Elect immediately, since there is no other candidate.
        raft.trigger().elect(false).await.map_err(|error| error.to_string())?;
    } else {
        let single_node = BTreeMap::from([(cluster.node, BasicNode::new(""))]);
        raft.initialize(single_node).await.map_err(|error| error.to_string())?;
    }
    raft.wait(Some(SELF_ELECTION_TIMEOUT))
        .current_leader(cluster.node, "to lead")
        .await
        .map_err(|error| error.to_string())?;
    // Committing an entry in this term commits and applies all earlier entries.
    let empty = CommandBatch { commands: Vec::new() };
    raft.client_write(empty).await.map_err(|error| error.to_string())?;
    Ok(raft)
}

/// Starts Raft as a cluster member, creating or joining the cluster if necessary, and waits until
/// this node has caught up with the leader. `is_restart` is false if the node id is new.
async fn start_clustered(
    options: &MetaOptions,
    cluster_options: ClusterOptions,
    cluster: &Arc<RaftCluster>,
    log: RaftLogStore,
    machine: CatalogStateMachine,
    is_restart: bool,
) -> Result<Raft, String> {
    let config = elections::config(config());
    let compaction =
        Compaction { entries_min: options.snapshot_every, entries_kept: ENTRIES_KEPT_CLUSTER };
    let raft = start_raft(config, compaction, cluster, log, machine).await?;
    let ClusterOptions { new_cluster, waits_to_be_added, serve, mut on_wait, .. } = cluster_options;
    let initialised = raft.is_initialized().await.map_err(|error| error.to_string())?;
    tokio::spawn(serve(PeerRpcHandler(Arc::clone(cluster))));
    let node = NodeId(cluster.node);
    let reporter = Arc::new(WaitReporter::new(move |reason| on_wait(StartupWait { node, reason })));
    let mut until_caught_up = JoinSet::new();
    // Even a file without a log may be an older copy of a voter's.
    if is_restart {
        let cluster = Arc::clone(cluster);
        let raft = raft.clone();
        let reporter = Arc::clone(&reporter);
        until_caught_up.spawn(async move {
            tokio::join!(
                vote_guard::run(&cluster, &raft, &reporter),
                addresses::find_moved_members(&cluster, &raft)
            );
        });
    } else {
        vote_guard::lift(cluster, &raft);
    }
    let file_error = |error| format!("cannot use the catalog file: {error}");
    if !is_restart {
        cluster.file.set_joining(true).map_err(file_error)?;
    }
    // A broker that has been a member must not ask to join again, because it may have been removed.
    let is_joining = cluster.file.is_joining().map_err(file_error)?;
    if is_joining && !waits_to_be_added {
        let cluster = Arc::clone(cluster);
        let raft = raft.clone();
        until_caught_up.spawn(async move { addresses::repeat_join_request(&cluster, &raft).await });
    }
    if initialised {
        // A formerly standalone node becomes the first member of a new cluster and keeps its
        // catalog.
        let new = ClusterIdentity { cluster: Some(new_cluster), ..ClusterIdentity::default() };
        cluster.join(new).map_err(|fault| fault.message)?;
    } else {
        create_or_join(cluster, &raft, new_cluster, waits_to_be_added, &reporter).await?;
    }
    addresses::update_own_address(cluster, &raft, &reporter).await;
    while let Err(why) = cluster.catch_up().await {
        if let Some(stopped) = cluster.published.stopped() {
            return Err(stopped.message.clone());
        }
        let leader = raft.metrics().borrow_watched().current_leader;
        reporter.set_step(match leader {
            Some(leader) => format!("cannot catch up with the leader, broker {leader}: {why}"),
            None => "no leader has contacted this broker; check that the other brokers can reach \
                     its Raft address, and that their `cluster status` lists it as a member"
                .to_owned(),
        });
    }
    until_caught_up.shutdown().await;
    if is_joining {
        cluster.file.set_joining(false).map_err(file_error)?;
    }
    reporter.set_obstacle(None);
    // A peer that was silent during startup may still hold a lease from an earlier leader.
    cluster.contacts().clear();
    vote_guard::lift(cluster, &raft);
    tokio::spawn(elections::elect_early_on_leader_exit(Arc::clone(cluster), raft.clone()));
    if !waits_to_be_added {
        seed_promotion::start(cluster, &raft, &reporter).await;
    }
    Ok(raft)
}

/// Creates or joins a cluster, and returns once this node's Raft state is initialized.
async fn create_or_join(
    cluster: &Arc<RaftCluster>,
    raft: &Raft,
    new_cluster: String,
    waits_to_be_added: bool,
    reporter: &WaitReporter,
) -> Result<(), String> {
    let mut metrics = raft.metrics();
    let mut join_requested = false;
    while !raft.is_initialized().await.map_err(|error| error.to_string())? {
        let ClusterIdentity { cluster: belongs_to, founded, .. } = cluster.identity().clone();
        if let Some(members) = founded {
            let nodes = members.into_iter().map(|(node, at)| (node, BasicNode::new(at)));
            let nodes: BTreeMap<u64, BasicNode> = nodes.collect();
            raft.initialize(nodes).await.map_err(|error| error.to_string())?;
            return Ok(());
        }
        let new_identity = |members| ClusterIdentity {
            cluster: Some(new_cluster.clone()),
            founded: Some(members),
            ..ClusterIdentity::default()
        };
        if belongs_to.is_some() || join_requested {
            reporter.set_step("waiting for the cluster's leader to replicate the catalog");
        } else if waits_to_be_added {
            reporter.set_step(format!(
                "waiting to be added to a cluster: danube ctl cluster add-node --node-addr {}",
                cluster.address
            ));
        } else if cluster.seeds.is_empty() {
            let single_node = BTreeMap::from([(cluster.node, cluster.address.clone())]);
            cluster.join(new_identity(single_node)).map_err(|fault| fault.message)?;
            continue;
        } else {
            let mut responses = Vec::with_capacity(cluster.seeds.len());
            let mut transport_error = None;
            for seed in &cluster.seeds {
                let response = timeout(
                    IDENTIFY_TIMEOUT,
                    cluster.call_peer::<NodeInfo>(None, seed, PeerRpc::Identify),
                );
                let response = response.await.ok();
                if let Some(Err(error)) = &response
                    && !error.is_refused
                {
                    transport_error = Some(error.why.clone());
                }
                responses.push(response.and_then(Result::ok).and_then(Result::ok));
            }
            match next_step(cluster.node, &cluster.seeds, &responses) {
                BootstrapStep::Create(members) => {
                    cluster.join(new_identity(members)).map_err(|fault| fault.message)?;
                    continue;
                }
                BootstrapStep::Join(address) => {
                    let add_self = MembershipChange::Add {
                        node: cluster.node,
                        address: cluster.address.clone(),
                    };
                    let rpc = PeerRpc::ChangeMembership(add_self);
                    let request = cluster.call_peer::<()>(None, &address, rpc);
                    // The request to join needs a timeout, because a leader that cannot commit the
                    // membership change does not answer.
                    match timeout(JOIN_INTERVAL, request).await {
                        Ok(Ok(Ok(()))) => join_requested = true,
                        Ok(Ok(Err(rejection))) => reporter.set_step(format!(
                            "the broker at {address} cannot add this one to its cluster: {}",
                            into_fault(rejection).message
                        )),
                        Ok(Err(error)) => reporter.set_step(error.why),
                        Err(_) => reporter.set_step(format!(
                            "waiting for the broker at {address} to add this one to its cluster"
                        )),
                    }
                }
                BootstrapStep::Wait(why) => reporter.set_step(match transport_error {
                    Some(transport_error) => format!("{why}: {transport_error}"),
                    None => why,
                }),
            }
        }
        // Wake up as soon as a leader replicates to this node.
        let replicated = metrics.wait_until(|current| current.last_log_index.is_some());
        let _ = timeout(DISCOVERY_INTERVAL, replicated).await;
    }
    Ok(())
}

fn config() -> Config {
    Config {
        cluster_name: "danube".to_owned(),
        // `Compaction` requests snapshots and purges.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        // A standalone node needs no heartbeats or elections, so an idle broker need not wake up.
        enable_tick: false,
        // In a cluster, `vote_guard` enables elections.
        enable_elect: false,
        ..Config::default()
    }
}

/// Spawns each queued cluster task, so that tasks run concurrently with each other and with
/// proposals.
async fn run_tasks(cluster: Arc<RaftCluster>, mut tasks: mpsc::Receiver<ClusterTask>) {
    while let Some(task) = tasks.recv().await {
        tokio::spawn(task(Arc::clone(&cluster)));
    }
}

/// Commits queued proposals in batches until the node is closed or all handles are dropped.
async fn serve(cluster: &Arc<RaftCluster>, mut requests: mpsc::Receiver<NodeRequest>) {
    let mut waiting = Vec::new();
    let mut closing = false;
    while !closing && requests.recv_many(&mut waiting, PROPOSALS_MAX).await > 0 {
        let mut commands = Vec::new();
        let mut replies = Vec::new();
        let mut batch_bytes = 0;
        for request in waiting.drain(..) {
            match request {
                NodeRequest::Propose { command, reply } => {
                    let bytes = command.as_str().len();
                    if batch_bytes + bytes > APPEND_BYTES_MAX && !commands.is_empty() {
                        write(cluster, take(&mut commands), take(&mut replies)).await;
                        batch_bytes = 0;
                    }
                    batch_bytes += bytes;
                    commands.push(command);
                    replies.push(reply);
                }
                NodeRequest::Close => closing = true,
            }
        }
        if !commands.is_empty() {
            write(cluster, commands, replies).await;
        }
    }
    // Dropping the queue fails the remaining proposals with a "closing" error.
    drop(requests);
    if let Ok(raft) = cluster.raft()
        && let Err(error) = raft.shutdown().await
    {
        tracing::error!(%error, "Raft did not shut down cleanly");
    }
}

/// Commits a batch of commands and sends each proposer its result.
async fn write(
    cluster: &RaftCluster,
    commands: Vec<StoredCommand>,
    replies: Vec<oneshot::Sender<Result<Outcome, Fault>>>,
) {
    let written = tokio::select! {
        written = cluster.write(CommandBatch { commands }) => written,
        // Without a quorum the write would block shutdown forever.
        () = cluster.published.closing(), if !cluster.address.is_empty() => {
            Err(
                Fault::retry(
                    "the catalog is closing; the change may still happen, so check on another \
                     broker"
                )
            )
        }
    };
    match written {
        Ok(written) => {
            debug_assert_eq!(written.results.len(), replies.len(), "one result per command");
            for (reply, result) in replies.into_iter().zip(written.results) {
                // The proposer may have timed out.
                let _ = reply.send(result);
            }
        }
        Err(fault) => {
            for reply in replies {
                let _ = reply.send(Err(fault.clone()));
            }
        }
    }
}
