//! Clients keep running while the broker restarts on the same ports after SIGKILL or SIGTERM.
//!
//! After SIGTERM the broker ends its streams with a status that the upstream client retries, so the
//! application must not need to act. SIGKILL resets the connections, and the client may then return
//! UNKNOWN or stop receiving. [`RecoveringConsumer`] and [`send`] recover as an application would.

use crate::broker::Broker;
use crate::clients::{self, *};
use crate::wire::Admin;
use danube_client::{DanubeClient, Producer, SubType};
use danube_core::message::StreamMessage;
use std::collections::BTreeSet;
use std::time::Duration;

const TOPIC: &str = "/default/restart";

#[derive(Clone, Copy, PartialEq)]
enum Stop {
    Kill,
    Terminate,
}

async fn stop_and_restart(broker: &mut Broker, end: Stop) {
    match end {
        Stop::Kill => broker.kill().await,
        Stop::Terminate => broker.terminate().await,
    }
    broker.restart().await;
}

/// Sends a payload. After a kill, retries until the broker acknowledges it.
async fn send(producer: &Producer, payload: &str, after: Stop) {
    if after == Stop::Terminate {
        return clients::send(producer, payload.as_bytes()).await;
    }
    let sending = async { while producer.send(payload.into(), None).await.is_err() {} };
    within("an acknowledgement", sending).await;
}

/// A consumer that resubscribes and retries acks after a broker kill, as an application would.
struct RecoveringConsumer {
    client: DanubeClient,
    kind: SubType,
    inbox: Inbox,
    end: Stop,
}

impl RecoveringConsumer {
    async fn open(broker: &Broker, kind: SubType, end: Stop) -> RecoveringConsumer {
        let client = broker.client().await;
        let inbox = RecoveringConsumer::spec(&kind).open(&client).await;
        RecoveringConsumer { client, kind, inbox, end }
    }

    fn spec(kind: &SubType) -> ConsumerSpec<'static> {
        ConsumerSpec::new(TOPIC, "s", kind.clone(), "c")
    }

    /// Subscribes again if the client has stopped receiving.
    async fn resubscribe_if_needed(&mut self) {
        if self.inbox.is_finished() {
            assert!(self.end == Stop::Kill, "the client must recover by itself after SIGTERM");
            self.inbox = RecoveringConsumer::spec(&self.kind).open(&self.client).await;
        }
    }

    /// Receives and acks the next message.
    async fn take(&mut self) -> StreamMessage {
        loop {
            if let Some(message) = self.inbox.next_or_end().await {
                while let Err(error) = self.inbox.consumer.ack(&message).await {
                    assert!(self.end == Stop::Kill, "ack failed after SIGTERM: {error}");
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                return message;
            }
            self.resubscribe_if_needed().await;
        }
    }

    /// Waits until the consumer is connected to the restarted broker.
    async fn wait_until_connected(&mut self, broker: &Broker) {
        let mut admin = Admin::connect(broker).await;
        let waiting = async {
            while !admin.are_connected(TOPIC, "s", &["c"]).await {
                self.resubscribe_if_needed().await;
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        within("the consumer to reconnect", waiting).await;
    }
}

/// Checks that a producer and a consumer survive a restart, and that only unacked messages are
/// redelivered.
async fn clients_survive(kind: SubType, end: Stop) {
    let mut broker = Broker::start().await;
    let producer = reliable_producer(&broker.client().await, TOPIC, "p").await;
    let mut consumer = RecoveringConsumer::open(&broker, kind, end).await;
    let payloads = numbered("m", 12);
    send_all(&producer, &payloads[..6]).await;
    let mut settled = BTreeSet::new();
    while settled.len() < 3 {
        settled.insert(text(&consumer.take().await));
    }
    stop_and_restart(&mut broker, end).await;
    for payload in &payloads[6..] {
        send(&producer, payload, end).await;
    }
    // Some of these were buffered in the client before the restart. Their acks are still valid.
    let mut seen = BTreeSet::new();
    while seen.len() < 9 {
        let text = text(&consumer.take().await);
        assert!(!settled.contains(&text), "{text} was acknowledged before the restart");
        seen.insert(text);
    }
    assert_eq!(sorted(payloads), sorted(seen.into_iter().chain(settled).collect()));
    let mut admin = Admin::connect(&broker).await;
    admin.until(TOPIC, "the backlog is empty", |d| d.subscriptions[0].backlog == 0).await;
}

#[tokio::test]
async fn exclusive_clients_survive_a_kill() {
    clients_survive(SubType::Exclusive, Stop::Kill).await;
}

#[tokio::test]
async fn exclusive_clients_survive_a_termination() {
    clients_survive(SubType::Exclusive, Stop::Terminate).await;
}

#[tokio::test]
async fn shared_clients_survive_a_kill() {
    clients_survive(SubType::Shared, Stop::Kill).await;
}

#[tokio::test]
async fn shared_clients_survive_a_termination() {
    clients_survive(SubType::Shared, Stop::Terminate).await;
}

#[tokio::test]
async fn failover_clients_survive_a_kill() {
    clients_survive(SubType::FailOver, Stop::Kill).await;
}

#[tokio::test]
async fn key_shared_clients_survive_a_kill() {
    clients_survive(SubType::KeyShared, Stop::Kill).await;
}

async fn non_reliable_clients_survive(end: Stop) {
    let mut broker = Broker::start().await;
    let producer = plain_producer(&broker.client().await, TOPIC, "p").await;
    let mut consumer = RecoveringConsumer::open(&broker, SubType::Shared, end).await;
    consumer.wait_until_connected(&broker).await;
    send(&producer, "before", Stop::Terminate).await;
    let before = consumer.take().await;
    stop_and_restart(&mut broker, end).await;
    consumer.wait_until_connected(&broker).await;
    send(&producer, "after", end).await;
    let after = consumer.take().await;
    assert_eq!((text(&before), text(&after)), ("before".into(), "after".into()));
    assert!(after.msg_id.topic_offset > before.msg_id.topic_offset, "offsets never repeat");
}

#[tokio::test]
async fn non_reliable_clients_survive_a_kill() {
    non_reliable_clients_survive(Stop::Kill).await;
}

#[tokio::test]
async fn non_reliable_clients_survive_a_termination() {
    non_reliable_clients_survive(Stop::Terminate).await;
}

/// Checks that clients of a partitioned topic survive a restart. After a kill the upstream consumer
/// may silently stop receiving from some partitions, so the test recreates it.
async fn partitioned_clients_survive(end: Stop) {
    let mut broker = Broker::start().await;
    let producer = producer(&broker.client().await, TOPIC, "p", true, Some(3)).await;
    let mut consumer = RecoveringConsumer::open(&broker, SubType::Shared, end).await;
    send_all(&producer, numbered("before", 6)).await;
    let mut before = BTreeSet::new();
    while before.len() < 6 {
        before.insert(text(&consumer.take().await));
    }
    stop_and_restart(&mut broker, end).await;
    if end == Stop::Kill {
        consumer.inbox.close().await;
        consumer = RecoveringConsumer::open(&broker, SubType::Shared, end).await;
    }
    for payload in numbered("after", 6) {
        send(&producer, &payload, end).await;
    }
    let mut after = BTreeSet::new();
    while after.len() < 6 {
        after.insert(text(&consumer.take().await));
    }
    assert_eq!(before.into_iter().collect::<Vec<_>>(), numbered("before", 6));
    assert_eq!(after.into_iter().collect::<Vec<_>>(), numbered("after", 6));
}

#[tokio::test]
async fn partitioned_clients_survive_a_kill() {
    partitioned_clients_survive(Stop::Kill).await;
}

#[tokio::test]
async fn partitioned_clients_survive_a_termination() {
    partitioned_clients_survive(Stop::Terminate).await;
}

#[tokio::test]
async fn a_subscription_without_acks_resumes_at_its_creation_offset() {
    let mut broker = Broker::start().await;
    let client = broker.client().await;
    let producer = reliable_producer(&client, TOPIC, "p").await;
    send(&producer, "too early", Stop::Terminate).await;
    ConsumerSpec::new(TOPIC, "s", SubType::Exclusive, "c").open(&client).await.close().await;
    send_all(&producer, ["one", "two"]).await;
    stop_and_restart(&mut broker, Stop::Kill).await;
    let client = broker.client().await;
    let mut inbox = ConsumerSpec::new(TOPIC, "s", SubType::Exclusive, "c").open(&client).await;
    assert_eq!(texts(&inbox.take_many(2).await), ["one", "two"]);
    inbox.assert_no_message().await;
}

#[tokio::test]
async fn acks_out_of_order_survive_a_kill() {
    let mut broker = Broker::start().await;
    let client = broker.client().await;
    let producer = reliable_producer(&client, TOPIC, "p").await;
    let spec = ConsumerSpec::new(TOPIC, "s", SubType::Exclusive, "c");
    let mut inbox = spec.open(&client).await;
    send_all(&producer, numbered("m", 6)).await;
    let mut messages = Vec::new();
    for _ in 0..6 {
        messages.push(inbox.next().await);
    }
    for index in [5, 1, 3] {
        inbox.ack(&messages[index]).await;
    }
    // Close the old consumer, or it would reconnect and compete with the new one for the stream.
    inbox.close().await;
    stop_and_restart(&mut broker, Stop::Kill).await;
    let mut inbox = spec.open(&broker.client().await).await;
    assert_eq!(texts(&inbox.take_many(3).await), ["m-0", "m-2", "m-4"]);
    inbox.assert_no_message().await;
}
