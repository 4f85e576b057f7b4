//! Starts and runs the Raft node on a dedicated thread with its own runtime.
//!
//! The thread shares only queues with the rest of the broker, so message traffic cannot delay Raft
//! and Raft's fsyncs cannot delay messages. Proposals that arrive during a write are batched into
//! the next log entry.
//!
//! Invariant: when the node reports ready, it has applied every entry committed until then.

use crate::cluster::{Cluster, Heard, Post, fault};
use crate::error::MetaError;
use crate::file::{File, Identity};
use crate::forming::{Next, next};
use crate::log::Log;
use crate::machine::Machine;
use crate::network::Network;
use crate::options::{ClusterOptions, MetaOptions, Waiting};
use crate::peers::{Ask, Enrol, Pending, Who};
use crate::published::Published;
use crate::recovery::recover;
use crate::seed_vote;
use crate::types::{Batch, Raft};
use danube_catalog::change::Outcome;
use danube_core::{Fault, NodeId};
use openraft::{BasicNode, Config, SnapshotPolicy};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout, timeout_at};

/// Capacity of the proposal queue, and the maximum number of proposals batched into one Raft log
/// entry.
pub(crate) const PROPOSALS_MAX: usize = 1024;
/// Raft log entries kept after a snapshot in standalone mode.
const ENTRIES_KEPT: u64 = 100;
/// Raft log entries kept after a snapshot in a cluster, so that a lagging follower needs no
/// snapshot.
const ENTRIES_KEPT_CLUSTER: u64 = 10_000;
/// How long a standalone node may take to elect itself, which needs only a few disk writes.
const LEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between polls of other brokers while creating, joining or rejoining a cluster.
const LOOK_PAUSE: Duration = Duration::from_millis(500);
/// Timeout of an `Identify` RPC to a seed node or a silent leader.
const LOOK_TIMEOUT: Duration = Duration::from_secs(1);
/// Raft heartbeat interval.
const HEARTBEAT_MS: u64 = 250;
/// Minimum and maximum election timeout. openraft waits for the leader lease (the maximum) plus one
/// election timeout, so a silent leader is replaced after 1.2 to 1.8 s.
const ELECTION_MS: (u64, u64) = (500, 700);
/// Bytes per InstallSnapshot RPC.
const SNAPSHOT_PART: u64 = 1 << 20;
/// Timeout of one InstallSnapshot RPC. The last chunk includes decoding and syncing the whole
/// catalog.
const SNAPSHOT_PART_MS: u64 = 30_000;
/// Delay between successive voters' early elections after the leader dies, to avoid split votes.
const STAND_APART: Duration = Duration::from_millis(75);
/// Interval between the two probes of a silent leader. An early election starts if the second
/// connection is refused.
const PROBES_APART: Duration = Duration::from_millis(300);
/// Node id stored in a new catalog file in standalone mode.
const FIRST_NODE: u64 = NodeId::ALONE.0;

/// A request to the Raft thread.
#[derive(Debug)]
pub(crate) enum Request {
    /// Commit and apply an encoded catalog command.
    Propose {
        command: serde_json::Value,
        reply: oneshot::Sender<Result<Outcome, Fault>>,
    },
    Close,
}

/// Work other than a proposal that runs on the Raft thread.
pub(crate) type Task = Box<dyn FnOnce(Arc<Cluster>) -> Pending<()> + Send>;

/// Runs the Raft node until it is closed or all handles are dropped. Must be called on a dedicated
/// thread. Drops `alive` after closing all files.
pub(crate) fn run(
    (options, cluster): (&MetaOptions, Option<ClusterOptions>),
    published: &Arc<Published>,
    mut ready: oneshot::Sender<Result<NodeId, MetaError>>,
    (requests, tasks): (mpsc::Receiver<Request>, mpsc::Receiver<Task>),
    alive: watch::Sender<()>,
) {
    let (runtime, cluster) = match start((options, cluster), published, &mut ready) {
        Ok(Some(started)) => started,
        Ok(None) => return,
        Err(error) => {
            let _ = ready.send(Err(error));
            return;
        }
    };
    let _ = ready.send(Ok(NodeId(cluster.node)));
    runtime.spawn(work(Arc::clone(&cluster), tasks));
    runtime.block_on(serve(&cluster, requests));
    drop(cluster);
    // Dropping the runtime cancels all tasks and waits for any snapshot write. The last task closes
    // and unlocks the file.
    drop(runtime);
    drop(alive);
}

type Started = (tokio::runtime::Runtime, Arc<Cluster>);

/// Opens the catalog file and starts Raft. Returns `None` if the caller stopped waiting for
/// startup.
fn start(
    (options, options_cluster): (&MetaOptions, Option<ClusterOptions>),
    published: &Arc<Published>,
    ready: &mut oneshot::Sender<Result<NodeId, MetaError>>,
) -> Result<Option<Started>, MetaError> {
    let not_started = |why: String| MetaError::NotStarted { dir: options.dir.clone(), why };
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_time().thread_name("danube-meta-io");
    if options_cluster.is_some() {
        runtime.enable_io();
    }
    let runtime = runtime.build().map_err(|error| not_started(error.to_string()))?;
    let new = options_cluster.as_ref().map_or(FIRST_NODE, |cluster| cluster.new_node.0);
    let file = Arc::new(File::open(&options.dir, new)?);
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
    let machine = Machine::load(Arc::clone(&file), Arc::clone(published))
        .map_err(read)?
        .map_err(|fault| MetaError::Unreadable { dir: options.dir.clone(), fault })?;
    let log = Log::new(Arc::clone(&file));
    let (at, peers) = match &options_cluster {
        None => Default::default(),
        Some(of) => ((of.address.clone(), of.seeds.clone()), Some(Arc::clone(&of.peers))),
    };
    let cluster =
        Cluster::new(node, at, peers, (Arc::clone(&file), identity), Arc::clone(published));
    if let Some(of) = &options_cluster {
        let left = if of.recovers { &*of.seeds } else { &[] };
        runtime.block_on(recover(&cluster, &file, left)).map_err(not_started)?;
    }
    let term_before = file.vote().map_err(read)?.map_or(0, |vote| vote.leader_id().term);
    let started = runtime.block_on(async {
        let started = async {
            match options_cluster {
                None => lead(options, &cluster, log, machine).await,
                Some(of) => meet(options, of, &cluster, log, machine).await,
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
            published.follow(raft.metrics(), term_before);
            Ok(Some((runtime, cluster)))
        }
        Some(Err(why)) => Err(match published.stopped() {
            Some(fault) => MetaError::Unreadable { dir: options.dir.clone(), fault: fault.clone() },
            None => not_started(why),
        }),
    }
}

/// Creates the openraft instance and registers it with `cluster`.
async fn engine(
    config: Config,
    cluster: &Arc<Cluster>,
    log: Log,
    machine: Machine,
) -> Result<Raft, String> {
    let network = Network(Arc::clone(cluster));
    let raft = Raft::new(cluster.node, Arc::new(config), network, log, machine).await;
    let raft = raft.map_err(|error| error.to_string())?;
    cluster.runs(raft.clone());
    Ok(raft)
}

/// Starts Raft in standalone mode and waits until this node is the leader and has applied its log.
pub(crate) async fn lead(
    options: &MetaOptions,
    cluster: &Arc<Cluster>,
    log: Log,
    machine: Machine,
) -> Result<Raft, String> {
    let raft = engine(config(options), cluster, log, machine).await?;
    let initialised = raft.is_initialized().await.map_err(|error| error.to_string())?;
    if initialised {
        // Elect immediately, since there is no other candidate.
        raft.trigger().elect().await.map_err(|error| error.to_string())?;
    } else {
        let alone = BTreeMap::from([(cluster.node, BasicNode::default())]);
        raft.initialize(alone).await.map_err(|error| error.to_string())?;
    }
    raft.wait(Some(LEAD_TIMEOUT))
        .current_leader(cluster.node, "to lead")
        .await
        .map_err(|error| error.to_string())?;
    // Committing an entry in this term commits and applies all earlier entries.
    let nothing = Batch { commands: Vec::new() };
    raft.client_write(nothing).await.map_err(|error| error.to_string())?;
    Ok(raft)
}

/// Starts Raft as a cluster member, creating or joining the cluster if necessary, and waits until
/// this node has caught up with the leader.
async fn meet(
    options: &MetaOptions,
    of: ClusterOptions,
    cluster: &Arc<Cluster>,
    log: Log,
    machine: Machine,
) -> Result<Raft, String> {
    let config = Config {
        max_in_snapshot_log_to_keep: ENTRIES_KEPT_CLUSTER,
        snapshot_max_chunk_size: SNAPSHOT_PART,
        install_snapshot_timeout: SNAPSHOT_PART_MS,
        heartbeat_interval: HEARTBEAT_MS,
        election_timeout_min: ELECTION_MS.0,
        election_timeout_max: ELECTION_MS.1,
        enable_tick: true,
        ..config(options)
    };
    let raft = engine(config, cluster, log, machine).await?;
    let ClusterOptions { new_cluster, waits, serve, mut tell, .. } = of;
    tokio::spawn(serve(Post(Arc::clone(cluster))));
    tokio::spawn(succeed(Arc::clone(cluster), raft.clone()));
    let mut told = String::new();
    let mut tell = |what: String| {
        if told != what {
            told.clone_from(&what);
            tell(Waiting { node: NodeId(cluster.node), what });
        }
    };
    let initialised = raft.is_initialized().await.map_err(|error| error.to_string())?;
    if initialised {
        // A formerly standalone node becomes the first member of a new cluster and keeps its
        // catalog.
        let new = Identity { cluster: Some(new_cluster), ..Identity::default() };
        cluster.join(new).map_err(|fault| fault.message)?;
    } else {
        form(cluster, &raft, (new_cluster, waits), &mut tell).await?;
    }
    announce(cluster, &raft, &mut tell).await;
    if votes_alone(cluster, &raft) {
        raft.trigger().elect().await.map_err(|error| error.to_string())?;
    }
    while let Err(why) = cluster.catch_up().await {
        if let Some(stopped) = cluster.published.stopped() {
            return Err(stopped.message.clone());
        }
        tell(why.message);
    }
    if !waits {
        seed_vote::start(cluster, &raft).await;
    }
    Ok(raft)
}

fn votes_alone(cluster: &Cluster, raft: &Raft) -> bool {
    raft.metrics().borrow().membership_config.voter_ids().all(|voter| voter == cluster.node)
}

/// Starts an election early when the leader's address refuses connections. openraft cannot tell a
/// dead leader from a slow one and would wait about twice as long.
async fn succeed(cluster: Arc<Cluster>, raft: Raft) {
    let mut led = cluster.led.subscribe();
    loop {
        let known = raft.metrics().borrow().clone();
        if known.running_state.is_err() {
            return;
        }
        let voters = known.membership_config.voter_ids();
        // Within one term openraft prefers the candidate with the higher node id, so that one
        // starts later.
        let turn = voters
            .filter(|it| Some(*it) != known.current_leader)
            .zip(1..)
            .find(|(it, _)| *it == cluster.node);
        let patience =
            Duration::from_millis(ELECTION_MS.1) + STAND_APART * turn.map_or(0, |(_, turn)| turn);
        if timeout(patience - PROBES_APART, led.changed()).await.is_ok() || turn.is_none() {
            continue;
        }
        let Some((leader, at)) =
            known.membership_config.nodes().find(|(it, _)| Some(**it) == known.current_leader)
        else {
            continue;
        };
        let has_ended = async || {
            let answer = timeout(LOOK_TIMEOUT, cluster.ask::<Who>((None, &at.addr), Ask::Who, &[]));
            answer.await.is_ok_and(|answer| answer.is_err_and(|unsent| unsent.is_refused))
        };
        let (since, had_ended) = (Instant::now(), has_ended().await);
        if timeout_at(since + PROBES_APART, led.changed()).await.is_ok()
            || !has_ended().await
            || raft.metrics().borrow().current_leader != Some(*leader)
        {
            continue;
        }
        // An error means that Raft has stopped, which is already logged.
        let _ = raft.trigger().elect().await;
        let elected = raft.wait(Some(STAND_APART)).current_leader(cluster.node, "to lead").await;
        if elected.is_ok() && had_ended {
            // Count the two refused probes, so that detecting the old leader's failure does not
            // start from zero.
            cluster.heard().insert(*leader, Heard { at: since, refused: 2 });
        }
    }
}

/// Creates or joins a cluster, and returns once this node's Raft state is initialized.
async fn form(
    cluster: &Arc<Cluster>,
    raft: &Raft,
    (new_cluster, waits): (String, bool),
    tell: &mut impl FnMut(String),
) -> Result<(), String> {
    let mut metrics = raft.metrics();
    let mut asked = false;
    while !raft.is_initialized().await.map_err(|error| error.to_string())? {
        let Identity { cluster: belongs_to, founded, .. } = cluster.identity().clone();
        if let Some(members) = founded {
            let nodes = members.into_iter().map(|(node, at)| (node, BasicNode::new(at)));
            let nodes: BTreeMap<u64, BasicNode> = nodes.collect();
            raft.initialize(nodes).await.map_err(|error| error.to_string())?;
            return Ok(());
        }
        let found = |members| Identity {
            cluster: Some(new_cluster.clone()),
            founded: Some(members),
            ..Identity::default()
        };
        if belongs_to.is_some() || asked {
            tell("waiting for the cluster's leader to replicate the catalog".to_owned());
        } else if waits {
            tell(format!(
                "waiting to be added to a cluster: danube ctl cluster add-node --node-addr {}",
                cluster.address
            ));
        } else if cluster.seeds.is_empty() {
            let alone = BTreeMap::from([(cluster.node, cluster.address.clone())]);
            cluster.join(found(alone)).map_err(|fault| fault.message)?;
            continue;
        } else {
            let mut answers = Vec::with_capacity(cluster.seeds.len());
            let mut trouble = None;
            for seed in &cluster.seeds {
                let answer = timeout(LOOK_TIMEOUT, cluster.ask::<Who>((None, seed), Ask::Who, &[]));
                let answer = answer.await.ok();
                if let Some(Err(unsent)) = &answer
                    && !unsent.is_refused
                {
                    trouble = Some(unsent.why.clone());
                }
                answers.push(answer.and_then(Result::ok).and_then(Result::ok));
            }
            match next(cluster.node, &cluster.seeds, &answers) {
                Next::Found(members) => {
                    cluster.join(found(members)).map_err(|fault| fault.message)?;
                    continue;
                }
                Next::Join(address) => {
                    let me = Enrol::Add { node: cluster.node, address: cluster.address.clone() };
                    match cluster.ask::<()>((None, &address), Ask::Enrol(me), &[]).await {
                        Ok(Ok(())) => asked = true,
                        Ok(Err(refusal)) => tell(fault(refusal).message),
                        Err(unsent) => tell(unsent.why),
                    }
                }
                Next::Wait(why) => tell(match trouble {
                    Some(trouble) => format!("{why}: {trouble}"),
                    None => why,
                }),
            }
        }
        // Wake up as soon as a leader replicates to this node.
        let taken_in = metrics.wait_for(|now| now.last_log_index.is_some());
        let _ = timeout(LOOK_PAUSE, taken_in).await;
    }
    Ok(())
}

/// Updates this node's address in the Raft membership if it has changed, retrying until a leader
/// accepts it.
async fn announce(cluster: &Arc<Cluster>, raft: &Raft, tell: &mut impl FnMut(String)) {
    let mut metrics = raft.metrics();
    loop {
        let members: BTreeMap<u64, String> = {
            let known = metrics.borrow_and_update();
            let nodes = known.membership_config.nodes();
            nodes.map(|(node, at)| (*node, at.addr.clone())).collect()
        };
        let known = members.get(&cluster.node);
        if members.is_empty() || known.is_none_or(|address| *address == cluster.address) {
            return;
        }
        if votes_alone(cluster, raft) {
            let me = Enrol::Add { node: cluster.node, address: cluster.address.clone() };
            let _ = raft.trigger().elect().await;
            if cluster.enrol(&me).await.is_ok() {
                return;
            }
        }
        for (node, address) in members.iter().filter(|(node, _)| **node != cluster.node) {
            let me = Enrol::Add { node: cluster.node, address: cluster.address.clone() };
            if let Ok(Ok(())) = cluster.ask::<()>((Some(*node), address), Ask::Enrol(me), &[]).await
            {
                return;
            }
        }
        tell(
            "this broker's address has changed; waiting for a leader to record the new one"
                .to_owned(),
        );
        let led = metrics.wait_for(|now| now.current_leader.is_some());
        let _ = timeout(LOOK_PAUSE, led).await;
    }
}

fn config(options: &MetaOptions) -> Config {
    Config {
        cluster_name: "danube".to_owned(),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(options.snapshot_every),
        max_in_snapshot_log_to_keep: ENTRIES_KEPT.min(options.snapshot_every),
        // A standalone node needs no heartbeats or elections, so an idle broker need not wake up.
        enable_tick: false,
        ..Config::default()
    }
}

/// Spawns each queued cluster task, so that tasks run concurrently with each other and with
/// proposals.
async fn work(cluster: Arc<Cluster>, mut tasks: mpsc::Receiver<Task>) {
    while let Some(task) = tasks.recv().await {
        tokio::spawn(task(Arc::clone(&cluster)));
    }
}

/// Commits queued proposals in batches until the node is closed or all handles are dropped.
async fn serve(cluster: &Arc<Cluster>, mut requests: mpsc::Receiver<Request>) {
    let mut waiting = Vec::new();
    let mut closing = false;
    while !closing && requests.recv_many(&mut waiting, PROPOSALS_MAX).await > 0 {
        let (mut commands, mut replies) = (Vec::new(), Vec::new());
        for request in waiting.drain(..) {
            match request {
                Request::Propose { command, reply } => {
                    commands.push(command);
                    replies.push(reply);
                }
                Request::Close => closing = true,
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
    cluster: &Cluster,
    commands: Vec<serde_json::Value>,
    replies: Vec<oneshot::Sender<Result<Outcome, Fault>>>,
) {
    let written = tokio::select! {
        written = cluster.write(Batch { commands }) => written,
        // Without a quorum the write would block shutdown forever.
        () = cluster.published.closing(), if !cluster.address.is_empty() => {
            Err(Fault::retry("the catalog is closing; the change may still happen, so check on another broker"))
        }
    };
    match written {
        Ok(written) => {
            debug_assert_eq!(written.ends.len(), replies.len(), "one result per command");
            for (reply, end) in replies.into_iter().zip(written.ends) {
                // The proposer may have timed out.
                let _ = reply.send(end);
            }
        }
        Err(fault) => {
            for reply in replies {
                let _ = reply.send(Err(fault.clone()));
            }
        }
    }
}
