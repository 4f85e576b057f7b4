//! The native session through a real listener, with the client that any language would generate.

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
/// Long enough for any machine; reached only when an answer never comes.
const PATIENCE: Duration = Duration::from_secs(60);

struct House {
    broker: Broker,
    parts: Arc<Parts>,
    client: StreamClient,
    _dir: tempfile::TempDir,
}

impl House {
    async fn open() -> House {
        let dir = tempfile::tempdir().expect("a directory");
        let (broker, client) = start(dir.path()).await;
        let parts = broker.parts();
        let house = House { broker, parts, client, _dir: dir };
        house.create(TOPIC, Some(Intent::EventStream), Delivery::Reliable).await;
        house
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

    async fn session(&self) -> Session {
        let (requests, outgoing) = mpsc::channel(16);
        let outgoing = tokio_stream::wrappers::ReceiverStream::new(outgoing);
        let frames = self.client.clone().session(outgoing).await.expect("open").into_inner();
        Session { requests, frames, heard: BrokerFrame::default() }
    }

    /// A session with producer 3, which is `p` on the topic.
    async fn publisher(&self) -> Session {
        let mut session = self.session().await;
        session.open(TOPIC).await;
        session
    }

    /// A session with consumer 5, which has joined the topic.
    async fn consumer(&self, name: &str, credit: u32) -> Session {
        let mut session = self.session().await;
        session.consume(name, &[TOPIC], credit).await;
        session.joined().await;
        session
    }

    /// Looks at the topics of a later time until this one is not loaded any more.
    async fn rest(&self, name: &str) {
        let name = TopicName::parse(name).expect("well formed");
        let id = self.parts.catalog.view().topic(&name).expect("created").id;
        soon("the end of the actor", async {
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

async fn soon<T>(what: &str, answer: impl Future<Output = T>) -> T {
    let answer = tokio::time::timeout(PATIENCE, answer).await;
    answer.unwrap_or_else(|_| panic!("in vain: {what}"))
}

/// One client, and what it heard and did not look at yet.
struct Session {
    requests: mpsc::Sender<ClientFrame>,
    frames: Streaming<BrokerFrame>,
    heard: BrokerFrame,
}

impl Session {
    async fn say(&self, frame: ClientFrame) {
        self.requests.send(frame).await.expect("open");
    }

    /// Takes the next frame in; whether there was one.
    async fn hear(&mut self) -> bool {
        let frame = soon("a frame", self.frames.message()).await.expect("well");
        let Some(frame) = frame else { return false };
        let heard = &mut self.heard;
        heard.producers_opened.extend(frame.producers_opened);
        heard.acks.extend(frame.acks);
        heard.refusals.extend(frame.refusals);
        heard.joined.extend(frame.joined);
        heard.deliveries.extend(frame.deliveries);
        heard.settled.extend(frame.settled);
        heard.left.extend(frame.left);
        heard.consumers_closed.extend(frame.consumers_closed);
        true
    }

    /// The next of the answers that `of` shows.
    async fn next<T>(&mut self, of: impl Fn(&mut BrokerFrame) -> &mut Vec<T>) -> T {
        while of(&mut self.heard).is_empty() {
            assert!(self.hear().await, "the session goes on");
        }
        of(&mut self.heard).remove(0)
    }

    async fn open(&mut self, topic: &str) -> proto::ProducerOpened {
        let open = proto::OpenProducer {
            producer: 3,
            topic: topic.to_owned(),
            producer_name: "p".to_owned(),
            ..Default::default()
        };
        self.say(ClientFrame { open_producers: vec![open], ..Default::default() }).await;
        self.next(|heard| &mut heard.producers_opened).await
    }

    async fn publish(&self, first_sequence: u64, messages: Vec<proto::Message>) {
        let batch = proto::Batch { producer: 3, first_sequence, messages };
        self.say(ClientFrame { batches: vec![batch], ..Default::default() }).await;
    }

    async fn publish_texts(&mut self, first_sequence: u64, texts: &[&str]) -> proto::PublishAck {
        self.publish(first_sequence, texts.iter().map(|text| message(text)).collect()).await;
        self.next(|heard| &mut heard.acks).await
    }

    async fn refused(&mut self) -> proto::PublishRefusal {
        self.next(|heard| &mut heard.refusals).await
    }

    /// Opens consumer 5 and has it join topics.
    async fn consume(&self, name: &str, topics: &[&str], credit: u32) {
        self.consume_as(consumer_of(name), topics, credit).await;
    }

    async fn consume_as(&self, open: proto::OpenConsumer, topics: &[&str], credit: u32) {
        let topics = topics.iter().map(|topic| (*topic).to_owned()).collect();
        self.say(ClientFrame {
            open_consumers: vec![open],
            joins: vec![proto::Join { consumer: 5, topics }],
            credits: vec![room_for(credit)],
            ..Default::default()
        })
        .await;
    }

    async fn consume_more(&self, topics: &[&str]) {
        let topics = topics.iter().map(|topic| (*topic).to_owned()).collect();
        let joins = vec![proto::Join { consumer: 5, topics }];
        self.say(ClientFrame { joins, ..Default::default() }).await;
    }

    async fn joined(&mut self) -> proto::Joined {
        self.next(|heard| &mut heard.joined).await
    }

    async fn left(&mut self) -> proto::Left {
        self.next(|heard| &mut heard.left).await
    }

    async fn credit(&self, messages: u32) {
        self.say(ClientFrame { credits: vec![room_for(messages)], ..Default::default() }).await;
    }

    async fn settle(&mut self, settle: proto::Settle) -> proto::Settled {
        self.say(ClientFrame { settles: vec![settle], ..Default::default() }).await;
        self.next(|heard| &mut heard.settled).await
    }

    async fn ack(&mut self, id: u64, acks: Vec<proto::Range>) -> proto::Settled {
        self.settle(proto::Settle { queue: 1, id, acks, ..Default::default() }).await
    }

    /// The next `count` deliveries: offset, attempt, payload.
    async fn take(&mut self, count: usize) -> Vec<(u64, u32, String)> {
        let mut taken = Vec::new();
        while taken.len() < count {
            let deliveries = self.next(|heard| &mut heard.deliveries).await;
            for delivered in deliveries.messages {
                let message = delivered.message.expect("there is one");
                let text = String::from_utf8(message.payload.to_vec()).expect("text");
                taken.push((delivered.offset, delivered.attempt, text));
            }
        }
        taken
    }

    /// The consumer says goodbye, and hears that it is let go.
    async fn close(mut self) {
        let close = proto::CloseConsumer { consumer: 5 };
        self.say(ClientFrame { close_consumers: vec![close], ..Default::default() }).await;
        self.next(|heard| &mut heard.consumers_closed).await;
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

fn room_for(messages: u32) -> proto::Credit {
    proto::Credit { consumer: 5, messages, bytes: 1 << 20 }
}

fn range(first: u64, count: u32, attempt: u32) -> proto::Range {
    proto::Range { first, count, attempt, epoch: 0 }
}

fn ack(first_sequence: u64, first_offset: u64, count: u32) -> proto::PublishAck {
    proto::PublishAck { producer: 3, first_sequence, first_offset, count }
}

#[tokio::test]
async fn what_is_published_is_delivered_in_order_and_an_ack_is_for_good() {
    let house = House::open().await;
    let mut publisher = house.session().await;
    assert_eq!(publisher.open(TOPIC).await.last_sequence, 0);
    assert_eq!(publisher.publish_texts(1, &["a", "b", "c"]).await, ack(1, 0, 3));
    let mut consumer = house.session().await;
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
    let mut consumer = house.consumer("c", 10).await;
    assert_eq!(consumer.take(1).await, [(3, 1, "d".to_owned())]);
    house.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn a_producer_that_comes_back_neither_loses_nor_doubles() {
    let house = House::open().await;
    let mut old = house.publisher().await;
    old.publish_texts(1, &["a", "b"]).await;
    let mut new = house.session().await;
    assert_eq!(new.open(TOPIC).await.last_sequence, 2);
    assert_eq!(new.publish_texts(1, &["a", "b"]).await, ack(1, 0, 2), "as it was");
    assert_eq!(new.publish_texts(3, &["c"]).await, ack(3, 2, 1));
    old.publish(3, vec![message("x")]).await;
    assert_eq!(old.refused().await.refusal(), Refusal::Fenced);
    new.publish(9, vec![message("y")]).await;
    assert_eq!(new.refused().await.refusal(), Refusal::OutOfOrder);
    new.publish(u64::MAX, vec![message("z"), message("z")]).await;
    assert_eq!(new.refused().await.refusal(), Refusal::Invalid, "no number can follow it");
    house.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn a_message_that_can_never_be_stored_does_not_hold_up_the_others() {
    let house = House::open().await;
    let mut publisher = house.session().await;
    let max = publisher.open(TOPIC).await.message_bytes_max as usize;
    let forged = proto::Message { producer_name: "somebody".to_owned(), ..message("b") };
    let large = proto::Message { payload: vec![0; max].into(), ..Default::default() };
    publisher.publish(1, vec![message("a"), forged, large, message("d")]).await;
    for sequence in [2, 3] {
        let refused = publisher.refused().await;
        assert_eq!((refused.first_sequence, refused.refusal()), (sequence, Refusal::Invalid));
    }
    for expected in [ack(1, 0, 1), ack(4, 1, 1)] {
        assert_eq!(publisher.next(|heard| &mut heard.acks).await, expected);
    }
    assert_eq!(publisher.publish_texts(5, &["e"]).await, ack(5, 2, 1));
    house.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn nothing_is_sent_for_which_there_is_no_credit() {
    let house = House::open().await;
    let mut publisher = house.publisher().await;
    publisher.publish_texts(1, &["a", "b", "c", "d"]).await;
    let mut consumer = house.consumer("c", 2).await;
    let offsets = |taken: Vec<(u64, u32, String)>| taken.iter().map(|t| t.0).collect::<Vec<_>>();
    assert_eq!(offsets(consumer.take(2).await), [0, 1]);
    // An answer comes, and no delivery before it.
    assert_eq!(consumer.ack(1, vec![range(0, 1, 1)]).await.id, 1);
    assert_eq!(consumer.heard.deliveries, []);
    consumer.credit(1).await;
    assert_eq!(offsets(consumer.take(1).await), [2]);
    // What waits for credit has not been delivered: it is nobody's attempt when the client dies.
    drop(consumer);
    let mut consumer = house.consumer("c", 10).await;
    let taken = consumer.take(3).await;
    let taken = taken.iter().map(|(offset, attempt, _)| (*offset, *attempt)).collect::<Vec<_>>();
    assert_eq!(taken, [(1, 2), (2, 2), (3, 1)]);
    house.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn a_goodbye_burns_no_attempt_and_a_lease_can_be_extended() {
    let house = House::open().await;
    let mut publisher = house.publisher().await;
    publisher.publish_texts(1, &["a", "b"]).await;
    let mut consumer = house.consumer("c", 10).await;
    consumer.take(2).await;
    consumer.close().await;
    let mut consumer = house.consumer("c", 10).await;
    let taken = consumer.take(2).await;
    assert_eq!(taken.iter().map(|t| t.1).collect::<Vec<_>>(), [1, 1]);
    let extension = proto::Extension { range: Some(range(0, 1, 1)), by_ms: 45_000 };
    let extend =
        proto::Settle { queue: 1, id: 5, extensions: vec![extension], ..Default::default() };
    assert_eq!(consumer.settle(extend).await.extended, [extension]);
    let nack = proto::Nack { range: Some(range(1, 1, 9)), delay_ms: 1, reason: "no".to_owned() };
    let nack = proto::Settle { queue: 1, id: 6, nacks: vec![nack], ..Default::default() };
    assert_eq!(consumer.settle(nack).await.stale, [range(1, 1, 9)]);
    house.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn a_seek_makes_older_deliveries_void() {
    let house = House::open().await;
    let mut publisher = house.publisher().await;
    publisher.publish_texts(1, &["a", "b"]).await;
    let mut consumer = house.consumer("c", 10).await;
    consumer.take(2).await;
    let name = TopicName::parse(TOPIC).expect("well formed");
    let handle = house.parts.topics.get(&name).await.expect("loaded");
    let subscription = SubscriptionName::parse("s").expect("well formed");
    handle.seek(subscription, danube_core::Offset(0)).await.expect("sought");
    let mut epochs = Vec::new();
    while epochs.len() < 2 {
        let deliveries = consumer.next(|heard| &mut heard.deliveries).await;
        epochs.extend(deliveries.messages.iter().map(|_| deliveries.epoch));
    }
    assert_eq!(epochs, [1, 1]);
    assert_eq!(consumer.ack(1, vec![range(0, 2, 1)]).await.stale, [range(0, 2, 1)]);
    let now = proto::Range { epoch: 1, ..range(0, 2, 1) };
    assert_eq!(consumer.ack(2, vec![now]).await.stale, []);
    house.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn a_consumer_whose_name_somebody_else_took_is_told_not_to_come_back() {
    let house = House::open().await;
    let mut first = house.consumer("c", 10).await;
    let _second = house.consumer("c", 10).await;
    let why = first.left().await.why();
    assert_eq!(why, Refusal::Fenced, "two that both came back would never end");
    house.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn an_unloaded_topic_tells_both_sides_to_come_again_and_the_session_goes_on() {
    let house = House::open().await;
    let mut session = house.publisher().await;
    session.publish_texts(1, &["a"]).await;
    session.consume("c", &[TOPIC], 10).await;
    session.take(1).await;
    house.unload().await;
    session.publish(2, vec![message("b")]).await;
    assert_eq!(session.refused().await.refusal(), Refusal::Moved);
    let left = session.left().await;
    assert_eq!((left.queue, left.topic.as_str(), left.why()), (1, TOPIC, Refusal::Moved));
    assert_eq!(session.ack(1, vec![range(0, 1, 1)]).await.stale, [range(0, 1, 1)], "too late");
    assert_eq!(session.open(TOPIC).await.last_sequence, 1);
    assert_eq!(session.publish_texts(2, &["b"]).await, ack(2, 1, 1));
    let again = proto::Join { consumer: 5, topics: vec![TOPIC.to_owned()] };
    session.say(ClientFrame { joins: vec![again], ..Default::default() }).await;
    let taken = session.take(2).await;
    assert_eq!(taken, [(0, 2, "a".to_owned()), (1, 1, "b".to_owned())]);
    house.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn what_is_not_there_is_refused_in_words_and_touches_nothing_else() {
    let house = House::open().await;
    let mut session = house.session().await;
    session.consume("c", &["/default/no", TOPIC], 1).await;
    let left = session.left().await;
    assert_eq!((left.topic.as_str(), left.why()), ("/default/no", Refusal::NotFound));
    assert!(left.reason.contains("`/default/no` not found"), "{}", left.reason);
    assert_eq!(session.joined().await.topic, TOPIC);
    let open = proto::OpenProducer { topic: "no slash".to_owned(), ..Default::default() };
    session.say(ClientFrame { open_producers: vec![open], ..Default::default() }).await;
    assert_eq!(session.refused().await.refusal(), Refusal::Invalid);
    session.publish(1, vec![message("a")]).await;
    assert_eq!(session.refused().await.refusal(), Refusal::Moved, "nobody opened it");
    // Credit for nobody, a goodbye of nobody, a delivery that nobody made, a consumer that nobody opened.
    let settle =
        proto::Settle { queue: 99, id: 4, acks: vec![range(0, 7, 1)], ..Default::default() };
    session
        .say(ClientFrame {
            credits: vec![proto::Credit { consumer: 77, messages: u32::MAX, bytes: u64::MAX }],
            joins: vec![proto::Join { consumer: 77, topics: vec![TOPIC.to_owned()] }],
            settles: vec![settle],
            close_consumers: vec![proto::CloseConsumer { consumer: 78 }],
            ..Default::default()
        })
        .await;
    assert_eq!(session.next(|heard| &mut heard.settled).await.stale, [range(0, 7, 1)]);
    let left = session.left().await;
    assert_eq!((left.consumer, left.why()), (77, Refusal::Invalid));
    assert!(left.reason.contains("open it first"), "{}", left.reason);
    house.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn who_breaks_the_contract_ends_nothing_but_the_own_session() {
    let house = House::open().await;
    let (mut good, mut bad) = (house.publisher().await, house.consumer("c", 1).await);
    bad.consume("d", &[TOPIC], 1).await;
    let status = soon("the end", async {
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
    house.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn one_credit_is_shared_fairly_by_all_topics_of_a_consumer() {
    let house = House::open().await;
    let topics = ["/default/much", "/default/little"];
    let mut session = house.session().await;
    for (topic, count) in topics.into_iter().zip([200, 3]) {
        house.create(topic, Some(Intent::TaskQueue), Delivery::Reliable).await;
        session.open(topic).await;
        session.publish(1, vec![message(topic); count]).await;
        session.next(|heard| &mut heard.acks).await;
    }
    session.consume("c", &topics, 0).await;
    let joined = [session.joined().await, session.joined().await];
    let little = joined.iter().find(|joined| joined.topic == topics[1]).expect("joined").queue;
    for topic in topics {
        // Answered after what the topic does when a consumer comes.
        let name = TopicName::parse(topic).expect("well formed");
        let handle = house.parts.topics.get(&name).await.expect("loaded");
        handle.describe().await.expect("described");
    }
    session.credit(10).await;
    let (mut all, mut of_little) = (0, 0);
    while all < 10 {
        let deliveries = session.next(|heard| &mut heard.deliveries).await;
        all += deliveries.messages.len();
        of_little += if deliveries.queue == little { deliveries.messages.len() } else { 0 };
    }
    assert_eq!(
        (all, of_little),
        (10, 3),
        "a topic with much does not stand before one with little"
    );
    house.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn a_pattern_brings_the_topics_that_there_are_and_those_that_come() {
    let house = House::open().await;
    let reliable = async |name: &str| house.create(name, None, Delivery::Reliable).await;
    reliable("/default/a/jobs").await;
    let mut consumer = house.session().await;
    consumer.consume("c", &["/default/*/jobs"], 10).await;
    let joined = consumer.joined().await;
    assert_eq!((joined.queue, joined.topic.as_str()), (1, "/default/a/jobs"));
    let complete = consumer.joined().await;
    assert_eq!((complete.queue, complete.topic.as_str()), (0, "/default/*/jobs"));

    // Nobody tells the consumer of this one, and it misses nothing of it.
    let mut publisher = house.session().await;
    publisher.open("/default/b/jobs").await;
    publisher.publish_texts(1, &["first"]).await;
    assert_eq!(consumer.take(1).await, [(0, 1, "first".to_owned())]);
    assert_eq!(consumer.joined().await.topic, "/default/b/jobs");

    // One that keeps nothing has no place to begin at, and is joined all the same.
    house.create("/default/c/jobs", None, Delivery::NonReliable).await;
    assert_eq!(consumer.joined().await.topic, "/default/c/jobs");
    let name = TopicName::parse("/default/c/jobs").expect("well formed");
    let described = house.parts.topics.describe(&name).await.expect("described");
    let pattern = described.subscriptions[0].consumers[0].pattern.as_ref();
    assert_eq!(pattern.map(TopicPattern::as_str), Some("/default/*/jobs"));

    let name = TopicName::parse("/default/b/jobs").expect("well formed");
    let delete = Change::DeleteTopic(DeleteTopic { name });
    house.parts.catalog.commit(delete).await.expect("deleted");
    let left = consumer.left().await;
    assert_eq!((left.queue, left.topic.as_str()), (2, "/default/b/jobs"));
    assert_eq!(left.why(), Refusal::NotFound, "who joined it again could make it anew");

    consumer.consume_more(&["/default/**/jobs"]).await;
    let left = consumer.left().await;
    assert_eq!((left.queue, left.why()), (0, Refusal::Invalid), "{}", left.reason);
    house.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn who_listens_to_a_silent_topic_keeps_nothing_in_memory_and_misses_nothing() {
    let house = House::open().await;
    let mut publisher = house.publisher().await;
    let mut consumer = house.consumer("c", 10).await;
    publisher.publish_texts(1, &["a"]).await;
    assert_eq!(consumer.take(1).await, [(0, 1, "a".to_owned())]);
    consumer.ack(1, vec![range(0, 1, 1)]).await;
    house.rest(TOPIC).await;
    let name = TopicName::parse(TOPIC).expect("well formed");
    let described = house.parts.topics.describe(&name).await.expect("described");
    assert_eq!(described.subscriptions[0].consumers.len(), 1, "who rests is there as ever");
    house.rest(TOPIC).await;

    // The producer has to open again, and the consumer hears nothing of it but the message.
    publisher.publish(2, vec![message("b")]).await;
    assert_eq!(publisher.refused().await.refusal(), Refusal::Moved);
    publisher.open(TOPIC).await;
    publisher.publish_texts(2, &["b"]).await;
    assert_eq!(consumer.take(1).await, [(1, 1, "b".to_owned())]);
    assert_eq!(consumer.ack(2, vec![range(1, 1, 1)]).await.stale, []);
    house.rest(TOPIC).await;

    let delete = Change::DeleteTopic(DeleteTopic { name });
    house.parts.catalog.commit(delete).await.expect("deleted");
    let left = consumer.left().await;
    assert_eq!((left.queue, left.why()), (1, Refusal::NotFound), "{}", left.reason);
    house.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn a_queue_has_no_more_out_than_its_consumers_want() {
    let house = House::open().await;
    let mut publisher = house.publisher().await;
    publisher.publish_texts(1, &["a", "b", "c", "d"]).await;
    let mut consumer = house.session().await;
    let open = proto::OpenConsumer { in_flight_max: 2, ..consumer_of("c") };
    consumer.consume_as(open, &[TOPIC], 10).await;
    assert_eq!(consumer.take(2).await.len(), 2);
    // One that has no wish of its own keeps to it.
    let _other = house.consumer("d", 10).await;
    let name = TopicName::parse(TOPIC).expect("well formed");
    let described = house.parts.topics.describe(&name).await.expect("described");
    let subscription = &described.subscriptions[0];
    assert_eq!((subscription.in_flight, subscription.backlog), (2, 4));
    consumer.ack(1, vec![range(0, 2, 1)]).await;
    let described = house.parts.topics.describe(&name).await.expect("described");
    let subscription = &described.subscriptions[0];
    assert_eq!((subscription.in_flight, subscription.backlog), (2, 2));
    house.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn a_queue_expires_under_who_wants_all_but_not_under_who_wants_it() {
    const HOUR_MS: u64 = 3_600_000;
    let house = House::open().await;
    house.parts.expire_all("/default/agents/**", HOUR_MS).await;
    let mut fleet = house.session().await;
    fleet.consume("fleet", &["/default/agents/**"], 10).await;
    assert_eq!(fleet.joined().await.topic, "/default/agents/**");
    let one = house.session().await;
    one.consume("one", &["/default/agents/named"], 10).await;
    let mut publisher = house.session().await;
    publisher.open("/default/agents/a").await;
    for _ in 0..2 {
        fleet.joined().await;
    }

    let now = house.parts.status.clock.now();
    house.parts.topics.expire(now).await;
    house.rest("/default/agents/a").await;
    house.rest("/default/agents/named").await;
    house.parts.topics.expire(now.after_ms(2 * HOUR_MS)).await;
    let view = house.parts.catalog.view();
    let agents =
        view.topics().map(|(name, _)| name.as_str()).filter(|name| name.contains("agents"));
    assert_eq!(agents.collect::<Vec<_>>(), ["/default/agents/named"]);
    assert_eq!(fleet.left().await.topic, "/default/agents/a");

    // The next use makes it anew, and the fleet is there.
    publisher.open("/default/agents/a").await;
    publisher.publish_texts(1, &["again"]).await;
    assert_eq!(fleet.take(1).await, [(0, 1, "again".to_owned())]);
    house.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn a_topic_that_keeps_nothing_goes_to_whoever_listens() {
    let house = House::open().await;
    house.create("/default/v", None, Delivery::NonReliable).await;
    let mut consumer = house.session().await;
    let open = proto::OpenConsumer {
        consumer: 5,
        subscription: "s".to_owned(),
        consumer_name: "c".to_owned(),
        ..Default::default()
    };
    consumer
        .say(ClientFrame {
            open_consumers: vec![open],
            joins: vec![proto::Join { consumer: 5, topics: vec!["/default/v".to_owned()] }],
            credits: vec![room_for(9)],
            ..Default::default()
        })
        .await;
    consumer.joined().await;
    let mut publisher = house.session().await;
    assert!(publisher.open("/default/v").await.is_volatile);
    let acked = publisher.publish_texts(1, &["a", "b"]).await;
    assert_eq!((acked.first_sequence, acked.count), (1, 2));
    let taken = consumer.take(2).await;
    assert_eq!(taken.iter().map(|t| t.2.as_str()).collect::<Vec<_>>(), ["a", "b"]);
    house.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn both_wires_carry_the_same_message() {
    let house = House::open().await;
    let publisher = house.publisher().await;
    let sent = proto::Message {
        attributes: BTreeMap::from([("k".to_owned(), "v".to_owned())]),
        routing_key: Some("key".to_owned()),
        ..message("a")
    };
    publisher.publish(1, vec![sent.clone()]).await;
    let mut consumer = house.consumer("c", 1).await;
    let mut deliveries = consumer.next(|heard| &mut heard.deliveries).await;
    let found = deliveries.messages.remove(0).message;
    assert_eq!(found, Some(proto::Message { producer_name: "p".to_owned(), ..sent }));
    house.broker.stop().await.expect("stops");
}
