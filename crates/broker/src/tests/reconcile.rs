//! What becomes of topics when the catalog changes, in a whole broker that is asked without a network.

use crate::broker::Broker;
use crate::parts::Parts;
use crate::{BrokerOptions, StorageOptions};
use danube_broker_topics::topic::{
    AccessMode, ClientDisposition, ClientSettlement, ConsumerProtocol, Subscribe, TopicHandle,
};
use danube_catalog::TopicOverrides;
use danube_catalog::change::{
    AssignTopic, Change, ConfigureTopic, CreateTopic, DeleteTopic, Outcome,
};
use danube_core::name::{ConsumerName, ProducerName};
use danube_core::{
    ConsumerId, Delivery, Fault, FaultKind, NodeId, Offset, ProducerId, SubscriptionName,
    SubscriptionType, TopicId, TopicName,
};
use danube_wire::proto::danube::StreamMessage;
use std::path::Path;
use std::sync::Arc;

const TOPIC: &str = "/default/t";
/// Bytes of a journal file: a few messages.
const FILE_LEN: u64 = 64 << 10;

struct House {
    broker: Broker,
    parts: Arc<Parts>,
}

impl House {
    async fn open(dir: &Path) -> House {
        let options = BrokerOptions {
            storage: StorageOptions { journal_file_bytes: FILE_LEN, ..StorageOptions::default() },
            ..BrokerOptions::local(dir)
        };
        let broker = Broker::start(options, |_| {}).await.expect("starts");
        let parts = broker.parts();
        House { broker, parts }
    }

    /// As a change comes that somebody else makes: nobody here waits for it.
    async fn propose(&self, change: impl Into<Change>) -> Outcome {
        self.parts.catalog.commit(change).await.expect("taken")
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
            other => panic!("asked for a topic, got {other:?}"),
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
        handle.publish(producer, name, &[record]).await
    }

    /// Attaches a consumer that begins with the first message.
    async fn subscribe(&self) -> ConsumerId {
        let wish = Subscribe {
            subscription: subscription(),
            kind: SubscriptionType::Shared,
            consumer: ConsumerName::parse("c").expect("well formed"),
            key_filters: vec![],
            reconnects_by_id: true,
            pattern: None,
        };
        let attached = self.parts.topics.attach(&topic(), wish, Some(Offset(0))).await;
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

/// Nobody asks for the topic after the restart, so its actor cannot say what it may keep.
#[tokio::test]
async fn a_topic_that_nobody_uses_keeps_no_more_than_it_may() {
    let dir = tempfile::tempdir().expect("a directory");
    let house = House::open(dir.path()).await;
    let id = house.create().await;
    for number in 0..40 {
        assert_eq!(house.publish(16 << 10).await, Ok(Offset(number)));
    }
    house.stop().await;

    let house = House::open(dir.path()).await;
    let log = house.parts.store.topic(id, danube_core::Epoch(1));
    house.parts.store.run_maintenance().expect("the disk is well");
    assert_eq!(log.bounds().start, Offset(0), "it may keep all");
    let set = TopicOverrides { retention_time_ms: Some(1), ..TopicOverrides::default() };
    let configure = ConfigureTopic { topic: topic(), set, clear: vec![] };
    house.parts.catalog.commit_and_wait(configure).await.expect("configured");
    house.parts.store.run_maintenance().expect("the disk is well");
    let start = log.bounds().start;
    assert!(start > Offset(0), "it is told of a change");
    house.publish(16 << 10).await.expect("published");
    house.stop().await;

    let house = House::open(dir.path()).await;
    for _ in 0..10 {
        // Of another topic, so that the files of the first one are done with.
        let name = TopicName::parse("/default/other").expect("well formed");
        let other = house.parts.topics.get_or_create(&name, Delivery::Reliable);
        let other = other.await.expect("made");
        let name = ProducerName::parse("p").expect("well formed");
        let id = other.create_producer(name.clone(), AccessMode::Shared).await.expect("attached");
        let message = StreamMessage { payload: vec![b'd'; 32 << 10].into(), ..Default::default() };
        let record = danube_wire::record::encode(id, &message);
        other.publish(id, name, &[record]).await.expect("published");
    }
    house.parts.store.run_maintenance().expect("the disk is well");
    let log = house.parts.store.topic(id, danube_core::Epoch(1));
    assert!(log.bounds().start > start, "and of what holds from the start on");
    assert!(house.parts.topics.if_loaded(id).is_none(), "nobody has asked for it");
    house.stop().await;
}

#[tokio::test]
async fn a_topic_is_served_by_its_owner_alone() {
    let dir = tempfile::tempdir().expect("a directory");
    let house = House::open(dir.path()).await;
    let id = house.create().await;
    assert_eq!(house.publish(1).await, Ok(Offset(0)));
    let epoch = house.handle().await.expect("served here").identity().epoch;
    let assign = AssignTopic { topic: id, epoch, to: NodeId(2), is_free: false };
    house.parts.catalog.commit_and_wait(assign).await.expect("assigned");
    assert_eq!(house.publish(1).await, Ok(Offset(1)), "until the other one has its log");
    let assign = AssignTopic { is_free: true, ..assign };
    house.parts.catalog.commit_and_wait(assign).await.expect("assigned");
    let refused = house.publish(1).await.expect_err("it is served elsewhere");
    assert_eq!(refused.kind, FaultKind::Retry);
    assert!(refused.message.contains("broker 2 serves topic `/default/t`"), "{refused}");

    let view = house.parts.catalog.view();
    let moved = view.topic(&topic()).expect("it is there");
    assert_eq!((moved.owner, moved.epoch.0), (NodeId(2), epoch.0 + 1));
    let epoch = moved.epoch;
    let back = AssignTopic { topic: id, epoch, to: house.parts.catalog.node(), is_free: true };
    house.parts.catalog.commit_and_wait(back).await.expect("assigned");
    assert_eq!(house.publish(1).await, Ok(Offset(2)), "it goes on where it was");
    let now = house.handle().await.expect("served here").identity().epoch;
    assert_eq!(now.0, epoch.0 + 1);
    house.stop().await;
}

/// Case U23, its second half: equal names, different lives.
#[tokio::test]
async fn a_topic_that_is_made_again_has_nothing_of_the_old_one() {
    let dir = tempfile::tempdir().expect("a directory");
    let house = House::open(dir.path()).await;
    let old = house.create().await;
    for number in 0..21 {
        assert_eq!(house.publish(1).await, Ok(Offset(number)));
    }
    let before = house.handle().await.expect("served");
    let consumer = house.subscribe().await;

    house.parts.catalog.commit_and_wait(DeleteTopic { name: topic() }).await.expect("deleted");
    assert!(house.parts.topics.if_loaded(old).is_none(), "its actor has ended");
    assert!(house.create().await > old);
    for number in 0..5 {
        assert_eq!(house.publish(1).await, Ok(Offset(number)), "old data does not come back");
    }
    house.subscribe().await;
    let state = house.handle().await.expect("served").describe().await.expect("described");
    let known = state.subscriptions.iter().map(|known| (known.cursor, known.backlog));
    assert_eq!(known.collect::<Vec<_>>(), [(Offset(0), 5)], "nor do old cursors");

    // Who still holds the old topic is told to look again, and changes nothing of the new one.
    let ack = vec![ClientSettlement::of(Offset(0), ClientDisposition::Ack)];
    let refused = before.settle(subscription(), ack).await.expect_err("it is gone");
    assert_eq!(refused.kind, FaultKind::Retry);
    let refused = before
        .open(consumer, ConsumerProtocol::Native { in_flight_max: None, concurrency: None })
        .await
        .map(|_| ())
        .expect_err("it is gone");
    assert_eq!(refused.kind, FaultKind::Retry);
    let state = house.handle().await.expect("served").describe().await.expect("described");
    assert_eq!(state.subscriptions[0].backlog, 5);
    house.stop().await;
}
