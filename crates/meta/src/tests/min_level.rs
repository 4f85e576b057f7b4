//! Tests the raise of a starting broker's catalog to the minimum format level.

use super::cluster::{
    Node, NodeSetup, SEEDS, TIMEOUT, TestNetwork, assert_converged, close, create_with_retry, open,
    start_three_nodes,
};
use super::{create, topic};
use crate::{Meta, MetaOptions};
use danube_catalog::change::{FinalizeUpgrade, LEVEL, RegisterBroker};
use danube_catalog::{BrokerAddresses, MIN_LEVEL, REPLICATION_LEVEL};
use danube_core::WallMs;
use tokio::sync::mpsc;
use tokio::time::timeout;

async fn register(meta: &Meta, level: u32) {
    let [broker, admin, http, raft] = Default::default();
    let at = BrokerAddresses { broker, admin, http, raft, proxy: None };
    let change = RegisterBroker { at, level, drained: false };
    meta.propose(change, WallMs(1)).await.expect("the broker registers");
}

/// Starts a cluster whose brokers have all registered with `level`.
async fn cluster_at(net: &TestNetwork, level: u32) -> [(Node, Meta); 3] {
    let nodes = start_three_nodes(net).await;
    create_with_retry(&nodes[0].1, "/default/old").await;
    for (_, meta) in &nodes {
        register(meta, level).await;
    }
    assert_converged(&[&nodes[0].1, &nodes[1].1, &nodes[2].1]).await;
    assert_eq!(nodes[0].1.view().level(), level);
    nodes
}

async fn raise(meta: &Meta, on_wait: impl FnMut(String)) {
    let raised = timeout(TIMEOUT, meta.raise_to_min_level(|| WallMs(2), on_wait)).await;
    raised.expect("the raise ends in time").expect("the level is raised");
    let level = if meta.cluster_name().is_some() { MIN_LEVEL } else { LEVEL };
    assert_eq!(meta.view().level(), level);
}

async fn raise_without_waiting(meta: &Meta) {
    raise(meta, |reason| panic!("the raise waits: {reason}")).await;
}

async fn reopen(net: &TestNetwork, node: &Node) -> Meta {
    open(net, node, NodeSetup { number: 99, seeds: &SEEDS, ..NodeSetup::default() }, None).await
}

#[tokio::test]
async fn a_standalone_catalog_is_raised_durably_and_only_once() {
    let dir = tempfile::tempdir().expect("a directory");
    let meta = Meta::open(MetaOptions::new(dir.path())).await.expect("the catalog opens");
    meta.propose(create("/default/old"), WallMs(1)).await.expect("created");
    assert!(meta.view().level() < MIN_LEVEL);
    raise_without_waiting(&meta).await;
    meta.close().await;

    let meta = Meta::open(MetaOptions::new(dir.path())).await.expect("the catalog opens");
    assert_eq!(meta.view().level(), LEVEL);
    assert!(meta.view().topic(&topic("/default/old")).is_some());
    // A closed catalog would refuse any write.
    meta.close().await;
    raise_without_waiting(&meta).await;
}

#[tokio::test]
async fn a_standalone_broker_that_cannot_commit_the_raise_fails() {
    let dir = tempfile::tempdir().expect("a directory");
    let meta = Meta::open(MetaOptions::new(dir.path())).await.expect("the catalog opens");
    meta.close().await;
    let raised = meta.raise_to_min_level(|| WallMs(2), |reason| panic!("it waits: {reason}")).await;
    assert!(raised.is_err());
}

#[tokio::test]
async fn a_quorum_raises_an_old_cluster_and_starts_its_replication() {
    let net = TestNetwork::start().await;
    let [(_a, a), (_b, b), (absent, c)] = cluster_at(&net, REPLICATION_LEVEL - 2).await;
    close(&net, &absent, c).await;
    assert!(!a.view().replicates());
    tokio::join!(raise(&a, drop), raise(&b, drop));
    assert!(a.view().replicates());

    let c = reopen(&net, &absent).await;
    raise_without_waiting(&c).await;
    assert_converged(&[&a, &b, &c]).await;
    for meta in [&a, &b, &c] {
        register(meta, MIN_LEVEL).await;
    }
    a.propose(FinalizeUpgrade {}, WallMs(3)).await.expect("there is nothing left to finalize");
    for meta in [a, b, c] {
        meta.close().await;
    }
}

#[tokio::test]
async fn running_brokers_that_have_registered_the_level_do_not_delay_the_raise() {
    let net = TestNetwork::start().await;
    let nodes = cluster_at(&net, MIN_LEVEL - 1).await;
    let leader = nodes[0].1.stats().leader.expect("there is a leader");
    let (_, upgraded) = nodes.iter().find(|(_, meta)| meta.node() != leader).expect("a follower");
    for (node, meta) in &nodes {
        register(meta, MIN_LEVEL).await;
        net.hide_level_of(&node.address);
    }
    assert_eq!(upgraded.view().level(), MIN_LEVEL - 1);
    raise_without_waiting(upgraded).await;
    assert_converged(&[upgraded, &nodes[0].1, &nodes[1].1, &nodes[2].1]).await;
    for (_, meta) in nodes {
        meta.close().await;
    }
}

#[tokio::test]
async fn the_raise_waits_until_an_older_broker_has_stopped() {
    let net = TestNetwork::start().await;
    let [(_a, a), (_b, b), (older, c)] = cluster_at(&net, MIN_LEVEL - 1).await;
    net.hide_level_of(&older.address);
    let (reasons_tx, mut reasons) = mpsc::channel(16);
    let stop_older = async {
        let reason: String = reasons.recv().await.expect("the raise waits");
        assert!(reason.contains(&format!("broker {} at c; stop", c.node())), "{reason}");
        create_with_retry(&c, "/default/meanwhile").await;
        assert_eq!(c.view().level(), MIN_LEVEL - 1);
        close(&net, &older, c).await;
    };
    tokio::join!(raise(&a, |reason| drop(reasons_tx.try_send(reason))), stop_older);
    assert!(a.view().topic(&topic("/default/meanwhile")).is_some());
    for meta in [a, b] {
        meta.close().await;
    }
}

#[tokio::test]
async fn the_raise_waits_for_a_quorum() {
    let net = TestNetwork::start().await;
    let [(_a, a), (second, b), (third, c)] = cluster_at(&net, MIN_LEVEL - 1).await;
    close(&net, &second, b).await;
    close(&net, &third, c).await;
    let (reasons_tx, mut reasons) = mpsc::channel(16);
    let start_second = async {
        let reason: String = reasons.recv().await.expect("the raise waits");
        assert!(reason.contains("no leader"), "{reason}");
        reopen(&net, &second).await
    };
    let ((), b) = tokio::join!(raise(&a, |reason| drop(reasons_tx.try_send(reason))), start_second);
    for meta in [a, b] {
        meta.close().await;
    }
}
