//! Order with default settings, across retries and added partitions.

use crate::harness::Node;
use crate::puller::{ACK, Puller, ctl, submit};
use crate::support::cluster::Cluster;
use crate::wire::within;
use danube_core::ids::partition_of;
use danube_sdk::{Client, NewMessage};
use danube_wire::proto::queue::settlement::Action;
use danube_wire::proto::queue::{Leased, Nack};
use std::time::Duration;
use tokio::task::block_in_place;

const TOPIC: &str = "/default/payments";

async fn connect(node: &Node) -> Client {
    Client::connect(&node.addresses().broker).await.expect("connected")
}

/// Publishes the message `{key}:{number}` for each key, with the topic's current partitions.
async fn publish(node: &Node, keys: &[&str], number: u32) {
    let producer = connect(node).await.producer(TOPIC).open().await.expect("opened");
    for key in keys {
        let message = NewMessage::new(format!("{key}:{number}")).key(*key);
        producer.send_message(message).await.expect("stored");
    }
}

/// Returns a key that is in the partition `before` of two, and in `after` of three.
fn key(before: usize, after: usize) -> String {
    let mut keys = (0..1_000).map(|number| format!("k{number}"));
    let moves = |key: &String| partition_of(key, 2) == before && partition_of(key, 3) == after;
    keys.find(moves).expect("one of them")
}

fn texts(leased: &[Leased]) -> Vec<String> {
    let text = |one: &Leased| {
        String::from_utf8_lossy(&one.message.as_ref().expect("a message").payload).into_owned()
    };
    leased.iter().map(text).collect()
}

async fn until_why(node: &Node, text: &str) {
    within("the reason to wait", async {
        while !block_in_place(|| ctl(node, &format!("topics why {TOPIC}"))).contains(text) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_overtakes_a_retry_in_an_audit_log_or_with_one_active_consumer() {
    let node = Node::start();
    let client = connect(&node).await;
    for (topic, intent, kind) in [
        ("/default/a", "audit_log", "shared"),
        ("/default/b", "audit_log", "exclusive"),
        ("/default/c", "event_stream", "exclusive"),
        ("/default/d", "event_stream", "failover"),
    ] {
        ctl(&node, &format!("topics create {topic} --intent {intent}"));
        ctl(&node, &format!("topics create-subscription {topic} -s ledger --type {kind}"));
        submit(&client, topic, 5).await;
        let consumer = client.consumer(topic, "ledger").keep_type();
        let consumer = consumer.subscribe().await.expect("subscribed");
        let mut seen = Vec::new();
        while seen.len() < 6 {
            let message = within("a message", consumer.next()).await.expect("received");
            seen.push(message.offset());
            if seen == [0, 1] {
                consumer.nack(&message, Duration::ZERO, "not yet").await.expect("nacked");
            } else {
                consumer.ack(&message).await.expect("acknowledged");
            }
        }
        assert_eq!(seen, [0, 1, 1, 2, 3, 4], "{intent} {kind}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_ledger_stays_in_order_across_added_partitions_and_a_restart() {
    let mut node = Node::start();
    ctl(&node, &format!("topics create {TOPIC} --intent audit_log --partitions 2"));
    ctl(&node, &format!("topics create-subscription {TOPIC} -s workers"));
    ctl(&node, &format!("topics set-failure-policy {TOPIC} -s workers --max-redelivery-count 0"));
    let account = key(0, 2);
    publish(&node, &[&account], 0).await;
    let puller = Puller::connect(&node).await;
    let first = puller.take(TOPIC, 1).await;
    puller.settle(&first, Action::Nack(Nack::default())).await.expect("settled");
    ctl(&node, &format!("topics configure {TOPIC} --partitions 3"));
    publish(&node, &[&account], 1).await;
    node.terminate();
    node.restart();

    let puller = Puller::connect(&node).await;
    assert_eq!(texts(&puller.pull(&format!("{TOPIC}-part-2"), 1, 300).await), [""; 0]);
    until_why(&node, "before partitions were added").await;
    ctl(&node, &format!("tasks retry {TOPIC}-part-0@0 -s workers"));
    for number in 0..2 {
        let entry = puller.take(TOPIC, 1).await;
        assert_eq!(texts(&entry), [format!("{account}:{number}")]);
        puller.settle(&entry, ACK).await.expect("settled");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_moved_key_waits_for_another_broker_while_other_keys_go_on() {
    let cluster = Cluster::start();
    let node = &cluster.nodes[0];
    ctl(node, &format!("topics create {TOPIC} --intent event_stream --partitions 2"));
    ctl(node, &format!("topics create-subscription {TOPIC} -s workers --type key_shared"));
    // The first two keys swap their partitions. The third has no earlier message.
    let left = key(1, 0);
    let right = key(0, 1);
    let idle = key(1, 2);
    publish(node, &[&left, &right], 0).await;
    let puller = Puller::connect(node).await;
    let held = puller.take(TOPIC, 2).await;
    ctl(node, &format!("topics configure {TOPIC} --partitions 3"));
    publish(node, &[&left, &right, &idle], 1).await;

    assert_eq!(texts(&puller.take(TOPIC, 1).await), [format!("{idle}:1")]);
    assert_eq!(texts(&puller.pull(TOPIC, 3, 300).await), [""; 0]);
    for earlier in held {
        let earlier = [earlier];
        puller.settle(&earlier, ACK).await.expect("settled");
        assert_eq!(texts(&puller.take(TOPIC, 1).await), [texts(&earlier)[0].replace(":0", ":1")]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_producer_that_has_not_seen_added_partitions_stores_nothing_in_a_former_one() {
    let node = Node::start();
    ctl(&node, &format!("topics create {TOPIC} --intent event_stream --partitions 2"));
    let client = connect(&node).await;
    let producer = client.producer(TOPIC).open().await.expect("opened");
    let dropped = client.producer(TOPIC).open().await.expect("opened");
    ctl(&node, &format!("topics configure {TOPIC} --partitions 3"));

    let keys = [key(0, 0), key(0, 1), key(1, 0), key(1, 2)];
    let sent = Vec::from_iter(keys.iter().cycle().take(4_000));
    let mut receipts = Vec::new();
    for key in &sent {
        let message = NewMessage::new("entry").key(key.as_str());
        receipts.push(producer.enqueue(message).await.expect("enqueued"));
    }
    producer.close().await.expect("all are stored");
    let mut last_offsets = std::collections::BTreeMap::new();
    for (key, receipt) in sent.iter().zip(receipts) {
        let id = receipt.await.expect("stored");
        assert_eq!(id.topic(), format!("{TOPIC}-part-{}", partition_of(key, 3)));
        assert!(last_offsets.insert(key, id.offset()) < Some(id.offset()), "{key} is out of order");
    }

    let message = NewMessage::new("last").key(keys[3].as_str());
    let receipt = dropped.enqueue(message).await.expect("enqueued");
    drop(dropped);
    let id = receipt.await.expect("stored");
    assert_eq!((id.topic(), id.offset()), (format!("{TOPIC}-part-2").as_str(), 1_000));
}
