//! Purging messages, discarding a dead letter, and deleting a topic with its dead-letter topic.

use super::*;
use crate::harness::command;
use crate::wire::offset_of;
use std::process::Stdio;
use tokio::task::block_in_place;

const TOPIC: &str = "/default/jobs";
const DEAD_LETTERS: &str = "/default/jobs-dlq";

/// Returns the topic's first retained offset, and the subscription's cursor and backlog.
#[track_caller]
fn state(node: &Node) -> [u64; 3] {
    let described = topics_json(node, &["describe", TOPIC]);
    let partition = &described["partitions"][0];
    let subscription = &described["subscriptions"][0];
    [&partition["start_offset"], &subscription["cursor"], &subscription["backlog"]]
        .map(|value| value.as_u64().expect("a number"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn purge_removes_messages_and_consumers_continue() {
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
    wire.ack(&held, "workers")
        .await
        .expect("a purged message that is in flight can still be acked");
    // Messages that were already sent to the connection arrive first, then the retained ones.
    while offset_of(&receive(&mut stream).await) != 250 {}

    block_in_place(|| {
        node.kill();
        node.restart();
        assert_eq!(state(&node), [250, 250, 50], "a confirmed purge survives a crash");
        topics_ok(&node, &["purge", TOPIC]);
        assert_eq!(state(&node), [300, 300, 0]);
        topics_ok(&node, &["create", "/default/live", "--intent", "realtime"]);
        refused(&topics(&node, &["purge", "/default/live"]), 1, "NonReliable");
        refused(&topics(&node, &["purge", "/default/no"]), 1, "`/default/no` not found");
    });
}

/// Kills the broker during a purge. Either the messages are gone and the cursor is past them, or
/// nothing has changed.
#[test]
fn purge_is_atomic_when_the_broker_is_killed() {
    let mut node = Node::start();
    topics_ok(&node, &["create", TOPIC, "--intent", "task_queue"]);
    topics_ok(&node, &["create-subscription", TOPIC, "-s", "workers"]);
    let mut start = 0;
    let mut next = 0;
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
        // Kill the broker as soon as the purge is visible, when it may not be durable yet.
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
async fn dead_letters_can_be_purged_and_only_an_empty_dlq_is_deleted_with_its_source() {
    let node = block_in_place(Node::start);
    let create = ["create", TOPIC, "--intent", "task_queue"];
    block_in_place(|| {
        topics_ok(&node, &create);
        let output = topics_ok(&node, &[&create[..], &["--if-not-exists"]].concat());
        assert_eq!(output, "topic /default/jobs already exists\n");
        refused(&topics(&node, &create), 1, "exists");
        topics_ok(&node, &["delete", TOPIC]);
        assert!(
            !topics_ok(&node, &["list"]).contains(TOPIC),
            "the empty dead-letter topic is deleted too"
        );
        topics_ok(&node, &create);
    });
    let mut wire = Wire::connect(&node.addresses().broker).await;
    let worker = wire.subscribe(TOPIC, "workers", "w").await.expect("attached");
    let mut stream = wire.receive(worker).await.expect("open");
    block_in_place(|| {
        let no_redelivery =
            ["set-failure-policy", TOPIC, "-s", "workers", "--max-redelivery-count", "0"];
        topics_ok(&node, &no_redelivery);
    });
    publish(&mut wire, TOPIC, ["one", "two"]).await;
    for _ in 0..2 {
        let failed = receive(&mut stream).await;
        nack(&mut wire, &failed, "workers").await;
    }
    block_in_place(|| {
        while next_offset(&node, DEAD_LETTERS) < 2 {}
        let discarded = topics_ok(&node, &["discard", DEAD_LETTERS, "--offset", "0"]);
        assert_eq!(discarded, "discarded dead letter 0 of /default/jobs-dlq\n");
        refused(
            &topics(&node, &["discard", DEAD_LETTERS, "--offset", "7"]),
            1,
            "no such dead letter",
        );
        let left = topics(&node, &["replay-dlq", DEAD_LETTERS, "--dry-run", "--output", "json"]);
        let left: Value = serde_json::from_str(&left.stdout).expect("JSON");
        assert_eq!((&left["replayed"], &left["replayed_before"]), (&1.into(), &1.into()));
        let deleted = topics(&node, &["delete", TOPIC]);
        assert!(deleted.code == 0 && deleted.stderr.contains(DEAD_LETTERS), "{}", deleted.stderr);
        let listed = topics_json(&node, &["list"]);
        assert_eq!(listed[0]["topic"], DEAD_LETTERS, "a non-empty dead-letter topic is kept");
        assert_eq!(
            (&listed[0]["intent"], &listed[0]["backlog"]),
            (&"event_stream".into(), &0.into())
        );
    });
}
