//! Tests that the current version opens a replicated cluster whose brokers were killed at once.
//!
//! Its catalog and its replicas have snapshots, membership changes and several terms. Each broker
//! owns one of the topics `a`, `b` and `c`, whose messages are in blobs and in Raft entries.
#![cfg(target_os = "linux")]

use crate::archive::{Archive, consume, payloads, reserve, succeeds};
use crate::cluster::{Network, lose_owner, until_healthy, until_owned_by};
use crate::harness::Node;

const NETWORK: Network = Network { net: "127.251.42", client_port: 21650, raft_port: 21750 };
const TOPICS: [&str; 3] = ["a", "b", "c"];

/// Returns the payloads that the release has acknowledged on a topic.
fn recorded(name: &str) -> Vec<String> {
    let small = |number: usize| format!("{name} {number}");
    let large = std::iter::repeat_n("large message ".repeat(2900), 12);
    (0..140).map(small).chain(large).chain((140..150).map(small)).collect()
}

/// Asserts that each topic has its recorded messages and then `added`, and that its subscription
/// goes on with the message `next`.
#[track_caller]
fn assert_whole(node: &Node, added: &[&str], next: usize) {
    for name in TOPICS {
        let topic = format!("/default/{name}");
        let mut expected = recorded(name);
        expected.extend(added.iter().map(|payload| (*payload).to_owned()));
        assert!(payloads(node, &topic) == expected, "{topic} has other messages");
        assert_eq!(consume(node, &topic, "auditors", 5), expected[next..next + 5]);
    }
}

#[track_caller]
fn publish_to_all(node: &Node, payload: &str) {
    for name in TOPICS {
        succeeds(node, &format!("topics publish /default/{name} -m {payload}"));
    }
}

#[test]
fn the_cluster_of_829d86ec_goes_on_and_survives_a_restart_and_a_lost_disk() {
    goes_on("829d86ec");
}

#[test]
fn the_cluster_of_e7afb8c6_goes_on_and_survives_a_restart_and_a_lost_disk() {
    goes_on("e7afb8c6");
}

#[test]
fn the_cluster_of_e5eacec0_goes_on_and_survives_a_restart_and_a_lost_disk() {
    goes_on("e5eacec0");
}

fn goes_on(commit: &str) {
    let _reserved = reserve(NETWORK.net);
    let archive = Archive::unpack(commit, "replicated");
    let nodes = NETWORK.start(&archive, [1, 2, 3]);
    until_healthy(&nodes[1]);
    archive.assert_unchanged(&nodes[1], &[]);
    publish_to_all(&nodes[1], "first");
    assert_whole(&nodes[1], &["first"], 5);

    // The files now have entries of both versions.
    drop(nodes);
    let mut nodes = NETWORK.start(&archive, [1, 2, 3]);
    until_healthy(&nodes[1]);
    lose_owner(&mut nodes[0]);
    publish_to_all(&nodes[1], "second");
    assert_whole(&nodes[1], &["first", "second"], 10);
    assert_eq!(consume(&nodes[1], "/default/jobs", "workers", 1), ["open"]);
}

#[test]
fn the_topics_of_a_lost_broker_fail_over_from_the_replicas_of_829d86ec() {
    fails_over("829d86ec");
}

#[test]
fn the_topics_of_a_lost_broker_fail_over_from_the_replicas_of_e7afb8c6() {
    fails_over("e7afb8c6");
}

#[test]
fn the_topics_of_a_lost_broker_fail_over_from_the_replicas_of_e5eacec0() {
    fails_over("e5eacec0");
}

/// Broker 3 never starts, so its topics come only from the replicas that the release has written.
fn fails_over(commit: &str) {
    let _reserved = reserve(NETWORK.net);
    let archive = Archive::unpack(commit, "replicated");
    let survivors = NETWORK.start(&archive, [1, 2]);
    until_owned_by(&survivors);
    let [first, second] = survivors;
    archive.assert_unchanged(&first, &[]);
    publish_to_all(&first, "new");
    assert_whole(&second, &["new"], 5);
    assert_eq!(consume(&second, "/default/jobs", "workers", 1), ["open"]);
}
