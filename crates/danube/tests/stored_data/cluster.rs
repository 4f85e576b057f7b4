//! Tests that the current version opens the data of a three-broker cluster, and its shared remote
//! storage, written by an earlier release.
#![cfg(target_os = "linux")]

use crate::archive::{Archive, consume, ctl, payloads, reserve, succeeds, until};
use crate::harness::Node;

/// The addresses of an archived cluster. Its brokers have stored them, and call each other there.
pub struct Network {
    /// Broker `N` has the IP address `net.N`.
    pub net: &'static str,
    pub client_port: u16,
    pub raft_port: u16,
}

const OF_5F07A24: Network = Network { net: "127.251.41", client_port: 6650, raft_port: 7650 };
pub const SINCE_829D86EC: Network =
    Network { net: "127.251.41", client_port: 21650, raft_port: 21750 };

impl Network {
    /// Starts the brokers with these numbers at once. The caller has reserved the addresses.
    pub fn start<const N: usize>(&self, archive: &Archive, numbers: [usize; N]) -> [Node; N] {
        let raft_addr = |number: usize| format!("{}.{number}:{}", self.net, self.raft_port);
        let seeds = [1, 2, 3].map(raft_addr).join(",");
        let start = |number: usize| {
            let broker_addr = format!("{}.{number}:{}", self.net, self.client_port);
            let flags = ["--raft-addr", &raft_addr(number), "--seed-nodes", &seeds];
            archive.start_on(&broker_addr, &format!("data-{number}"), &flags)
        };
        std::thread::scope(|scope| {
            let starting = numbers.map(|number| scope.spawn(move || start(number)));
            starting.map(|thread| thread.join().expect("the broker starts"))
        })
    }
}

#[track_caller]
pub fn until_healthy(node: &Node) {
    until(node, "cluster status", |status| status["health"] == "healthy");
}

/// Asserts that the start alone has raised the cluster's format level.
#[track_caller]
pub fn assert_level_is_raised(node: &Node) {
    assert_eq!(succeeds(node, "cluster upgrade-status")["level"], 22);
}

/// Kills a broker that owns at least one of the topics `a`, `b` and `c`, and deletes its disk.
#[track_caller]
pub fn lose_owner(node: &mut Node) {
    let id = broker_id(node);
    let topics = succeeds(node, "topics list");
    let owns = |name: &str| {
        let mut entries = topics.as_array().expect("a list").iter();
        entries.any(|entry| entry["topic"] == name && entry["broker_id"] == id.as_str())
    };
    assert!(["/default/a", "/default/b", "/default/c"].into_iter().any(owns), "{id}: {topics}");
    node.kill();
    std::fs::remove_dir_all(node.data_dir()).expect("removed");
}

#[track_caller]
pub fn broker_id(node: &Node) -> String {
    succeeds(node, "cluster status")["consensus"]["self_node_id"].to_string()
}

/// Returns the id of the broker that owns `topic`.
#[track_caller]
pub fn owner_id(node: &Node, topic: &str) -> String {
    let topics = succeeds(node, "topics list");
    let entry = topics.as_array().expect("a list").iter().find(|entry| entry["topic"] == topic);
    entry.and_then(|entry| entry["broker_id"].as_str()).expect("it has an owner").to_owned()
}

/// Waits until every topic has failed over to one of `survivors`.
#[track_caller]
pub fn until_owned_by(survivors: &[Node]) {
    let ids: Vec<String> = survivors.iter().map(broker_id).collect();
    until(&survivors[0], "topics list", |topics| {
        let mut topics = topics.as_array().expect("a list").iter();
        topics.all(|topic| ids.iter().any(|id| topic["broker_id"] == id.as_str()))
    });
}

#[track_caller]
fn assert_consumers_continue(node: &Node) {
    for name in ["a", "b", "c"] {
        let topic = format!("/default/{name}");
        assert_eq!(consume(node, &topic, "auditors", 2), [1, 2].map(|n| format!("{name} {n}")));
        succeeds(node, &format!("topics publish {topic} -m new"));
    }
}

#[test]
fn the_brokers_of_5f07a24_form_their_cluster_again() {
    forms_again("5f07a24", &OF_5F07A24);
}

#[test]
fn the_brokers_of_829d86ec_form_their_cluster_again() {
    forms_again("829d86ec", &SINCE_829D86EC);
}

#[test]
fn the_brokers_of_e7afb8c6_form_their_cluster_again() {
    forms_again("e7afb8c6", &SINCE_829D86EC);
}

#[test]
fn the_brokers_of_e5eacec0_form_their_cluster_again() {
    forms_again("e5eacec0", &SINCE_829D86EC);
}

#[test]
fn two_brokers_of_e7afb8c6_raise_the_level_without_the_third() {
    let _reserved = reserve(SINCE_829D86EC.net);
    let archive = Archive::unpack("e7afb8c6", "cluster");
    let nodes = SINCE_829D86EC.start(&archive, [2, 3]);
    nodes.iter().for_each(assert_level_is_raised);
    archive.assert_unchanged(&nodes[0], &[]);
    assert_consumers_continue(&nodes[0]);
}

fn forms_again(commit: &str, network: &Network) {
    let _reserved = reserve(network.net);
    let archive = Archive::unpack(commit, "cluster");
    let mut nodes = network.start(&archive, [1, 2, 3]);
    nodes.iter().for_each(assert_level_is_raised);
    archive.assert_unchanged(&nodes[1], &[]);

    lose_owner(&mut nodes[0]);
    archive.assert_unchanged(&nodes[1], &[]);
    assert_consumers_continue(&nodes[1]);
}

#[test]
fn the_cluster_of_5f07a24_replicates_its_history_without_its_remote_storage() {
    let _reserved = reserve(OF_5F07A24.net);
    let archive = Archive::unpack("5f07a24", "cluster");
    let mut nodes = OF_5F07A24.start(&archive, [1, 2, 3]);
    until_healthy(&nodes[1]);
    assert_level_is_raised(&nodes[1]);

    succeeds(&nodes[1], "cluster storage local --force");
    std::fs::remove_dir_all(archive.path("store")).expect("removed");
    for name in ["a", "b", "c"] {
        succeeds(&nodes[1], &format!("topics configure /default/{name} --persistence tier"));
    }
    until_healthy(&nodes[1]);
    lose_owner(&mut nodes[0]);
    archive.assert_unchanged(&nodes[1], &[]);
    assert_consumers_continue(&nodes[1]);
    assert_eq!(payloads(&nodes[1], "/default/b"), ["b 0", "b 1", "b 2", "new"]);
}

#[test]
fn a_new_broker_restores_the_store_of_5f07a24() {
    restores("5f07a24", &OF_5F07A24);
}

#[test]
fn a_new_broker_restores_the_store_of_829d86ec() {
    restores("829d86ec", &SINCE_829D86EC);
}

#[test]
fn a_new_broker_restores_the_store_of_e7afb8c6() {
    restores("e7afb8c6", &SINCE_829D86EC);
}

#[test]
fn a_new_broker_restores_the_store_of_e5eacec0() {
    restores("e5eacec0", &SINCE_829D86EC);
}

#[test]
fn a_new_broker_restores_the_store_of_aa9f8e8f() {
    restores("aa9f8e8f", &SINCE_829D86EC);
}

fn restores(commit: &str, network: &Network) {
    let _reserved = reserve(network.net);
    let archive = Archive::unpack(commit, "cluster");
    let restore = ["--mode", "cluster", "--raft-addr", "127.0.0.1:0"];
    let flags = [&restore[..], &["--restore-from", "file:///proc/self/cwd/store"]].concat();
    let node = archive.start("new", &flags);
    assert_level_is_raised(&node);
    archive.assert_unchanged(&node, &[]);
    assert_consumers_continue(&node);
}

#[test]
fn a_new_broker_restores_the_catalog_deltas_of_e5eacec0() {
    restores_deltas("e5eacec0");
}

#[test]
fn a_new_broker_restores_the_catalog_deltas_of_aa9f8e8f() {
    restores_deltas("aa9f8e8f");
}

fn restores_deltas(commit: &str) {
    let archive = Archive::unpack(commit, "deltas");
    let node = archive.start("new", &["--restore-from", "file:///proc/self/cwd/store"]);
    archive.assert_unchanged(&node, &[]);
    assert_eq!(ctl(&node, &[], "topics describe /default/t1").code, 1, "a delta deletes it");
    succeeds(&node, "topics describe /default/t1010");
    assert_eq!(consume(&node, "/shop/orders", "auditors", 1), ["order 1"]);
}
