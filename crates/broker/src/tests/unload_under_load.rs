//! Delivery guarantees hold while a topic is repeatedly unloaded and reloaded.
//!
//! Publishers, and consumers of three subscription types, use the compatible API. After every few
//! messages the topic is unloaded or its sync mode is changed. Everything that the clients observe
//! goes into one history, which is checked as it grows and again at the end.

use crate::broker::Broker;
use crate::options::BrokerOptions;
use crate::parts::Parts;
use crate::tests::messages::LocalMessages;
use danube_broker_admin::Admin;
use danube_broker_api::rpc::Rpc;
use danube_broker_topics::scan;
use danube_catalog::change::{CreateTopic, SetFailurePolicy};
use danube_core::{
    Backoff, Delivery, FailurePolicy, Intent, Offset, PoisonPolicy, SubscriptionName, TopicName,
};
use danube_store::ReadLimit;
use danube_wire::proto::control::control_server::Control;
use danube_wire::proto::danube::consumer_service_server::ConsumerService;
use danube_wire::proto::danube::producer_service_server::ProducerService;
use danube_wire::proto::danube_admin::topic_admin_server::TopicAdmin;
use danube_wire::proto::{control, danube as proto, danube_admin};
use danube_wire::record::{Record, header};
use futures::StreamExt;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tonic::{Request, Status};

const TOPIC: &str = "/default/jobs";
const DEAD_LETTERS: &str = "/default/jobs-dlq";
const PUBLISHERS: [&str; 2] = ["a", "b"];
/// Number of messages per publisher.
const MESSAGES: u64 = 120;
/// One in this many messages is a poison message, which every consumer nacks.
const POISON_EVERY: u64 = 20;
/// Number of publishes and acks between two unloads.
const UNLOAD_EVERY: u64 = 10;
/// Generous timeout for slow machines; reached only if the test hangs.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Each subscription's name, its type as a protobuf enum value, and its consumer names.
const SUBSCRIPTIONS: [(&str, i32, &[&str]); 3] = [
    (EXCLUSIVE, 0, &["first", "second"]),
    ("shared", 1, &["left", "right"]),
    ("key-shared", 3, &["odd", "even"]),
];
const EXCLUSIVE: &str = "exclusive";

/// Everything that the clients observed.
#[derive(Default)]
struct History {
    /// Payloads by offset.
    messages: BTreeMap<u64, String>,
    published: BTreeSet<String>,
    /// Calls that failed, and why.
    refused: Vec<String>,
    /// The subscription and offset of each ack that the broker confirmed.
    acked: BTreeSet<(&'static str, u64)>,
    /// The consumer that opened the latest stream of the Exclusive subscription.
    active_consumer: Option<&'static str>,
    /// One past the last offset that the Exclusive subscription delivered.
    reached: u64,
    /// Descriptions of the delivery guarantees that were violated.
    violations: Vec<String>,
}

impl History {
    fn delivered(
        &mut self,
        subscription: &'static str,
        consumer: &'static str,
        offset: u64,
        payload: &str,
    ) {
        let before = self.messages.insert(offset, payload.to_owned());
        if before.is_some_and(|before| before != payload) {
            self.violations.push(format!("offset {offset} has two messages"));
        }
        if self.acked.contains(&(subscription, offset)) {
            self.violations.push(format!("{subscription}: {offset} was redelivered after its ack"));
        }
        if subscription != EXCLUSIVE {
            return;
        }
        if self.active_consumer != Some(consumer) {
            self.violations
                .push(format!("{consumer} got {offset}, but {:?} is active", self.active_consumer));
        }
        if offset > self.reached {
            self.violations.push(format!("{offset} was delivered before {}", self.reached));
        }
        self.reached = self.reached.max(offset + 1);
    }

    /// Checks for lost and reordered messages. Call this after all messages are settled.
    fn check(&mut self) {
        let seen: BTreeSet<String> = self.messages.values().cloned().collect();
        for lost in self.published.difference(&seen) {
            self.violations.push(format!("{lost} is lost"));
        }
        let mut last = BTreeMap::new();
        for (offset, payload) in &self.messages {
            let (publisher, number) = payload.split_once(' ').expect("well formed");
            let number: u64 = number.parse().expect("well formed");
            if last.insert(publisher, number).is_some_and(|last| last >= number) {
                self.violations.push(format!("{payload} is at {offset}, after a later message"));
            }
        }
    }
}

/// A broker and the clients' view of it.
#[derive(Clone)]
struct Fixture {
    parts: Arc<Parts>,
    rpc: Rpc,
    admin: Admin,
    history: Arc<Mutex<History>>,
    /// Counts publishes and acks.
    steps: Arc<watch::Sender<u64>>,
    /// Notified when a consumer's stream ends, so that a waiting Exclusive consumer can retry.
    released: Arc<Notify>,
}

impl Fixture {
    fn new(parts: Arc<Parts>) -> Fixture {
        Fixture {
            rpc: parts.rpc(),
            admin: parts.admin(),
            parts,
            history: Arc::default(),
            steps: Arc::new(watch::Sender::new(0)),
            released: Arc::default(),
        }
    }

    async fn create(&self) {
        let create = CreateTopic {
            name: topic(TOPIC),
            partitions: None,
            intent: Some(Intent::TaskQueue),
            delivery: Delivery::Reliable,
            schema_subject: None,
            dead_letter_topic: None,
            implicit: false,
        };
        self.parts.catalog.commit(create).await.expect("created");
        for (subscription, _, _) in SUBSCRIPTIONS {
            let policy = FailurePolicy {
                max_redelivery_count: 1,
                base_redelivery_delay_ms: 1,
                backoff_strategy: Backoff::Fixed,
                poison_policy: PoisonPolicy::DeadLetter,
                dead_letter_topic: Some(topic(DEAD_LETTERS)),
                ..FailurePolicy::default()
            };
            let subscription = SubscriptionName::parse(subscription).expect("well formed");
            let set = SetFailurePolicy { topic: topic(TOPIC), subscription, policy, by_hand: true };
            self.parts.catalog.commit(set).await.expect("set");
        }
    }

    fn step(&self) {
        self.steps.send_modify(|steps| *steps += 1);
    }

    async fn publish(self, publisher: &'static str) {
        let request = proto::ProducerRequest {
            topic_name: TOPIC.into(),
            producer_name: publisher.into(),
            ..Default::default()
        };
        let created = self.rpc.create_producer(Request::new(request)).await.expect("attached");
        let producer_id = created.into_inner().producer_id;
        for number in 0..MESSAGES {
            let payload = format!("{publisher} {number}");
            let message = proto::StreamMessage {
                msg_id: Some(proto::MsgId { producer_id, ..id(0) }),
                payload: payload.clone().into(),
                producer_name: publisher.into(),
                routing_key: Some(format!("key {}", number % 7)),
                ..Default::default()
            };
            while let Err(status) = self.rpc.send_message(Request::new(message.clone())).await {
                self.history.lock().refused.push(format!("publish: {status}"));
                tokio::task::yield_now().await;
            }
            self.history.lock().published.insert(payload);
            self.step();
        }
    }

    /// Consumes until the task is aborted, resubscribing whenever the stream ends.
    async fn consume(self, subscription: &'static str, kind: i32, consumer: &'static str) {
        loop {
            let released = self.released.notified();
            let request = proto::ConsumerRequest {
                topic_name: TOPIC.into(),
                consumer_name: consumer.into(),
                subscription: subscription.into(),
                subscription_type: kind,
                ..Default::default()
            };
            let Ok(attached) = self.rpc.subscribe(Request::new(request)).await else {
                released.await;
                continue;
            };
            let consumer_id = attached.into_inner().consumer_id;
            let request = proto::ReceiveRequest { request_id: 0, consumer_id };
            let Ok(opened) = self.rpc.receive_messages(Request::new(request)).await else {
                continue;
            };
            if subscription == EXCLUSIVE {
                self.history.lock().active_consumer = Some(consumer);
            }
            let mut stream = opened.into_inner().into_local();
            while let Some(Ok(delivery)) = stream.next().await {
                let offset = delivery.offset().0;
                let payload = delivery.record().payload();
                let payload = std::str::from_utf8(&payload).expect("text");
                self.history.lock().delivered(subscription, consumer, offset, payload);
                if is_poison(payload) {
                    // A failed nack is harmless: the message is redelivered anyway.
                    let _ = self.nack(subscription, offset).await;
                } else if self.ack(subscription, offset).await.is_ok() {
                    self.history.lock().acked.insert((subscription, offset));
                    self.step();
                }
            }
            self.released.notify_waiters();
        }
    }

    async fn ack(&self, subscription: &str, offset: u64) -> Result<(), Status> {
        let request = proto::AckRequest {
            request_id: 0,
            msg_id: Some(id(offset)),
            subscription_name: subscription.into(),
        };
        let acked = self.rpc.ack(Request::new(request)).await;
        let refused = |status: &Status| self.history.lock().refused.push(format!("ack: {status}"));
        acked.inspect_err(refused).map(|_| ())
    }

    async fn nack(&self, subscription: &str, offset: u64) -> Result<(), Status> {
        let request = proto::NackRequest {
            request_id: 0,
            msg_id: Some(id(offset)),
            subscription_name: subscription.into(),
            delay_ms: None,
            reason: None,
        };
        self.rpc.nack(Request::new(request)).await.map(|_| ())
    }

    /// Repeatedly unloads the topic or changes its sync mode, until the task is aborted.
    async fn disturb(self) {
        let mut steps = self.steps.subscribe();
        for round in 0..=u64::MAX {
            let reached = *steps.borrow_and_update() + UNLOAD_EVERY;
            steps.wait_for(|steps| *steps >= reached).await.expect("the sender is ours");
            if round % 4 == 3 {
                let mode = if round % 8 == 3 { "fsync_batch" } else { "os_cache_flush" };
                let request = control::ConfigureTopicRequest {
                    topic: TOPIC.into(),
                    wal_sync_mode: Some(mode.into()),
                    ..Default::default()
                };
                Control::configure_topic(&self.admin, Request::new(request))
                    .await
                    .expect("configured");
            } else {
                let request = danube_admin::TopicRequest { name: TOPIC.into() };
                self.admin.unload_topic(Request::new(request)).await.expect("unloaded");
            }
        }
    }

    /// Returns a line for each subscription that has a backlog, with the reason why it is stalled.
    async fn unfinished(&self) -> Vec<String> {
        let request = control::DescribeTopicRequest { name: TOPIC.into() };
        let state = Control::describe_topic(&self.admin, Request::new(request)).await;
        let state = state.expect("described").into_inner();
        let left = state.subscriptions.into_iter().filter(|sub| sub.backlog > 0);
        left.map(|sub| format!("{}: {} left, {}", sub.name, sub.backlog, sub.why)).collect()
    }

    /// Waits until no subscription has a backlog.
    async fn finished(&self) {
        while !self.unfinished().await.is_empty() {
            tokio::task::yield_now().await;
        }
    }

    /// Returns the number of dead letters for each subscription and original offset.
    async fn copies(&self) -> BTreeMap<(String, u64), u32> {
        let view = self.parts.catalog.view();
        let name = topic(DEAD_LETTERS);
        let dlq = view.topic(&topic(DEAD_LETTERS));
        let log = self.parts.topics.log_of(&name, dlq.expect("created")).expect("reliable");
        let mut copies = BTreeMap::new();
        let mut from = Offset(0);
        while from < log.bounds().next {
            let limit = ReadLimit { records_max: 100, bytes_max: 1 << 20 };
            let batch = scan::read(&log, from, limit).await.expect("readable");
            for (_, bytes) in batch.records {
                let record = Record::parse(bytes).expect("well formed");
                let attribute =
                    |name| record.attribute(name).expect("set on every dead letter").to_owned();
                let offset = attribute(header::ORIGINAL_TOPIC_OFFSET).parse().expect("a number");
                *copies.entry((attribute(header::ORIGINAL_SUBSCRIPTION), offset)).or_default() += 1;
            }
            from = batch.next;
        }
        copies
    }
}

fn is_poison(payload: &str) -> bool {
    let number = payload.split_once(' ').and_then(|(_, number)| number.parse::<u64>().ok());
    number.is_some_and(|number| number % POISON_EVERY == 0)
}

fn id(offset: u64) -> proto::MsgId {
    proto::MsgId { topic_name: TOPIC.into(), topic_offset: offset, ..Default::default() }
}

fn topic(name: &str) -> TopicName {
    TopicName::parse(name).expect("well formed")
}

#[tokio::test]
async fn delivery_guarantees_hold_while_the_topic_is_repeatedly_unloaded() {
    let dir = tempfile::tempdir().expect("a directory");
    let options = BrokerOptions::local(dir.path());
    let broker = Broker::start(options, |_| {}).await.expect("starts");
    let fixture = Fixture::new(broker.parts());
    fixture.create().await;

    let mut consumers = JoinSet::new();
    for (subscription, kind, names) in SUBSCRIPTIONS {
        for name in names {
            consumers.spawn(fixture.clone().consume(subscription, kind, name));
        }
    }
    let mut publishers = JoinSet::new();
    for publisher in PUBLISHERS {
        publishers.spawn(fixture.clone().publish(publisher));
    }
    let disturbing = tokio::spawn(fixture.clone().disturb());
    let drained = async {
        while let Some(ended) = publishers.join_next().await {
            ended.expect("the publisher does not panic");
        }
        fixture.finished().await;
    };
    let drained = tokio::time::timeout(TIMEOUT, drained).await;
    assert_eq!(fixture.history.lock().violations, [""; 0]);
    assert!(drained.is_ok(), "not finished in time: {:?}", fixture.unfinished().await);
    disturbing.abort();
    consumers.shutdown().await;

    let copies = fixture.copies().await;
    let mut history = std::mem::take(&mut *fixture.history.lock());
    history.check();
    for (offset, payload) in history.messages.iter().filter(|(_, payload)| is_poison(payload)) {
        for (subscription, _, _) in SUBSCRIPTIONS {
            let count = copies.get(&(subscription.to_owned(), *offset)).copied().unwrap_or(0);
            if count != 1 {
                history.violations.push(format!("{subscription}: {count} copies of {payload}"));
            }
        }
    }
    assert_eq!(history.violations, [""; 0]);
    assert_eq!(history.refused, [""; 0], "calls wait for an unload, they do not fail");
    drop(fixture);
    broker.stop().await.expect("stops");
}
