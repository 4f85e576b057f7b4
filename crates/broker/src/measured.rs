//! Drives the publish and delivery paths of a real broker without a network, for the `path`
//! benchmark.
//!
//! Encoded request bodies go directly to the session service, and response bodies are read back.
//! Client work is done before each round or allocates almost nothing, so the allocations in a round
//! are the broker's.
//!
//! This module is not public API and may change without notice.

use crate::broker::Broker;
use crate::options::BrokerOptions;
use axum::body::{Body, BodyDataStream};
use axum::http::Request;
use bytes::{Buf, Bytes, BytesMut};
use danube_broker_api::stream;
use danube_core::WallMs;
use danube_wire::proto::stream as proto;
use danube_wire::stream::{self as wire, Batch, ClientFrame, EncodedMessages, Message};
use futures::{Stream, StreamExt};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::runtime::{self, Runtime};
use tower::Service;

/// Number of messages covered by one ack.
const ACK_LEN: u32 = 100;
/// Number of rounds published before delivery begins.
const ROUNDS_AHEAD: u32 = 3;
/// Byte credit that a consumer grants per round; large enough never to limit delivery.
const CREDIT_BYTES: u64 = 1 << 30;
/// Session-local IDs of the producer, the consumer and the single queue that the consumer joins.
const PRODUCER: u32 = 1;
const CONSUMER: u32 = 1;
const QUEUE: u32 = 1;
/// Timeout for each benchmark step; reached only if the broker hangs.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

// Protobuf field numbers of `BrokerFrame` and `Deliveries`, pinned by the protocol's golden test.
const ACKS: u64 = 2;
const REFUSALS: u64 = 3;
const JOINED: u64 = 5;
const DELIVERIES: u64 = 6;
const SETTLED: u64 = 7;
const LEFT: u64 = 8;
const MESSAGES: u64 = 4;

/// The workload that a benchmark publishes.
#[derive(Debug, Clone)]
pub struct Load {
    /// Messages per batch.
    pub batch: u32,
    /// Payload size in bytes.
    pub len: usize,
    /// Messages per round. Must be a multiple of the batch size and of the 100 messages per ack.
    pub messages: u32,
}

/// A benchmark scenario that runs in rounds.
pub trait Round {
    /// Builds the input of the next round, outside the measurement.
    fn prepare(&mut self);
    /// Runs one measured round.
    fn run(&mut self);
}

/// A broker under benchmark. Everything except the log's own threads runs on the calling thread.
pub struct Stand {
    runtime: Runtime,
    broker: Broker,
    server: stream::Server,
    topics: AtomicU32,
}

impl Stand {
    /// Starts a broker in an empty directory.
    pub fn start(dir: &Path) -> Stand {
        let runtime = runtime::Builder::new_current_thread().enable_all().build().expect("starts");
        let options = BrokerOptions::local(dir);
        let broker = runtime.block_on(Broker::start(options, |_| {})).expect("starts");
        let server = broker.parts().sessions();
        Stand { runtime, broker, server, topics: AtomicU32::new(0) }
    }

    /// Stops the broker.
    ///
    /// # Panics
    /// Panics if the journal rotated to a new file, because that work would distort the
    /// measurement.
    pub fn stop(self) {
        assert_eq!(self.broker.parts().store.stats().rotations, 0, "the journal must not rotate");
        self.runtime.block_on(self.broker.stop()).expect("stops");
    }

    fn wait<T>(&self, work: impl Future<Output = T>) -> T {
        let work = async { tokio::time::timeout(STEP_TIMEOUT, work).await };
        self.runtime.block_on(work).expect("the benchmark step timed out")
    }

    /// Returns an unused topic name.
    fn topic(&self) -> String {
        format!("/default/t{}", self.topics.fetch_add(1, Ordering::Relaxed))
    }

    /// Opens a native protocol session with `feed` as its request body.
    async fn call(&self, feed: &RequestFeed) -> Replies {
        let request = Request::post("/danube.stream.v1.Stream/Session")
            .header("content-type", "application/grpc")
            .body(tonic::body::Body::new(Body::from_stream(feed.clone())))
            .expect("well formed");
        let Ok(response) = self.server.clone().call(request).await;
        Replies(Body::new(response.into_body()).into_data_stream())
    }
}

/// The request body of a session, to which the benchmark pushes encoded frames.
#[derive(Clone, Default)]
struct RequestFeed(Arc<Mutex<RequestFeedState>>);

#[derive(Default)]
struct RequestFeedState {
    chunks: VecDeque<Bytes>,
    waker: Option<Waker>,
}

impl RequestFeed {
    fn push(&self, chunk: Bytes) {
        let mut state = self.0.lock();
        state.chunks.push_back(chunk);
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl Stream for RequestFeed {
    type Item = Result<Bytes, Infallible>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut state = self.0.lock();
        if let Some(chunk) = state.chunks.pop_front() {
            return Poll::Ready(Some(Ok(chunk)));
        }
        state.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

/// The response body of a session. Each chunk holds whole gRPC messages.
struct Replies(BodyDataStream);

impl Replies {
    /// Reads the next response chunk and calls `each` with the number of every field in its frames.
    /// The deliveries field is reported once per delivered message.
    async fn next(&mut self, mut each: impl FnMut(u64)) {
        let chunk = self.0.next().await.expect("the session is open").expect("no error");
        let mut rest = &chunk[..];
        while !rest.is_empty() {
            rest.advance(1);
            let len = rest.get_u32() as usize;
            let (frame, remaining) = rest.split_at(len);
            for_each_field(frame, |field, content| match field {
                DELIVERIES => for_each_field(content, |field, _| {
                    if field == MESSAGES {
                        each(DELIVERIES);
                    }
                }),
                other => each(other),
            });
            rest = remaining;
        }
    }
}

/// Calls `each` with the number and content of every field of a protobuf message.
fn for_each_field(mut message: &[u8], mut each: impl FnMut(u64, &[u8])) {
    while !message.is_empty() {
        let tag = varint(&mut message);
        let value = varint(&mut message);
        let len = match tag & 7 {
            0 => 0,
            2 => usize::try_from(value).expect("within the message"),
            other => panic!("unexpected protobuf wire type {other}"),
        };
        let (content, remaining) = message.split_at(len);
        each(tag >> 3, content);
        message = remaining;
    }
}

fn varint(bytes: &mut &[u8]) -> u64 {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let byte = bytes.get_u8();
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            break;
        }
    }
    value
}

/// Encodes a client frame in its wire format.
fn framed(batches: Vec<Batch>, rest: proto::ClientFrame) -> Bytes {
    wire::encode(&ClientFrame { batches, rest }).expect("the frame is within the size limit")
}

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
    async fn open(stand: &Stand, topic: &str, delivery: proto::Delivery, load: &Load) -> Publisher {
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
        let mut replies = stand.call(&feed).await;
        replies.next(|field| assert_ne!(field, REFUSALS, "the producer is refused")).await;
        let (load, messages) = (load.clone(), messages(load));
        Publisher { load, messages, feed, replies, next: 1, frames: VecDeque::new() }
    }

    /// Encodes the publish frames of one round.
    fn prepare(&mut self) {
        for _ in 0..self.load.messages / self.load.batch {
            let (first_sequence, messages) = (self.next, self.messages.clone());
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

fn messages(load: &Load) -> EncodedMessages {
    let payload = vec![b'd'; load.len];
    let publish_time = WallMs(1_700_000_000_000);
    let message = Message { payload: &payload, publish_time, ..Message::default() };
    let mut out = BytesMut::new();
    (0..load.batch).for_each(|_| EncodedMessages::put(&mut out, &message));
    EncodedMessages::new(out.freeze(), load.batch)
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
    async fn open(stand: &Stand, topic: &str, subscription: String, credit: u32) -> BenchConsumer {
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
        let mut replies = stand.call(&feed).await;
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
            let (id, acks) = (self.next, vec![range]);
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
        let (mut seen, mut settled) = (0, 0);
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

fn credit_for(messages: u32) -> proto::Credit {
    proto::Credit { consumer: CONSUMER, messages, bytes: CREDIT_BYTES }
}

/// Benchmarks publishing, from encoded batch to ack, on a reliable topic without subscriptions.
pub struct Publishing<'a> {
    stand: &'a Stand,
    publisher: Publisher,
}

impl Publishing<'_> {
    /// Opens a producer on a new topic for the workload `load`.
    pub fn new<'a>(stand: &'a Stand, load: &Load) -> Publishing<'a> {
        let reliable = proto::Delivery::Reliable;
        let publisher = stand.wait(Publisher::open(stand, &stand.topic(), reliable, load));
        Publishing { stand, publisher }
    }
}

impl Round for Publishing<'_> {
    fn prepare(&mut self) {
        self.publisher.prepare();
    }

    fn run(&mut self) {
        self.stand.wait(async { while self.publisher.publish().await {} });
    }
}

/// Benchmarks delivery from the log's cache to encoded responses, including ack processing.
///
/// The backlog always exceeds a subscription's read-ahead, so each round starts and ends with the
/// same amount prefetched.
pub struct Delivering<'a> {
    stand: &'a Stand,
    publisher: Publisher,
    consumers: Vec<BenchConsumer>,
}

impl Delivering<'_> {
    /// Opens a producer and `subscriptions` consumers on a new topic, and publishes an initial
    /// backlog.
    pub fn new<'a>(stand: &'a Stand, load: &Load, subscriptions: u32) -> Delivering<'a> {
        let reliable = proto::Delivery::Reliable;
        let (publisher, consumers) = stand.wait(open(stand, reliable, load, subscriptions, 0));
        let mut delivering = Delivering { stand, publisher, consumers };
        (0..ROUNDS_AHEAD).for_each(|_| delivering.publish());
        delivering
    }

    fn publish(&mut self) {
        self.publisher.prepare();
        self.stand.wait(async { while self.publisher.publish().await {} });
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
        let from_disk = || self.stand.broker.parts().store.stats().reads_disk;
        let before = from_disk();
        let consumers = self.consumers.iter_mut().map(|consumer| consumer.take_and_ack(messages));
        self.stand.wait(futures::future::join_all(consumers));
        assert_eq!(from_disk(), before, "everything is in the cache");
    }
}

/// Benchmarks fan-out on a non-reliable topic, from an encoded batch to the responses for every
/// subscription.
pub struct FanningOut<'a> {
    stand: &'a Stand,
    publisher: Publisher,
    consumers: Vec<BenchConsumer>,
}

impl FanningOut<'_> {
    /// Opens a producer and `subscriptions` consumers on a new non-reliable topic.
    pub fn new<'a>(stand: &'a Stand, load: &Load, subscriptions: u32) -> FanningOut<'a> {
        let volatile = proto::Delivery::NonReliable;
        let opened = open(stand, volatile, load, subscriptions, u32::MAX);
        let (publisher, consumers) = stand.wait(opened);
        FanningOut { stand, publisher, consumers }
    }
}

impl Round for FanningOut<'_> {
    fn prepare(&mut self) {
        self.publisher.prepare();
    }

    fn run(&mut self) {
        self.stand.wait(async {
            while self.publisher.publish().await {
                for consumer in &mut self.consumers {
                    consumer.take(self.publisher.load.batch).await;
                }
            }
        });
    }
}

async fn open(
    stand: &Stand,
    delivery: proto::Delivery,
    load: &Load,
    subscriptions: u32,
    credit: u32,
) -> (Publisher, Vec<BenchConsumer>) {
    let topic = stand.topic();
    let publisher = Publisher::open(stand, &topic, delivery, load).await;
    let mut consumers = Vec::new();
    for number in 0..subscriptions {
        consumers.push(BenchConsumer::open(stand, &topic, format!("s{number}"), credit).await);
    }
    (publisher, consumers)
}
