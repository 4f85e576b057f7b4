//! Which topics are unloaded by themselves, in a whole broker that is asked without a network. Its
//! own looks at the topics go on beside those of the tests.

use crate::broker::Broker;
use crate::options::BrokerOptions;
use crate::parts::Parts;
use danube_broker_topics::topic::{
    AccessMode, ConsumerProtocol, QueueReader, Subscribe, TopicHandle,
};
use danube_core::name::{ConsumerName, ProducerName};
use danube_core::{Delivery, Offset, ProducerId, SubscriptionName, SubscriptionType, TopicName};
use danube_wire::proto::danube::StreamMessage;
use std::sync::Arc;
use std::time::Duration;

/// Long enough for any machine; reached only when a topic stays that should go.
const PATIENCE: Duration = Duration::from_secs(60);
/// After so long nobody expects anything of a client that is silent.
const LONG_MS: u64 = 60_000;

struct House {
    broker: Broker,
    parts: Arc<Parts>,
    _dir: tempfile::TempDir,
}

impl House {
    async fn open() -> House {
        let dir = tempfile::tempdir().expect("a directory");
        let options = BrokerOptions::local(dir.path());
        let broker = Broker::start(options, |_| {}).await.expect("starts");
        House { parts: broker.parts(), broker, _dir: dir }
    }

    async fn topic(&self, name: &str) -> TopicHandle {
        let found = self.parts.topics.get_or_create(&topic(name), Delivery::Reliable).await;
        found.expect("there or made")
    }

    async fn publish(&self, name: &str) -> Offset {
        let handle = self.topic(name).await;
        let id = handle.create_producer(producer(), AccessMode::Shared).await.expect("attached");
        let message = StreamMessage { payload: "hello".into(), ..Default::default() };
        let record = danube_wire::record::encode(id, &message);
        handle.publish(id, producer(), &[record]).await.expect("published")
    }

    /// Begins to read, from the first message on.
    async fn consume(&self, name: &str) -> QueueReader {
        let handle = self.topic(name).await;
        let wish = Subscribe {
            subscription: SubscriptionName::parse("s").expect("well formed"),
            kind: SubscriptionType::Shared,
            consumer: ConsumerName::parse("c").expect("well formed"),
            key_filters: vec![],
            reconnects_by_id: true,
            pattern: None,
        };
        let attached = self.parts.topics.attach(&topic(name), wish, Some(Offset(0))).await;
        let id = attached.expect("attached").1;
        handle
            .open(id, ConsumerProtocol::Native { in_flight_max: None, concurrency: None })
            .await
            .expect("open")
            .reader
    }

    fn is_loaded(&self, name: &str) -> bool {
        let id = self.parts.catalog.view().topic(&topic(name)).expect("made").id;
        self.parts.topics.if_loaded(id).is_some()
    }

    fn look(&self, later_ms: u64) {
        self.parts.topics.unload_idle(self.parts.status.clock.now().after_ms(later_ms));
    }

    /// Looks at the topics of a later time until this one is gone.
    async fn unloaded(&self, name: &str) {
        let gone = async {
            while self.is_loaded(name) {
                self.look(LONG_MS);
                tokio::task::yield_now().await;
            }
        };
        assert!(tokio::time::timeout(PATIENCE, gone).await.is_ok(), "{name} stays");
    }

    async fn stop(self) {
        drop(self.parts);
        self.broker.stop().await.expect("stops");
    }
}

fn topic(name: &str) -> TopicName {
    TopicName::parse(name).expect("well formed")
}

fn producer() -> ProducerName {
    ProducerName::parse("p").expect("well formed")
}

#[tokio::test]
async fn a_topic_that_nobody_needs_is_unloaded_and_goes_on_where_it_was() {
    let house = House::open().await;
    // Its message waits for a consumer; a restart would load it for the metrics.
    drop(house.consume("/default/owed").await);
    house.publish("/default/owed").await;
    // Letters wait for a person.
    house.publish("/default/owed-dlq").await;
    let _reader = house.consume("/default/heard").await;
    for offset in 0..2 {
        assert_eq!(house.publish("/default/quiet").await, Offset(offset));
        house.look(0);
        assert!(house.is_loaded("/default/quiet"), "its producer was there a moment ago");
        house.unloaded("/default/quiet").await;
    }
    for name in ["/default/owed", "/default/owed-dlq", "/default/heard"] {
        assert!(house.is_loaded(name), "{name}");
    }
    let id = house.topic("/default/quiet").await.identity().id;
    let told = house.parts.topics.take_closing(ProducerId::derive(id, "p").0);
    assert!(!told, "nobody has to attach again");
    house.stop().await;
}

#[tokio::test]
async fn a_topic_stays_while_a_stream_publishes_to_it() {
    let house = House::open().await;
    let held = house.topic("/default/held").await;
    let opened = held.open_producer(producer(), AccessMode::Shared).await.expect("open");
    // Its actor rests later than the other one's.
    house.publish("/default/quiet").await;
    house.unloaded("/default/quiet").await;
    assert!(house.is_loaded("/default/held"));
    drop(held);
    house.unloaded("/default/held").await;
    let again = house.topic("/default/held").await;
    let again = again.open_producer(producer(), AccessMode::Shared).await.expect("open");
    assert_eq!((again.id, again.opened.epoch), (opened.id, opened.opened.epoch + 1));
    house.stop().await;
}
