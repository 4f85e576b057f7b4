//! Branches of a topic: what they have, whatever becomes of the topic, and when the broker is killed.

use super::*;
use crate::harness::{command, danube_ok};
use std::process::Stdio;

const TOPIC: &str = "/default/jobs";
const AGAIN: &str = "/default/jobs-again";

fn produce(node: &Node, topic: &str, count: u32) {
    let (service, count) = (node.addresses().broker.clone(), count.to_string());
    let flags = ["--count", &count, "--interval", "0"];
    danube_ok(&[&["produce", "-s", &service, "-t", topic, "-m", "x"], &flags[..]].concat());
}

/// First and next offset, and what it is a branch of.
#[track_caller]
fn state(node: &Node, topic: &str) -> (u64, u64, String) {
    let described = topics_json(node, &["describe", topic]);
    let partition = &described["partitions"][0];
    let offset = |name: &str| partition[name].as_u64().expect("a number");
    let source = described["branch_of"].as_str().unwrap_or_default().to_owned();
    (offset("start_offset"), offset("next_offset"), source)
}

#[test]
fn a_branch_begins_with_what_there_was_and_goes_on_alone() {
    let mut node = Node::start();
    topics_ok(&node, &["create", TOPIC, "--intent", "task_queue"]);
    topics_ok(&node, &["create-subscription", TOPIC, "-s", "workers"]);
    produce(&node, TOPIC, 300);
    let made = topics_ok(&node, &["branch", TOPIC, AGAIN, "--at-offset", "199"]);
    assert!(made.contains("up to offset 199; nothing was copied"), "{made}");
    let source = format!("{TOPIC} up to offset 199");
    assert_eq!(state(&node, AGAIN), (0, 200, source.clone()));
    // A worker that comes to it does no work again that others have done.
    topics_ok(&node, &["create-subscription", AGAIN, "-s", "workers"]);
    produce(&node, AGAIN, 5);
    let described = topics_json(&node, &["describe", AGAIN]);
    assert_eq!(described["subscriptions"][0]["backlog"], 5, "{described}");
    assert_eq!(state(&node, TOPIC).1, 300);
    topics_ok(&node, &["purge", TOPIC]);
    topics_ok(&node, &["delete", TOPIC]);
    node.kill();
    node.restart();
    assert_eq!(state(&node, AGAIN), (0, 205, source));
    assert_eq!(
        topics_json(&node, &["peek", AGAIN, "-n", "1000"]).as_array().map(Vec::len),
        Some(205)
    );

    for (arguments, why) in [
        (
            ["branch", AGAIN, "/default/late", "--at-offset", "205"],
            "its offsets range from 0 to 204",
        ),
        (["branch", AGAIN, AGAIN, "--at-offset", "7"], "exists"),
        (["branch", "/default/no", "/default/late", "--at", "latest"], "not found"),
    ] {
        refused(&topics(&node, &arguments), 1, why);
    }
    topics_ok(
        &node,
        &["create", "/default/parted", "--partitions", "2", "--intent", "event_stream"],
    );
    produce(&node, "/default/parted", 20);
    let parted = ["branch", "/default/parted", "/default/parted-again"];
    refused(&topics(&node, &[&parted[..], &["--at-offset", "1"]].concat()), 1, "2 partitions");
    topics_ok(&node, &[&parted[..], &["--at", "time:2001-01-01T00:00:00Z"]].concat());
    assert_eq!(state(&node, "/default/parted-again").1, 0, "nothing had come by then");
    topics_ok(&node, &["delete", "/default/parted-again"]);
    topics_ok(&node, &parted);
    let described = topics_json(&node, &["describe", "/default/parted-again"]);
    let next = described["partitions"]
        .as_array()
        .expect("two")
        .iter()
        .map(|it| it["next_offset"].as_u64());
    assert_eq!(next.sum::<Option<u64>>(), Some(20));
}

/// Killed at any moment, either there is no branch, or it has all that it shares.
#[test]
fn a_branch_whose_broker_is_killed_is_there_whole_or_not_at_all() {
    let mut node = Node::start();
    topics_ok(&node, &["create", TOPIC, "--intent", "task_queue"]);
    let mut next = 0;
    for round in 0..6 {
        produce(&node, TOPIC, 50);
        next += 50;
        let (admin, name) = (node.addresses().admin.clone(), format!("{AGAIN}-{round}"));
        let mut branch = command();
        branch.args(["ctl", "--endpoint", &admin, "topics", "branch", TOPIC, &name]);
        let mut branch = branch.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("runs");
        // As soon as the catalog may have it.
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
