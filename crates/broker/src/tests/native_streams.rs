//! Native streams through a real listener, using the plain generated gRPC client.

mod events;

use crate::broker::Broker;
use crate::options::BrokerOptions;
use crate::parts::Parts;
use danube_catalog::change::{Change, CreateTopic, DeleteTopic};
use danube_core::ownership::DrainReason;
use danube_core::{Delivery, Intent, SubscriptionName, TopicName, TopicPattern};
use danube_wire::connect::Connector;
use danube_wire::proto::stream as proto;
use proto::stream_client::StreamClient;
use proto::{BrokerFrame, ClientFrame, Refusal};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tonic::Streaming;

const TOPIC: &str = "/default/t";
/// Generous timeout for slow machines; reached only if a response never arrives.
const TIMEOUT: Duration = Duration::from_secs(60);

struct Fixture {
    broker: Broker,
    parts: Arc<Parts>,
    client: StreamClient,
    _dir: tempfile::TempDir,
}

impl Fixture {
    async fn open() -> Fixture {
        let dir = tempfile::tempdir().expect("a directory");
        let (broker, client) = start(dir.path()).await;
        let parts = broker.parts();
        let fixture = Fixture { broker, parts, client, _dir: dir };
        fixture.create(TOPIC, Some(Intent::EventStream), Delivery::Reliable).await;
        fixture
    }

    async fn create(&self, name: &str, intent: Option<Intent>, delivery: Delivery) {
        let change = Change::CreateTopic(CreateTopic {
            name: TopicName::parse(name).expect("well formed"),
            partitions: None,
            intent,
            delivery,
            schema_subject: None,
            dead_letter_topic: None,
            implicit: false,
        });
        self.parts.catalog.commit(change).await.expect("created");
    }

    async fn stream(&self) -> NativeStream {
        let (requests, outgoing) = mpsc::channel(16);
        let outgoing = tokio_stream::wrappers::ReceiverStream::new(outgoing);
        let frames = self.client.clone().session(outgoing).await.expect("open").into_inner();
        NativeStream { requests, frames, received: BrokerFrame::default() }
    }

    /// Opens a stream with a producer (id 3, name `p`) on the test topic.
    async fn publisher(&self) -> NativeStream {
        let mut stream = self.stream().await;
        stream.open(TOPIC).await;
        stream
    }

    /// Opens a stream with a consumer (id 5) that has joined the test topic.
    async fn consumer(&self, name: &str, credit: u32) -> NativeStream {
        let mut stream = self.stream().await;
        stream.consume(name, &[TOPIC], credit).await;
        stream.joined().await;
        stream
    }

    /// Runs the idle check with an advanced clock until the topic `name` is unloaded.
    async fn wait_until_unloaded(&self, name: &str) {
        let name = TopicName::parse(name).expect("well formed");
        let id = self.parts.catalog.view().topic(&name).expect("created").id;
        with_timeout("the topic to unload", async {
            while self.parts.topics.if_loaded(id).is_some() {
                self.parts.topics.unload_idle(self.parts.status.clock.now().after_ms(300_000));
                tokio::task::yield_now().await;
            }
        })
        .await;
    }

    async fn unload(&self) {
        let name = TopicName::parse(TOPIC).expect("well formed");
        let id = self.parts.catalog.view().topic(&name).expect("created").id;
        self.parts.topics.drain(id, DrainReason::Unload).await;
    }
}

async fn start(dir: &Path) -> (Broker, StreamClient) {
    let options = BrokerOptions::local(dir);
    let broker = Broker::start(options, |_| {}).await.expect("starts");
    let url = format!("http://{}", broker.addresses().broker);
    let channel = Connector::default().connect(&url).await.expect("connects");
    (broker, StreamClient::new(channel))
}

async fn with_timeout<T>(what: &str, future: impl Future<Output = T>) -> T {
    let result = tokio::time::timeout(TIMEOUT, future).await;
    result.unwrap_or_else(|_| panic!("timed out waiting for {what}"))
}

/// A client's stream, with the responses that it has received and the test has not yet consumed.
struct NativeStream {
    requests: mpsc::Sender<ClientFrame>,
    frames: Streaming<BrokerFrame>,
    received: BrokerFrame,
}

impl NativeStream {
    async fn send_frame(&self, frame: ClientFrame) {
        self.requests.send(frame).await.expect("open");
    }

    /// Receives the next frame and buffers its contents. Returns `false` if the stream has ended.
    async fn receive_frame(&mut self) -> bool {
        let frame = with_timeout("a frame", self.frames.message()).await.expect("no error");
        let Some(frame) = frame else { return false };
        let received = &mut self.received;
        received.producers_opened.extend(frame.producers_opened);
        received.acks.extend(frame.acks);
        received.refusals.extend(frame.refusals);
        received.joined.extend(frame.joined);
        received.deliveries.extend(frame.deliveries);
        received.settled.extend(frame.settled);
        received.left.extend(frame.left);
        received.consumers_closed.extend(frame.consumers_closed);
        received.recalls.extend(frame.recalls);
        received.warnings.extend(frame.warnings);
        true
    }

    /// Returns the next response from the field of the broker's frames that `field` selects.
    async fn next<T>(&mut self, field: impl Fn(&mut BrokerFrame) -> &mut Vec<T>) -> T {
        while field(&mut self.received).is_empty() {
            assert!(self.receive_frame().await, "the stream ended unexpectedly");
        }
        field(&mut self.received).remove(0)
    }

    async fn open(&mut self, topic: &str) -> proto::ProducerOpened {
        let open = proto::OpenProducer {
            producer: 3,
            topic: topic.to_owned(),
            producer_name: "p".to_owned(),
            ..Default::default()
        };
        self.send_frame(ClientFrame { open_producers: vec![open], ..Default::default() }).await;
        self.next(|received| &mut received.producers_opened).await
    }

    async fn publish(&self, first_sequence: u64, messages: Vec<proto::Message>) {
        let batch = proto::Batch { producer: 3, first_sequence, messages };
        self.send_frame(ClientFrame { batches: vec![batch], ..Default::default() }).await;
    }

    async fn publish_texts(&mut self, first_sequence: u64, texts: &[&str]) -> proto::PublishAck {
        self.publish(first_sequence, texts.iter().map(|text| message(text)).collect()).await;
        self.next(|received| &mut received.acks).await
    }

    async fn refused(&mut self) -> proto::PublishRefusal {
        self.next(|received| &mut received.refusals).await
    }

    /// Opens consumer 5 and joins it to `topics`.
    async fn consume(&self, name: &str, topics: &[&str], credit: u32) {
        self.consume_as(consumer_of(name), topics, credit).await;
    }

    async fn consume_as(&self, open: proto::OpenConsumer, topics: &[&str], credit: u32) {
        let topics = topics.iter().map(|topic| (*topic).to_owned()).collect();
        self.send_frame(ClientFrame {
            open_consumers: vec![open],
            joins: vec![proto::Join { consumer: 5, topics }],
            credits: vec![credit_for(credit)],
            ..Default::default()
        })
        .await;
    }

    async fn consume_more(&self, topics: &[&str]) {
        let topics = topics.iter().map(|topic| (*topic).to_owned()).collect();
        let joins = vec![proto::Join { consumer: 5, topics }];
        self.send_frame(ClientFrame { joins, ..Default::default() }).await;
    }

    async fn joined(&mut self) -> proto::Joined {
        self.next(|received| &mut received.joined).await
    }

    async fn left(&mut self) -> proto::Left {
        self.next(|received| &mut received.left).await
    }

    async fn credit(&self, messages: u32) {
        self.send_frame(ClientFrame { credits: vec![credit_for(messages)], ..Default::default() })
            .await;
    }

    async fn settle(&mut self, settle: proto::Settle) -> proto::Settled {
        self.send_frame(ClientFrame { settles: vec![settle], ..Default::default() }).await;
        self.next(|received| &mut received.settled).await
    }

    async fn ack(&mut self, id: u64, acks: Vec<proto::Range>) -> proto::Settled {
        self.settle(proto::Settle { queue: 1, id, acks, ..Default::default() }).await
    }

    /// Receives at least `count` deliveries, each as its offset, attempt number and payload.
    async fn take(&mut self, count: usize) -> Vec<(u64, u32, String)> {
        let mut taken = Vec::new();
        while taken.len() < count {
            let deliveries = self.next(|received| &mut received.deliveries).await;
            for delivered in deliveries.messages {
                let message = delivered.message.expect("a message");
                let text = String::from_utf8(message.payload.to_vec()).expect("text");
                taken.push((delivered.offset, delivered.attempt, text));
            }
        }
        taken
    }

    /// Closes the consumer and waits for the broker to confirm it.
    async fn close(mut self) {
        let close = proto::CloseConsumer { consumer: 5 };
        self.send_frame(ClientFrame { close_consumers: vec![close], ..Default::default() }).await;
        self.next(|received| &mut received.consumers_closed).await;
    }
}

fn message(text: &str) -> proto::Message {
    proto::Message { payload: text.to_owned().into(), publish_time: 1, ..Default::default() }
}

fn consumer_of(name: &str) -> proto::OpenConsumer {
    proto::OpenConsumer {
        consumer: 5,
        subscription: "s".to_owned(),
        consumer_name: name.to_owned(),
        start: Some(proto::Position { at: Some(proto::position::At::Earliest(true)) }),
        ..Default::default()
    }
}

fn credit_for(messages: u32) -> proto::Credit {
    proto::Credit { consumer: 5, messages, bytes: 1 << 20 }
}

fn range(first: u64, count: u32, attempt: u32) -> proto::Range {
    proto::Range { first, count, attempt, epoch: 0 }
}

fn ack(first_sequence: u64, first_offset: u64, count: u32) -> proto::PublishAck {
    proto::PublishAck { producer: 3, first_sequence, first_offset, count }
}

#[tokio::test]
async fn messages_are_delivered_in_order_and_not_redelivered_after_an_ack() {
    let fixture = Fixture::open().await;
    let mut publisher = fixture.stream().await;
    assert_eq!(publisher.open(TOPIC).await.last_sequence, 0);
    assert_eq!(publisher.publish_texts(1, &["a", "b", "c"]).await, ack(1, 0, 3));
    let mut consumer = fixture.stream().await;
    consumer.consume("c", &[TOPIC], 0).await;
    let joined = consumer.joined().await;
    assert_eq!((joined.queue, joined.topic.as_str(), joined.cursor), (1, TOPIC, 0));
    consumer.credit(10).await;
    let taken = consumer.take(3).await;
    let expected = [(0, 1, "a".to_owned()), (1, 1, "b".to_owned()), (2, 1, "c".to_owned())];
    assert_eq!(taken, expected);
    let settled = consumer.ack(7, vec![range(0, 2, 1)]).await;
    assert_eq!(settled, proto::Settled { queue: 1, id: 7, ..Default::default() });
    let again = consumer.ack(8, vec![range(0, 3, 1)]).await;
    assert_eq!(again.stale, [range(0, 2, 1)], "two of them were settled before");
    consumer.close().await;
    publisher.publish_texts(4, &["d"]).await;
    let mut consumer = fixture.consumer("c", 10).await;
    assert_eq!(consumer.take(1).await, [(3, 1, "d".to_owned())]);
    fixture.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn a_reconnecting_producer_is_deduplicated_and_fences_the_old_stream() {
    let fixture = Fixture::open().await;
    let mut old = fixture.publisher().await;
    old.publish_texts(1, &["a", "b"]).await;
    let mut new = fixture.stream().await;
    assert_eq!(new.open(TOPIC).await.last_sequence, 2);
    assert_eq!(
        new.publish_texts(1, &["a", "b"]).await,
        ack(1, 0, 2),
        "a duplicate gets its original ack"
    );
    assert_eq!(new.publish_texts(3, &["c"]).await, ack(3, 2, 1));
    old.publish(3, vec![message("x")]).await;
    assert_eq!(old.refused().await.refusal(), Refusal::Fenced);
    new.publish(9, vec![message("y")]).await;
    assert_eq!(new.refused().await.refusal(), Refusal::OutOfOrder);
    new.publish(u64::MAX, vec![message("z"), message("z")]).await;
    assert_eq!(
        new.refused().await.refusal(),
        Refusal::Invalid,
        "the sequence number would overflow"
    );
    fixture.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn an_invalid_message_does_not_block_the_rest_of_its_batch() {
    let fixture = Fixture::open().await;
    let mut publisher = fixture.stream().await;
    let max = publisher.open(TOPIC).await.message_bytes_max as usize;
    let forged = proto::Message { producer_name: "somebody".to_owned(), ..message("b") };
    let large = proto::Message { payload: vec![0; max].into(), ..Default::default() };
    publisher.publish(1, vec![message("a"), forged, large, message("d")]).await;
    for sequence in [2, 3] {
        let refused = publisher.refused().await;
        assert_eq!((refused.first_sequence, refused.refusal()), (sequence, Refusal::Invalid));
    }
    for expected in [ack(1, 0, 1), ack(4, 1, 1)] {
        assert_eq!(publisher.next(|received| &mut received.acks).await, expected);
    }
    assert_eq!(publisher.publish_texts(5, &["e"]).await, ack(5, 2, 1));
    fixture.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn deliveries_do_not_exceed_the_credit() {
    let fixture = Fixture::open().await;
    let mut publisher = fixture.publisher().await;
    publisher.publish_texts(1, &["a", "b", "c", "d"]).await;
    let mut consumer = fixture.consumer("c", 2).await;
    let offsets =
        |delivered: Vec<(u64, u32, String)>| delivered.iter().map(|t| t.0).collect::<Vec<_>>();
    assert_eq!(offsets(consumer.take(2).await), [0, 1]);
    // The ack's response arrives with no further delivery before it.
    assert_eq!(consumer.ack(1, vec![range(0, 1, 1)]).await.id, 1);
    assert_eq!(consumer.received.deliveries, []);
    consumer.credit(1).await;
    assert_eq!(offsets(consumer.take(1).await), [2]);
    // A message that waits for credit was never delivered, so a disconnect costs it no attempt.
    drop(consumer);
    let mut consumer = fixture.consumer("c", 10).await;
    let delivered = consumer.take(3).await;
    let delivered =
        delivered.iter().map(|(offset, attempt, _)| (*offset, *attempt)).collect::<Vec<_>>();
    assert_eq!(delivered, [(1, 2), (2, 2), (3, 1)]);
    fixture.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn a_graceful_close_costs_no_attempt_and_a_lease_can_be_extended() {
    let fixture = Fixture::open().await;
    let mut publisher = fixture.publisher().await;
    publisher.publish_texts(1, &["a", "b"]).await;
    let mut consumer = fixture.consumer("c", 10).await;
    consumer.take(2).await;
    consumer.close().await;
    let mut consumer = fixture.consumer("c", 10).await;
    let delivered = consumer.take(2).await;
    assert_eq!(delivered.iter().map(|t| t.1).collect::<Vec<_>>(), [1, 1]);
    let extension = proto::Extension { range: Some(range(0, 1, 1)), by_ms: 45_000 };
    let extend =
        proto::Settle { queue: 1, id: 5, extensions: vec![extension], ..Default::default() };
    assert_eq!(consumer.settle(extend).await.extended, [extension]);
    let nack = proto::Nack { range: Some(range(1, 1, 9)), delay_ms: 1, reason: "no".to_owned() };
    let nack = proto::Settle { queue: 1, id: 6, nacks: vec![nack], ..Default::default() };
    assert_eq!(consumer.settle(nack).await.stale, [range(1, 1, 9)]);
    fixture.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn a_seek_makes_earlier_deliveries_stale() {
    let fixture = Fixture::open().await;
    let mut publisher = fixture.publisher().await;
    publisher.publish_texts(1, &["a", "b"]).await;
    let mut consumer = fixture.consumer("c", 10).await;
    consumer.take(2).await;
    let name = TopicName::parse(TOPIC).expect("well formed");
    let handle = fixture.parts.topics.get(&name).await.expect("loaded");
    let subscription = SubscriptionName::parse("s").expect("well formed");
    handle.seek(subscription, danube_core::Offset(0)).await.expect("the seek succeeds");
    let mut epochs = Vec::new();
    while epochs.len() < 2 {
        let deliveries = consumer.next(|received| &mut received.deliveries).await;
        epochs.extend(deliveries.messages.iter().map(|_| deliveries.epoch));
    }
    assert_eq!(epochs, [1, 1]);
    assert_eq!(consumer.ack(1, vec![range(0, 2, 1)]).await.stale, [range(0, 2, 1)]);
    let now = proto::Range { epoch: 1, ..range(0, 2, 1) };
    assert_eq!(consumer.ack(2, vec![now]).await.stale, []);
    fixture.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn a_consumer_is_fenced_by_a_new_one_with_the_same_name() {
    let fixture = Fixture::open().await;
    let mut first = fixture.consumer("c", 10).await;
    let _second = fixture.consumer("c", 10).await;
    let why = first.left().await.why();
    assert_eq!(why, Refusal::Fenced, "otherwise the two would evict each other forever");
    fixture.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn every_part_of_a_batch_is_answered_after_an_unload() {
    let fixture = Fixture::open().await;
    let mut stream = fixture.publisher().await;
    fixture.unload().await;
    let forged = proto::Message { producer_name: "another".to_owned(), ..message("b") };
    stream.publish(1, vec![message("a"), forged, message("c")]).await;
    for expected in [(2, Refusal::Invalid), (1, Refusal::Moved), (3, Refusal::Moved)] {
        let refused = stream.refused().await;
        assert_eq!((refused.first_sequence, refused.refusal()), expected);
    }
    fixture.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn producers_and_consumers_reopen_in_the_same_stream_after_an_unload() {
    let fixture = Fixture::open().await;
    let mut stream = fixture.publisher().await;
    stream.publish_texts(1, &["a"]).await;
    stream.consume("c", &[TOPIC], 10).await;
    stream.take(1).await;
    fixture.unload().await;
    stream.publish(2, vec![message("b")]).await;
    assert_eq!(stream.refused().await.refusal(), Refusal::Moved);
    let left = stream.left().await;
    assert_eq!((left.queue, left.topic.as_str(), left.why()), (1, TOPIC, Refusal::Moved));
    assert_eq!(stream.ack(1, vec![range(0, 1, 1)]).await.stale, [range(0, 1, 1)], "too late");
    assert_eq!(stream.open(TOPIC).await.last_sequence, 1);
    assert_eq!(stream.publish_texts(2, &["b"]).await, ack(2, 1, 1));
    let again = proto::Join { consumer: 5, topics: vec![TOPIC.to_owned()] };
    stream.send_frame(ClientFrame { joins: vec![again], ..Default::default() }).await;
    let delivered = stream.take(2).await;
    // The unload has used no attempt.
    assert_eq!(delivered, [(0, 1, "a".to_owned()), (1, 1, "b".to_owned())]);
    fixture.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn unknown_topics_and_ids_are_rejected_without_ending_the_stream() {
    let fixture = Fixture::open().await;
    let mut stream = fixture.stream().await;
    stream.consume("c", &["/default/no", TOPIC], 1).await;
    let left = stream.left().await;
    assert_eq!((left.topic.as_str(), left.why()), ("/default/no", Refusal::NotFound));
    assert!(left.reason.contains("`/default/no` not found"), "{}", left.reason);
    assert_eq!(stream.joined().await.topic, TOPIC);
    let open = proto::OpenProducer { topic: "no slash".to_owned(), ..Default::default() };
    stream.send_frame(ClientFrame { open_producers: vec![open], ..Default::default() }).await;
    assert_eq!(stream.refused().await.refusal(), Refusal::Invalid);
    stream.publish(1, vec![message("a")]).await;
    assert_eq!(stream.refused().await.refusal(), Refusal::Moved, "the producer was never opened");
    // A credit, a join and a close for unknown consumers, and an ack for an unknown queue.
    let settle =
        proto::Settle { queue: 99, id: 4, acks: vec![range(0, 7, 1)], ..Default::default() };
    stream
        .send_frame(ClientFrame {
            credits: vec![proto::Credit { consumer: 77, messages: u32::MAX, bytes: u64::MAX }],
            joins: vec![proto::Join { consumer: 77, topics: vec![TOPIC.to_owned()] }],
            settles: vec![settle],
            close_consumers: vec![proto::CloseConsumer { consumer: 78 }],
            ..Default::default()
        })
        .await;
    assert_eq!(stream.next(|received| &mut received.settled).await.stale, [range(0, 7, 1)]);
    let left = stream.left().await;
    assert_eq!((left.consumer, left.why()), (77, Refusal::Invalid));
    assert!(left.reason.contains("open it first"), "{}", left.reason);
    fixture.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn a_protocol_violation_ends_only_that_stream() {
    let fixture = Fixture::open().await;
    let mut good = fixture.publisher().await;
    let mut bad = fixture.consumer("c", 1).await;
    bad.consume("d", &[TOPIC], 1).await;
    let status = with_timeout("the stream to end", async {
        loop {
            if let Err(status) = bad.frames.message().await {
                return status;
            }
        }
    })
    .await;
    assert_eq!(status.code(), tonic::Code::InvalidArgument);
    assert!(status.message().contains("consumer `5` is open"), "{status}");
    assert_eq!(good.publish_texts(1, &["a"]).await, ack(1, 0, 1));
    fixture.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn one_credit_is_shared_fairly_by_all_topics_of_a_consumer() {
    let fixture = Fixture::open().await;
    let topics = ["/default/much", "/default/little"];
    let mut stream = fixture.stream().await;
    for (topic, count) in topics.into_iter().zip([200, 3]) {
        fixture.create(topic, Some(Intent::TaskQueue), Delivery::Reliable).await;
        stream.open(topic).await;
        stream.publish(1, vec![message(topic); count]).await;
        stream.next(|received| &mut received.acks).await;
    }
    stream.consume("c", &topics, 0).await;
    let joined = [stream.joined().await, stream.joined().await];
    let little = joined.iter().find(|joined| joined.topic == topics[1]).expect("joined").queue;
    for topic in topics {
        // The actor responds only after it has processed the consumer's join.
        let name = TopicName::parse(topic).expect("well formed");
        let handle = fixture.parts.topics.get(&name).await.expect("loaded");
        handle.describe().await.expect("described");
    }
    stream.credit(10).await;
    let mut all = 0;
    let mut of_little = 0;
    while all < 10 {
        let deliveries = stream.next(|received| &mut received.deliveries).await;
        all += deliveries.messages.len();
        of_little += if deliveries.queue == little { deliveries.messages.len() } else { 0 };
    }
    assert_eq!((all, of_little), (10, 3), "a large backlog does not starve a small one");
    fixture.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn a_pattern_joins_existing_and_future_topics() {
    let fixture = Fixture::open().await;
    let reliable = async |name: &str| fixture.create(name, None, Delivery::Reliable).await;
    reliable("/default/a/jobs").await;
    let mut consumer = fixture.stream().await;
    consumer.consume("c", &["/default/*/jobs"], 10).await;
    let joined = consumer.joined().await;
    assert_eq!((joined.queue, joined.topic.as_str()), (1, "/default/a/jobs"));
    let complete = consumer.joined().await;
    assert_eq!((complete.queue, complete.topic.as_str()), (0, "/default/*/jobs"));

    // The consumer joins a new matching topic automatically, and misses none of its messages.
    let mut publisher = fixture.stream().await;
    publisher.open("/default/b/jobs").await;
    publisher.publish_texts(1, &["first"]).await;
    assert_eq!(consumer.take(1).await, [(0, 1, "first".to_owned())]);
    assert_eq!(consumer.joined().await.topic, "/default/b/jobs");

    // A non-reliable topic has no start position, but is joined too.
    fixture.create("/default/c/jobs", None, Delivery::NonReliable).await;
    assert_eq!(consumer.joined().await.topic, "/default/c/jobs");
    let name = TopicName::parse("/default/c/jobs").expect("well formed");
    let described = fixture.parts.topics.describe(&name).await.expect("described");
    let pattern = described.subscriptions[0].consumers[0].pattern.as_ref();
    assert_eq!(pattern.map(TopicPattern::as_str), Some("/default/*/jobs"));

    let name = TopicName::parse("/default/b/jobs").expect("well formed");
    let delete = Change::DeleteTopic(DeleteTopic { name });
    fixture.parts.catalog.commit(delete).await.expect("deleted");
    let left = consumer.left().await;
    assert_eq!((left.queue, left.topic.as_str()), (2, "/default/b/jobs"));
    assert_eq!(left.why(), Refusal::NotFound, "a rejoin could recreate the topic");

    consumer.consume_more(&["/default/**/jobs"]).await;
    let left = consumer.left().await;
    assert_eq!((left.queue, left.why()), (0, Refusal::Invalid), "{}", left.reason);
    fixture.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn an_idle_consumer_lets_its_topic_unload_and_misses_no_message() {
    let fixture = Fixture::open().await;
    let mut publisher = fixture.publisher().await;
    let mut consumer = fixture.consumer("c", 10).await;
    publisher.publish_texts(1, &["a"]).await;
    assert_eq!(consumer.take(1).await, [(0, 1, "a".to_owned())]);
    consumer.ack(1, vec![range(0, 1, 1)]).await;
    fixture.wait_until_unloaded(TOPIC).await;
    let name = TopicName::parse(TOPIC).expect("well formed");
    let described = fixture.parts.topics.describe(&name).await.expect("described");
    assert_eq!(described.subscriptions[0].consumers.len(), 1, "a dormant consumer is still listed");
    fixture.wait_until_unloaded(TOPIC).await;

    // The producer must reopen. The consumer does not notice the unload, and gets the message.
    publisher.publish(2, vec![message("b")]).await;
    assert_eq!(publisher.refused().await.refusal(), Refusal::Moved);
    publisher.open(TOPIC).await;
    publisher.publish_texts(2, &["b"]).await;
    assert_eq!(consumer.take(1).await, [(1, 1, "b".to_owned())]);
    assert_eq!(consumer.ack(2, vec![range(1, 1, 1)]).await.stale, []);
    fixture.wait_until_unloaded(TOPIC).await;

    let delete = Change::DeleteTopic(DeleteTopic { name });
    fixture.parts.catalog.commit(delete).await.expect("deleted");
    let left = consumer.left().await;
    assert_eq!((left.queue, left.why()), (1, Refusal::NotFound), "{}", left.reason);
    fixture.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn a_subscription_respects_the_in_flight_limit_of_its_consumers() {
    let fixture = Fixture::open().await;
    let mut publisher = fixture.publisher().await;
    publisher.publish_texts(1, &["a", "b", "c", "d"]).await;
    let mut consumer = fixture.stream().await;
    let open = proto::OpenConsumer { in_flight_max: 2, ..consumer_of("c") };
    consumer.consume_as(open, &[TOPIC], 10).await;
    assert_eq!(consumer.take(2).await.len(), 2);
    // A consumer that sets no limit of its own does not raise the subscription's limit.
    let _other = fixture.consumer("d", 10).await;
    let name = TopicName::parse(TOPIC).expect("well formed");
    let described = fixture.parts.topics.describe(&name).await.expect("described");
    let subscription = &described.subscriptions[0];
    assert_eq!((subscription.in_flight, subscription.backlog), (2, 4));
    consumer.ack(1, vec![range(0, 2, 1)]).await;
    let described = fixture.parts.topics.describe(&name).await.expect("described");
    let subscription = &described.subscriptions[0];
    assert_eq!((subscription.in_flight, subscription.backlog), (2, 2));
    fixture.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn only_a_consumer_that_names_a_topic_keeps_it_from_expiring() {
    const HOUR_MS: u64 = 3_600_000;
    let fixture = Fixture::open().await;
    fixture.parts.expire_all("/default/agents/**", HOUR_MS).await;
    let mut pattern_consumer = fixture.stream().await;
    pattern_consumer.consume("fleet", &["/default/agents/**"], 10).await;
    assert_eq!(pattern_consumer.joined().await.topic, "/default/agents/**");
    let named_consumer = fixture.stream().await;
    named_consumer.consume("one", &["/default/agents/named"], 10).await;
    let mut publisher = fixture.stream().await;
    publisher.open("/default/agents/a").await;
    for _ in 0..2 {
        pattern_consumer.joined().await;
    }

    let now = fixture.parts.status.clock.now();
    fixture.parts.topics.expire(now).await;
    fixture.wait_until_unloaded("/default/agents/a").await;
    fixture.wait_until_unloaded("/default/agents/named").await;
    fixture.parts.topics.expire(now.after_ms(2 * HOUR_MS)).await;
    let view = fixture.parts.catalog.view();
    let agents =
        view.topics().map(|(name, _)| name.as_str()).filter(|name| name.contains("agents"));
    assert_eq!(agents.collect::<Vec<_>>(), ["/default/agents/named"]);
    assert_eq!(pattern_consumer.left().await.topic, "/default/agents/a");

    // The next use recreates the topic, and the pattern consumer joins it again.
    publisher.open("/default/agents/a").await;
    publisher.publish_texts(1, &["again"]).await;
    assert_eq!(pattern_consumer.take(1).await, [(0, 1, "again".to_owned())]);
    fixture.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn a_non_reliable_topic_delivers_to_connected_consumers() {
    let fixture = Fixture::open().await;
    fixture.create("/default/v", None, Delivery::NonReliable).await;
    let mut consumer = fixture.stream().await;
    let open = proto::OpenConsumer {
        consumer: 5,
        subscription: "s".to_owned(),
        consumer_name: "c".to_owned(),
        ..Default::default()
    };
    consumer
        .send_frame(ClientFrame {
            open_consumers: vec![open],
            joins: vec![proto::Join { consumer: 5, topics: vec!["/default/v".to_owned()] }],
            credits: vec![credit_for(9)],
            ..Default::default()
        })
        .await;
    consumer.joined().await;
    let mut publisher = fixture.stream().await;
    assert!(publisher.open("/default/v").await.is_volatile);
    let acked = publisher.publish_texts(1, &["a", "b"]).await;
    assert_eq!((acked.first_sequence, acked.count), (1, 2));
    let delivered = consumer.take(2).await;
    assert_eq!(delivered.iter().map(|t| t.2.as_str()).collect::<Vec<_>>(), ["a", "b"]);
    fixture.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn a_message_is_delivered_with_its_attributes_key_and_producer_name() {
    let fixture = Fixture::open().await;
    let publisher = fixture.publisher().await;
    let sent = proto::Message {
        attributes: BTreeMap::from([("k".to_owned(), "v".to_owned())]),
        routing_key: Some("key".to_owned()),
        ..message("a")
    };
    publisher.publish(1, vec![sent.clone()]).await;
    let mut consumer = fixture.consumer("c", 1).await;
    let mut deliveries = consumer.next(|received| &mut received.deliveries).await;
    let found = deliveries.messages.remove(0).message;
    assert_eq!(found, Some(proto::Message { producer_name: "p".to_owned(), ..sent }));
    fixture.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn an_oversized_result_fails_its_task_and_no_other() {
    use danube_core::task::RESULT_LEN_MAX;
    use danube_wire::proto::task::{GetResultsRequest, tasks_client::TasksClient};

    let fixture = Fixture::open().await;
    fixture.publisher().await.publish_texts(1, &["fits", "too large"]).await;
    let mut consumer = fixture.consumer("c", 10).await;
    consumer.take(2).await;
    let result = |len| proto::TaskResult { payload: vec![0; len], ..Default::default() };
    let results = [(0, result(RESULT_LEN_MAX)), (1, result(RESULT_LEN_MAX + 1))].into();
    let settle = proto::Settle {
        queue: 1,
        id: 1,
        acks: vec![range(0, 2, 1)],
        results,
        ..Default::default()
    };
    assert_eq!(consumer.settle(settle).await.failure, "");

    let url = format!("http://{}", fixture.broker.addresses().broker);
    let mut client = TasksClient::new(Connector::default().connect(&url).await.expect("connects"));
    let request =
        GetResultsRequest { topic: TOPIC.into(), offsets: vec![0, 1], ..Default::default() };
    let tasks = client.get_results(request).await.expect("found").into_inner().tasks;
    let lens = tasks.iter().map(|task| task.result.as_ref().map(|result| result.payload.len()));
    assert_eq!(lens.collect::<Vec<_>>(), [Some(RESULT_LEN_MAX), None]);
    let error = tasks[1].error.as_ref().expect("an error");
    assert_eq!((error.r#type.as_str(), error.is_permanent), ("ResultTooLarge", true));
    assert!(error.message.contains("1048577 bytes, and at most 1048576"), "{error:?}");
    fixture.broker.stop().await.expect("stops");
}
