//! The unacked messages of a dead consumer are redelivered to other consumers, in order and long
//! before the ack timeout.

use super::child_consumer::ChildConsumer;
use super::*;
use crate::clients::*;
use crate::wire::Admin;
use danube_client::SubType;

/// How the consumer process fails.
#[derive(Clone, Copy)]
enum Failure {
    Killed,
    Frozen,
}

async fn assert_redelivered_after(end: Failure) {
    let broker = task_queue("--ack-timeout-ms 300000").await;
    let mut admin = Admin::connect(&broker).await;
    let producer = reliable_producer(&broker.client().await, TOPIC, "p").await;
    let mut child_consumer = ChildConsumer::open(&broker, TOPIC, SUB, "shared", "a").await;
    admin.connected(TOPIC, SUB, &["a"]).await;
    let payloads = ["held-0", "held-1", "held-2"];
    send_all(&producer, payloads).await;
    for payload in payloads {
        assert_eq!(child_consumer.next().await, payload);
    }
    let mut other =
        ConsumerSpec::new(TOPIC, SUB, SubType::Shared, "b").open(&broker.client().await).await;
    other.assert_no_message().await;
    // Keep a frozen process alive until the test ends. Dropping it would kill it.
    let _frozen = match end {
        Failure::Killed => {
            child_consumer.kill().await;
            None
        }
        Failure::Frozen => {
            child_consumer.freeze().await;
            Some(child_consumer)
        }
    };
    assert_eq!(texts(&other.take_many(3).await), payloads);
    admin.until(TOPIC, "the backlog is empty", |d| d.subscriptions[0].backlog == 0).await;
}

#[tokio::test]
async fn messages_of_a_killed_consumer_are_redelivered() {
    assert_redelivered_after(Failure::Killed).await;
}

/// Relies on keepalive pings, which detect the frozen consumer within 30 seconds.
#[tokio::test]
async fn messages_of_a_frozen_consumer_are_redelivered() {
    assert_redelivered_after(Failure::Frozen).await;
}

#[tokio::test]
async fn messages_of_a_closed_consumer_are_redelivered() {
    let broker = task_queue("--ack-timeout-ms 300000").await;
    let producer = reliable_producer(&broker.client().await, TOPIC, "p").await;
    let spec = |name: &'static str| ConsumerSpec::new(TOPIC, SUB, SubType::Shared, name);
    let mut first = spec("a").open(&broker.client().await).await;
    send_all(&producer, ["0", "1", "2"]).await;
    for payload in ["0", "1", "2"] {
        assert_eq!(text(&first.next().await), payload);
    }
    let mut other = spec("b").open(&broker.client().await).await;
    first.close().await;
    assert_eq!(texts(&other.take_many(3).await), ["0", "1", "2"]);
}

#[tokio::test]
async fn the_key_of_a_killed_consumer_moves_to_one_other_consumer_in_order() {
    let broker = task_queue("--ack-timeout-ms 300000").await;
    let mut admin = Admin::connect(&broker).await;
    let producer = reliable_producer(&broker.client().await, TOPIC, "p").await;
    let mut child_consumer = ChildConsumer::open(&broker, TOPIC, SUB, "key-shared", "a").await;
    let spec = |name: &'static str| ConsumerSpec::new(TOPIC, SUB, SubType::KeyShared, name);
    let mut b = spec("b").open(&broker.client().await).await;
    let mut c = spec("c").open(&broker.client().await).await;
    admin.connected(TOPIC, SUB, &["a", "b", "c"]).await;
    // Find one key that is routed to the consumer to be killed, and one that is routed to `b`.
    for number in 0..40 {
        send_keyed(&producer, format!("k{number}").as_bytes(), &format!("k{number}")).await;
    }
    let key = child_consumer.next().await;
    let other = text(&b.take().await);
    let acking = async {
        loop {
            tokio::select! { _ = b.take() => {}, _ = c.take() => {} }
        }
    };
    let finished = admin.until(TOPIC, "the backlog is empty", |d| d.subscriptions[0].backlog == 0);
    tokio::select! { () = finished => {}, () = acking => {} }

    send_keyed(&producer, b"held-2", &key).await;
    while child_consumer.next().await != "held-2" {}
    send_keyed(&producer, b"3", &key).await;
    send_keyed(&producer, b"untouched", &other).await;
    assert_eq!(text(&b.take().await), "untouched", "other keys do not wait");
    child_consumer.kill().await;
    send_keyed(&producer, b"4", &key).await;
    send_keyed(&producer, b"5", &key).await;
    let successor = tokio::select! { m = b.take() => (m, &mut b), m = c.take() => (m, &mut c) };
    let (first, successor) = successor;
    assert_eq!(text(&first), "held-2");
    assert_eq!(texts(&successor.take_many(3).await), ["3", "4", "5"]);
    admin.until(TOPIC, "the backlog is empty", |d| d.subscriptions[0].backlog == 0).await;
}
