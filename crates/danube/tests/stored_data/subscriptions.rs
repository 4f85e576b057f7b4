//! Tests that each subscription of an earlier release delivers exactly the messages that it had not
//! finished, from its data directory and from its backup.
//!
//! `compat/data/subscriptions_app.py` says what was acknowledged and what has failed.

use crate::archive::{Archive, TIMEOUT, field_of_each, succeeds, until};
use crate::harness::Node;
use danube_sdk::{Client, Consumer, ConsumerBuilder, Message};
use serde_json::json;

const EVENTS: &str = "/default/events";
const READINGS: &str = "/default/readings";
/// The payload of the messages that the tests add, so that a subscription's end can be seen.
const END: &str = "end";

#[tokio::test(flavor = "multi_thread")]
async fn the_data_of_e5eacec0_opens() {
    opens("e5eacec0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_data_of_aa9f8e8f_opens() {
    opens("aa9f8e8f").await;
}

async fn opens(commit: &str) {
    let archive = Archive::unpack(commit, "subscriptions");
    let mut node = archive.start("data", &[]);
    archive.assert_unchanged(&node, &[]);
    node.kill();
    node.restart();
    assert_rest_is_delivered(&node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backup_of_e5eacec0_is_restored() {
    let archive = Archive::unpack("e5eacec0", "subscriptions");
    let node = archive.restore_backup();
    archive.assert_unchanged(&node, &[]);
    assert_rest_is_delivered(&node).await;
}

async fn assert_rest_is_delivered(node: &Node) {
    let client = Client::connect(&node.addresses().broker).await.expect("connects");
    assert_key_filters_apply(node, &client).await;
    let events = |subscription: &str| client.consumer(EVENTS, subscription);

    let exclusive = rest(events("exclusive").exclusive(), 4).await;
    assert_eq!(offsets(&exclusive), [4, 5, 7, 9]);
    let failover = rest(events("failover").failover(), 4).await;
    assert_eq!(offsets(&failover), [5, 6, 8, 9]);
    let shared = sorted(rest(events("shared").shared(), 5).await);
    assert_eq!(offsets(&shared), [3, 4, 6, 7, 8]);
    assert_eq!(shared.iter().map(Message::attempt).collect::<Vec<_>>(), [2, 1, 1, 1, 1]);
    for subscription in ["dead-letters", "drops"] {
        let messages = sorted(rest(events(subscription).shared(), 6).await);
        assert_eq!(offsets(&messages), [3, 5, 6, 7, 8, 9], "{subscription}");
    }

    let blocked = succeeds(node, "tasks list --topic /default/events --state blocked");
    assert_eq!(field_of_each(&blocked["tasks"], "id"), ["/default/events@2"]);
    assert_eq!(field_of_each(&blocked["tasks"], "subscription"), ["blocks"]);
    succeeds(node, "topics set-failure-policy /default/events -s blocks --poison-policy drop");
    assert_eq!(offsets(&rest(events("blocks").exclusive(), 7).await), [3, 4, 5, 6, 7, 8, 9]);

    // The progress of this subscription is in a file of its own.
    succeeds(node, &format!("topics publish {READINGS} -m {END}"));
    let odd: Vec<u64> = (3..12_000).step_by(2).collect();
    let readings = sorted(rest(client.consumer(READINGS, "sparse").shared(), odd.len()).await);
    assert!(offsets(&readings) == odd, "other readings were delivered");
}

/// The consumer `us` is absent at first. Its messages must wait for it, and not be skipped.
async fn assert_key_filters_apply(node: &Node, client: &Client) {
    let region = |name: &str| {
        client.consumer(EVENTS, "regions").name(name).key_shared([format!("{name}-*")])
    };
    succeeds(node, &format!("topics publish {EVENTS} -m {END} -k eu-end"));
    assert_eq!(offsets(&sorted(rest(region("eu"), 2).await)), [6, 8]);
    succeeds(node, &format!("topics publish {EVENTS} -m {END} -k us-end"));
    assert_eq!(offsets(&sorted(rest(region("us"), 4).await)), [3, 5, 7, 9]);
    until(node, &format!("topics peek {EVENTS} -s regions"), |unread| *unread == json!([]));
}

/// Receives and acknowledges messages until it has `count` recorded ones and an [`END`], and
/// returns the recorded ones.
async fn rest(consumer: ConsumerBuilder, count: usize) -> Vec<Message> {
    let consumer = consumer.subscribe().await.expect("subscribes");
    let mut messages = Vec::new();
    let mut has_ended = false;
    while !has_ended || messages.len() < count {
        for message in next_batch(&consumer).await {
            if message.payload() == END {
                has_ended = true;
            } else {
                messages.push(message);
            }
        }
    }
    consumer.close().await;
    messages
}

async fn next_batch(consumer: &Consumer) -> Vec<Message> {
    let batch = consumer.next_batch(1000, TIMEOUT).await.expect("the consumer works");
    assert!(!batch.is_empty(), "timed out waiting for a message of {}", consumer.topic());
    consumer.ack_all(&batch).await.expect("acknowledged");
    batch
}

fn sorted(mut messages: Vec<Message>) -> Vec<Message> {
    messages.sort_by_key(Message::offset);
    messages
}

fn offsets(messages: &[Message]) -> Vec<u64> {
    messages.iter().map(Message::offset).collect()
}
