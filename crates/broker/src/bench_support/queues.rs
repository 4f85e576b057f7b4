//! Scenarios over any number of topics with several frames in flight: publishing and a work queue.
//!
//! Messages go to the topics in turn, so message `n` has offset `n / topics` in topic `n % topics`.
//! That lets every frame, including the acks, be encoded before the round.

use super::bench_broker::{BenchBroker, Round};
use super::replies::{
    ACKS, DELIVERIES, JOINED, MESSAGES, OPENED, Replies, SETTLED, count, integer, text,
};
use super::requests::{CONSUMER, Load, RequestFeed, credit_for, framed, messages};
use bytes::Bytes;
use danube_wire::proto::stream as proto;
use danube_wire::stream::Batch;
use std::collections::VecDeque;

/// Number of producers opened, or topics joined, at a time.
const OPEN_LEN: usize = 100;

// Protobuf field numbers within the responses.
const ACK_PRODUCER: u64 = 1;
const ACK_COUNT: u64 = 4;
const JOINED_QUEUE: u64 = 2;
const JOINED_TOPIC: u64 = 3;
const DELIVERIES_QUEUE: u64 = 1;
const SETTLED_QUEUE: u64 = 1;
const SETTLED_ID: u64 = 2;
const SETTLED_STALE: u64 = 3;
const SETTLED_FAILURE: u64 = 5;

/// Benchmarks reliable topics with a producer each on one stream, and optionally a consumer of all
/// of them on another.
///
/// A frame has one batch for each of its topics. It is in flight until its messages are stored or,
/// with a consumer, until their acks are confirmed.
pub struct Queues<'a> {
    broker: &'a BenchBroker,
    load: Load,
    topics: u32,
    /// Maximum number of messages in flight.
    window: u32,
    producers: NativeStream,
    stored: Progress,
    worker: Option<Worker>,
}

impl<'a> Queues<'a> {
    /// Opens a producer on each of `topics` new topics, to publish with `frames` frames in flight.
    pub fn new(
        broker: &'a BenchBroker,
        load: &Load,
        topics: u32,
        frames: u32,
        has_consumer: bool,
    ) -> Queues<'a> {
        let names: Vec<String> = (0..topics).map(|_| broker.topic()).collect();
        let window = frames * load.batch;
        let producers = broker.wait(open_producers(broker, &names));
        let worker = has_consumer.then(|| broker.wait(Worker::open(broker, &names, window)));
        let stored = Progress::new(names.len());
        Queues { broker, load: load.clone(), topics, window, producers, stored, worker }
    }

    async fn pass_messages(&mut self) {
        let Queues { load, window, producers, stored, worker, .. } = self;
        let end = producers.sent + u64::from(load.messages);
        loop {
            let mut done = stored.prefix();
            if let Some(worker) = worker.as_mut() {
                worker.stream.send_until(worker.delivered.prefix(), load.batch);
                done = done.min(worker.settled.prefix());
            }
            if done == end {
                return;
            }
            producers.send_until(end.min(done + u64::from(*window)), load.batch);
            let acks = producers.replies.next_fields(|field, ack| {
                assert_eq!(field, ACKS, "a publish is refused");
                stored.counts[integer(ack, ACK_PRODUCER) as usize - 1] += integer(ack, ACK_COUNT);
            });
            match worker.as_mut() {
                Some(worker) => tokio::select! {
                    biased;
                    () = acks => {}
                    () = worker.receive() => {}
                },
                None => acks.await,
            }
        }
    }
}

impl Round for Queues<'_> {
    fn prepare(&mut self) {
        let topics = u64::from(self.topics);
        let frame_len = self.load.batch;
        let topics_per_frame = self.topics.min(frame_len);
        let count = frame_len / topics_per_frame;
        assert_eq!(count * topics_per_frame, frame_len, "the batches of a frame are equal");
        let encoded = messages(&Load { batch: count, ..self.load.clone() });
        for frame in 0..self.load.messages / frame_len {
            let start = self.producers.sent + u64::from(frame * frame_len);
            let places =
                (start..start + u64::from(topics_per_frame)).map(|n| (n % topics, n / topics));
            let batches = places.clone().map(|(topic, offset)| Batch {
                producer: topic as u32 + 1,
                first_sequence: offset + 1,
                messages: encoded.clone(),
            });
            self.producers.frames.push_back(framed(batches.collect(), Default::default()));
            let Some(worker) = &mut self.worker else { continue };
            let settles = places.map(|(topic, first)| proto::Settle {
                queue: worker.queue_of_topic[topic as usize],
                // The response then states how many of the topic's messages are settled.
                id: first + u64::from(count),
                acks: vec![proto::Range { first, count, attempt: 1, epoch: 0 }],
                ..Default::default()
            });
            let settles = settles.collect();
            let credits = vec![credit_for(frame_len)];
            let rest = proto::ClientFrame { settles, credits, ..Default::default() };
            worker.stream.frames.push_back(framed(Vec::new(), rest));
        }
    }

    fn run(&mut self) {
        let broker = self.broker;
        broker.wait(self.pass_messages());
    }
}

/// Tracks which messages have passed one stage.
struct Progress {
    /// Number of messages that have passed, by topic.
    counts: Vec<u64>,
    /// Topic and offset of the first message that is not known to have passed.
    topic: usize,
    offset: u64,
}

impl Progress {
    fn new(topics: usize) -> Progress {
        Progress { counts: vec![0; topics], topic: 0, offset: 0 }
    }

    /// Returns the number of messages that have passed without a gap.
    fn prefix(&mut self) -> u64 {
        while self.counts[self.topic] > self.offset {
            self.topic += 1;
            if self.topic == self.counts.len() {
                self.topic = 0;
                self.offset += 1;
            }
        }
        self.offset * self.counts.len() as u64 + self.topic as u64
    }
}

/// A stream and the frames prepared for it.
struct NativeStream {
    feed: RequestFeed,
    replies: Replies,
    frames: VecDeque<Bytes>,
    /// Number of messages that the frames sent so far cover.
    sent: u64,
}

impl NativeStream {
    async fn open(broker: &BenchBroker) -> NativeStream {
        let feed = RequestFeed::default();
        let replies = broker.call(&feed).await;
        NativeStream { feed, replies, frames: VecDeque::new(), sent: 0 }
    }

    /// Sends `request` and passes its `len` responses, all in the field `expected`, to `each`.
    async fn ask(
        &mut self,
        request: proto::ClientFrame,
        expected: u64,
        mut len: usize,
        mut each: impl FnMut(&[u8]),
    ) {
        self.feed.push(framed(Vec::new(), request));
        while len > 0 {
            let check = |field: u64, content: &[u8]| {
                assert_eq!(field, expected, "{}", String::from_utf8_lossy(content));
                each(content);
                len -= 1;
            };
            self.replies.next_fields(check).await;
        }
    }

    /// Sends the prepared frames that cover only messages before `end`.
    fn send_until(&mut self, end: u64, frame_len: u32) {
        while self.sent + u64::from(frame_len) <= end {
            self.feed.push(self.frames.pop_front().expect("a frame was prepared"));
            self.sent += u64::from(frame_len);
        }
    }
}

/// Opens a producer on each topic, with IDs from 1.
async fn open_producers(broker: &BenchBroker, topics: &[String]) -> NativeStream {
    let mut stream = NativeStream::open(broker).await;
    let mut ids = 1..;
    for chunk in topics.chunks(OPEN_LEN) {
        let opens = chunk.iter().zip(&mut ids).map(|(topic, producer)| proto::OpenProducer {
            producer,
            topic: topic.clone(),
            producer_name: "p".to_owned(),
            delivery: proto::Delivery::Reliable.into(),
            ..Default::default()
        });
        let request = proto::ClientFrame { open_producers: opens.collect(), ..Default::default() };
        stream.ask(request, OPENED, chunk.len(), |_| {}).await;
    }
    stream
}

/// A simulated consumer of all topics.
struct Worker {
    stream: NativeStream,
    queue_of_topic: Vec<u32>,
    topic_of_queue: Vec<usize>,
    delivered: Progress,
    settled: Progress,
}

impl Worker {
    async fn open(broker: &BenchBroker, topics: &[String], window: u32) -> Worker {
        let mut stream = NativeStream::open(broker).await;
        let open = proto::OpenConsumer {
            consumer: CONSUMER,
            subscription: "s".to_owned(),
            consumer_name: "c".to_owned(),
            ..Default::default()
        };
        // Spare credit, so that no topic waits for its share.
        let open_consumers = vec![open];
        let credits = vec![credit_for(4 * window)];
        let request = proto::ClientFrame { open_consumers, credits, ..Default::default() };
        stream.feed.push(framed(Vec::new(), request));
        let len = topics.len();
        let mut queue_of_topic = vec![0; len];
        let mut topic_of_queue = vec![0; len + 1];
        for (number, chunk) in topics.chunks(OPEN_LEN).enumerate() {
            let joins = vec![proto::Join { consumer: CONSUMER, topics: chunk.to_vec() }];
            let request = proto::ClientFrame { joins, ..Default::default() };
            let note = |joined: &[u8]| {
                let name = text(joined, JOINED_TOPIC);
                let queue = integer(joined, JOINED_QUEUE);
                let place = chunk.iter().position(|topic| topic == name).expect("was requested");
                let topic = number * OPEN_LEN + place;
                queue_of_topic[topic] = queue as u32;
                topic_of_queue[queue as usize] = topic;
            };
            stream.ask(request, JOINED, chunk.len(), note).await;
        }
        let delivered = Progress::new(len);
        let settled = Progress::new(len);
        Worker { stream, queue_of_topic, topic_of_queue, delivered, settled }
    }

    /// Reads one chunk of deliveries and confirmations. Cancel safe.
    async fn receive(&mut self) {
        let note = |field: u64, content: &[u8]| match field {
            DELIVERIES => {
                let topic = self.topic_of_queue[integer(content, DELIVERIES_QUEUE) as usize];
                self.delivered.counts[topic] += count(content, MESSAGES);
            }
            SETTLED => {
                let errors = count(content, SETTLED_STALE) + count(content, SETTLED_FAILURE);
                assert_eq!(errors, 0, "an ack is rejected");
                let topic = self.topic_of_queue[integer(content, SETTLED_QUEUE) as usize];
                let settled = &mut self.settled.counts[topic];
                *settled = integer(content, SETTLED_ID).max(*settled);
            }
            other => panic!("the consumer received field {other}"),
        };
        self.stream.replies.next_fields(note).await;
    }
}
