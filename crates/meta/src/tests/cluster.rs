//! Multi-node Raft tests in one process, over an in-memory network that can be partitioned.
//! The nodes and the test share a simulated clock.

use super::{create, topic};
use crate::cluster::PeerRpcHandler;
use crate::lockstep::LockstepClock;
use crate::{
    BoxedFuture, ClusterOptions, MembershipChange, Meta, MetaError, MetaOptions, PeerTransport,
    PeerTransportError, StartupWait,
};
use danube_core::{Fault, FaultKind, NodeId, WallMs};
use danube_wire::peer::append_result::Result as AppendResult;
use danube_wire::peer::consensus_request::Rpc;
use danube_wire::peer::consensus_response::Reply;
use danube_wire::peer::{ConsensusRequest, ConsensusResponse};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio::time::timeout;

/// Generous timeout for any step of a test.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

/// In-memory network that routes peer RPCs by address and can partition nodes.
#[derive(Clone)]
pub(super) struct TestNetwork(Arc<Mutex<NetworkState>>, LockstepClock);

#[derive(Default)]
struct NetworkState {
    handlers: BTreeMap<String, PeerRpcHandler>,
    cut_off: BTreeSet<String>,
    /// The number of pre-vote requests that each address has received.
    pre_votes: BTreeMap<String, usize>,
    /// How long an append with entries is in transit.
    entry_delay: Duration,
    /// How long the responses of some addresses to heartbeats are in transit.
    heartbeat_response_delays: BTreeMap<String, Duration>,
    /// The addresses that have sent such a delayed response.
    late_responders: BTreeSet<String>,
    /// If set, appends with entries fail unless they go to this address.
    only_entries_to: Option<String>,
    /// The addresses that have answered an append with entries.
    have_entries: BTreeSet<String>,
    /// The addresses that report no format level, like a broker before version 0.5.0.
    hidden_levels: BTreeSet<String>,
}

/// One node's transport on the test network, with that node's address.
struct TestTransport(TestNetwork, String);

impl TestNetwork {
    /// Creates a network, and puts the current runtime on its clock.
    pub(super) async fn start() -> TestNetwork {
        TestNetwork::on(LockstepClock::start().await)
    }

    pub(super) fn on(clock: LockstepClock) -> TestNetwork {
        TestNetwork(Arc::default(), clock)
    }

    fn options_for(&self, node: &Node) -> MetaOptions {
        MetaOptions { clock: Some(self.1.add_member()), ..MetaOptions::new(node.dir.path()) }
    }

    pub(super) fn cut_off(&self, address: &str) {
        self.0.lock().unwrap().cut_off.insert(address.to_owned());
    }

    pub(super) fn is_serving(&self, address: &str) -> bool {
        self.0.lock().unwrap().handlers.contains_key(address)
    }

    pub(super) fn pre_votes(&self, address: &str) -> usize {
        self.0.lock().unwrap().pre_votes.get(address).copied().unwrap_or(0)
    }

    pub(super) fn delay_entries(&self, delay: Duration) {
        self.0.lock().unwrap().entry_delay = delay;
    }

    pub(super) fn delay_heartbeat_responses(&self, address: &str, delay: Duration) {
        self.0.lock().unwrap().heartbeat_response_delays.insert(address.to_owned(), delay);
    }

    pub(super) fn has_delayed_a_response_of(&self, address: &str) -> bool {
        self.0.lock().unwrap().late_responders.contains(address)
    }

    pub(super) fn hold_entries_except_to(&self, address: Option<&str>) {
        self.0.lock().unwrap().only_entries_to = address.map(str::to_owned);
    }

    pub(super) fn has_delivered_entries_to(&self, address: &str) -> bool {
        self.0.lock().unwrap().have_entries.contains(address)
    }

    pub(super) fn hide_level_of(&self, address: &str) {
        self.0.lock().unwrap().hidden_levels.insert(address.to_owned());
    }

    /// Makes `address` refuse connections.
    pub(super) fn disconnect(&self, address: &str) {
        self.0.lock().unwrap().handlers.remove(address);
    }

    pub(super) fn heal(&self) {
        self.0.lock().unwrap().cut_off.clear();
    }
}

impl TestTransport {
    fn connect(&self, to: &str) -> Result<PeerRpcHandler, PeerTransportError> {
        let state = self.0.0.lock().unwrap();
        let failure =
            |is_refused| PeerTransportError { is_refused, why: format!("{to} is unreachable") };
        if state.cut_off.contains(&self.1) != state.cut_off.contains(to) {
            return Err(failure(false));
        }
        state.handlers.get(to).cloned().ok_or_else(|| failure(true))
    }
}

impl PeerTransport for TestTransport {
    fn send(
        &self,
        to: &str,
        request: ConsensusRequest,
    ) -> BoxedFuture<Result<ConsensusResponse, PeerTransportError>> {
        let handler = self.connect(to);
        if handler.is_ok() && matches!(request.rpc, Some(Rpc::PreVote(_))) {
            *self.0.0.lock().unwrap().pre_votes.entry(to.to_owned()).or_default() += 1;
        }
        if !matches!(&request.rpc, Some(Rpc::Append(append)) if !append.entries.is_empty()) {
            let is_heartbeat = matches!(request.rpc, Some(Rpc::Append(_)));
            let delay = self.0.0.lock().unwrap().heartbeat_response_delays.get(to).copied();
            let net = self.0.clone();
            let to = to.to_owned();
            return Box::pin(async move {
                let mut response = handler?.handle(request).await;
                if let Some(Reply::Info(info)) = &mut response.reply
                    && net.0.lock().unwrap().hidden_levels.contains(&to)
                {
                    info.level = 0;
                }
                if is_heartbeat && let Some(delay) = delay {
                    net.0.lock().unwrap().late_responders.insert(to);
                    tokio::time::sleep(delay).await;
                }
                Ok(response)
            });
        }
        let net = self.0.clone();
        let to = to.to_owned();
        let state = self.0.0.lock().unwrap();
        let is_held = state.only_entries_to.as_ref().is_some_and(|only| *only != to);
        let delay = state.entry_delay;
        Box::pin(async move {
            if is_held {
                return Err(PeerTransportError { is_refused: false, why: "it is lost".to_owned() });
            }
            tokio::time::sleep(delay).await;
            let response = handler?.handle(request).await;
            if matches!(
                &response.reply,
                Some(Reply::Append(append)) if matches!(
                    append.result, Some(AppendResult::Success(_))
                )
            ) {
                net.0.lock().unwrap().have_entries.insert(to);
            }
            Ok(response)
        })
    }
}

pub(super) struct Node {
    pub dir: TempDir,
    pub address: String,
}

pub(super) fn node(address: &str) -> Node {
    Node { dir: tempfile::tempdir().expect("a directory"), address: address.to_owned() }
}

/// Startup options of a test node.
#[derive(Clone, Copy, Default)]
pub(super) struct NodeSetup<'a> {
    pub number: u64,
    pub seeds: &'a [&'a str],
    pub waits: bool,
    pub recovers: bool,
}

pub(super) async fn open(
    net: &TestNetwork,
    node: &Node,
    setup: NodeSetup<'_>,
    wait_tx: Option<mpsc::Sender<StartupWait>>,
) -> Meta {
    try_open(net, node, setup, wait_tx).await.expect("the catalog opens")
}

pub(super) async fn try_open(
    net: &TestNetwork,
    node: &Node,
    setup: NodeSetup<'_>,
    wait_tx: Option<mpsc::Sender<StartupWait>>,
) -> Result<Meta, MetaError> {
    let network = net.clone();
    let at = node.address.clone();
    let cluster = ClusterOptions {
        new_node: NodeId(setup.number),
        new_cluster: format!("of {}", setup.number),
        address: node.address.clone(),
        seeds: setup.seeds.iter().map(ToString::to_string).collect(),
        waits_to_be_added: setup.waits,
        force_recovery: setup.recovers,
        peers: Arc::new(TestTransport(net.clone(), node.address.clone())),
        serve: Box::new(move |handler| {
            network.0.lock().unwrap().handlers.insert(at, handler);
            Box::pin(std::future::pending())
        }),
        on_wait: Box::new(move |waiting| {
            println!("{waiting:?}");
            wait_tx.iter().for_each(|wait_tx| drop(wait_tx.try_send(waiting.clone())));
        }),
    };
    let opened = Meta::open_in_cluster(net.options_for(node), cluster);
    timeout(TIMEOUT, opened).await.expect("startup completes in time")
}

/// Stops a node so that its peers see refused connections, as after a process exit.
pub(super) async fn close(net: &TestNetwork, node: &Node, meta: Meta) {
    net.disconnect(&node.address);
    meta.close().await;
}

/// Creates a topic, retrying until the cluster has a leader.
pub(super) async fn create_with_retry(meta: &Meta, name: &str) {
    let creating = async {
        loop {
            match meta.propose(create(name), WallMs(1)).await {
                Ok(_) => return,
                Err(Fault { kind: FaultKind::AlreadyExists, .. }) => return,
                Err(fault) => assert_eq!(fault.kind, FaultKind::Retry, "{fault}"),
            }
        }
    };
    timeout(TIMEOUT, creating).await.expect("a leader is elected in time");
    assert!(meta.view().topic(&topic(name)).is_some(), "the proposer sees its own change");
}

pub(super) const SEEDS: [&str; 3] = ["a", "b", "c"];

pub(super) async fn start_three_nodes(net: &TestNetwork) -> [(Node, Meta); 3] {
    let nodes = SEEDS.map(node);
    let setup = |number| NodeSetup { number, seeds: &SEEDS, waits: false, ..NodeSetup::default() };
    let (a, b, c) = tokio::join!(
        open(net, &nodes[0], setup(30), None),
        open(net, &nodes[1], setup(10), None),
        open(net, &nodes[2], setup(20), None),
    );
    let [first, second, third] = nodes;
    [(first, a), (second, b), (third, c)]
}

pub(super) async fn assert_converged(metas: &[&Meta]) {
    for meta in metas {
        let caught_up = async { while meta.catch_up().await.is_err() {} };
        timeout(TIMEOUT, caught_up).await.expect("the node catches up in time");
        assert_eq!(*meta.view(), *metas[0].view());
    }
}

#[tokio::test]
async fn three_seeds_form_one_cluster_and_survive_losing_the_leader() {
    let net = TestNetwork::start().await;
    let nodes = start_three_nodes(&net).await;
    for (at, (_, meta)) in nodes.iter().enumerate() {
        create_with_retry(meta, &format!("/default/t{at}")).await;
    }
    assert_converged(&[&nodes[0].1, &nodes[1].1, &nodes[2].1]).await;
    let leader = nodes[0].1.stats().leader.expect("there is a leader");
    let [one, two, three] = nodes;
    let (mut leaders, mut followers): (Vec<_>, Vec<_>) =
        [one, two, three].into_iter().partition(|(_, meta)| meta.node() == leader);
    let (node, meta) = leaders.pop().expect("the leader is one of the nodes");
    close(&net, &node, meta).await;
    create_with_retry(&followers[0].1, "/default/without-it").await;
    // The restarted node catches up before `open` returns.
    let restarted = open(
        &net,
        &node,
        NodeSetup { number: 99, seeds: &SEEDS, waits: false, ..NodeSetup::default() },
        None,
    )
    .await;
    assert_eq!(restarted.node(), leader, "a restarted node keeps its id");
    assert!(restarted.view().topic(&topic("/default/without-it")).is_some());
    followers.push((node, restarted));
    for (_, meta) in followers {
        meta.close().await;
    }
}

#[tokio::test]
async fn partitioned_leader_cannot_commit() {
    let net = TestNetwork::start().await;
    let nodes = start_three_nodes(&net).await;
    create_with_retry(&nodes[0].1, "/default/before").await;
    let leader = nodes[0].1.stats().leader.expect("there is a leader");
    let is_leader = |(_, meta): &&(Node, Meta)| meta.node() == leader;
    let (isolated, old) = nodes.iter().find(is_leader).expect("the leader is one of the nodes");
    let (_, other) = nodes.iter().find(|node| !is_leader(node)).expect("there are others");
    net.cut_off(&isolated.address);
    let lost = old.propose(create("/default/lost"), WallMs(1)).await;
    assert_eq!(lost.expect_err("there is no quorum").kind, FaultKind::Retry);
    let stats = old.stats();
    assert_eq!(stats.commit_index, stats.applied_index);
    assert_eq!(stats.commit_index + 1, stats.last_log_index);
    create_with_retry(other, "/default/after").await;
    let unreachable = other.members().await.expect("the catalog is open");
    let unreachable: Vec<_> = unreachable.iter().filter(|member| !member.is_alive()).collect();
    assert!(unreachable.iter().all(|member| member.node == leader), "{unreachable:?}");
    net.heal();
    assert_converged(&[&nodes[0].1, &nodes[1].1, &nodes[2].1]).await;
    assert!(old.view().topic(&topic("/default/after")).is_some());
    for (_, meta) in nodes {
        meta.close().await;
    }
}

#[tokio::test]
async fn standalone_node_grows_into_a_cluster_and_is_then_removed() {
    let net = TestNetwork::start().await;
    let first = node("a");
    let standalone = Meta::open(net.options_for(&first)).await.expect("the catalog opens");
    create_with_retry(&standalone, "/default/mine").await;
    assert_eq!(standalone.cluster_name(), None);
    standalone.close().await;
    let meta = open(&net, &first, NodeSetup { number: 5, ..NodeSetup::default() }, None).await;
    assert_eq!(meta.node(), NodeId::STANDALONE);
    assert!(meta.view().topic(&topic("/default/mine")).is_some());
    let refused = Meta::open(net.options_for(&first)).await;
    assert!(refused.is_err(), "the directory is already in use");

    // A second node waits to be added and reports its node id.
    let second = node("b");
    let (wait_tx, mut waits) = mpsc::channel(16);
    let opening = open(
        &net,
        &second,
        NodeSetup { number: 7, seeds: &[], waits: true, ..NodeSetup::default() },
        Some(wait_tx),
    );
    let adding = async {
        let StartupWait { node, reason } =
            waits.recv().await.expect("the node reports that it is waiting");
        assert!(reason.contains("add-node --node-addr b"), "{reason}");
        let add = MembershipChange::Add { node: node.0, address: "b".to_owned() };
        meta.change_membership(add).await.expect("the node is added");
    };
    let (joined, ()) = tokio::join!(opening, adding);
    assert!(joined.view().topic(&topic("/default/mine")).is_some());
    create_with_retry(&joined, "/default/ours").await;
    let promote = |node, voters_max| MembershipChange::Promote { node, voters_max };
    let full = meta.change_membership(promote(7, 1)).await.expect_err("the voter limit is reached");
    assert!(full.message.contains("the limit is 1"), "{full}");
    let promoted = async { while meta.change_membership(promote(7, 5)).await.is_err() {} };
    timeout(TIMEOUT, promoted).await.expect("the learner catches up and is promoted");
    let unknown = meta.change_membership(promote(8, 5)).await.expect_err("node 8 is not a member");
    assert_eq!(unknown.kind, FaultKind::NotFound);

    // A wiped machine at the same address is a different node.
    let wiped = node("b");
    net.disconnect("b");
    let (wait_tx, mut waits) = mpsc::channel(16);
    let opening = open(
        &net,
        &wiped,
        NodeSetup { number: 9, seeds: &[], waits: true, ..NodeSetup::default() },
        Some(wait_tx),
    );
    let polling = async {
        assert_eq!(waits.recv().await.map(|wait| wait.node), Some(NodeId(9)));
        let is_original_alive =
            |member: &crate::RaftMember| member.node.0 == 7 && member.is_alive();
        while meta.members().await.expect("the catalog is open").iter().any(is_original_alive) {}
    };
    tokio::select! {
        _ = opening => panic!("the wiped node must not join"),
        polled = timeout(TIMEOUT, polling) => polled.expect(
            "the original node is reported as not alive"
        ),
    }
    net.disconnect("b");
    joined.close().await;
    let joined = open(&net, &second, NodeSetup { number: 1, ..NodeSetup::default() }, None).await;
    assert_eq!(joined.node(), NodeId(7));

    // The leader steps down and is then removed.
    let removed = async {
        while let Err(fault) = joined.change_membership(MembershipChange::Remove { node: 1 }).await
        {
            println!("{fault}");
        }
    };
    timeout(TIMEOUT, removed).await.expect("the old leader is removed");
    create_with_retry(&joined, "/default/without-it").await;
    let remaining = joined.members().await.expect("the catalog is open");
    assert_eq!(remaining.iter().map(|member| member.node.0).collect::<Vec<_>>(), [7]);
    joined.close().await;
    meta.close().await;
}

#[tokio::test]
async fn forced_recovery_keeps_the_longest_log_and_excludes_other_brokers() {
    let net = TestNetwork::start().await;
    let [(a, first), (b, second), (c, third)] = start_three_nodes(&net).await;
    let d = node("d");
    let joins = NodeSetup { number: 40, seeds: &SEEDS, ..NodeSetup::default() };
    let learner = open(&net, &d, joins, None).await;
    close(&net, &d, learner).await;
    create_with_retry(&first, "/default/late").await;
    for (node, meta) in [(&a, first), (&b, second), (&c, third)] {
        close(&net, node, meta).await;
    }
    let survivors = NodeSetup { seeds: &["a", "d"], recovers: true, ..NodeSetup::default() };
    let (first, learner) =
        tokio::join!(open(&net, &a, survivors, None), open(&net, &d, survivors, None));
    assert!(learner.view().topic(&topic("/default/late")).is_some());
    let name = first.cluster_name().expect("it is in a cluster");
    assert_eq!(name.strip_prefix("of 10+").map(str::len), Some(16), "{name}");
    assert_eq!(learner.cluster_name(), Some(name));
    // The two excluded brokers still form a quorum of the old membership.
    let before = NodeSetup { seeds: &SEEDS, ..NodeSetup::default() };
    let (second, _third) = tokio::join!(open(&net, &b, before, None), open(&net, &c, before, None));
    create_with_retry(&second, "/default/theirs").await;
    create_with_retry(&first, "/default/ours").await;
    assert!(first.view().topic(&topic("/default/theirs")).is_none());
    // Restarting with the same recovery file works, although the excluded brokers now respond.
    close(&net, &a, first).await;
    create_with_retry(&open(&net, &a, survivors, None).await, "/default/again").await;
}

#[tokio::test]
async fn node_joining_a_restored_broker_receives_the_restored_catalog() {
    let net = TestNetwork::start().await;
    let a = node("a");
    let b = node("b");
    let mut catalog = danube_catalog::Catalog::default();
    let old = danube_catalog::change::Command::new(create("/default/old").into(), WallMs(1));
    catalog.apply(&old).expect("created");
    crate::restore(a.dir.path(), &catalog, NodeId::STANDALONE, Some("kept")).expect("written");
    let _first = open(&net, &a, NodeSetup::default(), None).await;
    let second =
        open(&net, &b, NodeSetup { number: 7, seeds: &["a"], ..NodeSetup::default() }, None).await;
    assert!(second.view().topic(&topic("/default/old")).is_some());
    assert_eq!(second.cluster_name().as_deref(), Some("kept"));
}

async fn until_voters_are(meta: &Meta, expected: &[u64]) {
    let reached = async {
        loop {
            let members = meta.members().await.expect("the catalog is open");
            let voters =
                members.iter().filter(|member| member.is_voter).map(|member| member.node.0);
            if voters.eq(expected.iter().copied()) {
                return;
            }
        }
    };
    timeout(TIMEOUT, reached).await.expect("the seed nodes become voters");
}

#[tokio::test]
async fn seed_nodes_that_join_later_become_voters_and_other_nodes_do_not() {
    let net = TestNetwork::start().await;
    let [a, b, c, d, replacement] = ["a", "b", "c", "d", "c"].map(node);
    let seeded = |number| NodeSetup { number, seeds: &SEEDS, ..NodeSetup::default() };
    let first = open(&net, &a, NodeSetup { number: 10, ..NodeSetup::default() }, None).await;
    let _other = open(&net, &d, seeded(40), None).await;
    let (_second, third) =
        tokio::join!(open(&net, &b, seeded(20), None), open(&net, &c, seeded(30), None));
    until_voters_are(&first, &[10, 20, 30]).await;

    // An empty machine at a seed address takes the vote of its predecessor, which stays a member.
    close(&net, &c, third).await;
    let _replacement = open(&net, &replacement, seeded(50), None).await;
    until_voters_are(&first, &[10, 20, 50]).await;
    assert_eq!(first.members().await.expect("the catalog is open").len(), 5);
    let removed = async {
        while first.change_membership(MembershipChange::Remove { node: 30 }).await.is_err() {}
    };
    timeout(TIMEOUT, removed).await.expect("the old node is removed");
    until_voters_are(&first, &[10, 20, 50]).await;
}

#[tokio::test]
async fn a_broker_of_another_cluster_cannot_be_added() {
    let net = TestNetwork::start().await;
    let a = node("a");
    let b = node("b");
    let ours = open(&net, &a, NodeSetup { number: 10, ..NodeSetup::default() }, None).await;
    let _theirs = open(&net, &b, NodeSetup { number: 20, ..NodeSetup::default() }, None).await;
    let add = MembershipChange::Add { node: 20, address: "b".to_owned() };
    let fault = ours.change_membership(add).await.expect_err("it has a cluster");
    assert_eq!(fault.kind, FaultKind::Precondition);
    assert!(fault.message.contains("belongs to another cluster (of 20)"), "{fault}");
    assert_eq!(ours.members().await.expect("the catalog is open").len(), 1);
}
