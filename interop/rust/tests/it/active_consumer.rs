//! Failover and Exclusive subscriptions, which deliver to one active consumer at a time.

use crate::broker::Broker;
use crate::clients::*;
use crate::wire::Admin;
use danube_client::SubType;
use tonic::Code;

const TOPIC: &str = "/default/active";

#[tokio::test]
async fn failover_hands_over_in_attach_order_and_does_not_preempt() {
    let broker = Broker::start().await;
    let client = broker.client().await;
    let mut admin = Admin::connect(&broker).await;
    let producer = reliable_producer(&client, TOPIC, "p").await;
    let spec = |name: &'static str| ConsumerSpec::new(TOPIC, "s", SubType::FailOver, name);
    let mut a = spec("a").open(&client).await;
    admin.connected(TOPIC, "s", &["a"]).await;
    let mut b = spec("b").open(&client).await;
    admin.connected(TOPIC, "s", &["a", "b"]).await;
    let mut c = spec("c").open(&client).await;
    admin.connected(TOPIC, "s", &["a", "b", "c"]).await;

    let payloads = numbered("m", 8);
    send_all(&producer, &payloads[..3]).await;
    assert_eq!(texts(&a.take_many(2).await), payloads[..2]);
    let unacknowledged = a.next().await;
    b.assert_no_message().await;

    a.close().await;
    let again = b.take().await;
    assert_eq!(
        again.msg_id, unacknowledged.msg_id,
        "the unacked message goes to the next consumer"
    );
    send_all(&producer, &payloads[3..5]).await;
    assert_eq!(texts(&b.take_many(2).await), payloads[3..5]);

    let mut a = spec("a").open(&client).await;
    admin.connected(TOPIC, "s", &["a", "b", "c"]).await;
    send_all(&producer, &payloads[5..6]).await;
    assert_eq!(
        text(&b.take().await),
        payloads[5],
        "a returning consumer does not preempt the active one"
    );

    b.close().await;
    admin.connected(TOPIC, "s", &["a", "c"]).await;
    send_all(&producer, &payloads[6..]).await;
    assert_eq!(texts(&c.take_many(2).await), payloads[6..], "a returning consumer is last in line");
    a.assert_no_message().await;
}

#[tokio::test]
async fn failover_non_reliable() {
    let broker = Broker::start().await;
    let client = broker.client().await;
    let mut admin = Admin::connect(&broker).await;
    let producer = plain_producer(&client, TOPIC, "p").await;
    let mut a = ConsumerSpec::new(TOPIC, "s", SubType::FailOver, "a").open(&client).await;
    admin.connected(TOPIC, "s", &["a"]).await;
    let mut b = ConsumerSpec::new(TOPIC, "s", SubType::FailOver, "b").open(&client).await;
    admin.connected(TOPIC, "s", &["a", "b"]).await;
    send_all(&producer, ["one", "two"]).await;
    assert_eq!(texts(&a.take_many(2).await), ["one", "two"]);
    a.close().await;
    admin.connected(TOPIC, "s", &["b"]).await;
    send(&producer, b"three").await;
    assert_eq!(text(&b.take().await), "three");
}

async fn exclusive_is_rejected_then_taken_over(reliable: bool) {
    let broker = Broker::start().await;
    let client = broker.client().await;
    let mut admin = Admin::connect(&broker).await;
    let producer = producer(&client, TOPIC, "p", reliable, None).await;
    let first = ConsumerSpec::new(TOPIC, "s", SubType::Exclusive, "first").open(&client).await;
    admin.connected(TOPIC, "s", &["first"]).await;

    let second = ConsumerSpec::new(TOPIC, "s", SubType::Exclusive, "second");
    let rejection = within("a response", second.build(&client).subscribe()).await;
    let rejection = rejection.expect_err("the first consumer is still connected");
    let status = rejection.extract_status().expect("a gRPC status");
    assert_eq!(status.code(), Code::FailedPrecondition, "{status}");
    assert!(status.message().contains("first"), "the error names the active consumer: {status}");

    first.close().await;
    admin.connected(TOPIC, "s", &[]).await;
    let mut inbox = second.open(&client).await;
    admin.connected(TOPIC, "s", &["second"]).await;
    send(&producer, b"mine").await;
    assert_eq!(text(&inbox.take().await), "mine");
}

#[tokio::test]
async fn exclusive_rejects_a_second_consumer_while_the_first_is_connected() {
    exclusive_is_rejected_then_taken_over(true).await;
}

#[tokio::test]
async fn exclusive_rejects_a_second_consumer_while_the_first_is_connected_non_reliable() {
    exclusive_is_rejected_then_taken_over(false).await;
}
