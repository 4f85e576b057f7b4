//! `topics why` names the message that holds others back, and its commands work as printed.

use crate::harness::Node;
use crate::puller::{Puller, ctl};
use danube_wire::proto::queue::Nack;
use danube_wire::proto::queue::settlement::Action;
use serde_json::Value;

/// Creates an audit log with two entries of one key, and blocks it with the first. Returns the name
/// of their partition.
async fn block(node: &Node, topic: &str, flags: &str, kind: &str) -> String {
    ctl(node, &format!("topics create {topic} --intent audit_log {flags}"));
    ctl(node, &format!("topics create-subscription {topic} -s workers --type {kind}"));
    ctl(node, &format!("topics set-failure-policy {topic} -s workers --max-redelivery-count 0"));
    for entry in ["first", "second"] {
        ctl(node, &format!("topics publish {topic} -m {entry} --key customer-17"));
    }
    let puller = Puller::connect(node).await;
    let leased = puller.take(topic, 1).await;
    puller.settle(&leased, Action::Nack(Nack::default())).await.expect("settled");
    leased[0].id.as_ref().expect("an ID").topic.clone()
}

fn holdup(node: &Node, topic: &str) -> String {
    let rows: Value =
        serde_json::from_str(&ctl(node, &format!("topics why {topic} -o json"))).expect("JSON");
    let holdup = rows.as_array().expect("rows").iter().find_map(|row| row["holdup"].as_str());
    holdup.unwrap_or_else(|| panic!("{rows}")).to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_printed_command_releases_a_blocked_audit_log() {
    let node = Node::start();
    let puller = Puller::connect(&node).await;
    for (shape, flags) in ["--ordered", "--ordered --partitions 3"].into_iter().enumerate() {
        for (verb, next_offset) in [("retry", 0), ("set-failure-policy", 1), ("seek", 1)] {
            let topic = format!("/default/{verb}{shape}");
            let partition = block(&node, &topic, flags, "shared").await;
            let text = holdup(&node, &topic);
            assert!(ctl(&node, &format!("topics describe {topic}")).contains(&text));
            let commands = text.split('`').filter_map(|part| part.strip_prefix("danube ctl "));
            let mut commands = commands.filter(|line| line.split(' ').nth(1) == Some(verb));
            ctl(&node, commands.next().unwrap_or_else(|| panic!("{text}")));
            let next = puller.take(&topic, 1).await.remove(0).id.unwrap();
            assert_eq!((next.topic, next.offset), (partition, next_offset), "{text}");
        }
        let replay = format!("topics replay-dlq set-failure-policy{shape} --yes");
        assert!(ctl(&node, &replay).contains("replayed 1 "));
    }
    // Applying the exported policy creates its dead-letter topic again.
    assert!(!ctl(&node, "export").contains("name: /default/set-failure-policy0-dlq"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_blocked_key_is_named_after_a_restart_without_consumers() {
    let mut node = Node::start();
    block(&node, "/default/ledger", "--partitions 2", "key_shared").await;
    node.terminate();
    node.restart();
    let text = ctl(&node, "topics why ledger -s workers");
    assert!(text.contains("of key `customer-17`"), "{text}");
}
