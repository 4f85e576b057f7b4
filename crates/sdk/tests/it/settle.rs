//! Tests of acks, nacks and lease extensions, and of the broker's responses to them.

use crate::consume::{subscribed, subscribed_with};
use crate::server::{EXPIRING_CALL_TIMEOUT, MockBroker, delivered_of, wait_for};
use danube_sdk::{ConsumerBuilder, Error, Message};
use danube_wire::proto::stream as proto;
use danube_wire::stream::Deliveries;
use std::time::Duration;

async fn receive(consumer: &danube_sdk::Consumer, count: usize) -> Vec<Message> {
    let mut messages = Vec::new();
    for _ in 0..count {
        messages.push(wait_for("a message", consumer.next()).await.expect("received"));
    }
    messages
}

#[tokio::test]
async fn acks_are_sent_as_ranges_and_only_stale_ones_fail() {
    let mut server = MockBroker::start().await;
    let (consumer, mut stream) = subscribed(&mut server).await;
    stream.deliver_all(0..6, 30_000).await;
    let messages = receive(&consumer, 6).await;
    let all = consumer.ack_all(&messages[..4]);
    let settle = stream.next_settlement().await;
    assert_eq!(settle.acks, [proto::Range { first: 0, count: 4, attempt: 1, epoch: 1 }]);
    stream.settled_all(&settle).await;
    wait_for("the response", all).await.expect("settled");

    let fourth = consumer.ack(&messages[4]);
    let fifth = consumer.ack(&messages[5]);
    let stale = vec![proto::Range { first: 5, count: 1, attempt: 1, epoch: 1 }];
    let mut remaining = 2;
    while remaining > 0 {
        let settle = stream.next_settlement().await;
        remaining -= settle.acks.iter().map(|range| range.count).sum::<u32>();
        let queue = settle.queue;
        let id = settle.id;
        let stale = stale.clone();
        stream.settled(proto::Settled { queue, id, stale, ..Default::default() }).await;
    }
    wait_for("the response", fourth).await.expect("settled");
    let lost = wait_for("the response", fifth).await.expect_err("stale");
    assert!(matches!(lost, Error::LeaseLost { offset: 5, .. }), "{lost}");
}

#[tokio::test]
async fn acks_accumulate_while_two_settlements_are_in_flight() {
    let mut server = MockBroker::start().await;
    let (consumer, mut stream) = subscribed(&mut server).await;
    stream.deliver_all(0..8, 30_000).await;
    let messages = receive(&consumer, 8).await;
    let mut sent = Vec::new();
    for message in &messages[..2] {
        drop(consumer.ack(message));
        sent.push(stream.next_settlement().await);
    }
    for message in messages[2..].iter().rev() {
        drop(consumer.ack(message));
    }
    stream.settled_all(&sent[0]).await;
    let gathered = stream.next_settlement().await;
    assert_eq!(gathered.acks, [proto::Range { first: 2, count: 6, attempt: 1, epoch: 1 }]);
}

#[tokio::test]
async fn acks_linger_until_one_is_awaited_or_something_else_is_sent() {
    let mut server = MockBroker::start().await;
    let one_hour = Duration::from_secs(3600);
    let (consumer, mut stream) =
        subscribed_with(&mut server, |builder| builder.ack_linger(one_hour)).await;
    stream.deliver_all(0..6, 30_000).await;
    let messages = receive(&consumer, 6).await;
    drop(consumer.ack(&messages[0]));
    let awaited = tokio::spawn(consumer.ack(&messages[1]));
    let settle = stream.next_settlement().await;
    assert_eq!(settle.acks, [proto::Range { first: 0, count: 2, attempt: 1, epoch: 1 }]);
    stream.settled_all(&settle).await;
    wait_for("the response", awaited).await.expect("no panic").expect("settled");

    drop(consumer.ack(&messages[2]));
    drop(consumer.nack(&messages[3], Duration::ZERO, "not now"));
    let settle = stream.next_settlement().await;
    assert_eq!(settle.acks, [proto::Range { first: 2, count: 1, attempt: 1, epoch: 1 }]);
    assert_eq!(settle.nacks.len(), 1);
    stream.settled_all(&settle).await;

    drop(consumer.ack(&messages[4]));
    let closing = tokio::spawn(consumer.close());
    let settle = stream.next_settlement().await;
    assert_eq!(settle.acks, [proto::Range { first: 4, count: 1, attempt: 1, epoch: 1 }]);
    stream.next_consumer_close().await;
    drop((stream, closing));
}

#[tokio::test]
async fn many_acks_do_not_linger() {
    let mut server = MockBroker::start().await;
    let one_hour = Duration::from_secs(3600);
    let settings = |builder: ConsumerBuilder| builder.ack_linger(one_hour).prefetch(1_000);
    let (consumer, mut stream) = subscribed_with(&mut server, settings).await;
    stream.deliver_all(0..100, 30_000).await;
    for message in receive(&consumer, 100).await {
        drop(consumer.ack(&message));
    }
    let settle = stream.next_settlement().await;
    assert_eq!(settle.acks, [proto::Range { first: 0, count: 100, attempt: 1, epoch: 1 }]);
}

#[tokio::test]
async fn nacks_and_extensions_carry_their_arguments() {
    let mut server = MockBroker::start().await;
    let (consumer, mut stream) = subscribed(&mut server).await;
    stream.deliver_all(0..2, 30_000).await;
    let messages = receive(&consumer, 2).await;
    let nack = consumer.nack(&messages[0], Duration::from_millis(1_500), "out of paper");
    let settle = stream.next_settlement().await;
    let [request] = &settle.nacks[..] else { panic!("{settle:?}") };
    assert_eq!((request.delay_ms, request.reason.as_str()), (1_500, "out of paper"));
    stream.settled_all(&settle).await;
    wait_for("the response", nack).await.expect("settled");

    let extension = consumer.extend(&messages[1], Duration::from_secs(120));
    let settle = stream.next_settlement().await;
    let [request] = &settle.extensions[..] else { panic!("{settle:?}") };
    assert_eq!(request.by_ms, 120_000);
    let granted = proto::Extension { by_ms: 60_000, ..*request };
    let queue = settle.queue;
    let id = settle.id;
    let extended = vec![granted];
    stream.settled(proto::Settled { queue, id, extended, ..Default::default() }).await;
    let granted = wait_for("the response", extension).await.expect("granted");
    assert_eq!(granted, Some(Duration::from_secs(60)));
}

#[tokio::test]
async fn an_ack_that_failed_to_persist_can_be_retried() {
    let mut server = MockBroker::start().await;
    let (consumer, mut stream) = subscribed(&mut server).await;
    stream.deliver_all(0..1, 30_000).await;
    let messages = receive(&consumer, 1).await;
    let ack = consumer.ack(&messages[0]);
    let proto::Settle { queue, id, .. } = stream.next_settlement().await;
    let failure = "the disk is full".to_owned();
    stream.settled(proto::Settled { queue, id, failure, ..Default::default() }).await;
    let failed = wait_for("the response", ack).await.expect_err("not settled");
    assert!(matches!(&failed, Error::NotSettled { .. }) && failed.is_retryable(), "{failed}");
    let ack = consumer.ack(&messages[0]);
    let settle = stream.next_settlement().await;
    stream.settled_all(&settle).await;
    wait_for("the response", ack).await.expect("settled");
}

#[tokio::test]
async fn acks_succeed_locally_on_non_reliable_topics() {
    let mut server = MockBroker::start().await;
    let (consumer, stream) = subscribed(&mut server).await;
    stream.deliver_all(0..1, 0).await;
    let messages = receive(&consumer, 1).await;
    wait_for("the response", consumer.ack(&messages[0])).await.expect("nothing to do");
    let extended = consumer.extend(&messages[0], Duration::from_secs(1));
    assert_eq!(wait_for("the response", extended).await.expect("nothing to do"), None);
}

#[tokio::test]
async fn an_ack_timeout_causes_a_reconnect() {
    let mut server = MockBroker::start().await;
    let client = server.builder().call_timeout(EXPIRING_CALL_TIMEOUT).build().expect("a URL");
    let subscribing =
        tokio::spawn(async move { client.consumer("/default/t", "s").subscribe().await });
    let mut stream = server.stream().await;
    stream.join().await;
    let consumer =
        wait_for("the consumer", subscribing).await.expect("no panic").expect("subscribed");
    stream.deliver_all(0..1, 30_000).await;
    let messages = receive(&consumer, 1).await;
    let lost = wait_for("the response", consumer.ack(&messages[0])).await.expect_err("times out");
    assert!(matches!(lost, Error::LeaseLost { .. }), "{lost}");
    server.stream().await.join().await;
}

#[tokio::test]
async fn an_undecodable_message_can_be_nacked() {
    let mut server = MockBroker::start().await;
    let (consumer, mut stream) = subscribed(&mut server).await;
    stream.deliver_all(0..1, 30_000).await;
    let numbers = consumer.typed::<u32>();
    let message = wait_for("a message", numbers.next()).await.expect("received");
    let error = message.value().expect_err("`m0` is no number");
    assert!(matches!(error, Error::Payload { doing: "read", .. }), "{error}");
    drop(numbers.nack(&message, Duration::ZERO, "no number"));
    assert_eq!(stream.next_settlement().await.nacks[0].reason, "no number");
}

#[tokio::test]
async fn messages_decode_with_their_schema_which_is_fetched_once() {
    let mut server = MockBroker::start().await;
    let (consumer, stream) = subscribed(&mut server).await;
    let messages = vec![
        delivered_of(0, 1, (3, 4), "[1,2]"),
        delivered_of(1, 1, (3, 4), "[3]"),
        delivered_of(2, 1, (9, 1), "[4]"),
    ];
    stream.deliver(Deliveries { queue: 1, epoch: 1, lease_ms: 30_000, messages }).await;
    let lists = consumer.typed::<Vec<u32>>();
    let first = wait_for("a message", lists.next()).await.expect("received");
    assert_eq!(first.schema().expect("named").subject(), "orders");
    assert_eq!(first.into_value().expect("a list"), [1, 2]);
    let second = wait_for("a message", lists.next()).await.expect("received");
    assert_eq!(second.value().expect("a list"), &[3]);
    let third = wait_for("a message", lists.next()).await.expect("received");
    let error = third.value().expect_err("an Avro long does not decode as a list");
    assert!(error.to_string().contains("version 1 of schema `orders`"), "{error}");
    let requests = server.topology.schema_requests.lock().expect("no panic").clone();
    assert_eq!(requests, [(3, Some(4)), (9, Some(1))]);
}
