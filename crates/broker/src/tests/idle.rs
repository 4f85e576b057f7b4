//! Automatic unloading of idle topics, in a whole broker that is called without a network. The
//! broker's periodic idle checks run alongside those that the tests trigger.

use crate::broker::Broker;
use crate::options::BrokerOptions;
use crate::parts::Parts;
use danube_broker_access::shares::Holder;
use danube_broker_topics::topic::{
    AccessMode, ConsumerProtocol, QueueReader, Subscribe, TopicHandle,
};
use danube_core::delivery::ConsumerKind;
use danube_core::name::{ConsumerName, ProducerName};
use danube_core::{Delivery, Offset, ProducerId, SubscriptionName, SubscriptionType, TopicName};
use danube_wire::proto::danube::StreamMessage;
use std::sync::Arc;
use std::time::Duration;

/// Generous timeout for slow machines; reached only if an idle topic is never unloaded.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Idle time after which a silent client no longer keeps its topic loaded.
const IDLE_MS: u64 = 60_000;

struct Fixture {
    broker: Broker,
    parts: Arc<Parts>,
    _dir: tempfile::TempDir,
}

impl Fixture {
    async fn open() -> Fixture {
        let dir = tempfile::tempdir().expect("a directory");
        let options = BrokerOptions::local(dir.path());
        let broker = Broker::start(options, |_| {}).await.expect("starts");
        Fixture { parts: broker.parts(), broker, _dir: dir }
    }

    async fn topic(&self, name: &str) -> TopicHandle {
        let found = self.parts.topics.get_or_create(&topic(name), Delivery::Reliable).await;
        found.expect("exists or is created")
    }

    async fn publish(&self, name: &str) -> Offset {
        let handle = self.topic(name).await;
        let id =
            handle.create_producer(producer(), AccessMode::Shared, None).await.expect("attached");
        let message = StreamMessage { payload: "hello".into(), ..Default::default() };
        let record = danube_wire::record::encode(id, &message);
        let holder = Holder::Operator;
        handle.publish(&holder, id, producer(), &[record]).await.expect("published")
    }

    /// Opens a consumer that starts at the first message.
    async fn consume(&self, name: &str) -> QueueReader {
        let handle = self.topic(name).await;
        let request = Subscribe {
            subscription: SubscriptionName::parse("s").expect("well formed"),
            kind: SubscriptionType::Shared,
            consumer: ConsumerName::parse("c").expect("well formed"),
            key_filters: vec![],
            reconnects_by_id: true,
            pattern: None,
            holder: Holder::Operator,
            token: None,
        };
        let attached = self.parts.topics.attach(&topic(name), request, Some(Offset(0))).await;
        let id = attached.expect("attached").1;
        handle
            .open(
                id,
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
            .expect("open")
            .reader
    }

    fn is_loaded(&self, name: &str) -> bool {
        let id = self.parts.catalog.view().topic(&topic(name)).expect("created").id;
        self.parts.topics.if_loaded(id).is_some()
    }

    fn check_idle(&self, later_ms: u64) {
        self.parts.topics.unload_idle(self.parts.status.clock.now().after_ms(later_ms));
    }

    /// Runs the idle check with an advanced clock until the topic `name` is unloaded.
    async fn wait_until_unloaded(&self, name: &str) {
        let unloading = async {
            while self.is_loaded(name) {
                self.check_idle(IDLE_MS);
                tokio::task::yield_now().await;
            }
        };
        assert!(tokio::time::timeout(TIMEOUT, unloading).await.is_ok(), "{name} was not unloaded");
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
async fn an_idle_topic_is_unloaded_and_resumes_at_its_next_offset() {
    let fixture = Fixture::open().await;
    // A topic with a backlog stays loaded; a restart would also load it for the metrics.
    drop(fixture.consume("/default/owed").await);
    fixture.publish("/default/owed").await;
    // A topic with dead letters that await an operator stays loaded.
    fixture.publish("/default/owed-dlq").await;
    let _reader = fixture.consume("/default/heard").await;
    for offset in 0..2 {
        assert_eq!(fixture.publish("/default/quiet").await, Offset(offset));
        fixture.check_idle(0);
        assert!(fixture.is_loaded("/default/quiet"), "its producer was just active");
        fixture.wait_until_unloaded("/default/quiet").await;
    }
    for name in ["/default/owed", "/default/owed-dlq", "/default/heard"] {
        assert!(fixture.is_loaded(name), "{name}");
    }
    let id = fixture.topic("/default/quiet").await.identity().id;
    let must_reattach = fixture.parts.topics.take_closing(ProducerId::derive(id, "p").0);
    assert!(!must_reattach, "the producer need not reattach");
    fixture.stop().await;
}

#[tokio::test]
async fn a_topic_stays_loaded_while_a_producer_stream_holds_it() {
    let fixture = Fixture::open().await;
    let held = fixture.topic("/default/held").await;
    let opened = held.open_producer(producer(), AccessMode::Shared, None).await.expect("open");
    // This topic becomes idle later than the held one, so the held one would be unloaded first.
    fixture.publish("/default/quiet").await;
    fixture.wait_until_unloaded("/default/quiet").await;
    assert!(fixture.is_loaded("/default/held"));
    drop(held);
    fixture.wait_until_unloaded("/default/held").await;
    let again = fixture.topic("/default/held").await;
    let again = again.open_producer(producer(), AccessMode::Shared, None).await.expect("open");
    assert_eq!((again.id, again.opened.epoch), (opened.id, opened.opened.epoch + 1));
    fixture.stop().await;
}
