//! The delivery count survives broker restarts and consumer crashes, and no message is delivered
//! more often than its failure policy allows.

use super::child_consumer::ChildConsumer;
use super::*;
use crate::clients::*;
use crate::wire::Admin;
use danube_client::SubType;

const SHORT_BACKOFF: &str = "--base-redelivery-delay-ms 20 --max-redelivery-delay-ms 40";

async fn dead_letters(broker: &Broker) -> Inbox {
    let spec = ConsumerSpec::new(DEAD_LETTERS, "watch", SubType::Exclusive, "w");
    spec.open(&broker.client().await).await
}

#[tokio::test]
async fn the_delivery_count_survives_a_broker_kill() {
    let mut broker = task_queue(SHORT_BACKOFF).await;
    let producer = reliable_producer(&broker.client().await, TOPIC, "p").await;
    let spec = ConsumerSpec::new(TOPIC, SUB, SubType::Shared, "c");
    let mut inbox = spec.open(&broker.client().await).await;
    send(&producer, b"poison").await;
    for attempt in 1..=3 {
        let message = inbox.next().await;
        inbox.nack(&message, Some(&format!("try {attempt}"))).await;
    }
    // Close the old consumer, or it would reconnect and compete with the new one for the stream.
    inbox.close().await;
    broker.kill().await;
    broker.restart().await;
    let mut dead = dead_letters(&broker).await;
    let mut inbox = spec.open(&broker.client().await).await;
    let mut attempts = 3;
    let copy = loop {
        tokio::select! {
            message = inbox.next() => {
                attempts += 1;
                inbox.nack(&message, Some(&format!("try {attempts}"))).await;
            }
            copy = dead.take() => break copy,
        }
    };
    let attempt_count = copy.attributes.get("x-delivery-attempt").map(String::as_str);
    assert_eq!(attempt_count, Some("6"), "the intent allows five redeliveries");
    // The fourth delivery may have been in flight to the consumer that was closed.
    assert!((5..=6).contains(&attempts), "{attempts} deliveries");
}

#[tokio::test]
async fn a_message_that_kills_every_worker_is_dead_lettered() {
    let broker = task_queue(&format!("{SHORT_BACKOFF} --max-redelivery-count 2")).await;
    let mut admin = Admin::connect(&broker).await;
    let producer = reliable_producer(&broker.client().await, TOPIC, "p").await;
    let mut dead = dead_letters(&broker).await;
    let mut child_consumer = ChildConsumer::open(&broker, TOPIC, SUB, "shared", "w").await;
    send_all(&producer, ["held-poison", "fine"]).await;
    for attempt in 1..=3 {
        assert_eq!(child_consumer.next().await, "held-poison", "attempt {attempt}");
        child_consumer.kill().await;
        admin.connected(TOPIC, SUB, &[]).await;
        child_consumer = ChildConsumer::open(&broker, TOPIC, SUB, "shared", "w").await;
    }
    // The message buffered behind the poison one loses no attempt. The last worker acks it.
    let copy = dead.take().await;
    assert_eq!(text(&copy), "held-poison");
    let attribute = |name: &str| copy.attributes.get(name).map(String::as_str);
    assert_eq!(attribute("x-delivery-attempt"), Some("3"));
    assert_eq!(attribute("x-failure-reason"), Some("consumer gone"));
    admin.until(TOPIC, "the other message is acked", |d| d.subscriptions[0].backlog == 0).await;
    dead.assert_no_message().await;
}

#[tokio::test]
async fn three_deliveries_yield_one_dead_letter_and_nothing_returns_after_a_restart() {
    let mut broker = task_queue(&format!("{SHORT_BACKOFF} --max-redelivery-count 2")).await;
    let producer = reliable_producer(&broker.client().await, TOPIC, "p").await;
    let mut dead = dead_letters(&broker).await;
    let spec = ConsumerSpec::new(TOPIC, SUB, SubType::Exclusive, "c");
    let mut inbox = spec.open(&broker.client().await).await;
    send_all(&producer, ["q1", "q2"]).await;
    let mut seen = Vec::new();
    for _ in 0..6 {
        let message = inbox.next().await;
        inbox.nack(&message, None).await;
        seen.push(text(&message));
    }
    assert_eq!(sorted(seen), ["q1", "q1", "q1", "q2", "q2", "q2"]);
    let copies = dead.take_many(2).await;
    assert_eq!(sorted_texts(&copies), ["q1", "q2"]);
    for copy in &copies {
        let attempt_count = copy.attributes.get("x-delivery-attempt").map(String::as_str);
        assert_eq!(attempt_count, Some("3"));
    }
    inbox.assert_no_message().await;
    inbox.close().await;
    dead.close().await;
    broker.terminate().await;
    broker.restart().await;
    let mut inbox = spec.open(&broker.client().await).await;
    let mut dead = dead_letters(&broker).await;
    inbox.assert_no_message().await;
    dead.assert_no_message().await;
}
