//! Tests of start reports, confirmed starts, recalls and repeated deliveries.

use crate::server::{FrozenClock, MockBroker, MockStream, delivered, wait_for};
use danube_sdk::{Consumer, Message};
use danube_wire::proto::stream as proto;
use danube_wire::stream::Deliveries;
use futures::FutureExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

const LEASE_MS: u64 = 3_600_000;

fn range(first: u64, count: u32) -> proto::Range {
    proto::Range { first, count, attempt: 1, epoch: 1 }
}

/// A consumer of a mock broker.
struct Scene {
    consumer: Arc<Consumer>,
    stream: MockStream,
    warnings: mpsc::Receiver<String>,
    _broker: MockBroker,
}

impl Scene {
    async fn start() -> Scene {
        let mut broker = MockBroker::start().await;
        let (warn, warnings) = mpsc::channel(64);
        let client = broker.builder().on_warning(move |text| drop(warn.try_send(text.to_owned())));
        let builder = client.build().expect("a URL").consumer("/default/t", "s").keep_type();
        let subscribing = tokio::spawn(builder.ack_linger(Duration::from_secs(3_600)).subscribe());
        let mut stream = broker.stream().await;
        let open = stream.next_subscribe().await.open;
        assert!(open.reports_starts);
        let consumer = open.consumer;
        let topic = "/default/t".to_owned();
        let joined = proto::Joined { consumer, queue: 1, topic, ..Default::default() };
        stream.respond(proto::BrokerFrame { joined: vec![joined], ..Default::default() }).await;
        let subscribed = wait_for("the consumer", subscribing).await.expect("no panic");
        let consumer = subscribed.expect("subscribed");
        Scene { consumer: Arc::new(consumer), stream, warnings, _broker: broker }
    }

    async fn next(&self) -> Message {
        wait_for("a message", self.consumer.next()).await.expect("received")
    }

    fn ask(&self) -> JoinHandle<u64> {
        let consumer = Arc::clone(&self.consumer);
        tokio::spawn(async move { consumer.next().await.expect("received").offset() })
    }

    async fn deliver_suspects(&self, offsets: std::ops::Range<u64>) {
        let mut messages: Vec<_> = offsets.map(|offset| delivered(offset, 1)).collect();
        messages.iter_mut().for_each(|message| message.terms.awaits_start = true);
        self.stream.deliver(Deliveries { queue: 1, epoch: 1, lease_ms: LEASE_MS, messages }).await;
    }

    /// Waits until the client has handled all that the broker has sent.
    async fn synchronize(&mut self) {
        let warnings = vec![proto::QueueWarning { queue: 1, text: "here".into() }];
        self.stream.respond(proto::BrokerFrame { warnings, ..Default::default() }).await;
        assert_eq!(wait_for("the warning", self.warnings.recv()).await.as_deref(), Some("here"));
    }

    async fn answer(&self, settle: &proto::Settle, response: proto::Settled) {
        self.stream.settled(proto::Settled { queue: 1, id: settle.id, ..response }).await;
    }
}

#[tokio::test]
async fn only_unsettled_messages_are_reported_and_at_the_latest_by_a_timer() {
    let mut scene = Scene::start().await;
    scene.stream.deliver_all(0..9, LEASE_MS).await;
    scene.synchronize().await;
    let clock = FrozenClock::start();
    let messages = scene.consumer.next_batch(5, Duration::from_secs(1)).await.expect("received");
    drop(scene.consumer.ack_all(&messages[..2]));
    drop(scene.consumer.nack(&messages[3], Duration::ZERO, "no"));
    let settle = scene.stream.next_settle_request().await;
    assert_eq!(settle.starts, [range(2, 1), range(4, 1)]);
    scene.stream.settled_all(&settle).await;
    drop(clock);
    scene.next().await;
    assert_eq!(scene.stream.next_settle_request().await.starts, [range(5, 1)]);
}

#[tokio::test]
async fn a_suspect_waits_for_its_confirmation_and_is_never_started_ahead() {
    let mut scene = Scene::start().await;
    scene.deliver_suspects(0..3).await;
    let asking = scene.ask();
    let settle = scene.stream.next_settle_request().await;
    assert_eq!(settle.starts, [range(0, 1)]);
    scene.answer(&settle, proto::Settled { failure: "full".into(), ..Default::default() }).await;
    let settle = scene.stream.next_settle_request().await;
    assert_eq!(settle.starts, [range(0, 1)], "a failed start is repeated");
    scene.answer(&settle, proto::Settled { stale: vec![range(0, 1)], ..Default::default() }).await;
    let settle = scene.stream.next_settle_request().await;
    assert_eq!(settle.starts, [range(1, 1)], "a stale one is dropped");
    assert!(!asking.is_finished());
    scene.stream.settled_all(&settle).await;
    assert_eq!(wait_for("the message", asking).await.unwrap(), 1);
    let recalls = vec![proto::Recall { queue: 1 }];
    scene.stream.respond(proto::BrokerFrame { recalls, ..Default::default() }).await;
    let settle = scene.stream.next_settle_request().await;
    assert_eq!(settle.starts, []);
    assert_eq!(settle.extensions, [proto::Extension { range: Some(range(2, 1)), by_ms: 0 }]);
    assert!(scene.consumer.next().now_or_never().is_none());
}

#[tokio::test]
async fn a_batch_of_suspects_is_confirmed_by_one_request() {
    let mut scene = Scene::start().await;
    scene.deliver_suspects(0..9).await;
    let consumer = Arc::clone(&scene.consumer);
    let asking = tokio::spawn(async move { consumer.next_batch(4, Duration::MAX).await });
    let settle = scene.stream.next_settle_request().await;
    assert_eq!(settle.starts, [range(0, 4)]);
    scene.answer(&settle, proto::Settled { stale: vec![range(1, 1)], ..Default::default() }).await;
    let batch = wait_for("the batch", asking).await.unwrap().expect("received");
    assert_eq!(batch.iter().map(Message::offset).collect::<Vec<_>>(), [0, 2, 3]);
}

#[tokio::test]
async fn a_repeated_delivery_replaces_the_buffered_copy() {
    let mut scene = Scene::start().await;
    for offsets in [0..4, 0..2, 2..3, 4..5] {
        scene.stream.deliver_all(offsets, LEASE_MS).await;
    }
    scene.synchronize().await;
    let batch = scene.consumer.next_batch(99, Duration::MAX).await.expect("received");
    assert_eq!(batch.iter().map(Message::offset).collect::<Vec<_>>(), [0, 1, 2, 3, 4]);
}

#[tokio::test]
async fn a_message_whose_lease_may_have_ended_needs_a_confirmation() {
    let mut scene = Scene::start().await;
    scene.stream.deliver_all(0..1, 1).await;
    scene.synchronize().await;
    tokio::time::sleep(Duration::from_millis(2)).await;
    assert!(scene.consumer.next().now_or_never().is_none());
    let asking = scene.ask();
    loop {
        let settle = scene.stream.next_settle_request().await;
        scene.stream.settled_all(&settle).await;
        if !settle.starts.is_empty() {
            break;
        }
    }
    assert_eq!(wait_for("the message", asking).await.unwrap(), 0);
}

#[tokio::test]
async fn an_extension_returns_its_own_duration_and_not_that_of_the_start() {
    let mut scene = Scene::start().await;
    scene.stream.deliver_all(0..1, LEASE_MS).await;
    let extension = scene.consumer.extend(&scene.next().await, Duration::from_secs(7));
    let settle = scene.stream.next_settle_request().await;
    let granted = |by_ms| proto::Extension { range: Some(range(0, 1)), by_ms };
    let extended = vec![granted(LEASE_MS), granted(7_000)];
    scene.answer(&settle, proto::Settled { extended, ..Default::default() }).await;
    assert_eq!(extension.await.expect("extended"), Some(Duration::from_secs(7)));
}
