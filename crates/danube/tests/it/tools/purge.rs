//! What an operator removes: messages, one dead letter, a topic with what belongs to it.

use super::*;
use crate::harness::command;
use crate::wire::offset_of;
use std::process::Stdio;
use tokio::task::block_in_place;

const TOPIC: &str = "/default/jobs";
const LETTERS: &str = "/default/jobs-dlq";

/// First offset kept, the subscription's cursor and its backlog.
#[track_caller]
fn state(node: &Node) -> [u64; 3] {
    let described = topics_json(node, &["describe", TOPIC]);
    let (partition, subscription) = (&described["partitions"][0], &described["subscriptions"][0]);
    [&partition["start_offset"], &subscription["cursor"], &subscription["backlog"]]
        .map(|figure| figure.as_u64().expect("a number"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_purge_takes_the_messages_and_consumers_go_on() {
    let mut node = block_in_place(Node::start);
    block_in_place(|| topics_ok(&node, &["create", TOPIC, "--intent", "task_queue"]));
    let mut wire = Wire::connect(&node.addresses().broker).await;
    let worker = wire.subscribe(TOPIC, "workers", "w").await.expect("attached");
    publish(&mut wire, TOPIC, (0..300).map(|n| n.to_string())).await;
    let mut stream = wire.receive(worker).await.expect("open");
    let held = receive(&mut stream).await;
    block_in_place(|| {
        let dry = topics_ok(&node, &["purge", TOPIC, "--up-to", "offset:250", "--dry-run"]);
        assert_eq!(dry, "would remove offsets 0 to 249 of /default/jobs\n");
        assert_eq!(state(&node), [0, 0, 300], "a dry run removes nothing");
        topics_ok(&node, &["purge", TOPIC, "--up-to", "offset:250"]);
        assert_eq!(state(&node), [250, 250, 50]);
        let first = topics_json(&node, &["peek", TOPIC, "-n", "1"]);
        assert_eq!(first[0]["offset"], 250, "{first}");
    });
    wire.ack(&held, "workers").await.expect("whoever has one may go on with it");
    // What the connection had taken before still comes; then the rest does.
    while offset_of(&receive(&mut stream).await) != 250 {}

    block_in_place(|| {
        node.kill();
        node.restart();
        assert_eq!(state(&node), [250, 250, 50], "a purge that was answered survives a crash");
        topics_ok(&node, &["purge", TOPIC]);
        assert_eq!(state(&node), [300, 300, 0]);
        topics_ok(&node, &["create", "/default/live", "--intent", "realtime"]);
        refused(&topics(&node, &["purge", "/default/live"]), 1, "NonReliable");
        refused(&topics(&node, &["purge", "/default/no"]), 1, "`/default/no` not found");
    });
}

/// Killed at any moment, either the messages are gone and every cursor is behind them, or nothing has changed.
#[test]
fn a_purge_that_is_killed_is_done_whole_or_not_at_all() {
    let mut node = Node::start();
    topics_ok(&node, &["create", TOPIC, "--intent", "task_queue"]);
    topics_ok(&node, &["create-subscription", TOPIC, "-s", "workers"]);
    let (mut start, mut next) = (0, 0);
    for _ in 0..6 {
        let service = node.addresses().broker.clone();
        crate::harness::danube_ok(&[
            "produce",
            "-s",
            &service,
            "-t",
            TOPIC,
            "-m",
            "x",
            "--count",
            "50",
            "--interval",
            "0",
        ]);
        next += 50;
        let admin = node.addresses().admin.clone();
        let mut purge = command();
        purge.args(["ctl", "--endpoint", &admin, "topics", "purge", TOPIC]);
        let mut purge = purge.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("runs");
        // As soon as its record may be on the way.
        while purge.try_wait().expect("a child").is_none() && state(&node)[0] == start {}
        node.kill();
        purge.wait().expect("ends");
        node.restart();
        let [kept, cursor, backlog] = state(&node);
        assert!([start, next].contains(&kept), "{kept} of {start} and {next}");
        assert_eq!((cursor, backlog), (kept, next - kept));
        start = kept;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_letters_are_discarded_one_by_one_and_go_with_their_topic_if_none_is_left() {
    let node = block_in_place(Node::start);
    let create = ["create", TOPIC, "--intent", "task_queue"];
    block_in_place(|| {
        topics_ok(&node, &create);
        let there = topics_ok(&node, &[&create[..], &["--if-not-exists"]].concat());
        assert_eq!(there, "topic /default/jobs already exists\n");
        refused(&topics(&node, &create), 1, "exists");
        topics_ok(&node, &["delete", TOPIC]);
        assert!(!topics_ok(&node, &["list"]).contains(TOPIC), "its dead letters went along");
        topics_ok(&node, &create);
    });
    let mut wire = Wire::connect(&node.addresses().broker).await;
    let worker = wire.subscribe(TOPIC, "workers", "w").await.expect("attached");
    let mut stream = wire.receive(worker).await.expect("open");
    block_in_place(|| {
        let once = ["set-failure-policy", TOPIC, "-s", "workers", "--max-redelivery-count", "0"];
        topics_ok(&node, &once);
    });
    publish(&mut wire, TOPIC, ["one", "two"]).await;
    for _ in 0..2 {
        let failed = receive(&mut stream).await;
        nack(&mut wire, &failed, "workers").await;
    }
    block_in_place(|| {
        while next_offset(&node, LETTERS) < 2 {}
        let discarded = topics_ok(&node, &["discard", LETTERS, "--offset", "0"]);
        assert_eq!(discarded, "discarded dead letter 0 of /default/jobs-dlq\n");
        refused(&topics(&node, &["discard", LETTERS, "--offset", "7"]), 1, "no such dead letter");
        let left = topics(&node, &["replay-dlq", LETTERS, "--dry-run", "--output", "json"]);
        let left: Value = serde_json::from_str(&left.stdout).expect("JSON");
        assert_eq!((&left["replayed"], &left["replayed_before"]), (&1.into(), &1.into()));
        let deleted = topics(&node, &["delete", TOPIC]);
        assert!(deleted.code == 0 && deleted.stderr.contains(LETTERS), "{}", deleted.stderr);
        let listed = topics_json(&node, &["list"]);
        assert_eq!(listed[0]["topic"], LETTERS, "what may be the only copy stays");
        assert_eq!(
            (&listed[0]["intent"], &listed[0]["backlog"]),
            (&"event_stream".into(), &0.into())
        );
    });
}
