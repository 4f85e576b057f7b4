//! Tests that the current version opens the data of a three-broker cluster, and its shared remote
//! storage, written by an earlier release.
#![cfg(target_os = "linux")]

use crate::archive::{Archive, consume, ctl, json};
use crate::harness::Node;
use std::fs::File;

/// The Raft addresses of the three brokers. They are fixed because the archived cluster membership
/// contains them.
const PEERS: [&str; 3] = ["127.251.41.1:7650", "127.251.41.2:7650", "127.251.41.3:7650"];

#[track_caller]
fn assert_consumers_continue(node: &Node) {
    for name in ["a", "b", "c"] {
        let topic = format!("/default/{name}");
        assert_eq!(consume(node, &topic, "auditors", 2), [1, 2].map(|n| format!("{name} {n}")));
        json(&ctl(node, &[], &format!("topics publish {topic} -m new -o json")));
    }
}

#[test]
fn the_brokers_of_5f07a24_form_their_cluster_again() {
    // The addresses are fixed, so a file lock serializes test runs on the same machine.
    let lock_file =
        File::create(std::env::temp_dir().join("danube-stored-cluster.lock")).expect("a file");
    lock_file.lock().expect("a lock");
    let archive = Archive::unpack("5f07a24", "cluster");
    let (archive, seeds) = (&archive, &PEERS.join(","));
    let mut nodes = std::thread::scope(|scope| {
        let start = |at: usize| {
            let flags = ["--raft-addr", PEERS[at], "--seed-nodes", seeds];
            scope.spawn(move || archive.start(&format!("data-{}", at + 1), &flags))
        };
        [0, 1, 2].map(start).map(|starting| starting.join().expect("the broker starts"))
    });
    archive.assert_unchanged(&nodes[1], &[]);

    // Broker 1 owns a topic, which now fails over using the shared remote storage.
    nodes[0].kill();
    archive.assert_unchanged(&nodes[1], &[]);
    assert_consumers_continue(&nodes[1]);
}

#[test]
fn a_new_broker_restores_the_store_of_5f07a24() {
    let archive = Archive::unpack("5f07a24", "cluster");
    let restore = ["--mode", "cluster", "--raft-addr", "127.0.0.1:0"];
    let flags = [&restore[..], &["--restore-from", "file:///proc/self/cwd/store"]].concat();
    let node = archive.start("new", &flags);
    archive.assert_unchanged(&node, &[]);
    assert_consumers_continue(&node);
}
