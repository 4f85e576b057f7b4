//! Publishing and delivery through the client services, on a disk that can fail or stall writes.

mod confirmations;
mod lone_write;
mod offered_leases;
mod results;

use crate::options::BrokerOptions;
use crate::parts::Parts;
use crate::tests::messages::LocalMessages;
use danube_broker_api::rpc::Rpc;
use danube_broker_node::CALL_TIMEOUT;
use danube_broker_topics::topic::ConsumerStream;
use danube_catalog::TopicOverrides;
use danube_catalog::change::{
    Change, ConfigureTopic, ConfigureTopicSchema, CreateTopic, RegisterSchema, SetFailurePolicy,
};
use danube_core::{
    Backoff, Delivery, FailurePolicy, Incarnation, Intent, PoisonPolicy, SchemaType, SubjectName,
    SubscriptionName, TopicName, ValidationPolicy, WalSyncMode,
};
use danube_meta::{Meta, MetaOptions};
use danube_store::disk::{Disk, DiskFile, OsDisk};
use danube_store::{Store, StoreOptions};
use danube_wire::delivery::Delivery as Delivered;
use danube_wire::proto::danube as proto;
use danube_wire::proto::danube::consumer_service_server::ConsumerService;
use danube_wire::proto::danube::producer_service_server::ProducerService;
use danube_wire::record::header;
use futures::{FutureExt, StreamExt};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::Notify;
use tonic::{Code, Request, Status};

/// A wrapper of the real disk that can fail every write with `ENOSPC`, or block writes.
#[derive(Clone, Default)]
struct FaultyDisk {
    fails_writes: Arc<AtomicBool>,
    /// Writes that contain this text fail, and notify `rejected`.
    rejected_text: Arc<parking_lot::Mutex<Option<&'static str>>>,
    rejected: Arc<Notify>,
    /// Writes block while this lock is held.
    stall: Arc<parking_lot::Mutex<()>>,
    /// The thread of the latest write.
    writing_thread: tokio::sync::watch::Sender<Option<std::thread::Thread>>,
    /// If set, only writes of dead letters block, and each one notifies this before it blocks.
    dead_letter_write: Arc<OnceLock<Notify>>,
}

struct FaultyFile {
    file: Arc<dyn DiskFile>,
    disk: FaultyDisk,
}

impl FaultyDisk {
    fn wrap(&self, file: io::Result<Arc<dyn DiskFile>>) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(FaultyFile { file: file?, disk: self.clone() }))
    }
}

impl Disk for FaultyDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.wrap(OsDisk.create(path))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.wrap(OsDisk.open(path))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        OsDisk.remove(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        OsDisk.rename(from, to)
    }

    fn make_dir(&self, dir: &Path) -> io::Result<()> {
        OsDisk.make_dir(dir)
    }

    fn lock(&self, dir: &Path) -> io::Result<Box<dyn Send + Sync>> {
        OsDisk.lock(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        OsDisk.list(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        OsDisk.sync_dir(dir)
    }
}

impl DiskFile for FaultyFile {
    fn read_at(&self, at: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(at, buffer)
    }

    fn write_at(&self, at: u64, slices: &mut [IoSlice<'_>]) -> io::Result<()> {
        let contains = |text: &str| {
            slices.iter().any(|bytes| bytes.windows(text.len()).any(|part| part == text.as_bytes()))
        };
        if self.disk.rejected_text.lock().is_some_and(contains) {
            self.disk.rejected.notify_one();
            return Err(io::Error::from_raw_os_error(28));
        }
        if self.disk.dead_letter_write.get().is_none_or(|_| contains(header::POISON_POLICY)) {
            self.disk.dead_letter_write.get().into_iter().for_each(Notify::notify_one);
            self.disk.writing_thread.send_replace(Some(std::thread::current()));
            drop(self.disk.stall.lock());
        }
        if self.disk.fails_writes.load(Ordering::SeqCst) {
            return Err(io::Error::from_raw_os_error(28));
        }
        self.file.write_at(at, slices)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn preallocate(&self, len: u64) -> io::Result<()> {
        self.file.preallocate(len)
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }
}

/// A broker without listeners.
struct Fixture {
    rpc: Rpc,
    parts: Arc<Parts>,
    disk: FaultyDisk,
    _dir: tempfile::TempDir,
}

impl Fixture {
    async fn open() -> Fixture {
        let dir = tempfile::tempdir().expect("a directory");
        let meta = Meta::open(MetaOptions::new(dir.path().join("raft"))).await.expect("opens");
        meta.raise_to_min_level(danube_broker_telemetry::Clock::wall, drop).await.expect("raised");
        let disk = FaultyDisk::default();
        let options = StoreOptions::new(dir.path().join("wal"), Incarnation(1));
        let store = Store::open_on(Arc::new(disk.clone()), options, &mut |_| {}).expect("opens");
        let options = BrokerOptions::default();
        let parts = super::start_parts(&options, meta, store, Incarnation(1));
        Fixture { rpc: parts.rpc(), parts, disk, _dir: dir }
    }

    async fn propose(&self, change: impl Into<Change>) {
        self.parts.catalog.commit(change.into()).await.expect("accepted");
    }

    async fn create(&self, name: &str, intent: Option<Intent>) {
        let name = topic(name);
        self.propose(CreateTopic {
            delivery: intent.map_or(Delivery::NonReliable, |intent| intent.expand(&name).delivery),
            name,
            partitions: None,
            intent,
            schema_subject: None,
            dead_letter_topic: None,
            implicit: false,
        })
        .await;
    }

    /// Makes the topic reject client messages that do not carry the schema of a test subject.
    async fn enforce(&self, name: &str) {
        let subject = SubjectName::parse("letters").expect("well formed");
        self.propose(RegisterSchema {
            subject: subject.clone(),
            schema_type: SchemaType::Bytes,
            definition: "".into(),
            fingerprint: "sha256:bytes".into(),
            references: [].into(),
            description: "".into(),
            created_by: "".into(),
            tags: vec![],
            by: "".into(),
            expects: 0,
        })
        .await;
        self.propose(ConfigureTopicSchema {
            topic: topic(name),
            subject,
            validation_policy: ValidationPolicy::Enforce,
            enable_payload_validation: true,
            by: "".into(),
        })
        .await;
    }

    async fn publish(&self, topic: &str, payload: &str) -> Result<u64, Status> {
        let producer = self
            .rpc
            .create_producer(Request::new(proto::ProducerRequest {
                topic_name: topic.into(),
                producer_name: "p".into(),
                ..Default::default()
            }))
            .await?
            .into_inner();
        let message = proto::StreamMessage {
            request_id: 77,
            msg_id: Some(proto::MsgId {
                producer_id: producer.producer_id,
                topic_name: topic.into(),
                ..Default::default()
            }),
            payload: payload.to_owned().into(),
            producer_name: "p".into(),
            publish_time: 5,
            attributes: [
                ("kept".to_owned(), "yes".to_owned()),
                ("x-original-topic".to_owned(), "forged".to_owned()),
            ]
            .into(),
            routing_key: Some("k".into()),
            ..Default::default()
        };
        Ok(self.rpc.send_message(Request::new(message)).await?.into_inner().request_id)
    }

    async fn consume(&self, topic: &str, consumer: &str) -> ConsumerStream {
        let id = self.subscribe(topic, consumer).await;
        self.receive(id).await
    }

    async fn subscribe(&self, topic: &str, consumer: &str) -> u64 {
        let request = proto::ConsumerRequest {
            topic_name: topic.into(),
            consumer_name: consumer.into(),
            subscription: "s".into(),
            subscription_type: 1,
            ..Default::default()
        };
        self.rpc.subscribe(Request::new(request)).await.expect("attaches").into_inner().consumer_id
    }

    async fn receive(&self, consumer_id: u64) -> ConsumerStream {
        let request = proto::ReceiveRequest { request_id: 0, consumer_id };
        self.rpc
            .receive_messages(Request::new(request))
            .await
            .expect("opens")
            .into_inner()
            .into_local()
    }

    async fn ack(&self, topic: &str, offset: u64) -> Result<(), Status> {
        let request = proto::AckRequest {
            request_id: 0,
            msg_id: Some(id(topic, offset)),
            subscription_name: "s".into(),
        };
        self.rpc.ack(Request::new(request)).await.map(|_| ())
    }

    async fn nack(&self, topic: &str, offset: u64, reason: &str) {
        let request = proto::NackRequest {
            request_id: 0,
            msg_id: Some(id(topic, offset)),
            subscription_name: "s".into(),
            delay_ms: None,
            reason: Some(reason.into()),
        };
        self.rpc.nack(Request::new(request)).await.expect("accepted");
    }
}

fn id(topic: &str, offset: u64) -> proto::MsgId {
    proto::MsgId { topic_name: topic.into(), topic_offset: offset, ..Default::default() }
}

fn topic(name: &str) -> TopicName {
    TopicName::parse(name).expect("well formed")
}

async fn next(stream: &mut ConsumerStream) -> Delivered {
    stream.next().await.expect("the stream is open").expect("a delivery")
}

fn payload(delivery: &Delivered) -> String {
    String::from_utf8(delivery.record().payload().to_vec()).expect("text")
}

#[tokio::test]
async fn a_publish_is_delivered_until_it_is_acknowledged() {
    let fixture = Fixture::open().await;
    fixture.create("/default/t", Some(Intent::EventStream)).await;
    let mut stream = fixture.consume("/default/t", "c").await;
    assert_eq!(fixture.publish("/default/t", "one").await.expect("is stored"), 77);
    let delivery = next(&mut stream).await;
    assert_eq!((payload(&delivery).as_str(), delivery.offset().0), ("one", 0));
    assert_eq!(delivery.record().attribute("kept"), Some("yes"));
    assert_eq!(delivery.record().attribute("x-original-topic"), None, "forged headers are removed");
    drop(stream);
    // The first consumer has disconnected, so the message is redelivered to the next one.
    let mut stream = fixture.consume("/default/t", "d").await;
    assert_eq!(next(&mut stream).await.offset().0, 0);
    fixture.ack("/default/t", 0).await.expect("accepted");
    fixture.publish("/default/t", "two").await.expect("is stored");
    assert_eq!(payload(&next(&mut stream).await), "two");
}

#[tokio::test]
async fn nothing_is_acknowledged_while_writes_fail_and_the_topic_recovers_afterwards() {
    let fixture = Fixture::open().await;
    fixture.create("/default/t", Some(Intent::TaskQueue)).await;
    let mut stream = fixture.consume("/default/t", "c").await;
    fixture.publish("/default/t", "before").await.expect("is stored");
    assert_eq!(next(&mut stream).await.offset().0, 0);

    fixture.disk.fails_writes.store(true, Ordering::SeqCst);
    let refused = fixture.publish("/default/t", "during").await.expect_err("cannot be stored");
    assert!(matches!(refused.code(), Code::ResourceExhausted | Code::Unavailable), "{refused}");
    assert!(refused.message().contains("/default/t"), "{refused}");
    let refused = fixture.ack("/default/t", 0).await.expect_err("cannot be stored");
    assert!(matches!(refused.code(), Code::ResourceExhausted | Code::Unavailable), "{refused}");

    fixture.disk.fails_writes.store(false, Ordering::SeqCst);
    fixture.publish("/default/t", "after").await.expect("recovers without a restart");
    assert_eq!(next(&mut stream).await.offset().0, 1, "a refused publish uses no offset");
    // The ack succeeds once the subscription's whole progress has been written to the log again.
    while let Err(status) = fixture.ack("/default/t", 0).await {
        assert_eq!(status.code(), Code::Unavailable, "{status}");
        tokio::task::yield_now().await;
    }
    let id = fixture.parts.catalog.view().topic(&topic("/default/t")).expect("exists").id;
    let log = fixture.parts.store.topic(id, danube_core::Epoch(1));
    let progress = log.subscriptions().into_values().next().expect("recorded");
    assert_eq!(progress.cursor().0, 1);
}

#[tokio::test]
async fn a_poison_message_is_dead_lettered_with_its_failure_attributes() {
    let fixture = Fixture::open().await;
    fixture.create("/default/jobs", Some(Intent::TaskQueue)).await;
    let policy = FailurePolicy {
        max_redelivery_count: 1,
        base_redelivery_delay_ms: 1,
        backoff_strategy: Backoff::Fixed,
        poison_policy: PoisonPolicy::DeadLetter,
        dead_letter_topic: Some(topic("/default/jobs-dlq")),
        ..FailurePolicy::default()
    };
    fixture
        .propose(SetFailurePolicy {
            topic: topic("/default/jobs"),
            subscription: SubscriptionName::parse("s").expect("well formed"),
            policy,
            by_hand: true,
        })
        .await;
    fixture.enforce("/default/jobs-dlq").await;
    let refused = fixture.publish("/default/jobs-dlq", "by a client").await.expect_err("no schema");
    assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
    let mut dead = fixture.consume("/default/jobs-dlq", "undertaker").await;
    let mut stream = fixture.consume("/default/jobs", "c").await;
    fixture.publish("/default/jobs", "poison").await.expect("is stored");
    fixture.publish("/default/jobs", "healthy").await.expect("is stored");
    let mut healthy = None;
    for _ in 0..3 {
        let delivery = next(&mut stream).await;
        match delivery.offset().0 {
            0 => fixture.nack("/default/jobs", 0, "bad wheel").await,
            other => healthy = Some(other),
        }
    }
    assert_eq!(healthy, Some(1), "the healthy message is not blocked");
    let copy = next(&mut dead).await;
    let message = copy.record().to_message(&topic("/default/jobs-dlq"), "", copy.offset(), None);
    let key = &message.attributes["x-original-idempotency-key"];
    let attributes: Vec<String> =
        message.attributes.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let producer =
        copy.record().attribute("x-original-producer-id").expect("the attribute is set").to_owned();
    expect_test::expect![[r#"
        kept=yes
        x-delivery-attempt=2
        x-failure-reason=bad wheel
        x-original-broker-addr=http://broker:6650
        x-original-idempotency-key=KEY
        x-original-producer-id=PRODUCER
        x-original-subscription=s
        x-original-topic=/default/jobs
        x-original-topic-offset=0
        x-poison-policy=dead_letter"#]]
    .assert_eq(&attributes.join("\n").replace(key, "KEY").replace(&producer, "PRODUCER"));
    assert_eq!(payload(&copy), "poison");
    assert_eq!((message.routing_key.as_deref(), message.publish_time), (Some("k"), 5));
    assert_eq!(message.producer_name, "p");
    assert!(dead.next().now_or_never().is_none(), "one copy");
}

#[tokio::test]
async fn a_slow_consumer_of_a_non_reliable_topic_loses_the_oldest_messages() {
    let fixture = Fixture::open().await;
    fixture.create("/default/live", Some(Intent::Realtime)).await;
    let mut stream = fixture.consume("/default/live", "c").await;
    let count = danube_broker_topics::topic::FANOUT_LEN_MAX + 3;
    for number in 0..count {
        fixture.publish("/default/live", &number.to_string()).await.expect("never waits");
    }
    assert_eq!(payload(&next(&mut stream).await), "3", "the three oldest were dropped");
    let text = fixture.parts.status.scrape();
    let dropped = r#"danube_subscription_dropped_total{topic="/default/live",subscription="s"} 3"#;
    assert!(text.contains(dropped), "{text}");
}

#[tokio::test]
async fn a_second_stream_of_a_consumer_ends_the_first_with_unavailable() {
    for (name, intent) in
        [("/default/kept", Intent::EventStream), ("/default/live", Intent::Realtime)]
    {
        let fixture = Fixture::open().await;
        fixture.create(name, Some(intent)).await;
        let id = fixture.subscribe(name, "c").await;
        let mut first = fixture.receive(id).await;
        let mut second = fixture.receive(id).await;
        let status = first.next().await.expect("a status").expect_err("the stream ends");
        assert_eq!(status.code(), Code::Unavailable);
        assert!(first.next().await.is_none());
        fixture.publish(name, "for the second").await.expect("accepted");
        assert_eq!(payload(&next(&mut second).await), "for the second");
    }
}

#[tokio::test]
#[expect(clippy::await_holding_lock, reason = "holding the lock stalls the disk")]
async fn an_async_publish_is_acknowledged_before_the_write_and_delivered_after_it() {
    let fixture = Fixture::open().await;
    fixture.create("/default/t", Some(Intent::EventStream)).await;
    let set = TopicOverrides { wal_sync_mode: Some(WalSyncMode::Async), ..Default::default() };
    fixture.propose(ConfigureTopic { topic: topic("/default/t"), set, clear: Vec::new() }).await;
    let mut stream = fixture.consume("/default/t", "c").await;
    fixture.publish("/default/t", "one").await.expect("is stored");
    next(&mut stream).await;
    fixture.ack("/default/t", 0).await.expect("accepted");
    // A consumer's ack is also confirmed before it is written, so wait for that write.
    let handle = fixture.parts.topics.get(&topic("/default/t")).await.expect("is served");
    let (tx, written) = tokio::sync::oneshot::channel();
    fixture
        .parts
        .store
        .topic(handle.identity().id, handle.identity().epoch)
        .once_written(|| tx.send(()).expect("is awaited"));
    written.await.expect("is called");

    let stall = fixture.disk.stall.lock();
    fixture.publish("/default/t", "two").await.expect("is acknowledged while the disk is stalled");
    // Wait until the topic has no pending timer, so that only the write can wake it.
    while !handle.gauges().is_quiescent(1) {
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    drop(stall);
    let delivery = tokio::time::timeout(CALL_TIMEOUT, next(&mut stream)).await;
    assert_eq!(payload(&delivery.expect("is delivered")), "two");
}

#[tokio::test]
#[expect(clippy::await_holding_lock, reason = "holding the lock stalls the disk")]
async fn an_async_message_stays_in_the_backlog_until_its_dead_letter_is_written() {
    let fixture = Fixture::open().await;
    let source = "/default/t";
    let dlq = "/default/t-dlq";
    fixture.create(source, Some(Intent::TaskQueue)).await;
    for name in [source, dlq] {
        let set = TopicOverrides { wal_sync_mode: Some(WalSyncMode::Async), ..Default::default() };
        fixture.propose(ConfigureTopic { topic: topic(name), set, clear: Vec::new() }).await;
    }
    let policy = FailurePolicy {
        max_redelivery_count: 0,
        poison_policy: PoisonPolicy::DeadLetter,
        dead_letter_topic: Some(topic(dlq)),
        ..FailurePolicy::default()
    };
    let subscription = SubscriptionName::parse("s").expect("well formed");
    fixture
        .propose(SetFailurePolicy { topic: topic(source), subscription, policy, by_hand: true })
        .await;
    let mut jobs = fixture.consume(source, "c").await;
    let mut failed = fixture.consume(dlq, "c").await;
    fixture.publish(source, "poison").await.expect("is stored");
    next(&mut jobs).await;

    let dead_letter_write = fixture.disk.dead_letter_write.get_or_init(Notify::new);
    let stall = fixture.disk.stall.lock();
    fixture.nack(source, 0, "broken").await;
    dead_letter_write.notified().await;
    let handle = fixture.parts.topics.get(&topic(source)).await.expect("is served");
    // The actor handles requests before log completions in each iteration, so check twice.
    for _ in 0..2 {
        let described = handle.describe().await.expect("is described");
        assert_eq!(described.subscriptions[0].backlog, 1, "its copy is not written");
    }
    drop(stall);
    let delivery = tokio::time::timeout(CALL_TIMEOUT, next(&mut failed)).await;
    assert_eq!(payload(&delivery.expect("is delivered")), "poison");
}
