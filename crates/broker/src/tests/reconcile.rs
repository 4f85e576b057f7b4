//! How topics react to catalog changes, in a whole broker that is called without a network.

use crate::broker::Broker;
use crate::parts::Parts;
use crate::{BrokerOptions, StorageOptions};
use danube_broker_access::shares::Holder;
use danube_broker_topics::topic::{
    AccessMode, ClientDisposition, ClientSettlement, ConsumerProtocol, Subscribe, TopicHandle,
};
use danube_catalog::TopicOverrides;
use danube_catalog::change::{
    AssignTopic, Change, ConfigureTopic, CreateTopic, DeleteTopic, Outcome,
};
use danube_core::delivery::ConsumerKind;
use danube_core::name::{ConsumerName, ProducerName};
use danube_core::{
    ConsumerId, Delivery, Fault, FaultKind, NodeId, Offset, ProducerId, SubscriptionName,
    SubscriptionType, TopicId, TopicName,
};
use danube_wire::proto::danube::StreamMessage;
use std::path::Path;
use std::sync::Arc;

const TOPIC: &str = "/default/t";
/// Journal file size in bytes, small enough that a few messages fill a file.
const FILE_LEN: u64 = 64 << 10;

struct Fixture {
    broker: Broker,
    parts: Arc<Parts>,
}

impl Fixture {
    async fn open(dir: &Path) -> Fixture {
        let options = BrokerOptions {
            storage: StorageOptions { journal_file_bytes: FILE_LEN, ..StorageOptions::default() },
            ..BrokerOptions::local(dir)
        };
        let broker = Broker::start(options, |_| {}).await.expect("starts");
        let parts = broker.parts();
        Fixture { broker, parts }
    }

    /// Commits a change without waiting for the reconciler, as if another broker had made it.
    async fn propose(&self, change: impl Into<Change>) -> Outcome {
        self.parts.catalog.commit(change).await.expect("committed")
    }

    async fn create(&self) -> TopicId {
        let create = CreateTopic {
            name: topic(),
            partitions: None,
            intent: None,
            delivery: Delivery::Reliable,
            schema_subject: None,
            dead_letter_topic: None,
            implicit: false,
        };
        match self.propose(create).await {
            Outcome::TopicCreated { created, .. } => created[0].id,
            other => panic!("expected TopicCreated, got {other:?}"),
        }
    }

    async fn handle(&self) -> Result<TopicHandle, Fault> {
        self.parts.topics.get(&topic()).await
    }

    async fn publish(&self, len: usize) -> Result<Offset, Fault> {
        let handle = self.handle().await?;
        let producer = ProducerId::derive(handle.identity().id, "p");
        let message = StreamMessage { payload: vec![b'd'; len].into(), ..Default::default() };
        let record = danube_wire::record::encode(producer, &message);
        let name = ProducerName::parse("p").expect("well formed");
        handle.publish(&Holder::Operator, producer, name, &[record]).await
    }

    /// Attaches a consumer that begins with the first message.
    async fn subscribe(&self) -> ConsumerId {
        let request = Subscribe {
            subscription: subscription(),
            kind: SubscriptionType::Shared,
            consumer: ConsumerName::parse("c").expect("well formed"),
            key_filters: vec![],
            reconnects_by_id: true,
            pattern: None,
            holder: Holder::Operator,
            token: None,
        };
        let attached = self.parts.topics.attach(&topic(), request, Some(Offset(0))).await;
        attached.expect("attached").1
    }

    async fn stop(self) {
        drop(self.parts);
        self.broker.stop().await.expect("stops");
    }
}

fn topic() -> TopicName {
    TopicName::parse(TOPIC).expect("well formed")
}

fn subscription() -> SubscriptionName {
    SubscriptionName::parse("s").expect("well formed")
}

/// The topic is not loaded after a restart, so retention must work without its actor.
#[tokio::test]
async fn retention_applies_to_a_topic_that_is_not_loaded() {
    let dir = tempfile::tempdir().expect("a directory");
    let fixture = Fixture::open(dir.path()).await;
    let id = fixture.create().await;
    for number in 0..40 {
        assert_eq!(fixture.publish(16 << 10).await, Ok(Offset(number)));
    }
    fixture.stop().await;

    let fixture = Fixture::open(dir.path()).await;
    let log = fixture.parts.store.topic(id, danube_core::Epoch(1));
    fixture.parts.store.run_maintenance().expect("maintenance succeeds");
    assert_eq!(log.bounds().start, Offset(0), "no retention limit is set");
    let set = TopicOverrides { retention_time_ms: Some(1), ..TopicOverrides::default() };
    let configure = ConfigureTopic { topic: topic(), set, clear: vec![] };
    fixture.parts.catalog.commit_and_wait(configure).await.expect("configured");
    fixture.parts.store.run_maintenance().expect("maintenance succeeds");
    let start = log.bounds().start;
    assert!(start > Offset(0), "the new retention limit applies");
    fixture.publish(16 << 10).await.expect("published");
    fixture.stop().await;

    let fixture = Fixture::open(dir.path()).await;
    for _ in 0..10 {
        // Publish to another topic, so that the files with the first topic's messages are closed.
        let name = TopicName::parse("/default/other").expect("well formed");
        let other = fixture.parts.topics.get_or_create(&name, Delivery::Reliable);
        let other = other.await.expect("created");
        let name = ProducerName::parse("p").expect("well formed");
        let id =
            other.create_producer(name.clone(), AccessMode::Shared, None).await.expect("attached");
        let message = StreamMessage { payload: vec![b'd'; 32 << 10].into(), ..Default::default() };
        let record = danube_wire::record::encode(id, &message);
        other.publish(&Holder::Operator, id, name, &[record]).await.expect("published");
    }
    fixture.parts.store.run_maintenance().expect("maintenance succeeds");
    let log = fixture.parts.store.topic(id, danube_core::Epoch(1));
    assert!(log.bounds().start > start, "the retention limit applies after a restart");
    assert!(fixture.parts.topics.if_loaded(id).is_none(), "the topic was never loaded");
    fixture.stop().await;
}

#[tokio::test]
async fn a_topic_is_served_only_by_its_owner() {
    let dir = tempfile::tempdir().expect("a directory");
    let fixture = Fixture::open(dir.path()).await;
    let id = fixture.create().await;
    assert_eq!(fixture.publish(1).await, Ok(Offset(0)));
    let epoch = fixture.handle().await.expect("served here").identity().epoch;
    let assign = AssignTopic { topic: id, epoch, to: NodeId(2), is_free: false };
    fixture.parts.catalog.commit_and_wait(assign).await.expect("assigned");
    assert_eq!(fixture.publish(1).await, Ok(Offset(1)), "served until the new owner has the log");
    let assign = AssignTopic { is_free: true, ..assign };
    fixture.parts.catalog.commit_and_wait(assign).await.expect("assigned");
    let refused = fixture.publish(1).await.expect_err("it is served elsewhere");
    assert_eq!(refused.kind, FaultKind::Retry);
    assert!(refused.message.contains("broker 2 serves topic `/default/t`"), "{refused}");

    let view = fixture.parts.catalog.view();
    let moved = view.topic(&topic()).expect("exists");
    assert_eq!((moved.owner, moved.epoch.0), (NodeId(2), epoch.0 + 1));
    let epoch = moved.epoch;
    let back = AssignTopic { topic: id, epoch, to: fixture.parts.catalog.node(), is_free: true };
    fixture.parts.catalog.commit_and_wait(back).await.expect("assigned");
    assert_eq!(fixture.publish(1).await, Ok(Offset(2)), "offsets continue");
    let now = fixture.handle().await.expect("served here").identity().epoch;
    assert_eq!(now.0, epoch.0 + 1);
    fixture.stop().await;
}

/// A recreated topic shares only its name with the deleted one.
#[tokio::test]
async fn a_recreated_topic_inherits_no_messages_or_cursors() {
    let dir = tempfile::tempdir().expect("a directory");
    let fixture = Fixture::open(dir.path()).await;
    let old = fixture.create().await;
    for number in 0..21 {
        assert_eq!(fixture.publish(1).await, Ok(Offset(number)));
    }
    let before = fixture.handle().await.expect("served");
    let consumer = fixture.subscribe().await;

    fixture.parts.catalog.commit_and_wait(DeleteTopic { name: topic() }).await.expect("deleted");
    assert!(fixture.parts.topics.if_loaded(old).is_none(), "its actor has ended");
    assert!(fixture.create().await > old);
    for number in 0..5 {
        assert_eq!(fixture.publish(1).await, Ok(Offset(number)), "old data does not come back");
    }
    fixture.subscribe().await;
    let state = fixture.handle().await.expect("served").describe().await.expect("described");
    let cursors = state.subscriptions.iter().map(|sub| (sub.cursor, sub.backlog));
    assert_eq!(cursors.collect::<Vec<_>>(), [(Offset(0), 5)], "old cursors do not come back");

    // A handle to the deleted topic gets a retryable error, and does not affect the new topic.
    let ack = vec![ClientSettlement::of(Offset(0), ClientDisposition::ACK)];
    let refused = before.settle(subscription(), ack).await.expect_err("it is gone");
    assert_eq!(refused.kind, FaultKind::Retry);
    let refused = before
        .open(
            consumer,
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
        .map(|_| ())
        .expect_err("it is gone");
    assert_eq!(refused.kind, FaultKind::Retry);
    let state = fixture.handle().await.expect("served").describe().await.expect("described");
    assert_eq!(state.subscriptions[0].backlog, 5);
    fixture.stop().await;
}
