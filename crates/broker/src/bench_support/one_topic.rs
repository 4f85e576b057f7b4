//! Scenarios on one topic with one batch in flight: publishing, delivery and fan-out.

use super::bench_broker::{BenchBroker, Round};
use super::replies::{ACKS, DELIVERIES, JOINED, LEFT, REFUSALS, Replies, SETTLED};
use super::requests::{CONSUMER, Load, RequestFeed, credit_for, framed, messages};
use bytes::Bytes;
use danube_wire::proto::stream as proto;
use danube_wire::stream::{Batch, EncodedMessages};
use std::collections::VecDeque;

/// Number of messages covered by one ack.
const ACK_LEN: u32 = 100;
/// Number of rounds published before delivery begins.
const ROUNDS_AHEAD: u32 = 3;
/// Stream-local IDs of the producer and of the single queue that a consumer joins.
const PRODUCER: u32 = 1;
const QUEUE: u32 = 1;

/// A simulated producer with one unacknowledged batch at a time.
struct Publisher {
    load: Load,
    messages: EncodedMessages,
    feed: RequestFeed,
    replies: Replies,
    /// Sequence number of the first message that is not yet encoded in a frame.
    next: u64,
    frames: VecDeque<Bytes>,
}

impl Publisher {
    async fn open(
        broker: &BenchBroker,
        topic: &str,
        delivery: proto::Delivery,
        load: &Load,
    ) -> Publisher {
        let feed = RequestFeed::default();
        let open = proto::OpenProducer {
            producer: PRODUCER,
            topic: topic.to_owned(),
            producer_name: "p".to_owned(),
            delivery: delivery.into(),
            ..Default::default()
        };
        let rest = proto::ClientFrame { open_producers: vec![open], ..Default::default() };
        feed.push(framed(Vec::new(), rest));
        let mut replies = broker.call(&feed).await;
        replies.next(|field| assert_ne!(field, REFUSALS, "the producer is refused")).await;
        let messages = messages(load);
        let load = load.clone();
        Publisher { load, messages, feed, replies, next: 1, frames: VecDeque::new() }
    }

    /// Encodes the publish frames of one round.
    fn prepare(&mut self) {
        for _ in 0..self.load.messages / self.load.batch {
            let first_sequence = self.next;
            let messages = self.messages.clone();
            let batch = Batch { producer: PRODUCER, first_sequence, messages };
            self.frames.push_back(framed(vec![batch], proto::ClientFrame::default()));
            self.next += u64::from(self.load.batch);
        }
    }

    /// Publishes the next prepared batch and waits for its ack. Returns `false` if none is left.
    async fn publish(&mut self) -> bool {
        let Some(frame) = self.frames.pop_front() else { return false };
        self.feed.push(frame);
        let mut acks = 0;
        while acks == 0 {
            let each = |field| match field {
                ACKS => acks += 1,
                other => panic!("field {other} is not an ack"),
            };
            self.replies.next(each).await;
        }
        true
    }
}

/// A simulated consumer with its own subscription.
struct BenchConsumer {
    feed: RequestFeed,
    replies: Replies,
    /// Offset of the first message for which no ack frame is prepared yet.
    next: u64,
    frames: VecDeque<Bytes>,
}

impl BenchConsumer {
    async fn open(
        broker: &BenchBroker,
        topic: &str,
        subscription: String,
        credit: u32,
    ) -> BenchConsumer {
        let feed = RequestFeed::default();
        let open = proto::OpenConsumer {
            consumer: CONSUMER,
            subscription,
            consumer_name: "c".to_owned(),
            ..Default::default()
        };
        let rest = proto::ClientFrame {
            open_consumers: vec![open],
            joins: vec![proto::Join { consumer: CONSUMER, topics: vec![topic.to_owned()] }],
            credits: vec![credit_for(credit)],
            ..Default::default()
        };
        feed.push(framed(Vec::new(), rest));
        let mut replies = broker.call(&feed).await;
        let mut is_open = false;
        while !is_open {
            let each = |field| {
                assert_ne!(field, LEFT, "the consumer is refused");
                is_open |= field == JOINED;
            };
            replies.next(each).await;
        }
        BenchConsumer { feed, replies, next: 0, frames: VecDeque::new() }
    }

    /// Encodes the consumer's frames for one round: credit for `messages`, then their acks.
    fn prepare(&mut self, messages: u32) {
        let rest = proto::ClientFrame { credits: vec![credit_for(messages)], ..Default::default() };
        self.frames.push_back(framed(Vec::new(), rest));
        for _ in 0..messages / ACK_LEN {
            let range = proto::Range { first: self.next, count: ACK_LEN, attempt: 1, epoch: 0 };
            self.next += u64::from(ACK_LEN);
            let id = self.next;
            let acks = vec![range];
            let settle = proto::Settle { queue: QUEUE, id, acks, ..Default::default() };
            let rest = proto::ClientFrame { settles: vec![settle], ..Default::default() };
            self.frames.push_back(framed(Vec::new(), rest));
        }
    }

    /// Receives deliveries and asserts that exactly `messages` arrive.
    async fn take(&mut self, messages: u32) {
        let mut seen = 0;
        while seen < messages {
            self.replies.next(|field| seen += u32::from(field == DELIVERIES)).await;
        }
        assert_eq!(seen, messages, "every published message is delivered");
    }

    /// Grants one round's credit, receives and acknowledges the messages, and waits for the broker
    /// to confirm the acks.
    async fn take_and_ack(&mut self, messages: u32) {
        self.feed.push(self.frames.pop_front().expect("a credit frame was prepared"));
        let mut seen = 0;
        let mut settled = 0;
        while settled < messages / ACK_LEN {
            let each = |field| match field {
                DELIVERIES => seen += 1,
                SETTLED => settled += 1,
                LEFT => panic!("the broker detached the consumer"),
                _ => {}
            };
            self.replies.next(each).await;
            let unsent = self.frames.len() as u32 * ACK_LEN;
            let acks_sent = messages - unsent;
            (0..(seen - acks_sent) / ACK_LEN).for_each(|_| {
                self.feed.push(self.frames.pop_front().expect("an ack frame was prepared"));
            });
        }
        assert_eq!(seen, messages, "the deliveries match the credit");
    }
}

/// Benchmarks publishing, from encoded batch to ack, on a reliable topic without subscriptions.
pub struct Publishing<'a> {
    broker: &'a BenchBroker,
    publisher: Publisher,
}

impl Publishing<'_> {
    /// Opens a producer on a new topic for the workload `load`.
    pub fn new<'a>(broker: &'a BenchBroker, load: &Load) -> Publishing<'a> {
        let reliable = proto::Delivery::Reliable;
        let publisher = broker.wait(Publisher::open(broker, &broker.topic(), reliable, load));
        Publishing { broker, publisher }
    }
}

impl Round for Publishing<'_> {
    fn prepare(&mut self) {
        self.publisher.prepare();
    }

    fn run(&mut self) {
        self.broker.wait(async { while self.publisher.publish().await {} });
    }
}

/// Benchmarks delivery from the log's cache to encoded responses, including ack processing.
///
/// The backlog always exceeds a subscription's read-ahead, so each round starts and ends with the
/// same amount prefetched.
pub struct Delivering<'a> {
    broker: &'a BenchBroker,
    publisher: Publisher,
    consumers: Vec<BenchConsumer>,
}

impl Delivering<'_> {
    /// Opens a producer and `subscriptions` consumers on a new topic, and publishes an initial
    /// backlog.
    pub fn new<'a>(broker: &'a BenchBroker, load: &Load, subscriptions: u32) -> Delivering<'a> {
        let reliable = proto::Delivery::Reliable;
        let (publisher, consumers) = broker.wait(open(broker, reliable, load, subscriptions, 0));
        let mut delivering = Delivering { broker, publisher, consumers };
        (0..ROUNDS_AHEAD).for_each(|_| delivering.publish());
        delivering
    }

    fn publish(&mut self) {
        self.publisher.prepare();
        self.broker.wait(async { while self.publisher.publish().await {} });
    }
}

impl Round for Delivering<'_> {
    fn prepare(&mut self) {
        self.publish();
        let messages = self.publisher.load.messages;
        self.consumers.iter_mut().for_each(|consumer| consumer.prepare(messages));
    }

    fn run(&mut self) {
        let messages = self.publisher.load.messages;
        let before = self.broker.disk_reads();
        let consumers = self.consumers.iter_mut().map(|consumer| consumer.take_and_ack(messages));
        self.broker.wait(futures::future::join_all(consumers));
        assert_eq!(self.broker.disk_reads(), before, "everything is in the cache");
    }
}

/// Benchmarks fan-out on a non-reliable topic, from an encoded batch to the responses for every
/// subscription.
pub struct FanningOut<'a> {
    broker: &'a BenchBroker,
    publisher: Publisher,
    consumers: Vec<BenchConsumer>,
}

impl FanningOut<'_> {
    /// Opens a producer and `subscriptions` consumers on a new non-reliable topic.
    pub fn new<'a>(broker: &'a BenchBroker, load: &Load, subscriptions: u32) -> FanningOut<'a> {
        let volatile = proto::Delivery::NonReliable;
        let opened = open(broker, volatile, load, subscriptions, u32::MAX);
        let (publisher, consumers) = broker.wait(opened);
        FanningOut { broker, publisher, consumers }
    }
}

impl Round for FanningOut<'_> {
    fn prepare(&mut self) {
        self.publisher.prepare();
    }

    fn run(&mut self) {
        self.broker.wait(async {
            while self.publisher.publish().await {
                for consumer in &mut self.consumers {
                    consumer.take(self.publisher.load.batch).await;
                }
            }
        });
    }
}

async fn open(
    broker: &BenchBroker,
    delivery: proto::Delivery,
    load: &Load,
    subscriptions: u32,
    credit: u32,
) -> (Publisher, Vec<BenchConsumer>) {
    let topic = broker.topic();
    let publisher = Publisher::open(broker, &topic, delivery, load).await;
    let mut consumers = Vec::new();
    for number in 0..subscriptions {
        consumers.push(BenchConsumer::open(broker, &topic, format!("s{number}"), credit).await);
    }
    (publisher, consumers)
}
