//! Seeks, dead-lettering and leases on a reliable topic, in a whole broker that is called without a
//! network.

use crate::broker::Broker;
use crate::options::BrokerOptions;
use crate::parts::Parts;
use crate::tests::messages::LocalMessages;
use danube_broker_access::shares::Holder;
use danube_broker_telemetry::Clock;
use danube_broker_topics::topic::{
    ClientDisposition, ConsumerStream, DeliveryTerms, QueueReader, TopicHandle,
};
use danube_broker_topics::topic::{ClientSettlement, ConsumerProtocol, SubscriptionDescription};
use danube_catalog::change::{Change, Command, CreateTopic, SetFailurePolicy, StartIncarnation};
use danube_catalog::{AUDIT_TOPIC, Catalog};
use danube_core::delivery::{AttemptId, ConsumerKind, Extension, Settlement};
use danube_core::{ConsumerId, Offset, SubscriptionName};
use danube_core::{
    Delivery, FailurePolicy, Incarnation, Intent, NodeId, PoisonPolicy, ProducerId, TopicName,
};
use danube_store::disk::OsDisk;
use danube_store::started::StartMarker;
use danube_wire::proto::danube as proto;
use danube_wire::record::{Record, header};
use futures::{FutureExt, StreamExt};
use proto::consumer_service_server::ConsumerService;
use std::path::Path;
use std::sync::Arc;
use tonic::Request;

const TOPIC: &str = "/default/jobs";
const DEAD_LETTERS: &str = "/default/jobs-dlq";
const SUBSCRIPTION: &str = "workers";

struct Fixture {
    broker: Broker,
    parts: Arc<Parts>,
}

impl Fixture {
    async fn start(dir: &Path) -> Fixture {
        let options = BrokerOptions::local(dir);
        let broker = Broker::start(options, |_| {}).await.expect("a fresh directory");
        let parts = broker.parts();
        Fixture { broker, parts }
    }

    async fn create(&self, intent: Intent) {
        self.propose(Change::CreateTopic(CreateTopic {
            name: topic(TOPIC),
            partitions: None,
            intent: Some(intent),
            delivery: Delivery::Reliable,
            schema_subject: None,
            dead_letter_topic: None,
            implicit: false,
        }))
        .await;
    }

    async fn propose(&self, change: Change) {
        self.parts.catalog.commit(change).await.expect("committed");
    }

    async fn topic(&self, name: &str) -> TopicHandle {
        self.parts.topics.get(&topic(name)).await.expect("created")
    }

    async fn publish(&self, payload: &'static str) {
        let handle = self.topic(TOPIC).await;
        let producer = ProducerId::derive(handle.identity().id, "p");
        let message = proto::StreamMessage { payload: payload.into(), ..Default::default() };
        let record = danube_wire::record::encode(producer, &message);
        let name = danube_core::name::ProducerName::parse("p").expect("well formed");
        handle.publish(&Holder::Operator, producer, name, &[record]).await.expect("published");
    }

    async fn consume(&self) -> ConsumerStream {
        let rpc = self.parts.rpc();
        let request = proto::ConsumerRequest {
            topic_name: TOPIC.into(),
            consumer_name: "c".into(),
            subscription: SUBSCRIPTION.into(),
            ..Default::default()
        };
        let attached = rpc.subscribe(Request::new(request)).await.expect("attached").into_inner();
        let request = proto::ReceiveRequest { request_id: 1, consumer_id: attached.consumer_id };
        rpc.receive_messages(Request::new(request)).await.expect("open").into_inner().into_local()
    }

    async fn subscription(&self) -> SubscriptionDescription {
        let state = self.topic(TOPIC).await.describe().await.expect("described");
        state.subscriptions.into_iter().next().expect("one subscription")
    }

    /// Polls until the subscription satisfies `predicate`. Each poll also runs the topic's actor.
    async fn until(&self, what: &str, predicate: impl Fn(&SubscriptionDescription) -> bool) {
        let polling = async {
            while !predicate(&self.subscription().await) {
                tokio::task::yield_now().await;
            }
        };
        let timeout = std::time::Duration::from_secs(60);
        assert!(
            tokio::time::timeout(timeout, polling).await.is_ok(),
            "timed out waiting until: {what}"
        );
    }

    async fn dead_letters(&self) -> u64 {
        self.topic(DEAD_LETTERS).await.describe().await.expect("described").next.0
    }

    async fn nack(&self, offset: u64) {
        let handle = self.topic(TOPIC).await;
        let nack = Settlement::nack(None, Some("broken".to_owned())).into();
        let settlement = ClientSettlement::of(Offset(offset), nack);
        handle.settle(name(SUBSCRIPTION), vec![settlement]).await.expect("nacked");
    }

    /// Sets a failure policy that dead-letters a message on its first failure.
    async fn dead_letter_on_first_failure(&self) {
        let policy = FailurePolicy {
            max_redelivery_count: 0,
            poison_policy: PoisonPolicy::DeadLetter,
            dead_letter_topic: Some(topic(DEAD_LETTERS)),
            ..FailurePolicy::default()
        };
        self.propose(Change::SetFailurePolicy(SetFailurePolicy {
            topic: topic(TOPIC),
            subscription: name(SUBSCRIPTION),
            policy,
            by_hand: true,
        }))
        .await;
    }

    async fn stop(self) {
        drop(self.parts);
        self.broker.stop().await.expect("stopped");
    }
}

fn topic(name: &str) -> TopicName {
    TopicName::parse(name).expect("well formed")
}

fn name(name: &str) -> SubscriptionName {
    SubscriptionName::parse(name).expect("well formed")
}

async fn next(stream: &mut ConsumerStream) -> u64 {
    stream.next().await.expect("open").expect("a delivery").offset().0
}

#[tokio::test]
async fn a_seek_cancels_deliveries_that_are_still_queued() {
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    let fixture = Fixture::start(dir.path()).await;
    fixture.create(Intent::EventStream).await;
    let mut stream = fixture.consume().await;
    for _ in 0..100 {
        fixture.publish("m").await;
    }
    for offset in 0..10 {
        assert_eq!(next(&mut stream).await, offset);
    }
    // The application has received ten messages, and the stream's queue is full.
    fixture.until("the queue is full", |sub| sub.in_flight == 42).await;
    let old = fixture.topic(TOPIC).await.seek(name(SUBSCRIPTION), Offset(80)).await;
    assert_eq!(old, Ok(Offset(0)));
    for offset in 80..100 {
        assert_eq!(next(&mut stream).await, offset, "no delivery from before the seek arrives");
    }
    fixture.until("all are delivered", |sub| sub.in_flight == 20).await;
    assert!(stream.next().now_or_never().is_none(), "there is no more");
    let sub = fixture.subscription().await;
    assert_eq!((sub.cursor, sub.backlog), (Offset(80), 20));
    // Late acks of deliveries from before the seek have no effect. The queue's capacity was freed.
    for offset in 0..10 {
        let settlement = ClientSettlement::of(Offset(offset), ClientDisposition::ACK);
        fixture
            .topic(TOPIC)
            .await
            .settle(name(SUBSCRIPTION), vec![settlement])
            .await
            .expect("no error");
    }
    let old = fixture.topic(TOPIC).await.seek(name(SUBSCRIPTION), Offset(0)).await;
    assert_eq!(old, Ok(Offset(80)));
    for offset in 0..40 {
        assert_eq!(next(&mut stream).await, offset);
    }
    drop(stream);
    fixture.stop().await;
}

#[tokio::test]
async fn a_message_is_kept_if_its_stored_dead_letter_topic_is_the_audit_log() {
    // Build a catalog as an earlier version left it: validation does not apply to stored entries.
    let create = CreateTopic {
        name: topic(TOPIC),
        partitions: None,
        intent: Some(Intent::TaskQueue),
        delivery: Delivery::Reliable,
        schema_subject: None,
        dead_letter_topic: Some(topic(AUDIT_TOPIC)),
        implicit: false,
    };
    let policy = FailurePolicy {
        max_redelivery_count: 0,
        poison_policy: PoisonPolicy::DeadLetter,
        dead_letter_topic: Some(topic(AUDIT_TOPIC)),
        ..FailurePolicy::default()
    };
    let subscription = name(SUBSCRIPTION);
    let set = SetFailurePolicy { topic: topic(TOPIC), subscription, policy, by_hand: false };
    let mut catalog = Catalog::default();
    for change in [StartIncarnation {}.into(), create.into(), set.into()] {
        catalog.apply(&Command::new(change, Clock::wall())).expect("a stored entry applies");
    }
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    danube_meta::restore(&dir.path().join("raft"), &catalog, NodeId::STANDALONE, None)
        .expect("written");
    // A catalog with topics does not start without a log.
    let log = dir.path().join("wal");
    std::fs::create_dir(&log).expect("created");
    let started = StartMarker { incarnation: Incarnation(1), accepted: false };
    started.write(&OsDisk, &log).expect("written");

    let fixture = Fixture::start(dir.path()).await;
    let mut stream = fixture.consume().await;
    fixture.publish("poison").await;
    assert_eq!(next(&mut stream).await, 0);
    fixture.nack(0).await;
    fixture.until("the copy has failed", |sub| sub.why.contains("is an audit log")).await;
    assert_eq!(fixture.subscription().await.cursor, Offset(0));
    let audit = fixture.topic(AUDIT_TOPIC).await;
    assert_eq!(audit.describe().await.expect("described").next, Offset(0));
    drop(stream);
    fixture.stop().await;
}

#[tokio::test]
async fn each_final_failure_creates_exactly_one_dead_letter() {
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    let fixture = Fixture::start(dir.path()).await;
    fixture.create(Intent::EventStream).await;
    fixture.dead_letter_on_first_failure().await;
    let mut stream = fixture.consume().await;
    fixture.publish("poison").await;
    assert_eq!(next(&mut stream).await, 0);
    fixture.nack(0).await;
    fixture.until("the cursor has moved", |sub| sub.cursor == Offset(1)).await;
    assert_eq!(fixture.dead_letters().await, 1);
    drop(stream);

    // The dead letter and the settlement were one log record, so a restart repeats neither.
    fixture.stop().await;
    let fixture = Fixture::start(dir.path()).await;
    assert_eq!(fixture.subscription().await.cursor, Offset(1));
    let mut stream = fixture.consume().await;

    // Another failure creates its own dead letter, and so does the same message after a seek.
    fixture.publish("another").await;
    assert_eq!(next(&mut stream).await, 1);
    fixture.nack(1).await;
    fixture.until("the cursor has moved", |sub| sub.cursor == Offset(2)).await;
    assert_eq!(fixture.dead_letters().await, 2);
    fixture
        .topic(TOPIC)
        .await
        .seek(name(SUBSCRIPTION), Offset(0))
        .await
        .expect("the seek succeeds");
    assert_eq!(next(&mut stream).await, 0);
    fixture.nack(0).await;
    fixture.until("the cursor has moved", |sub| sub.cursor >= Offset(1)).await;
    assert_eq!(fixture.dead_letters().await, 3);

    let dlq = fixture.topic(DEAD_LETTERS).await;
    let log = fixture.parts.store.topic(dlq.identity().id, dlq.identity().epoch);
    let limit = danube_store::ReadLimit { records_max: 9, bytes_max: 1 << 20 };
    let batch = danube_broker_topics::scan::read(&log, Offset(0), limit).await.expect("read");
    let origin = |(_, bytes): &(Offset, bytes::Bytes)| {
        let record = Record::parse(bytes.clone()).expect("well formed");
        record.attribute(header::ORIGINAL_TOPIC_OFFSET).map(str::to_owned)
    };
    let origins: Vec<_> = batch.records.iter().filter_map(origin).collect();
    assert_eq!(origins, ["0", "1", "0"]);
    drop(stream);
    fixture.stop().await;
}

/// Receives one delivery, and returns its offset, its attempt number and its lease terms.
async fn take(reader: &mut QueueReader) -> (u64, u32, DeliveryTerms) {
    let mut one = None;
    let mut has_capacity = true;
    let terms = std::future::poll_fn(|cx| {
        let fits = |_: &_| std::mem::replace(&mut has_capacity, false);
        reader.poll_take(cx, fits, |delivery, _| one = Some(delivery))
    });
    let terms = terms.await.expect("open").expect("a delivery");
    let delivered = one.expect("one fits");
    (delivered.offset.0, delivered.attempt, terms)
}

/// The native protocol gives each delivery an attempt number and a lease, and supports settling
/// ranges, extending leases and closing gracefully.
#[tokio::test]
async fn native_deliveries_have_attempt_numbers_and_leases() {
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    let fixture = Fixture::start(dir.path()).await;
    fixture.create(Intent::EventStream).await;
    drop(fixture.consume().await);
    let handle = fixture.topic(TOPIC).await;
    let consumer = |name: &str| ConsumerId::derive(handle.identity().id, SUBSCRIPTION, name);
    let first = consumer("c");
    let mut stream = handle
        .open(
            first,
            ConsumerProtocol::Native {
                retry: danube_core::RetryPolicy::default(),
                in_flight_max: None,
                kind: ConsumerKind::Buffers {
                    reports_starts: false,
                    isolates_suspects: false,
                    has_other_topics: false,
                },
            },
            None,
        )
        .await
        .expect("attached before")
        .reader;
    for _ in 0..50 {
        fixture.publish("m").await;
    }
    for offset in 0..50 {
        let (found, number, terms) = take(&mut stream).await;
        assert_eq!((found, number), (offset, 1));
        assert_eq!(terms, DeliveryTerms { epoch: 0, lease_ms: 30_000 });
    }
    fixture.until("all are with the client", |sub| sub.in_flight == 50).await;
    let settlement = |first: u64, end: u64, number: u32, disposition: ClientDisposition| {
        let attempt = Some(AttemptId { number, consumer: consumer("c"), epoch: 0 });
        ClientSettlement {
            first: Offset(first),
            end: Offset(end),
            attempt,
            connection: None,
            disposition,
        }
    };
    let offsets = |range: std::ops::Range<u64>| range.map(Offset).collect::<Vec<_>>();
    let settle = async |settlements| {
        handle.settle(name(SUBSCRIPTION), settlements).await.expect("journaled")
    };

    let settlements = vec![
        settlement(0, 10, 1, ClientDisposition::ACK),
        settlement(8, 12, 1, ClientDisposition::ACK),
        settlement(20, 22, 2, ClientDisposition::ACK),
        settlement(20, 22, 1, Extension::By(45_000).into()),
        settlement(22, 23, 1, Extension::By(u64::MAX).into()),
    ];
    let outcomes = settle(settlements).await;
    let stale: Vec<_> = outcomes.iter().map(|outcome| outcome.stale.clone()).collect();
    assert_eq!(stale, [vec![], offsets(8..10), offsets(20..22), vec![], vec![]]);
    let held: Vec<_> = outcomes.iter().map(|outcome| outcome.held_ms).collect();
    assert_eq!(held, [None, None, None, Some(45_000), Some(600_000)]);
    assert_eq!(fixture.subscription().await.cursor, Offset(12));

    // A zero extension releases the message without counting an attempt, so the number repeats.
    settle(vec![settlement(30, 31, 1, Extension::By(0).into())]).await;
    let (again, number, _) = take(&mut stream).await;
    assert_eq!((again, number), (30, 1));

    // A graceful close does not count as a failed attempt; a lost connection does.
    stream.close();
    fixture.until("all are given back", |sub| sub.in_flight == 0).await;
    let mut stream = handle
        .open(
            first,
            ConsumerProtocol::Native {
                retry: danube_core::RetryPolicy::default(),
                in_flight_max: None,
                kind: ConsumerKind::Buffers {
                    reports_starts: false,
                    isolates_suspects: false,
                    has_other_topics: false,
                },
            },
            None,
        )
        .await
        .expect("attached before")
        .reader;
    let (offset, number, _) = take(&mut stream).await;
    assert_eq!((offset, number), (12, 1));
    drop(stream);
    fixture.until("all are given back", |sub| sub.in_flight == 0).await;
    let mut stream = handle
        .open(
            first,
            ConsumerProtocol::Native {
                retry: danube_core::RetryPolicy::default(),
                in_flight_max: None,
                kind: ConsumerKind::Buffers {
                    reports_starts: false,
                    isolates_suspects: false,
                    has_other_topics: false,
                },
            },
            None,
        )
        .await
        .expect("attached before")
        .reader;
    let (offset, number, _) = take(&mut stream).await;
    assert_eq!((offset, number), (12, 2));
    let outcomes = settle(vec![settlement(12, 13, 1, ClientDisposition::ACK)]).await;
    assert_eq!(outcomes[0].stale, offsets(12..13), "an ack for a lost lease is stale");

    // A seek raises the epoch, which makes settlements of earlier deliveries stale.
    handle.seek(name(SUBSCRIPTION), Offset(40)).await.expect("the seek succeeds");
    let outcomes = settle(vec![settlement(40, 50, 1, ClientDisposition::ACK)]).await;
    assert_eq!(outcomes[0].stale, offsets(40..50));
    fixture.until("the remaining messages are in flight", |sub| sub.in_flight == 10).await;
    let (offset, _, terms) = take(&mut stream).await;
    assert_eq!((offset, terms.epoch), (40, 1));
    let too_many = settlement(0, 10_001, 1, ClientDisposition::ACK);
    let refused = handle.settle(name(SUBSCRIPTION), vec![too_many]).await.expect_err("too many");
    assert_eq!(refused.kind, danube_core::FaultKind::Invalid);
    drop(stream);
    fixture.stop().await;
}
