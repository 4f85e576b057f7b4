//! Multi-node Raft tests in one process, over an in-memory network that can be partitioned.

use super::{create, topic};
use crate::cluster::Post;
use crate::{ClusterOptions, Enrol, Meta, MetaOptions, Peers, Pending, Unsent, Waiting};
use danube_core::{Fault, FaultKind, NodeId, WallMs};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio::time::timeout;

/// Generous timeout for any step of a test.
const PATIENCE: Duration = Duration::from_secs(60);

/// In-memory network that routes peer RPCs by address and can partition nodes.
#[derive(Clone, Default)]
struct Net(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    posts: BTreeMap<String, Post>,
    cut_off: BTreeSet<String>,
}

/// One node's transport on the test network, with that node's address.
struct Way(Net, String);

impl Net {
    fn cut_off(&self, address: &str) {
        self.0.lock().unwrap().cut_off.insert(address.to_owned());
    }

    fn heal(&self) {
        self.0.lock().unwrap().cut_off.clear();
    }
}

impl Peers for Way {
    fn send(&self, to: &str, letter: Vec<u8>) -> Pending<Result<Vec<u8>, Unsent>> {
        let state = self.0.0.lock().unwrap();
        let is_cut = state.cut_off.contains(&self.1) != state.cut_off.contains(to);
        let post = state.posts.get(to).cloned();
        let to = to.to_owned();
        Box::pin(async move {
            let unsent =
                |is_refused| Err(Unsent { is_refused, why: format!("{to} is unreachable") });
            match post {
                _ if is_cut => unsent(false),
                None => unsent(true),
                Some(post) => Ok(post.answer(&letter).await),
            }
        })
    }
}

struct Node {
    dir: TempDir,
    address: String,
}

fn node(address: &str) -> Node {
    Node { dir: tempfile::tempdir().expect("a directory"), address: address.to_owned() }
}

/// Startup options of a test node.
#[derive(Clone, Copy, Default)]
struct As<'a> {
    number: u64,
    seeds: &'a [&'a str],
    waits: bool,
    recovers: bool,
}

async fn open(net: &Net, node: &Node, how: As<'_>, told: Option<mpsc::Sender<Waiting>>) -> Meta {
    let (taken, at) = (net.clone(), node.address.clone());
    let cluster = ClusterOptions {
        new_node: NodeId(how.number),
        new_cluster: format!("of {}", how.number),
        address: node.address.clone(),
        seeds: how.seeds.iter().map(ToString::to_string).collect(),
        waits: how.waits,
        recovers: how.recovers,
        peers: Arc::new(Way(net.clone(), node.address.clone())),
        serve: Box::new(move |post| {
            taken.0.lock().unwrap().posts.insert(at, post);
            Box::pin(std::future::pending())
        }),
        tell: Box::new(move |waiting| {
            println!("{waiting:?}");
            told.iter().for_each(|told| drop(told.try_send(waiting.clone())));
        }),
    };
    let opened = Meta::open_in_cluster(MetaOptions::new(node.dir.path()), cluster);
    timeout(PATIENCE, opened).await.expect("it does not wait for ever").expect("the catalog opens")
}

/// Stops a node so that its peers see refused connections, as after a process exit.
async fn close(net: &Net, node: &Node, meta: Meta) {
    net.0.lock().unwrap().posts.remove(&node.address);
    meta.close().await;
}

/// Creates a topic, retrying until the cluster has a leader.
async fn make(meta: &Meta, name: &str) {
    let making = async {
        loop {
            match meta.propose(create(name), WallMs(1)).await {
                Ok(_) => return,
                Err(Fault { kind: FaultKind::AlreadyExists, .. }) => return,
                Err(fault) => assert_eq!(fault.kind, FaultKind::Retry, "{fault}"),
            }
        }
    };
    timeout(PATIENCE, making).await.expect("there is a leader by then");
    assert!(meta.view().topic(&topic(name)).is_some(), "the proposer sees its own change");
}

const SEEDS: [&str; 3] = ["a", "b", "c"];

async fn three(net: &Net) -> [(Node, Meta); 3] {
    let nodes = SEEDS.map(node);
    let how = |number| As { number, seeds: &SEEDS, waits: false, ..As::default() };
    let (a, b, c) = tokio::join!(
        open(net, &nodes[0], how(30), None),
        open(net, &nodes[1], how(10), None),
        open(net, &nodes[2], how(20), None),
    );
    let [first, second, third] = nodes;
    [(first, a), (second, b), (third, c)]
}

async fn agree(metas: &[&Meta]) {
    for meta in metas {
        let caught = async { while meta.catch_up().await.is_err() {} };
        timeout(PATIENCE, caught).await.expect("it catches up");
        assert_eq!(*meta.view(), *metas[0].view());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_that_start_together_are_one_cluster_and_miss_none_of_them() {
    let net = Net::default();
    let nodes = three(&net).await;
    for (at, (_, meta)) in nodes.iter().enumerate() {
        make(meta, &format!("/default/t{at}")).await;
    }
    agree(&[&nodes[0].1, &nodes[1].1, &nodes[2].1]).await;
    let leader = nodes[0].1.stats().leader.expect("there is a leader");
    let [one, two, three] = nodes;
    let (mut gone, mut left): (Vec<_>, Vec<_>) =
        [one, two, three].into_iter().partition(|(_, meta)| meta.node() == leader);
    let (node, meta) = gone.pop().expect("it is one of them");
    close(&net, &node, meta).await;
    make(&left[0].1, "/default/without-it").await;
    // The restarted node catches up before `open` returns.
    let back =
        open(&net, &node, As { number: 99, seeds: &SEEDS, waits: false, ..As::default() }, None)
            .await;
    assert_eq!(back.node(), leader, "its number stays");
    assert!(back.view().topic(&topic("/default/without-it")).is_some());
    left.push((node, back));
    for (_, meta) in left {
        meta.close().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_cut_off_changes_nothing() {
    let net = Net::default();
    let nodes = three(&net).await;
    make(&nodes[0].1, "/default/before").await;
    let leader = nodes[0].1.stats().leader.expect("there is a leader");
    let is_leader = |(_, meta): &&(Node, Meta)| meta.node() == leader;
    let (cut, old) = nodes.iter().find(is_leader).expect("it is one of them");
    let (_, other) = nodes.iter().find(|node| !is_leader(node)).expect("there are others");
    net.cut_off(&cut.address);
    let lost = old.propose(create("/default/lost"), WallMs(1)).await;
    assert_eq!(lost.expect_err("there is no quorum").kind, FaultKind::Retry);
    make(other, "/default/after").await;
    let away = other.members().await.expect("they know each other");
    let away: Vec<_> = away.iter().filter(|member| !member.is_alive()).collect();
    assert!(away.iter().all(|member| member.node == leader), "{away:?}");
    net.heal();
    agree(&[&nodes[0].1, &nodes[1].1, &nodes[2].1]).await;
    assert!(old.view().topic(&topic("/default/after")).is_some());
    for (_, meta) in nodes {
        meta.close().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_that_was_alone_grows_and_gives_way() {
    let net = Net::default();
    let first = node("a");
    let alone = Meta::open(MetaOptions::new(first.dir.path())).await.expect("the catalog opens");
    make(&alone, "/default/mine").await;
    alone.close().await;
    let meta = open(&net, &first, As { number: 5, ..As::default() }, None).await;
    assert_eq!(meta.node(), NodeId::ALONE);
    assert!(meta.view().topic(&topic("/default/mine")).is_some());
    let refused = Meta::open(MetaOptions::new(first.dir.path())).await;
    assert!(refused.is_err(), "it is open");

    // A second node waits to be added and reports its node id.
    let second = node("b");
    let (told, mut waits) = mpsc::channel(16);
    let opening =
        open(&net, &second, As { number: 7, seeds: &[], waits: true, ..As::default() }, Some(told));
    let adding = async {
        let Waiting { node, what } = waits.recv().await.expect("it says that it waits");
        assert!(what.contains("add-node --node-addr b"), "{what}");
        let add = Enrol::Add { node: node.0, address: "b".to_owned() };
        meta.enrol(add).await.expect("it is added");
    };
    let (joined, ()) = tokio::join!(opening, adding);
    assert!(joined.view().topic(&topic("/default/mine")).is_some());
    make(&joined, "/default/ours").await;
    let promote = |node, voters_max| Enrol::Promote { node, voters_max };
    let full = meta.enrol(promote(7, 1)).await.expect_err("there is one vote");
    assert!(full.message.contains("the limit is 1"), "{full}");
    let promoted = async { while meta.enrol(promote(7, 5)).await.is_err() {} };
    timeout(PATIENCE, promoted).await.expect("it catches up");
    let unknown = meta.enrol(promote(8, 5)).await.expect_err("it is not a member");
    assert_eq!(unknown.kind, FaultKind::NotFound);

    // A wiped machine at the same address is a different node.
    let stranger = node("b");
    net.0.lock().unwrap().posts.remove("b");
    let (told, mut waits) = mpsc::channel(16);
    let opening = open(
        &net,
        &stranger,
        As { number: 9, seeds: &[], waits: true, ..As::default() },
        Some(told),
    );
    let looking = async {
        assert_eq!(waits.recv().await.map(|told| told.node), Some(NodeId(9)));
        let is_there = |known: &crate::Member| known.node.0 == 7 && known.is_alive();
        while meta.members().await.expect("it leads").iter().any(is_there) {}
    };
    tokio::select! {
        _ = opening => panic!("the wiped node must not join"),
        looked = timeout(PATIENCE, looking) => looked.expect("the original node is reported as not alive"),
    }
    net.0.lock().unwrap().posts.remove("b");
    joined.close().await;
    let joined = open(&net, &second, As { number: 1, ..As::default() }, None).await;
    assert_eq!(joined.node(), NodeId(7));

    // The leader steps down and is then removed.
    let removed = async {
        while let Err(fault) = joined.enrol(Enrol::Remove { node: 1 }).await {
            println!("{fault}");
        }
    };
    timeout(PATIENCE, removed).await.expect("the old leader is removed");
    make(&joined, "/default/without-it").await;
    let left = joined.members().await.expect("it leads");
    assert_eq!(left.iter().map(|member| member.node.0).collect::<Vec<_>>(), [7]);
    joined.close().await;
    meta.close().await;
}

#[tokio::test]
async fn those_that_are_left_go_on_with_the_longest_log_and_the_others_have_no_say() {
    let net = Net::default();
    let [(a, first), (b, second), (c, third)] = three(&net).await;
    let (d, joins) = (node("d"), As { number: 40, seeds: &SEEDS, ..As::default() });
    let learner = open(&net, &d, joins, None).await;
    close(&net, &d, learner).await;
    make(&first, "/default/late").await;
    for (node, meta) in [(&a, first), (&b, second), (&c, third)] {
        close(&net, node, meta).await;
    }
    let left = As { seeds: &["a", "d"], recovers: true, ..As::default() };
    let (first, learner) = tokio::join!(open(&net, &a, left, None), open(&net, &d, left, None));
    assert!(learner.view().topic(&topic("/default/late")).is_some());
    // The two excluded brokers still form a quorum of the old membership.
    let before = As { seeds: &SEEDS, ..As::default() };
    let (second, _third) = tokio::join!(open(&net, &b, before, None), open(&net, &c, before, None));
    make(&second, "/default/theirs").await;
    make(&first, "/default/ours").await;
    assert!(first.view().topic(&topic("/default/theirs")).is_none());
    // Restarting with the same recovery file works, although the excluded brokers now respond.
    close(&net, &a, first).await;
    make(&open(&net, &a, left, None).await, "/default/again").await;
}

#[tokio::test]
async fn who_joins_a_broker_that_was_restored_gets_what_it_was_restored_with() {
    let (net, a, b) = (Net::default(), node("a"), node("b"));
    let mut catalog = danube_catalog::Catalog::default();
    let old = danube_catalog::change::Command::new(create("/default/old").into(), WallMs(1));
    catalog.apply(&old).expect("made");
    crate::restore(a.dir.path(), &catalog, NodeId::ALONE).expect("written");
    let _first = open(&net, &a, As::default(), None).await;
    let second = open(&net, &b, As { number: 7, seeds: &["a"], ..As::default() }, None).await;
    assert!(second.view().topic(&topic("/default/old")).is_some());
}

async fn until_voters_are(meta: &Meta, expected: &[u64]) {
    let reached = async {
        loop {
            let members = meta.members().await.expect("the catalog is open");
            let voters = members.iter().filter(|member| member.votes).map(|member| member.node.0);
            if voters.eq(expected.iter().copied()) {
                return;
            }
        }
    };
    timeout(PATIENCE, reached).await.expect("the seed nodes get their votes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn seed_nodes_that_join_later_get_votes_and_other_nodes_do_not() {
    let net = Net::default();
    let [a, b, c, d, replacement] = ["a", "b", "c", "d", "c"].map(node);
    let seeded = |number| As { number, seeds: &SEEDS, ..As::default() };
    let first = open(&net, &a, As { number: 10, ..As::default() }, None).await;
    let _other = open(&net, &d, seeded(40), None).await;
    let (_second, third) =
        tokio::join!(open(&net, &b, seeded(20), None), open(&net, &c, seeded(30), None));
    until_voters_are(&first, &[10, 20, 30]).await;

    // An empty machine at a seed address gets the vote once its predecessor is removed.
    close(&net, &c, third).await;
    let _replacement = open(&net, &replacement, seeded(50), None).await;
    until_voters_are(&first, &[10, 20, 30]).await;
    let removed = async { while first.enrol(Enrol::Remove { node: 30 }).await.is_err() {} };
    timeout(PATIENCE, removed).await.expect("it is removed");
    until_voters_are(&first, &[10, 20, 50]).await;
}
