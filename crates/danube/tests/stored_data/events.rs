//! Tests that the ordered and filtered subscriptions, replayed dead letters, patterns and erasure
//! of an earlier release go on: on a standalone broker, in a replicated cluster, and from the
//! backups of both.
#![cfg(target_os = "linux")]

use crate::archive::{
    Archive, consume, field_of_each, payloads, post, pull, reserve, succeeds, until, wait_until,
};
use crate::cluster::{Network, broker_id, owner_id, until_healthy, until_owned_by};
use crate::harness::Node;
use crate::workflows;
use serde_json::{Value, json};
use std::fs;
use std::path::Path;

const NETWORK: Network = Network { net: "127.251.45", client_port: 21650, raft_port: 21750 };
/// The payload of the messages that the tests add, so that a subscription's end can be seen.
const END: &str = "end";
/// A message of the standalone broker that the release has purged, but not yet erased.
const PURGED: &str = "purged-draft";

#[test]
fn the_data_of_aa9f8e8f_opens() {
    let archive = Archive::unpack("aa9f8e8f", "events").a_day_after_recording();
    assert!(has_text(Path::new(&archive.path("data")), PURGED));
    let mut node = archive.start("data", &[]);
    archive.assert_unchanged(&node, &[]);
    node.kill();
    node.restart();
    assert_events_continue(&node);
    assert!(payloads(&node, "/default/drafts").is_empty());
    wait_until("the purged message is erased", || !has_text(node.data_dir(), PURGED));
}

#[test]
fn the_backup_of_aa9f8e8f_is_restored() {
    let archive = Archive::unpack("aa9f8e8f", "events").a_day_after_recording();
    let node = archive.restore_backup();
    archive.assert_unchanged(&node, &[]);
    assert_events_continue(&node);
}

#[test]
fn the_cluster_of_aa9f8e8f_goes_on_and_survives_a_lost_disk() {
    let _reserved = reserve(NETWORK.net);
    let archive = Archive::unpack("aa9f8e8f", "replicated_events").a_day_after_recording();
    let mut nodes = Vec::from(NETWORK.start(&archive, [1, 2, 3]));
    until_healthy(&nodes[0]);
    archive.assert_unchanged(&nodes[0], &[]);

    let owner = owner_id(&nodes[0], "/default/orders");
    let index = nodes.iter().position(|node| broker_id(node) == owner).expect("a broker");
    let mut lost = nodes.remove(index);
    lost.kill();
    fs::remove_dir_all(lost.data_dir()).expect("removed");
    until_owned_by(&nodes);
    archive.assert_unchanged(&nodes[0], &[]);
    assert_events_continue(&nodes[0]);
    workflows::assert_work_continues(&nodes[1]);
}

#[test]
fn the_backup_of_the_cluster_of_aa9f8e8f_is_restored() {
    let _reserved = reserve(NETWORK.net);
    let archive = Archive::unpack("aa9f8e8f", "replicated_events").a_day_after_recording();
    let node = archive.restore_backup();
    archive.assert_unchanged(&node, &[]);
    assert_events_continue(&node);
    workflows::assert_work_continues(&node);
}

fn assert_events_continue(node: &Node) {
    assert_order_holds(node);
    assert_filters_and_replays_apply(node);
    assert_patterns_know_their_new_topics(node);
    assert_queues_with_blame_work(node);
    assert_removed_data_stays_away(node);
}

fn assert_order_holds(node: &Node) {
    succeeds(node, &format!("topics publish /default/ledger -m {END}"));
    let entries = ["entry 1", "entry 2", "entry 3", END];
    let retried = rest_in_order(node, "ledger", "retrying");
    assert_eq!(field_of_each(&retried, "text"), entries);
    assert_eq!(field_of_each(&retried, "attempt"), [2, 1, 1, 1]);

    until(node, "tasks list --topic /default/ledger --state blocked", |blocked| {
        field_of_each(&blocked["tasks"], "id") == ["/default/ledger@1"]
    });
    assert!(lease(node, "ledger", "blocked", 0).is_empty(), "no entry overtakes the blocked one");
    succeeds(node, "tasks retry /default/ledger@1 -s blocked");
    assert_eq!(field_of_each(&rest_in_order(node, "ledger", "blocked"), "text"), entries);
}

/// The release has replayed `order 0` to all subscriptions, and `order 1` only to `shipping`.
fn assert_filters_and_replays_apply(node: &Node) {
    // Only `order 2`, which has failed in `mail`, is left to replay.
    succeeds(node, "topics replay-dlq /default/orders --yes");
    succeeds(node, "topics publish /default/orders -m viewed -a type=viewed");
    succeeds(node, &format!("topics publish /default/orders -m {END} -a type=paid"));

    let billing = rest_in_order(node, "orders", "billing");
    assert_eq!(field_of_each(&billing, "text"), ["order 2", "order 0", "order 4", "order 5", END]);
    assert_eq!(billing[0]["attempt"], 2);
    assert_eq!(
        consume(node, "/default/orders", "shipping", 4),
        ["order 0", "order 1", "order 5", END]
    );
    assert_eq!(
        consume(node, "/default/orders", "mail", 7),
        ["order 0", "order 3", "order 4", "order 5", "order 2", "viewed", END]
    );
}

/// The pattern of the shops matched no topic when its consumer subscribed.
fn assert_patterns_know_their_new_topics(node: &Node) {
    assert_eq!(consume(node, "/default/shops/*", "stock", 1), ["shops/new"]);
    succeeds(node, &format!("topics publish /default/depots/old -m {END}"));
    let mut depots = consume(node, "/default/depots/*", "stock", 2);
    depots.sort();
    assert_eq!(depots, ["depots/new", END]);
}

/// The queue `jobs` and the template of the agents have the setting `blame=reported`.
fn assert_queues_with_blame_work(node: &Node) {
    succeeds(node, "topics configure /default/jobs --queue concurrency_per_key=4");
    assert_eq!(pull(node, "jobs")["text"], "job");
    assert_eq!(pull(node, "agents/planner")["text"], "plan");
    post(node, "/v1/topics/default/agents/critic:publish", "", &json!(1));
    assert_eq!(pull(node, "agents/critic")["text"], "1");
}

fn assert_removed_data_stays_away(node: &Node) {
    succeeds(node, "topics create-subscription /default/chats -s reader --start earliest");
    assert_eq!(consume(node, "/default/chats", "reader", 1), ["kept-3"]);
    succeeds(node, "topics create /default/deleted --intent audit_log");
    for topic in ["deleted", "readings", "cancelled"] {
        assert!(payloads(node, &format!("/default/{topic}")).is_empty(), "{topic}");
    }
}

/// Acknowledges the messages of an ordered subscription up to an [`END`], and returns them.
/// Asserts that no message is delivered while another is in flight.
#[track_caller]
fn rest_in_order(node: &Node, topic: &str, subscription: &str) -> Value {
    let mut messages: Vec<Value> = Vec::new();
    while messages.last().is_none_or(|last| last["text"] != END) {
        let leased = lease(node, topic, subscription, 60_000);
        let [message] = &leased[..] else { panic!("{subscription} has delivered {leased:?}") };
        assert!(lease(node, topic, subscription, 0).is_empty(), "{message} was overtaken");
        post(node, "/v1/settle", "", &json!({"ack": [message["receipt"]]}));
        messages.extend(leased);
    }
    messages.into()
}

#[track_caller]
fn lease(node: &Node, topic: &str, subscription: &str, wait_ms: u64) -> Vec<Value> {
    let request =
        json!({"subscription": subscription, "max": 10, "wait_ms": wait_ms, "lease_ms": 600_000});
    let mut response = post(node, &format!("/v1/topics/default/{topic}:pull"), "", &request);
    serde_json::from_value(response["messages"].take()).expect("a list")
}

/// Returns whether `path`, or a file below it, contains `text`. The broker may delete files during
/// the search.
fn has_text(path: &Path, text: &str) -> bool {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.flatten().any(|entry| has_text(&entry.path(), text));
    }
    fs::read(path).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(text))
}
