//! Tests of opening producers, batching, flow control and timeouts.

use crate::server::{
    EXPIRING_CALL_TIMEOUT, MockBroker, MockStream, messages, opened, payloads, wait_for,
};
use danube_sdk::{Error, FaultKind, NewMessage, Producer};
use danube_wire::proto::stream as proto;
use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

#[tokio::test]
async fn send_transmits_all_fields_and_returns_the_id() {
    let mut server = MockBroker::start().await;
    let client = server.client();
    let serving = tokio::spawn(async move {
        let mut stream = server.stream().await;
        let open = stream.open(0).await;
        let batch = stream.batch().await;
        stream.ack(&batch, 41).await;
        (open, batch, server, stream)
    });
    let producer = client.producer("/default/t").name("p").exclusive().reliable().open().await;
    let producer = producer.expect("opened");
    let attributes = HashMap::from([("source".to_string(), "app-1".to_string())]);
    let sent = producer.send(b"Important message".to_vec(), Some(attributes)).await;
    let id = sent.expect("stored");
    let (open, batch, server, _stream) =
        wait_for("the script's end", serving).await.expect("no panic");

    assert_eq!((open.topic.as_str(), open.producer_name.as_str()), ("/default/t", "p"));
    assert_eq!((open.exclusive, open.delivery()), (true, proto::Delivery::Reliable));
    assert_eq!((batch.producer, batch.first_sequence), (open.producer, 1));
    let [message] = &messages(&batch)[..] else { panic!("one message") };
    assert_eq!(&message.payload[..], b"Important message");
    assert_eq!(message.attributes["source"], "app-1");
    assert!(message.publish_time > 1_600_000_000_000 && message.producer_name.is_empty());
    assert_eq!((id.topic(), id.offset(), id.producer_id()), ("/default/t", 41, 77));
    assert_eq!((id.broker_url(), id.to_string()), (server.url.as_str(), "/default/t@41".into()));
}

#[tokio::test]
async fn lingering_messages_form_one_batch_with_ordered_receipts() {
    let mut server = MockBroker::start().await;
    let client = server.client();
    let opening = tokio::spawn(async move {
        client.producer("/default/t").linger(Duration::from_secs(60)).open().await
    });
    let mut stream = server.stream().await;
    stream.open(9).await;
    let producer = wait_for("the producer", opening).await.expect("no panic").expect("opened");
    let mut receipts = Vec::new();
    for n in 0..3 {
        let message = NewMessage::new(format!("m{n}")).key("k").attribute("n", n.to_string());
        receipts.push(producer.enqueue(message).await.expect("enqueued"));
    }
    let flushed = tokio::spawn(async move { (producer.flush().await, producer) });
    let batch = stream.batch().await;
    assert_eq!(
        (batch.first_sequence, payloads(&batch)),
        (10, ["m0", "m1", "m2"].map(Into::into).into())
    );
    assert_eq!(messages(&batch)[1].routing_key.as_deref(), Some("k"));
    stream.ack(&batch, 100).await;
    let (flushed, producer) = wait_for("the flush", flushed).await.expect("no panic");
    flushed.expect("all stored");
    for (n, receipt) in receipts.into_iter().enumerate() {
        assert_eq!(receipt.await.expect("stored").offset(), 100 + n as u64);
    }
    producer.flush().await.expect("nothing to wait for");
}

#[tokio::test]
async fn enqueue_all_returns_ids_in_order() {
    let mut server = MockBroker::start().await;
    let client = server.client();
    let opening = tokio::spawn(async move {
        client.producer("/default/t").linger(Duration::from_secs(60)).batch_messages(2).open().await
    });
    let mut stream = server.stream().await;
    stream.open(0).await;
    let producer = wait_for("the producer", opening).await.expect("no panic").expect("opened");
    let texts = ["m0", "m1", "m2", "m3", "m4"];
    let receipts = producer.enqueue_all(texts.map(NewMessage::new)).await.expect("enqueued");
    assert_eq!((receipts.len(), receipts.is_empty()), (5, false));
    let flushed = tokio::spawn(async move { (producer.flush().await, producer) });
    let mut sent = Vec::new();
    // Give each batch a separate offset range, as if other producers published in between.
    for first_offset in [10, 20, 30] {
        let batch = stream.batch().await;
        sent.extend(payloads(&batch));
        stream.ack(&batch, first_offset).await;
    }
    assert_eq!(sent, texts);
    let ids = wait_for("the ids", receipts).await.expect("stored");
    let offsets: Vec<u64> = ids.iter().map(|id| id.offset()).collect();
    assert_eq!(offsets, [10, 11, 20, 21, 30]);
    let (flushed, producer) = wait_for("the flush", flushed).await.expect("no panic");
    flushed.expect("all stored");
    let none = producer.enqueue_all([]).await.expect("nothing to do");
    assert!(none.is_empty());
    assert_eq!(none.await.expect("nothing failed"), []);
}

/// Opens a producer with a message size limit of 100 bytes, and returns it with its stream.
async fn size_limited_producer(server: &mut MockBroker) -> (Producer, MockStream) {
    let client = server.client();
    let opening = tokio::spawn(async move { client.producer("/default/t").open().await });
    let mut stream = server.stream().await;
    stream.open_with(proto::ProducerOpened { message_bytes_max: 100, ..opened() }).await;
    (wait_for("the producer", opening).await.expect("no panic").expect("opened"), stream)
}

#[tokio::test]
async fn a_caller_that_publishes_one_at_a_time_sends_at_once_until_it_publishes_a_burst() {
    let mut server = MockBroker::start().await;
    let (producer, mut stream) = size_limited_producer(&mut server).await;
    // The connection's task shares this thread, so only the caller can send a part of a burst.
    let bursts: [&[usize]; 7] = [&[3], &[1], &[1], &[1], &[1], &[1, 2], &[3]];
    for batch_lens in bursts {
        let mut receipts = Vec::new();
        for _ in 0..batch_lens.iter().sum::<usize>() {
            receipts.push(producer.enqueue(NewMessage::new("m")).await.expect("enqueued"));
        }
        for len in batch_lens {
            let batch = stream.batch().await;
            assert_eq!(payloads(&batch).len(), *len, "of {batch_lens:?}");
            stream.ack(&batch, batch.first_sequence).await;
        }
        for receipt in receipts {
            wait_for("the id", receipt).await.expect("stored");
        }
    }
}

#[tokio::test]
async fn enqueue_all_reports_the_first_refusal() {
    let mut server = MockBroker::start().await;
    let (producer, mut stream) = size_limited_producer(&mut server).await;
    let messages_to_send = [vec![1; 10], vec![2; 200], vec![3; 10]].map(NewMessage::new);
    let refused = producer.enqueue_all(messages_to_send).await.expect_err("one is too large");
    assert!(refused.to_string().contains("is larger than 100"), "{refused}");
    let batch = stream.batch().await;
    assert_eq!(
        payloads(&batch),
        ["\u{1}".repeat(10)],
        "only the message before the large one is sent"
    );
    stream.ack(&batch, 0).await;
    let receipts = producer.enqueue_all(["a", "b"].map(NewMessage::new)).await.expect("enqueued");
    let batch = stream.batch().await;
    stream.refuse(batch.producer, 3, 1, proto::Refusal::Invalid, "it is no order").await;
    stream.ack_part(batch.producer, 2, 1, 1).await;
    let refused = wait_for("the ids", receipts).await.expect_err("one is not stored");
    assert!(refused.to_string().contains("it is no order"), "{refused}");
}

#[tokio::test]
async fn all_producers_share_one_stream_and_the_last_one_ends_it() {
    let mut server = MockBroker::start().await;
    let client = server.client();
    let opening = tokio::spawn(async move {
        let first = client.producer("/default/a").open().await?;
        let second = client.producer("/default/b").open().await?;
        Ok::<_, Error>((first, second, client))
    });
    let mut stream = server.stream().await;
    let one = stream.open(0).await;
    let other = stream.open(0).await;
    assert_ne!(one.producer, other.producer);
    assert_ne!(one.producer_name, other.producer_name, "default producer names are unique");
    let (first, second, client) =
        wait_for("both", opening).await.expect("no panic").expect("opened");

    let closing = tokio::spawn(async move { first.close().await });
    stream.close().await;
    wait_for("the close", closing).await.expect("no panic").expect("nothing failed");

    drop(second);
    assert_eq!(stream.close().await, other.producer);
    // The stream ends after its idle timeout.
    stream.end().await;
    drop(client);
}

#[tokio::test]
async fn a_standalone_broker_is_looked_up_once_per_stream() {
    let mut server = MockBroker::start().await;
    server.topology.is_standalone.store(true, Ordering::Relaxed);
    let client = server.client();
    let opening = tokio::spawn(async move {
        let first = client.producer("/default/a").open().await?;
        Ok::<_, Error>((first, client.producer("/default/b").open().await?))
    });
    let mut stream = server.stream().await;
    stream.open(0).await;
    stream.open(0).await;
    let both = wait_for("both", opening).await.expect("no panic").expect("opened");
    assert_eq!(server.topology.lookups.load(Ordering::Relaxed), 1);
    drop(stream);
    server.stream().await.open(0).await;
    assert!(server.topology.lookups.load(Ordering::Relaxed) > 1, "a new stream repeats the lookup");
    drop(both);
}

#[tokio::test]
async fn a_full_window_makes_the_application_wait() {
    let mut server = MockBroker::start().await;
    let client = server.client();
    let opening = tokio::spawn(async move { client.producer("/default/t").open().await });
    let mut stream = server.stream().await;
    stream.open_with(proto::ProducerOpened { window_bytes: 1_000, ..opened() }).await;
    let producer = wait_for("the producer", opening).await.expect("no panic").expect("opened");
    let first = producer.enqueue(NewMessage::new(vec![b'a'; 900])).await.expect("enqueued");
    let batch = stream.batch().await;
    let waiting = tokio::spawn(async move {
        let receipt = producer.enqueue(NewMessage::new(vec![b'b'; 900])).await;
        (receipt, producer)
    });
    // The second message does not fit the window until the first is acked.
    stream.ack(&batch, 0).await;
    first.await.expect("stored");
    let (second, _producer) = wait_for("window capacity", waiting).await.expect("no panic");
    let batch = stream.batch().await;
    assert_eq!((batch.first_sequence, batch.messages.count()), (2, 1));
    stream.ack(&batch, 1).await;
    assert_eq!(second.expect("enqueued").await.expect("stored").offset(), 1);
}

#[tokio::test]
async fn an_oversized_message_is_rejected_locally() {
    let mut server = MockBroker::start().await;
    let (producer, _stream) = size_limited_producer(&mut server).await;
    let refused = producer.send(vec![0; 200], None).await.expect_err("too large");
    assert!(matches!(&refused, Error::Refused { kind: FaultKind::Invalid, .. }), "{refused}");
    assert!(refused.to_string().contains("is larger than 100"), "{refused}");
}

#[tokio::test]
async fn partitions_have_a_producer_each_and_keys_keep_their_partition() {
    let mut server = MockBroker::start().await;
    let parts: Vec<String> = (0..3).map(|i| format!("/default/t-part-{i}")).collect();
    let partitions = server.topology.partitions.clone();
    partitions.lock().expect("no panic").insert("/default/t".into(), parts.clone());
    let client = server.client();
    let opening = tokio::spawn(async move { client.producer("/default/t").name("p").open().await });
    let mut stream = server.stream().await;
    let mut topics = HashMap::new();
    while topics.len() < 3 {
        let open = stream.open(0).await;
        topics.insert(open.producer, (open.topic, open.producer_name));
    }
    let producer = wait_for("the producer", opening).await.expect("no panic").expect("opened");
    assert_eq!(producer.partition_count(), 3);
    let mut names: Vec<_> = topics.values().map(|(_, name)| name.as_str()).collect();
    names.sort_unstable();
    assert_eq!(names, ["p-0", "p-1", "p-2"]);
    for message in [NewMessage::new("k1").key("a"), NewMessage::new("k2").key("a")] {
        let _receipt = producer.enqueue(message).await.expect("enqueued");
        let batch = stream.batch().await;
        // The FNV-1a hash of `a` modulo 3, which matches the other clients.
        assert_eq!(topics[&batch.producer].0, "/default/t-part-1");
        stream.ack(&batch, 0).await;
    }
    let mut used = Vec::new();
    for n in 0..3 {
        let _receipt = producer.enqueue(NewMessage::new(format!("{n}"))).await.expect("enqueued");
        let batch = stream.batch().await;
        stream.ack(&batch, 0).await;
        used.push(topics[&batch.producer].0.clone());
    }
    used.sort_unstable();
    assert_eq!(used, parts, "messages without a key are distributed round-robin");
}

#[tokio::test]
async fn the_requested_schema_is_set_on_every_message() {
    let mut server = MockBroker::start().await;
    let client = server.client();
    let opening = tokio::spawn(async move {
        let schema = danube_sdk::SchemaChoice::version("orders", 4);
        client.producer("/default/t").schema(schema).open().await
    });
    let mut stream = server.stream().await;
    let with_schema =
        proto::ProducerOpened { schema_id: Some(8), schema_version: Some(4), ..opened() };
    let requested = stream.open_with(with_schema).await.schema.expect("a reference");
    assert_eq!(requested.version, Some(proto::schema_reference::Version::Pinned(4)));
    let producer = wait_for("the producer", opening).await.expect("no panic").expect("opened");
    let orders = producer.typed::<Vec<u32>>();
    let _receipt = orders.enqueue(&vec![1, 2], |message| message.key("k")).await.expect("enqueued");
    let batch = stream.batch().await;
    let [message] = &messages(&batch)[..] else { panic!("one message") };
    assert_eq!((message.schema_id, message.schema_version), (Some(8), Some(4)));
    assert_eq!(&message.payload[..], b"[1,2]");
}

#[tokio::test]
async fn a_refused_open_returns_the_brokers_reason() {
    let mut server = MockBroker::start().await;
    for (refusal, kind) in [
        (proto::Refusal::NotFound, FaultKind::NotFound),
        (proto::Refusal::Precondition, FaultKind::Precondition),
        (proto::Refusal::Invalid, FaultKind::Invalid),
    ] {
        let client = server.client();
        let opening = tokio::spawn(async move { client.producer("/default/t").open().await });
        let mut stream = server.stream().await;
        let open = stream.next_open_request().await;
        stream.refuse(open.producer, 0, 0, refusal, "no such thing").await;
        let refused =
            wait_for("the refusal", opening).await.expect("no panic").expect_err("refused");
        match refused {
            Error::Refused { kind: found, reason, .. } => {
                assert_eq!((found, reason.as_str()), (kind, "no such thing"));
            }
            other => panic!("{other}"),
        }
    }
}

#[tokio::test]
async fn open_and_send_time_out() {
    let mut server = MockBroker::start().await;
    let new_client = || server.builder().call_timeout(EXPIRING_CALL_TIMEOUT).build();
    // The broker does not respond to the open request.
    let unanswered = tokio::spawn(new_client().expect("a URL").producer("/default/t").open());
    let client = new_client().expect("a URL");
    let mut silent = server.stream().await;
    silent.next_open_request().await;

    // The broker does not respond to the publish.
    let opening = tokio::spawn(async move { client.producer("/default/t").open().await });
    let mut stream = server.stream().await;
    stream.open(0).await;
    let producer = wait_for("the producer", opening).await.expect("no panic").expect("opened");
    let timeout_error =
        wait_for("an error", producer.send("m", None)).await.expect_err("times out");
    assert!(matches!(timeout_error, Error::Timeout { .. }), "{timeout_error}");
    let timeout_error =
        wait_for("an error", unanswered).await.expect("no panic").expect_err("times out");
    assert!(matches!(timeout_error, Error::Timeout { .. }), "{timeout_error}");
    // The broker is down.
    let address = server.address().to_owned();
    drop((server, stream, silent));
    let client = danube_sdk::Client::builder(address).call_timeout(Duration::from_millis(100));
    let client = client.build().expect("a URL");
    let unreachable_error =
        wait_for("an error", client.producer("/default/t").open()).await.expect_err("fails");
    assert!(
        matches!(unreachable_error, Error::Unreachable { .. } | Error::Timeout { .. }),
        "{unreachable_error}"
    );
}

#[tokio::test]
async fn an_invalid_topic_name_is_rejected_locally() {
    let client = danube_sdk::Client::builder("127.0.0.1:1").build().expect("a URL");
    let refused = client.producer("/orders").open().await.expect_err("no namespace");
    assert!(matches!(refused, Error::Refused { kind: FaultKind::Invalid, .. }), "{refused}");
}

#[tokio::test]
async fn unresponsive_topics_do_not_block_others() {
    let mut server = MockBroker::start().await;
    let client = server.client();
    let opening = tokio::spawn(async move {
        let mut producers = Vec::new();
        for topic in 0..21 {
            producers.push(client.producer(&format!("/default/t{topic}")).open().await);
        }
        producers
    });
    let mut stream = server.stream().await;
    for _ in 0..21 {
        stream.open(0).await;
    }
    let producers = wait_for("the producers", opening).await.expect("no panic");
    let producers: Vec<Producer> =
        producers.into_iter().map(|opened| opened.expect("opened")).collect();
    let (other, silent) = producers.split_last().expect("at least one producer");
    for producer in silent {
        drop(producer.enqueue(NewMessage::new("unanswered")).await.expect("enqueued"));
    }
    // Let the frame with these messages be assembled before the next message is enqueued.
    tokio::task::yield_now().await;
    let receipt = other.enqueue(NewMessage::new("alone")).await.expect("enqueued");
    for _ in silent {
        assert_eq!(payloads(&stream.batch().await), ["unanswered"]);
    }
    let batch = stream.batch().await;
    stream.ack(&batch, 7).await;
    assert_eq!(wait_for("the response", receipt).await.expect("stored").offset(), 7);
}
