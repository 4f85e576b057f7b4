//! `topics why` names the message that holds others back, and its commands work as printed.

use crate::harness::Node;
use crate::puller::{Puller, ctl};
use crate::subscription_settings::refused;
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
    for (shape, flags) in ["", "--partitions 3"].into_iter().enumerate() {
        for (verb, next_offset) in [("retry", 0), ("dead-letter", 1), ("skip", 1)] {
            let topic = format!("/default/{verb}{shape}");
            let partition = block(&node, &topic, flags, "shared").await;
            let text = holdup(&node, &topic);
            assert!(ctl(&node, &format!("topics describe {topic}")).contains(&text));
            let commands = text.split('`').filter_map(|part| part.strip_prefix("danube ctl "));
            let mut commands = commands.filter(|line| line.split(' ').nth(1) == Some(verb));
            ctl(&node, commands.next().unwrap_or_else(|| panic!("{text}")));
            let leased = puller.take(&topic, 1).await;
            let next = leased[0].id.clone().unwrap();
            assert_eq!((next.topic, next.offset), (partition, next_offset), "{text}");
            // The policy has stayed, so the next failure blocks too.
            puller.settle(&leased, Action::Nack(Nack::default())).await.expect("settled");
            let text = holdup(&node, &topic);
            assert!(text.starts_with(&format!("offset {next_offset} ")), "{text}");
            assert!(text.contains("is blocked"), "{text}");
        }
        let replay = format!("topics replay-dlq dead-letter{shape} --yes");
        refused(&node, &format!("{replay} -s typo"), "has no subscription `typo`");
        assert!(ctl(&node, &replay).contains("replayed 1 "));
    }
    // Applying the exported policy creates its dead-letter topic again.
    ctl(&node, "topics set-failure-policy skip0 -s workers --poison-policy dead_letter");
    assert!(!ctl(&node, "export").contains("name: /default/skip0-dlq"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_key_is_named_and_released_after_a_restart_without_consumers() {
    let mut node = Node::start();
    let partition = block(&node, "/default/ledger", "--partitions 2", "key_shared").await;
    node.terminate();
    node.restart();
    let text = ctl(&node, "topics why ledger -s workers");
    assert!(text.contains("of key `customer-17`"), "{text}");

    refused(&node, &format!("tasks dead-letter {partition}@1 -s workers"), "is not blocked");
    refused(&node, &format!("tasks skip {partition}@0 -s other"), "no subscription `other`");
    refused(&node, "topics describe ledger-dlq", "ledger-dlq");
    ctl(&node, &format!("tasks dead-letter {partition}@0 -s workers"));
    assert!(ctl(&node, "topics peek ledger-dlq").contains("first"));
    refused(&node, &format!("tasks skip {partition}@0 -s workers"), "is finished");
    let next = Puller::connect(&node).await.take("/default/ledger", 1).await.remove(0);
    assert_eq!(next.id.expect("an ID").offset, 1);
}
