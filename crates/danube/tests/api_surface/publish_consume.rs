//! Tests that the RPCs `Stream/Publish` and `Stream/Consume` still behave as documented in release
//! 7d52b48.

use crate::harness::{Node, danube_ok};
use crate::within;
use danube_wire::proto::FILE_DESCRIPTOR_SET;
use danube_wire::proto::stream::stream_client::StreamClient;
use danube_wire::proto::stream::*;
use prost::Message as _;
use protox::prost_reflect::{DescriptorPool, DynamicMessage};
use tokio::sync::mpsc;
use tonic::{Code, Status, Streaming};

const TOPIC: &str = "/default/jobs";

/// The request sender and the response stream of a bidirectional streaming RPC.
struct Call<Request, Response> {
    requests: mpsc::Sender<Request>,
    responses: Streaming<Response>,
}

impl<Request, Response> Call<Request, Response> {
    async fn send(&self, request: Request) {
        assert!(self.requests.send(request).await.is_ok(), "the stream is open");
    }

    async fn next(&mut self) -> Response {
        within(self.responses.message()).await.expect("no error").expect("a response")
    }

    async fn call(&mut self, request: Request) -> Response {
        self.send(request).await;
        self.next().await
    }

    /// Closes the request stream, and returns the remaining responses and the RPC's final status
    /// code.
    async fn end(self) -> (Vec<Response>, Code) {
        let Call { requests, mut responses } = self;
        drop(requests);
        let mut rest = Vec::new();
        loop {
            match within(responses.message()).await {
                Ok(Some(response)) => rest.push(response),
                ended => return (rest, ended.err().as_ref().map_or(Code::Ok, Status::code)),
            }
        }
    }
}

fn requests<T: Send>() -> (mpsc::Sender<T>, impl futures::Stream<Item = T>) {
    let (sender, mut receiver) = mpsc::channel(16);
    (sender, futures::stream::poll_fn(move |context| receiver.poll_recv(context)))
}

fn start() -> Node {
    let node = Node::start();
    let admin = &node.addresses().admin;
    danube_ok(&["ctl", "--endpoint", admin, "topics", "create", TOPIC, "--intent", "task_queue"]);
    node
}

async fn client(node: &Node) -> StreamClient<tonic::transport::Channel> {
    StreamClient::connect(node.addresses().broker.clone()).await.expect("it listens")
}

/// Starts a `Publish` RPC and opens a producer with id 1. Returns the RPC and the last sequence
/// number that the broker has stored for that producer.
async fn publisher(node: &Node) -> (Call<PublishRequest, PublishResponse>, u64) {
    let (requests, outgoing) = requests();
    let responses = client(node).await.publish(outgoing).await.expect("admitted").into_inner();
    let mut call = Call { requests, responses };
    let open = OpenProducer {
        producer: 1,
        topic: TOPIC.into(),
        producer_name: "p".into(),
        ..Default::default()
    };
    let opened = call.call(PublishRequest { open: vec![open], ..Default::default() }).await.opened;
    (call, opened[0].last_sequence)
}

fn batch(first_sequence: u64, payloads: &[&'static str]) -> PublishRequest {
    let message =
        |payload: &&'static str| Message { payload: (*payload).into(), ..Default::default() };
    let batch =
        Batch { producer: 1, first_sequence, messages: payloads.iter().map(message).collect() };
    PublishRequest { batches: vec![batch], ..Default::default() }
}

fn credit(messages: u32) -> Option<Credit> {
    Some(Credit { messages, bytes: 1 << 20, ..Default::default() })
}

fn subscribe(topic: &str, messages: u32) -> ConsumeRequest {
    let topic = topic.into();
    let subscription = "s".into();
    let consumer_name = "c".into();
    let subscribe = Subscribe {
        topic,
        subscription,
        consumer_name,
        credit: credit(messages),
        ..Default::default()
    };
    ConsumeRequest { subscribe: Some(subscribe), ..Default::default() }
}

async fn consume(node: &Node, first: ConsumeRequest) -> Call<ConsumeRequest, ConsumeResponse> {
    let (requests, outgoing) = requests();
    let responses = client(node).await.consume(outgoing).await.expect("admitted").into_inner();
    let call = Call { requests, responses };
    call.send(first).await;
    call
}

async fn consumer(node: &Node, messages: u32) -> Call<ConsumeRequest, ConsumeResponse> {
    let mut call = consume(node, subscribe(TOPIC, messages)).await;
    assert!(call.next().await.subscribed.is_some());
    call
}

/// Returns the range that identifies the single message in a consume response. Panics unless the
/// response has exactly one.
fn only(response: &ConsumeResponse) -> Range {
    let [Delivered { offset, attempt, .. }] = response.deliveries[..] else {
        panic!("{response:?}")
    };
    Range { first: offset, count: 1, attempt, epoch: response.epoch }
}

#[tokio::test(flavor = "multi_thread")]
async fn sequences_are_stored_once_across_streams_and_restarts() {
    let mut node = start();
    let (mut first, last_sequence) = publisher(&node).await;
    assert_eq!(last_sequence, 0);
    let stored = first.call(batch(1, &["a", "b"])).await.acks;
    assert_eq!(stored, [PublishAck { producer: 1, first_sequence: 1, first_offset: 0, count: 2 }]);
    assert_eq!(first.call(batch(9, &["gap"])).await.refusals[0].refusal(), Refusal::OutOfOrder);
    let (_second, _) = publisher(&node).await;
    assert_eq!(first.call(batch(3, &["late"])).await.refusals[0].refusal(), Refusal::Fenced);

    node.terminate();
    assert_eq!(first.end().await.1, Code::Unavailable);
    node.restart();
    let (mut third, last_sequence) = publisher(&node).await;
    assert_eq!(last_sequence, 2);
    assert_eq!(third.call(batch(1, &["a", "b"])).await.acks, stored);
    third
        .send(PublishRequest { close: vec![CloseProducer { producer: 1 }], ..batch(3, &["c"]) })
        .await;
    let (rest, code) = third.end().await;
    let offsets: Vec<u64> =
        rest.iter().flat_map(|one| &one.acks).map(|ack| ack.first_offset).collect();
    assert_eq!((offsets, code), (vec![2], Code::Ok));
    assert_eq!(rest.last().expect("a response").closed, [ProducerClosed { producer: 1 }]);
}

#[tokio::test(flavor = "multi_thread")]
async fn deliveries_follow_credit_and_settlements_are_answered_in_order() {
    let node = start();
    let (mut publisher, _) = publisher(&node).await;
    publisher.call(batch(1, &["before the subscription"])).await;
    let mut call = consumer(&node, 1).await;
    publisher.call(batch(2, &["a", "b"])).await;
    let response = call.next().await;
    let a = only(&response);
    assert_eq!((a.first, a.attempt, response.lease_ms > 0), (1, 1, true));
    assert_eq!(response.deliveries[0].message.as_ref().expect("a message").payload, "a");

    // The first request must wait for a journal write, and the last needs no I/O. The consumer has
    // no credit left to receive `b`.
    call.send(ConsumeRequest { id: 5, acks: vec![a], ..Default::default() }).await;
    call.send(ConsumeRequest {
        id: 6,
        acks: vec![Range { attempt: 2, first: 2, ..a }],
        ..Default::default()
    })
    .await;
    call.send(ConsumeRequest { id: 9, ..Default::default() }).await;
    let mut settled = Vec::new();
    while settled.len() < 3 {
        let response = call.next().await;
        assert_eq!(response.deliveries, []);
        settled.extend(response.settled.iter().map(|one| (one.id, one.stale.len())));
    }
    assert_eq!(settled, [(5, 0), (6, 1), (9, 0)]);

    let b = only(&call.call(ConsumeRequest { credit: credit(1), ..Default::default() }).await);
    let extensions = vec![Extension { range: Some(b), by_ms: 60_000 }];
    let extended = call.call(ConsumeRequest { extensions, ..Default::default() }).await.settled;
    assert_eq!((extended[0].id, extended[0].extended[0].range), (0, Some(b)));
    let nacks = vec![Nack { range: Some(b), delay_ms: 1, reason: "not yet".into() }];
    let again =
        only(&call.call(ConsumeRequest { nacks, credit: credit(1), ..Default::default() }).await);
    assert_eq!((again.first, again.attempt), (b.first, 2));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_held_message_counts_as_an_attempt_only_without_close() {
    let node = start();
    let mut closed = consumer(&node, 1).await;
    publisher(&node).await.0.call(batch(1, &["a"])).await;
    assert_eq!(only(&closed.next().await).attempt, 1);
    closed.send(ConsumeRequest { close: true, ..Default::default() }).await;
    assert_eq!(closed.end().await, (vec![], Code::Ok));
    let mut dropped = consumer(&node, 1).await;
    assert_eq!(only(&dropped.next().await).attempt, 1);
    assert_eq!(dropped.end().await.1, Code::Cancelled);
    assert_eq!(only(&consumer(&node, 1).await.next().await).attempt, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consume_stream_says_why_it_ends() {
    let mut node = start();
    let why = |response: ConsumeResponse| response.ended.expect("the end").why();
    for (topic, refusal) in [("/nowhere/jobs", Refusal::NotFound), ("/default/*", Refusal::Invalid)]
    {
        assert_eq!(why(consume(&node, subscribe(topic, 1)).await.next().await), refusal, "{topic}");
    }
    assert_eq!(
        consume(&node, ConsumeRequest::default()).await.end().await.1,
        Code::InvalidArgument
    );
    let twice = consumer(&node, 1).await;
    twice.send(subscribe(TOPIC, 1)).await;
    assert_eq!(twice.end().await.1, Code::InvalidArgument);

    let mut replaced = consumer(&node, 1).await;
    let mut last = consumer(&node, 1).await;
    assert_eq!(why(replaced.next().await), Refusal::Fenced);
    node.terminate();
    assert_eq!(why(last.next().await), Refusal::Moved);
}

/// Asserts that a protobuf message type with a handwritten codec encodes and decodes as its
/// `.proto` definition specifies. `text` is the same message in protobuf text format.
fn assert_encodes_as<M: prost::Message + Default + PartialEq + std::fmt::Debug>(
    name: &str,
    message: &M,
    text: &str,
) {
    let pool = DescriptorPool::decode(FILE_DESCRIPTOR_SET).expect("descriptors");
    let descriptor =
        pool.get_message_by_name(&format!("danube.stream.v1.{name}")).expect("a message");
    let expected =
        DynamicMessage::parse_text_format(descriptor, text).expect("text format").encode_to_vec();
    assert_eq!(
        (message.encode_to_vec(), message.encoded_len()),
        (expected.clone(), expected.len())
    );
    assert_eq!(&M::decode(expected.as_slice()).expect("well formed"), message);
}

#[test]
fn handwritten_codecs_match_the_proto_definitions() {
    let range = Range { first: 4, ..Default::default() };
    let extension = Extension { range: Some(range), by_ms: 5 };
    let subscribe = Subscribe {
        r#type: SubscriptionType::KeyShared.into(),
        key_filters: vec!["a*".into(), "b".into()],
        start: Some(Position { at: Some(position::At::Offset(8)) }),
        ..subscribe("t", 2).subscribe.expect("given")
    };
    let request = ConsumeRequest {
        subscribe: Some(subscribe),
        credit: credit(3),
        id: 6,
        acks: vec![range],
        nacks: vec![Nack { delay_ms: 7, ..Default::default() }],
        extensions: vec![extension],
        close: true,
    };
    let text = r#"subscribe { topic: "t" subscription: "s" consumer_name: "c" type: KEY_SHARED
        key_filters: ["a*", "b"] start { offset: 8 } credit { messages: 2 bytes: 1048576 } }
        credit { messages: 3 bytes: 1048576 } id: 6 acks { first: 4 } nacks { delay_ms: 7 }
        extensions { range { first: 4 } by_ms: 5 } close: true"#;
    assert_encodes_as("ConsumeRequest", &request, text);
    let settled = Settled {
        id: 6,
        stale: vec![range],
        extended: vec![extension],
        failure: "f".into(),
        ..Default::default()
    };
    let response = ConsumeResponse {
        subscribed: Some(Subscribed { consumer_id: 1, cursor: 2 }),
        deliveries: vec![Delivered { offset: 3, ..Default::default() }],
        epoch: 8,
        lease_ms: 9,
        settled: vec![settled],
        ended: Some(Ended { retry_after_ms: 7, ..Default::default() }),
    };
    let text = r#"subscribed { consumer_id: 1 cursor: 2 } deliveries { offset: 3 } epoch: 8 lease_ms: 9
        settled { id: 6 stale { first: 4 } extended { range { first: 4 } by_ms: 5 } failure: "f" }
        ended { retry_after_ms: 7 }"#;
    assert_encodes_as("ConsumeResponse", &response, text);
    assert_encodes_as("Subscribe", &Subscribe::default(), "");
    assert_encodes_as("ConsumeRequest", &ConsumeRequest::default(), "");
    assert_encodes_as("ConsumeResponse", &ConsumeResponse::default(), "");
}
