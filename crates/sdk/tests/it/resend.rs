//! Tests of resending after refusals, broker crashes, topic moves and fencing.

use crate::server::{MockBroker, MockStream, payloads, wait_for};
use danube_sdk::{Error, FaultKind, NewMessage, Producer, Receipt};
use danube_wire::proto::stream::Refusal;

/// Opens a producer with batches of two, and returns it with the mock broker's side of its stream.
async fn attached(server: &mut MockBroker) -> (Producer, MockStream) {
    let client = server.client();
    let opening = tokio::spawn(async move {
        client.producer("/default/t").name("p").batch_messages(2).open().await
    });
    let mut stream = server.stream().await;
    stream.open(0).await;
    (wait_for("the producer", opening).await.expect("no panic").expect("opened"), stream)
}

/// Publishes `m0`, `m1`, ... in full batches of two.
async fn publish(producer: &Producer, numbers: std::ops::Range<u32>) -> Vec<Receipt> {
    let mut receipts = Vec::new();
    for n in numbers {
        receipts.push(producer.enqueue(NewMessage::new(format!("m{n}"))).await.expect("enqueued"));
    }
    receipts
}

#[tokio::test]
async fn unacknowledged_batches_are_resent_unchanged_after_a_reconnect() {
    let mut server = MockBroker::start().await;
    let (producer, mut stream) = attached(&mut server).await;
    let mut receipts = publish(&producer, 0..6).await;
    let batches = [stream.batch().await, stream.batch().await, stream.batch().await];
    stream.ack(&batches[0], 0).await;
    assert_eq!(receipts.remove(0).await.expect("stored").offset(), 0);
    drop(stream);

    // The broker stored the second batch, but its ack was lost.
    let mut stream = server.stream().await;
    let open = stream.open(4).await;
    assert_eq!(open.producer_name, "p");
    for expected in &batches[1..] {
        let resent = stream.batch().await;
        assert_eq!(resent.first_sequence, expected.first_sequence);
        assert_eq!(payloads(&resent), payloads(expected));
        stream.ack(&resent, resent.first_sequence + 10).await;
    }
    let offsets = [1, 13, 14, 15, 16];
    for (receipt, offset) in receipts.into_iter().zip(offsets) {
        assert_eq!(receipt.await.expect("stored").offset(), offset);
    }
    let next = publish(&producer, 6..8).await;
    assert_eq!(stream.batch().await.first_sequence, 7);
    drop(next);
}

#[tokio::test]
async fn unacknowledged_messages_are_resent_after_a_broker_restart() {
    let mut server = MockBroker::start().await;
    let (producer, mut stream) = attached(&mut server).await;
    let receipts = publish(&producer, 0..2).await;
    stream.batch().await;
    let address = server.address().to_owned();
    drop((stream, server));

    let mut server = MockBroker::start_at(&address).await;
    let mut stream = server.stream().await;
    stream.open(0).await;
    let batch = stream.batch().await;
    assert_eq!((batch.first_sequence, payloads(&batch)), (1, ["m0", "m1"].map(Into::into).into()));
    stream.ack(&batch, 5).await;
    for (receipt, offset) in receipts.into_iter().zip([5, 6]) {
        assert_eq!(wait_for("a receipt", receipt).await.expect("stored").offset(), offset);
    }
}

#[tokio::test]
async fn retryable_refusals_are_resent_in_order() {
    for refusal in [Refusal::Retry, Refusal::Overloaded] {
        let mut server = MockBroker::start().await;
        let (producer, mut stream) = attached(&mut server).await;
        let receipts = publish(&producer, 0..6).await;
        let batches = [stream.batch().await, stream.batch().await, stream.batch().await];
        let number = batches[0].producer;
        stream.ack(&batches[0], 0).await;
        stream.refuse(number, 3, 2, refusal, "no room now").await;
        // The batch in flight behind the refused one is refused too, which the producer ignores.
        stream.refuse(number, 5, 2, Refusal::OutOfOrder, "3 is missing").await;
        // The producer resends a single batch and waits for its response.
        let resent = stream.batch().await;
        assert_eq!((resent.first_sequence, payloads(&resent)), (3, payloads(&batches[1])));
        stream.ack(&resent, 2).await;
        let resent = stream.batch().await;
        assert_eq!((resent.first_sequence, payloads(&resent)), (5, payloads(&batches[2])));
        stream.ack(&resent, 4).await;
        for (offset, receipt) in receipts.into_iter().enumerate() {
            assert_eq!(receipt.await.expect("stored").offset(), offset as u64);
        }
    }
}

#[tokio::test]
async fn an_invalid_message_does_not_fail_its_batch() {
    let mut server = MockBroker::start().await;
    let (producer, mut stream) = attached(&mut server).await;
    let mut receipts = publish(&producer, 0..4).await;
    let batch = stream.batch().await;
    stream.refuse(batch.producer, 2, 1, Refusal::Invalid, "it is no order").await;
    let error = receipts.remove(1).await.expect_err("refused");
    assert!(
        matches!(
            &error,
            Error::Refused { kind: FaultKind::Invalid, reason, .. } if reason == "it is no order"
        ),
        "{error}"
    );
    stream.ack_part(batch.producer, 1, 1, 7).await;
    assert_eq!(receipts.remove(0).await.expect("stored").offset(), 7);
    let batch = stream.batch().await;
    assert_eq!(batch.first_sequence, 3, "the invalid message consumed a sequence number");
    stream.ack(&batch, 8).await;
    assert_eq!(receipts.remove(0).await.expect("stored").offset(), 8);
    // A flush reports the failure of a message that is in flight when it is called.
    let _receipts = publish(&producer, 4..6).await;
    let flushing = tokio::spawn(async move { (producer.flush().await, producer) });
    let batch = stream.batch().await;
    stream.refuse(batch.producer, 5, 2, Refusal::Invalid, "no order either").await;
    let (flushed, _producer) = wait_for("the flush", flushing).await.expect("no panic");
    assert!(flushed.is_err());
}

#[tokio::test]
async fn a_fenced_producer_fails_permanently() {
    let mut server = MockBroker::start().await;
    let (producer, mut stream) = attached(&mut server).await;
    let receipts = publish(&producer, 0..4).await;
    let batch = stream.batch().await;
    stream.refuse(batch.producer, 1, 2, Refusal::Fenced, "opened by another stream").await;
    for receipt in receipts {
        let fenced = wait_for("a receipt", receipt).await.expect_err("fenced");
        assert!(matches!(fenced, Error::Fenced { .. }), "{fenced}");
    }
    let fenced = producer.send("m", None).await.expect_err("fenced");
    assert!(fenced.to_string().contains("opened by another stream"), "{fenced}");
    // The producer does not reopen, so the unused stream ends.
    stream.end().await;
    assert!(stream.received.rest.open_producers.is_empty());
}

#[tokio::test]
async fn a_topic_that_moved_is_followed() {
    let mut server = MockBroker::start().await;
    let mut other = MockBroker::start().await;
    let (producer, mut stream) = attached(&mut server).await;
    let receipts = publish(&producer, 0..2).await;
    let batch = stream.batch().await;
    let moved_topics = server.topology.moved_topics.clone();
    moved_topics.lock().expect("no panic").insert("/default/t".into(), other.url.clone());
    stream.refuse(batch.producer, 1, 2, Refusal::Moved, "it is at another broker").await;

    let mut stream = other.stream().await;
    stream.open(0).await;
    let resent = stream.batch().await;
    assert_eq!(payloads(&resent), payloads(&batch));
    stream.ack(&resent, 0).await;
    for receipt in receipts {
        let id = wait_for("a receipt", receipt).await.expect("stored");
        assert_eq!(id.broker_url(), other.url);
    }
}

#[tokio::test]
async fn a_sequence_gap_reopens_the_producer() {
    let mut server = MockBroker::start().await;
    let (producer, mut stream) = attached(&mut server).await;
    let receipts = publish(&producer, 0..2).await;
    let batch = stream.batch().await;
    stream.refuse(batch.producer, 1, 2, Refusal::OutOfOrder, "numbers are missing").await;
    // The producer reopens to learn the last stored sequence number.
    let mut stream = server.stream().await;
    stream.open(6).await;
    let resent = stream.batch().await;
    // The broker reports sequence 6 as stored, so the batch keeps its numbers and the ack supplies
    // its offsets.
    assert_eq!((resent.first_sequence, payloads(&resent)), (1, payloads(&batch)));
    stream.ack(&resent, 0).await;
    for receipt in receipts {
        wait_for("a receipt", receipt).await.expect("stored");
    }
    let _more = publish(&producer, 2..4).await;
    assert_eq!(stream.batch().await.first_sequence, 7);
}

#[tokio::test]
async fn a_deleted_topic_fails_pending_messages() {
    let mut server = MockBroker::start().await;
    let (producer, mut stream) = attached(&mut server).await;
    let receipts = publish(&producer, 0..2).await;
    stream.batch().await;
    drop(stream);
    let mut stream = server.stream().await;
    let open = stream.next_open_request().await;
    stream.refuse(open.producer, 0, 0, Refusal::NotFound, "the topic was deleted").await;
    for receipt in receipts {
        let error = wait_for("a receipt", receipt).await.expect_err("fails");
        assert!(matches!(error, Error::Refused { kind: FaultKind::NotFound, .. }), "{error}");
    }
}
