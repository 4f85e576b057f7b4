//! `topics branch`: a branch keeps its messages when the source is deleted or the broker is killed.

use super::*;
use crate::harness::{command, copy_dir, danube_ok};
use std::process::Stdio;

const TOPIC: &str = "/default/jobs";
const BRANCH: &str = "/default/jobs-again";

fn produce(node: &Node, topic: &str, count: u32) {
    let service = node.addresses().broker.clone();
    let count = count.to_string();
    let flags = ["--count", &count, "--interval", "0"];
    danube_ok(&[&["produce", "-s", &service, "-t", topic, "-m", "x"], &flags[..]].concat());
}

/// Returns a topic's first offset, its next offset, and the source that it was branched from.
#[track_caller]
fn state(node: &Node, topic: &str) -> (u64, u64, String) {
    let described = topics_json(node, &["describe", topic]);
    let partition = &described["partitions"][0];
    let offset = |name: &str| partition[name].as_u64().expect("a number");
    let source = described["branch_of"].as_str().unwrap_or_default().to_owned();
    (offset("start_offset"), offset("next_offset"), source)
}

#[test]
fn a_branch_of_a_branch_gets_its_messages_from_a_log_that_has_neither() {
    const NESTED: &str = "/default/jobs-nested";
    let mut node = Node::start();
    topics_ok(&node, &["create", TOPIC, "--intent", "event_stream"]);
    produce(&node, TOPIC, 3);
    assert!(node.terminate().success());
    let log = node.data_dir().join("wal");
    let earlier = node.data_dir().join("earlier");
    copy_dir(&log, &earlier);
    node.restart();
    topics_ok(&node, &["branch", TOPIC, BRANCH]);
    topics_ok(&node, &["branch", BRANCH, NESTED]);
    assert!(node.terminate().success());

    std::fs::remove_dir_all(&log).expect("removed");
    std::fs::rename(&earlier, &log).expect("put back");
    danube_ok(&["doctor", "--accept-lost-log", log.to_str().expect("a UTF-8 path")]);
    node.restart();
    produce(&node, NESTED, 1);
    let messages = topics_json(&node, &["peek", NESTED, "-n", "10"]);
    assert_eq!(messages.as_array().map(Vec::len), Some(4), "{messages}");
}

#[test]
fn a_branch_starts_with_the_messages_of_its_source_and_is_then_independent() {
    let mut node = Node::start();
    topics_ok(&node, &["create", TOPIC, "--intent", "task_queue"]);
    topics_ok(&node, &["create-subscription", TOPIC, "-s", "workers"]);
    produce(&node, TOPIC, 300);
    let made = topics_ok(&node, &["branch", TOPIC, BRANCH, "--at-offset", "199"]);
    assert!(made.contains("up to offset 199; nothing was copied"), "{made}");
    let source = format!("{TOPIC} up to offset 199");
    assert_eq!(state(&node, BRANCH), (0, 200, source.clone()));
    // A new subscription on the branch starts after the shared messages, so no job runs twice.
    topics_ok(&node, &["create-subscription", BRANCH, "-s", "workers"]);
    produce(&node, BRANCH, 5);
    let described = topics_json(&node, &["describe", BRANCH]);
    assert_eq!(described["subscriptions"][0]["backlog"], 5, "{described}");
    assert_eq!(state(&node, TOPIC).1, 300);
    topics_ok(&node, &["purge", TOPIC]);
    topics_ok(&node, &["delete", TOPIC]);
    node.kill();
    node.restart();
    assert_eq!(state(&node, BRANCH), (0, 205, source));
    assert_eq!(
        topics_json(&node, &["peek", BRANCH, "-n", "1000"]).as_array().map(Vec::len),
        Some(205)
    );

    for (arguments, expected_error) in [
        (
            ["branch", BRANCH, "/default/late", "--at-offset", "205"],
            "its offsets range from 0 to 204",
        ),
        (["branch", BRANCH, BRANCH, "--at-offset", "7"], "exists"),
        (["branch", "/default/no", "/default/late", "--at", "latest"], "not found"),
    ] {
        refused(&topics(&node, &arguments), 1, expected_error);
    }
    topics_ok(
        &node,
        &["create", "/default/parted", "--partitions", "2", "--intent", "event_stream"],
    );
    produce(&node, "/default/parted", 20);
    let branch_partitioned = ["branch", "/default/parted", "/default/parted-again"];
    refused(
        &topics(&node, &[&branch_partitioned[..], &["--at-offset", "1"]].concat()),
        1,
        "2 partitions",
    );
    topics_ok(&node, &[&branch_partitioned[..], &["--at", "time:2001-01-01T00:00:00Z"]].concat());
    assert_eq!(state(&node, "/default/parted-again").1, 0, "no message had been published by then");
    topics_ok(&node, &["delete", "/default/parted-again"]);
    topics_ok(&node, &branch_partitioned);
    let described = topics_json(&node, &["describe", "/default/parted-again"]);
    let next = described["partitions"]
        .as_array()
        .expect("two")
        .iter()
        .map(|partition| partition["next_offset"].as_u64());
    assert_eq!(next.sum::<Option<u64>>(), Some(20));
}

/// Kills the broker during a branch. The branch must be absent or have all of its messages.
#[test]
fn branching_is_atomic_when_the_broker_is_killed() {
    let mut node = Node::start();
    topics_ok(&node, &["create", TOPIC, "--intent", "task_queue"]);
    let mut next = 0;
    for round in 0..6 {
        produce(&node, TOPIC, 50);
        next += 50;
        let admin = node.addresses().admin.clone();
        let name = format!("{BRANCH}-{round}");
        let mut branch = command();
        branch.args(["ctl", "--endpoint", &admin, "topics", "branch", TOPIC, &name]);
        let mut branch = branch.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("runs");
        // Kill the broker as soon as the branch appears in the catalog.
        let listed = |node: &Node| topics_ok(node, &["list"]).contains(&name);
        while branch.try_wait().expect("a child").is_none() && !listed(&node) {}
        node.kill();
        branch.wait().expect("ends");
        node.restart();
        if listed(&node) {
            assert_eq!(state(&node, &name).1, next);
        }
    }
}
