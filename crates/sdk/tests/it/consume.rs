//! Tests of consuming: deliveries, credit, leases, reconnects and closing.

use crate::server::{EXPIRING_CALL_TIMEOUT, MockBroker, MockStream, delivered, wait_for};
use danube_sdk::{Consumer, ConsumerBuilder, Error, FaultKind, Position};
use danube_wire::proto::stream as proto;
use danube_wire::stream::Deliveries;
use futures::StreamExt;
use std::time::Duration;

/// Subscribes a consumer with a prefetch of 8, and returns it with the mock broker's side of its
/// stream.
pub async fn subscribed(server: &mut MockBroker) -> (Consumer, MockStream) {
    subscribed_with(server, |builder| builder.prefetch(8)).await
}

/// Subscribes a consumer with custom settings, and returns it with the mock broker's side of its
/// stream.
pub async fn subscribed_with(
    server: &mut MockBroker,
    settings: impl FnOnce(ConsumerBuilder) -> ConsumerBuilder,
) -> (Consumer, MockStream) {
    let builder = settings(server.client().consumer("/default/t", "s"));
    let subscribing = tokio::spawn(builder.subscribe());
    let mut stream = server.stream().await;
    stream.join().await;
    (wait_for("the consumer", subscribing).await.expect("no panic").expect("subscribed"), stream)
}

#[tokio::test]
async fn a_received_message_has_all_its_fields() {
    let mut server = MockBroker::start().await;
    let client = server.client();
    let subscribing = tokio::spawn(async move {
        let consumer = client.consumer("/default/t", "s").name("c").key_shared(["a*", "b"]);
        consumer.start(Position::Offset(3)).prefetch(9).subscribe().await
    });
    let mut stream = server.stream().await;
    let request = stream.join().await;
    let consumer =
        wait_for("the consumer", subscribing).await.expect("no panic").expect("subscribed");
    let open = request.open;
    assert_eq!((request.topics, open.subscription.as_str()), (vec!["/default/t".into()], "s"));
    assert_eq!(
        (open.consumer_name.as_str(), open.r#type()),
        ("c", proto::SubscriptionType::KeyShared)
    );
    assert_eq!(open.key_filters, ["a*", "b"]);
    assert_eq!(open.start.expect("is set").at, Some(proto::position::At::Offset(3)));
    assert_eq!(request.credit.messages, 9);

    stream.deliver_all(3..4, 30_000).await;
    let message = wait_for("a message", consumer.next()).await.expect("received");
    assert_eq!((&message.payload()[..], message.offset(), message.attempt()), (&b"m3"[..], 3, 1));
    assert_eq!((message.topic(), message.key()), ("/default/t", Some("k")));
    assert_eq!((message.producer_name(), message.publish_time_ms()), ("p", 1_700_000_000_000));
    assert_eq!((message.schema_id(), message.schema_version()), (Some(3), Some(4)));
    assert_eq!((message.attribute("a"), message.attributes().len()), (Some("1"), 1));
}

#[tokio::test]
async fn batches_and_streams_give_the_same_messages() {
    let mut server = MockBroker::start().await;
    let (mut consumer, stream) = subscribed(&mut server).await;
    let empty_batch = consumer.next_batch(10, Duration::from_millis(1)).await.expect("no error");
    assert!(empty_batch.is_empty());
    stream.deliver_all(0..5, 30_000).await;
    let batch = wait_for("a batch", consumer.next_batch(3, Duration::from_secs(60))).await;
    let offsets: Vec<u64> = batch.expect("received").iter().map(|m| m.offset()).collect();
    assert_eq!(offsets, [0, 1, 2]);
    let rest: Vec<_> = (&mut consumer).take(2).collect().await;
    let rest: Vec<u64> = rest.into_iter().map(|m| m.expect("received").offset()).collect();
    assert_eq!(rest, [3, 4]);
}

#[tokio::test]
async fn credit_is_returned_as_messages_are_consumed() {
    let mut server = MockBroker::start().await;
    let (consumer, mut stream) = subscribed(&mut server).await;
    stream.deliver_all(0..8, 30_000).await;
    let mut returned = 0;
    for _ in 0..8 {
        wait_for("a message", consumer.next()).await.expect("received");
    }
    while returned < 8 {
        let credit = stream.next(|received| &mut received.rest.credits).await;
        assert!(credit.messages > 0 && credit.bytes > 0);
        returned += credit.messages;
    }
    assert_eq!(returned, 8);
}

/// Receives a message while the broker confirms every request. A message whose lease may have
/// expired reaches the application only once its start is confirmed.
async fn next_confirmed(consumer: &Consumer, stream: &mut MockStream) -> danube_sdk::Message {
    let mut next = std::pin::pin!(wait_for("a message", consumer.next()));
    loop {
        tokio::select! {
            message = &mut next => return message.expect("received"),
            settle = stream.next_settle_request() => stream.settled_all(&settle).await,
        }
    }
}

#[tokio::test]
async fn leases_of_prefetched_messages_are_extended() {
    let mut server = MockBroker::start().await;
    let (consumer, mut stream) = subscribed(&mut server).await;
    stream.deliver_all(10..14, 60).await;
    let first = next_confirmed(&consumer, &mut stream).await;
    assert_eq!(first.offset(), 10);
    // Only buffered messages are extended, repeatedly for as long as they stay buffered.
    let mut extensions = 0;
    while extensions < 2 {
        let settle = stream.next_settlement().await;
        // On a slow machine, extensions share a request or precede the call of `next`.
        for extension in &settle.extensions {
            let range = extension.range.expect("is set");
            let found = (range.first, range.count, extension.by_ms);
            if extensions > 0 || found != (10, 4, 60) {
                assert_eq!(found, (11, 3, 60));
                extensions += 1;
            }
        }
        stream.settled_all(&settle).await;
    }
    // The broker reports one lease as lost, so that message must not reach the application.
    let proto::Settle { queue, id, .. } = stream.next_settlement().await;
    let stale = vec![proto::Range { first: 12, count: 1, attempt: 1, epoch: 1 }];
    stream.settled(proto::Settled { queue, id, stale, ..Default::default() }).await;
    // Extensions sent before that response arrived may still include the lost message.
    loop {
        let settle = stream.next_settlement().await;
        stream.settled_all(&settle).await;
        let ranges = settle.extensions.iter().filter_map(|extension| extension.range);
        if ranges.map(|r| (r.first, r.count)).eq([(11, 1), (13, 1)]) {
            break;
        }
    }
    for offset in [11, 13] {
        assert_eq!(next_confirmed(&consumer, &mut stream).await.offset(), offset);
    }
}

#[tokio::test]
async fn prefetched_messages_are_discarded_after_a_reconnect() {
    let mut server = MockBroker::start().await;
    let (consumer, stream) = subscribed(&mut server).await;
    stream.deliver_all(0..3, 30_000).await;
    let held = wait_for("a message", consumer.next()).await.expect("received");
    let waiting = consumer.ack(&held);
    drop(stream);

    let mut stream = server.stream().await;
    stream.join().await;
    let messages = vec![delivered(0, 2), delivered(1, 2)];
    stream.deliver(Deliveries { queue: 1, epoch: 1, lease_ms: 30_000, messages }).await;
    let message = wait_for("a message", consumer.next()).await.expect("received");
    assert_eq!((message.offset(), message.attempt()), (0, 2));
    for ack in [waiting, consumer.ack(&held)] {
        let lost = wait_for("the response", ack).await.expect_err("lost");
        assert!(matches!(lost, Error::LeaseLost { offset: 0, .. }), "{lost}");
    }
}

#[tokio::test]
async fn a_fenced_consumer_reports_the_error_and_closes() {
    let mut server = MockBroker::start().await;
    let (consumer, stream) = subscribed(&mut server).await;
    stream.deliver_all(0..1, 30_000).await;
    wait_for("a message", consumer.next()).await.expect("received");
    stream.detach_consumer(1, 1, proto::Refusal::Fenced, "another consumer `c` came").await;
    let fenced = wait_for("an error", consumer.next()).await.expect_err("fenced");
    assert!(matches!(&fenced, Error::Fenced { reason, .. } if reason.contains("came")), "{fenced}");
    let closed = wait_for("an error", consumer.next()).await.expect_err("closed");
    assert!(matches!(closed, Error::Closed { .. }), "{closed}");
}

#[tokio::test]
async fn a_subscription_that_moved_is_followed() {
    let mut server = MockBroker::start().await;
    let mut other = MockBroker::start().await;
    let (consumer, stream) = subscribed(&mut server).await;
    let moved_topics = server.topology.moved_topics.clone();
    moved_topics.lock().expect("no panic").insert("/default/t".into(), other.url.clone());
    stream.detach_consumer(1, 1, proto::Refusal::Moved, "it is at another broker").await;
    let mut stream = other.stream().await;
    stream.join().await;
    stream.deliver_all(0..1, 30_000).await;
    wait_for("a message", consumer.next()).await.expect("received");
}

#[tokio::test]
async fn a_refused_subscribe_returns_the_brokers_reason() {
    let mut server = MockBroker::start().await;
    let client = server.client();
    let subscribing =
        tokio::spawn(
            async move { client.consumer("/default/t", "s").exclusive().subscribe().await },
        );
    let mut stream = server.stream().await;
    let consumer = stream.next_subscribe().await.open.consumer;
    stream
        .detach_consumer(consumer, 0, proto::Refusal::Precondition, "it has a consumer already")
        .await;
    let refused = wait_for("an error", subscribing).await.expect("no panic").expect_err("refused");
    assert!(
        matches!(&refused, Error::Refused { kind: FaultKind::Precondition, .. })
            && refused.to_string().ends_with("it has a consumer already"),
        "{refused}"
    );
}

#[tokio::test]
async fn subscribe_times_out_without_a_response() {
    let mut server = MockBroker::start().await;
    let client = server.builder().call_timeout(EXPIRING_CALL_TIMEOUT).build().expect("a URL");
    let timeout_error = wait_for("an error", client.consumer("/default/t", "s").subscribe()).await;
    let timeout_error = timeout_error.expect_err("times out");
    assert!(matches!(timeout_error, Error::Timeout { .. }), "{timeout_error}");
    let mut stream = server.stream().await;
    stream.next_subscribe().await;
}

#[tokio::test]
async fn close_sends_pending_acks_and_a_close_request() {
    let mut server = MockBroker::start().await;
    let (consumer, mut stream) = subscribed(&mut server).await;
    stream.deliver_all(0..3, 30_000).await;
    let message = wait_for("a message", consumer.next()).await.expect("received");
    let ack = consumer.ack(&message);
    let closing = tokio::spawn(consumer.close());
    let settle = stream.next_settlement().await;
    assert_eq!((settle.acks[0].first, settle.acks[0].count), (0, 1));
    stream.next_consumer_close().await;
    stream.settled_all(&settle).await;
    wait_for("the response", ack).await.expect("settled");
    drop(stream);
    wait_for("the close", closing).await.expect("no panic");
}

#[tokio::test]
async fn a_dropped_consumer_closes_too() {
    let mut server = MockBroker::start().await;
    let (consumer, mut stream) = subscribed(&mut server).await;
    drop(consumer);
    let consumer = stream.next_consumer_close().await;
    stream.confirm_consumer_close(consumer).await;
    stream.end().await;
}

#[tokio::test]
async fn all_partitions_are_received() {
    let mut server = MockBroker::start().await;
    let parts: Vec<String> = (0..2).map(|i| format!("/default/t-part-{i}")).collect();
    let partitions = server.topology.partitions.clone();
    partitions.lock().expect("no panic").insert("/default/t".into(), parts);
    let client = server.client();
    let subscribing =
        tokio::spawn(async move { client.consumer("/default/t", "s").subscribe().await });
    let mut stream = server.stream().await;
    let request = stream.next_subscribe().await;
    let mut topics = request.topics;
    while topics.len() < 2 {
        topics.extend(stream.next(|received| &mut received.rest.joins).await.topics);
    }
    topics.sort_unstable();
    assert_eq!(topics, ["/default/t-part-0", "/default/t-part-1"]);
    for (queue, topic) in (1..).zip(&topics) {
        stream.joined(request.open.consumer, queue, topic).await;
    }
    let consumer =
        wait_for("the consumer", subscribing).await.expect("no panic").expect("subscribed");
    for queue in [1, 2] {
        let messages = vec![delivered(0, 1)];
        stream.deliver(Deliveries { queue, epoch: 1, lease_ms: 30_000, messages }).await;
    }
    let first = wait_for("a message", consumer.next()).await.expect("received");
    let second = wait_for("a message", consumer.next()).await.expect("received");
    assert_eq!([first.topic(), second.topic()], ["/default/t-part-0", "/default/t-part-1"]);
    // Each ack goes to the queue of its own partition.
    let ack = consumer.ack_all([&first, &second]);
    let mut queues = Vec::new();
    for _ in 0..2 {
        let settle = stream.next_settlement().await;
        assert_eq!(settle.acks.len(), 1);
        stream.settled_all(&settle).await;
        queues.push(settle.queue);
    }
    queues.sort_unstable();
    assert_eq!(queues, [1, 2]);
    wait_for("the response", ack).await.expect("settled");
}

#[tokio::test]
async fn a_pattern_rejoins_moved_topics_but_not_deleted_ones() {
    let mut server = MockBroker::start().await;
    let client = server.client();
    let subscribing =
        tokio::spawn(async move { client.consumer("/default/*", "s").subscribe().await });
    let mut stream = server.stream().await;
    let request = stream.next_subscribe().await;
    assert_eq!(request.topics, ["/default/*"]);
    let number = request.open.consumer;
    for (queue, topic) in [(1, "/default/deleted"), (2, "/default/moved"), (0, "/default/*")] {
        stream.joined(number, queue, topic).await;
    }
    let consumer =
        wait_for("the consumer", subscribing).await.expect("no panic").expect("subscribed");

    stream
        .detach_consumer_from("/default/deleted", number, 1, proto::Refusal::NotFound, "gone")
        .await;
    stream
        .detach_consumer_from("/default/moved", number, 2, proto::Refusal::Moved, "unloaded")
        .await;
    let joined = stream.next(|received| &mut received.rest.joins).await.topics;
    assert_eq!(
        joined,
        ["/default/moved"],
        "rejoining the deleted topic could recreate it from a template"
    );
    stream.joined(number, 3, "/default/moved").await;
    let messages = vec![delivered(0, 1)];
    stream.deliver(Deliveries { queue: 3, epoch: 1, lease_ms: 30_000, messages }).await;
    let message = wait_for("a message", consumer.next())
        .await
        .expect("the deletion is not reported as an error");
    assert_eq!(message.topic(), "/default/moved");
}

#[tokio::test]
async fn a_missing_topic_error_names_the_create_command() {
    let server = MockBroker::start().await;
    let partitions = server.topology.partitions.clone();
    partitions.lock().expect("no panic").insert("/default/t".into(), Vec::new());
    let missing = server.client().consumer("/default/t", "s").subscribe().await.expect_err("none");
    assert!(missing.to_string().contains("danube ctl topics create /default/t"), "{missing}");
}
