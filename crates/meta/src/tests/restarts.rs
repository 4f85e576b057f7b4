//! Tests of brokers that start on an older copy of their directory, or at a new address.

use super::cluster::{
    Node, NodeSetup, SEEDS, TIMEOUT, TestNetwork, assert_converged, close, create_with_retry, node,
    open, start_three_nodes, try_open,
};
use super::topic;
use crate::file::CatalogFile;
use crate::lockstep::LockstepClock;
use crate::{FILE_NAME, MembershipChange, Meta, StartupWait};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

/// Starts an idle cluster of three, and returns the leader first.
pub(super) async fn start_leader_first(net: &TestNetwork) -> [(Node, Meta); 3] {
    let mut nodes = start_three_nodes(net).await;
    create_with_retry(&nodes[0].1, "/default/early").await;
    assert_converged(&[&nodes[0].1, &nodes[1].1, &nodes[2].1]).await;
    let leader = nodes[0].1.stats().leader;
    nodes.sort_by_key(|(_, meta)| Some(meta.node()) != leader);
    nodes
}

/// Copies the directory of an idle node, like a disk snapshot.
fn copy(original: &Node, address: &str) -> Node {
    let copy = node(address);
    let [from, to] = [original, &copy].map(|node| node.dir.path().join(FILE_NAME));
    std::fs::copy(from, to).expect("copied");
    copy
}

async fn restart(net: &TestNetwork, node: &Node) -> Meta {
    open(net, node, NodeSetup { seeds: &SEEDS, ..NodeSetup::default() }, None).await
}

/// Starts a node, waits until it reports a reason that contains `text`, and returns that reason
/// once the node has stopped again.
async fn blocked_start(net: &TestNetwork, node: &Node, seeds: &[&str], text: &str) -> String {
    let (wait_tx, mut waits) = mpsc::channel::<StartupWait>(16);
    let reported = async {
        loop {
            let reason = waits.recv().await.expect("the node is starting").reason;
            if reason.contains(text) {
                return reason;
            }
        }
    };
    let reason = tokio::select! {
        _ = open(net, node, NodeSetup { seeds, ..NodeSetup::default() }, Some(wait_tx)) => {
            panic!("the node must not start")
        }
        reason = reported => reason,
    };
    net.disconnect(&node.address);
    until("the file is closed", || CatalogFile::open(node.dir.path(), 0).is_ok()).await;
    reason
}

pub(super) async fn until(what: &str, condition: impl Fn() -> bool) {
    let polling = async {
        while !condition() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, polling).await.expect(what);
}

async fn assert_all_have(metas: &[&Meta], name: &str) {
    assert_converged(metas).await;
    assert!(metas[0].view().topic(&topic(name)).is_some(), "{name} is lost");
    assert!(metas.iter().all(|meta| meta.failure().is_none()));
}

#[tokio::test]
async fn a_restarted_leader_leads_only_in_a_new_term() {
    let net = TestNetwork::start().await;
    let a = node("a");
    let first = open(&net, &a, NodeSetup { number: 10, ..NodeSetup::default() }, None).await;
    let term = first.stats().term;
    close(&net, &a, first).await;
    assert_eq!(restart(&net, &a).await.stats().term, term + 1);
}

#[tokio::test]
async fn a_leader_or_follower_on_an_older_copy_catches_up() {
    let clock = LockstepClock::start().await;
    for position in [0, 1] {
        let net = TestNetwork::on(clock.clone());
        let mut nodes = start_leader_first(&net).await;
        nodes.swap(0, position);
        let [(a, first), (_b, second), (_c, third)] = nodes;
        let older = copy(&a, &a.address);
        for at in 0..10 {
            create_with_retry(&first, &format!("/default/t{at}")).await;
        }
        close(&net, &a, first).await;
        let first = restart(&net, &older).await;
        create_with_retry(&first, "/default/after").await;
        assert_all_have(&[&first, &second, &third], "/default/t9").await;
        assert_eq!(first.view().topics().count(), 12);
    }
}

#[tokio::test]
async fn a_voter_on_an_older_copy_does_not_elect_a_leader_that_lacks_a_committed_entry() {
    lose_the_quorum_of_an_entry(|original, _| copy(original, &original.address)).await;
}

#[tokio::test]
async fn neither_does_a_voter_on_a_copy_from_before_the_cluster_was_formed() {
    lose_the_quorum_of_an_entry(|original, meta| {
        let empty = node(&original.address);
        CatalogFile::open(empty.dir.path(), meta.node().0).expect("created");
        empty
    })
    .await;
}

/// Commits an entry on two voters, stops both, and starts the first on what `take_copy` returned
/// earlier. The third voter campaigns before the second returns.
async fn lose_the_quorum_of_an_entry(take_copy: impl Fn(&Node, &Meta) -> Node) {
    let net = TestNetwork::start().await;
    let [(a, first), (b, second), (c, third)] = start_leader_first(&net).await;
    let older = take_copy(&a, &first);
    net.cut_off(&c.address);
    create_with_retry(&first, "/default/on-two").await;
    close(&net, &a, first).await;
    close(&net, &b, second).await;
    net.heal();
    let (first, second) = tokio::join!(restart(&net, &older), async {
        until("the older copy starts", || net.is_serving(&a.address)).await;
        let term = third.stats().term;
        let pre_votes = net.pre_votes(&a.address);
        let has_campaigned = || {
            let now = third.stats();
            net.pre_votes(&a.address) >= pre_votes + 2 || (now.term > term && now.leader.is_some())
        };
        until("the third node campaigns", has_campaigned).await;
        restart(&net, &b).await
    });
    assert_all_have(&[&first, &second, &third], "/default/on-two").await;
}

#[tokio::test]
async fn a_copy_from_before_the_cluster_grew_does_not_elect_itself() {
    let net = TestNetwork::start().await;
    let [a, b, c] = SEEDS.map(node);
    let seeded = |number| NodeSetup { number, seeds: &SEEDS, ..NodeSetup::default() };
    let first = open(&net, &a, NodeSetup { number: 10, ..NodeSetup::default() }, None).await;
    let older = copy(&a, &a.address);
    let second = open(&net, &b, seeded(20), None).await;
    let third = open(&net, &c, seeded(30), None).await;
    create_with_retry(&first, "/default/later").await;
    close(&net, &a, first).await;
    let first = restart(&net, &older).await;
    assert!(first.view().topic(&topic("/default/later")).is_some());
    create_with_retry(&first, "/default/after").await;
    assert_all_have(&[&first, &second, &third], "/default/after").await;
}

#[tokio::test]
async fn the_only_voter_does_not_start_on_a_copy_that_is_older_than_a_learner() {
    let net = TestNetwork::start().await;
    let a = node("a");
    let b = node("b");
    let first = open(&net, &a, NodeSetup { number: 10, ..NodeSetup::default() }, None).await;
    let joins = NodeSetup { number: 20, seeds: &["a"], ..NodeSetup::default() };
    let learner = open(&net, &b, joins, None).await;
    // An ordinary restart is not mistaken for a copy.
    close(&net, &a, first).await;
    let first = open(&net, &a, NodeSetup::default(), None).await;
    let older = copy(&a, &a.address);
    create_with_retry(&learner, "/default/later").await;
    close(&net, &a, first).await;
    blocked_start(&net, &older, &[], "older copy: broker 20 at b has a newer catalog").await;

    // The remedy that the message gives.
    close(&net, &b, learner).await;
    let survivor = NodeSetup { seeds: &["b"], recovers: true, ..NodeSetup::default() };
    let second = open(&net, &b, survivor, None).await;
    let empty = node("a");
    let joins = NodeSetup { number: 30, seeds: &["b"], ..NodeSetup::default() };
    let first = open(&net, &empty, joins, None).await;
    second.change_membership(MembershipChange::Remove { node: 10 }).await.expect("removed");
    assert_all_have(&[&first, &second], "/default/later").await;
}

#[tokio::test]
async fn a_broker_that_starts_without_a_majority_names_the_missing_voters() {
    let net = TestNetwork::start().await;
    let [(a, first), (b, second), (c, third)] = start_three_nodes(&net).await;
    for (node, meta) in [(&a, first), (&b, second), (&c, third)] {
        close(&net, node, meta).await;
    }
    let reason = blocked_start(&net, &a, &SEEDS, "no quorum").await;
    assert!(reason.contains("missing: broker 10 at b, broker 20 at c."), "{reason}");
}

#[tokio::test]
async fn a_majority_starts_without_the_third_voter() {
    let net = TestNetwork::start().await;
    let [(a, first), (b, second), (c, third)] = start_leader_first(&net).await;
    for (node, meta) in [(&a, first), (&b, second), (&c, third)] {
        close(&net, node, meta).await;
    }
    let (second, third) = tokio::join!(restart(&net, &b), restart(&net, &c));
    create_with_retry(&second, "/default/after").await;
    assert_all_have(&[&second, &third], "/default/early").await;
}

#[tokio::test]
async fn a_copy_starts_at_a_new_address_only_after_the_original_has_stopped() {
    let net = TestNetwork::start().await;
    let [(a, leader), (_b, second), (_c, third)] = start_leader_first(&net).await;
    let moved = copy(&a, "new");
    let refused = try_open(&net, &moved, NodeSetup::default(), None).await;
    let error = refused.expect_err("the id is in use").to_string();
    assert!(error.contains(&format!("which is running at {}", a.address)), "{error}");
    assert!(!net.is_serving("new"));
    close(&net, &a, leader).await;
    let first = restart(&net, &moved).await;
    create_with_retry(&first, "/default/after").await;
    assert_all_have(&[&first, &second, &third], "/default/after").await;
}

#[tokio::test]
async fn new_seed_addresses_suffice_when_all_brokers_have_moved() {
    // Two brokers swap their addresses, and the third gets an unknown one.
    const MOVED: [&str; 3] = ["b", "a", "z"];
    let net = TestNetwork::start().await;
    let mut nodes = Vec::new();
    for ((mut node, meta), address) in start_three_nodes(&net).await.into_iter().zip(MOVED) {
        close(&net, &node, meta).await;
        node.address = address.to_owned();
        nodes.push(node);
    }
    let setup = NodeSetup { seeds: &MOVED, ..NodeSetup::default() };
    let start = |at: usize| open(&net, &nodes[at], setup, None);
    let (first, second, third) = tokio::join!(start(0), start(1), start(2));
    create_with_retry(&first, "/default/after").await;
    assert_all_have(&[&first, &second, &third], "/default/after").await;
    let members = first.members().await.expect("the catalog is open");
    let addresses: Vec<_> =
        members.iter().map(|member| (member.node.0, &*member.address)).collect();
    assert_eq!(addresses, [(10, "a"), (20, "z"), (30, "b")]);
}
