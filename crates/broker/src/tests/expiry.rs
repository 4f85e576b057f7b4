//! Expiry of idle topics while clients use them. The tests call a whole broker without a network,
//! and pass simulated time as an argument.

use crate::broker::Broker;
use crate::options::BrokerOptions;
use crate::parts::Parts;
use crate::tests::messages::LocalMessages;
use danube_broker_access::shares::Holder;
use danube_broker_api::rpc::Rpc;
use danube_core::name::ProducerName;
use danube_core::ownership::DrainReason;
use danube_core::{Delivery, FaultKind, ProducerId, Tick, TopicName};
use danube_wire::proto::danube as proto;
use danube_wire::proto::danube::consumer_service_server::ConsumerService;
use danube_wire::proto::danube::discovery_server::Discovery;
use danube_wire::proto::danube::producer_service_server::ProducerService;
use danube_wire::proto::queue::PublishRequest;
use danube_wire::proto::queue::queues_server::Queues;
use futures::StreamExt;
use futures::stream;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tonic::Request;

const HOUR_MS: u64 = 3_600_000;
/// Generous timeout for slow machines; reached only if the test hangs.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Number of topics created from the template.
const TOPICS: usize = 2_000;
/// Number of topics created concurrently.
const CONCURRENCY: usize = 200;
const PUBLISHERS: usize = 4;
/// Number of messages per publisher.
const MESSAGES: usize = 200;

/// A broker with a template whose topics expire after an idle hour, and a simulated clock.
struct Fixture {
    broker: Broker,
    parts: Arc<Parts>,
    now: Tick,
}

impl Fixture {
    async fn open(dir: &Path) -> Fixture {
        let options = BrokerOptions { auto_create_topics: false, ..BrokerOptions::local(dir) };
        let broker = Broker::start(options, |_| {}).await.expect("starts");
        let parts = broker.parts();
        parts.expire_all("/default/agents/**", HOUR_MS).await;
        Fixture { broker, parts, now: Tick(0) }
    }

    /// Advances the clock by two hours, then unloads idle topics and deletes expired ones.
    async fn advance_two_hours(&mut self) {
        self.now = self.now.after_ms(2 * HOUR_MS);
        self.parts.topics.unload_idle(self.now);
        self.parts.topics.expire(self.now).await;
        // Let the clients run, since the calls above may not have yielded.
        tokio::task::yield_now().await;
    }

    /// Unloads the topic, as it would unload itself after its last timer has fired.
    async fn unload(&self, name: &TopicName) {
        let id = self.parts.catalog.view().topic(name).expect("created").id;
        self.parts.topics.drain(id, DrainReason::Unload).await;
    }

    async fn stop(self) {
        drop(self.parts);
        self.broker.stop().await.expect("stops");
    }
}

fn agent(number: usize) -> TopicName {
    TopicName::parse(&format!("/default/agents/emea/a-{number}")).expect("well formed")
}

/// Publishes one message, retrying until it is accepted.
async fn publish(parts: &Arc<Parts>, name: &TopicName) {
    loop {
        let published = async {
            let handle = parts.topics.get_or_create(name, Delivery::NonReliable).await?;
            let id = ProducerId::derive(handle.identity().id, "p");
            let record = danube_wire::record::encode(id, &proto::StreamMessage::default());
            let producer = ProducerName::parse("p").expect("well formed");
            handle.publish(&Holder::Operator, id, producer, &[record]).await
        };
        match published.await {
            Ok(_) => return,
            Err(fault) => assert_eq!(fault.kind, FaultKind::Retry, "{fault}"),
        }
    }
}

#[tokio::test]
async fn thousands_of_topics_expire_and_no_message_is_lost() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut fixture = Fixture::open(dir.path()).await;
    let parts = Arc::clone(&fixture.parts);
    let creations = stream::iter(0..TOPICS).map(|number| {
        let parts = Arc::clone(&parts);
        async move { parts.topics.get_or_create_from_template(&agent(number)).await.map(|_| ()) }
    });
    let creations: Vec<_> = creations.buffer_unordered(CONCURRENCY).collect().await;
    assert!(creations.iter().all(Result::is_ok));
    fixture.advance_two_hours().await;

    let mut publishers = JoinSet::new();
    for publisher in 0..PUBLISHERS {
        let parts = Arc::clone(&parts);
        publishers.spawn(async move {
            let topics = (0..MESSAGES).map(|message| (message * 37 + publisher * 11) % TOPICS);
            let mut accepted = Vec::with_capacity(MESSAGES);
            for number in topics {
                publish(&parts, &agent(number)).await;
                accepted.push(number);
            }
            accepted
        });
    }
    let mut accepted: BTreeMap<TopicName, u64> = BTreeMap::new();
    while !publishers.is_empty() {
        fixture.advance_two_hours().await;
        while let Some(ended) = publishers.try_join_next() {
            for number in ended.expect("the publisher does not panic") {
                *accepted.entry(agent(number)).or_default() += 1;
            }
        }
    }
    let retained = || -> BTreeMap<TopicName, u64> {
        let view = parts.catalog.view();
        let messages = view.topics().map(|(name, topic)| {
            let bounds = parts.store.topic(topic.id, topic.epoch).bounds();
            (name.clone(), bounds.next.0 - bounds.start.0)
        });
        messages.collect()
    };
    let expiry = async {
        while retained() != accepted {
            fixture.advance_two_hours().await;
        }
    };
    let converged = tokio::time::timeout(TIMEOUT, expiry).await.is_ok();
    assert!(converged, "{:?} instead of {accepted:?}", retained());
    assert!(accepted.len() < TOPICS / 2, "most topics have expired");
    drop(parts);
    fixture.stop().await;
}

#[tokio::test]
async fn a_publish_that_waits_for_an_expiry_creates_the_topic_again() {
    let dir = tempfile::tempdir().expect("a directory");
    let fixture = Fixture::open(dir.path()).await;
    let parts = &fixture.parts;
    let name = agent(0);
    parts.topics.expire(fixture.now).await;
    let expired = parts.topics.get_or_create_from_template(&name).await.unwrap().identity().id;
    fixture.unload(&name).await;
    let messages = vec![Default::default()];
    let request = PublishRequest { topic: name.to_string(), messages, ..Default::default() };
    // The expiry holds the topic while it waits for the catalog.
    let ((), published) = futures::join!(
        parts.topics.expire(Tick(2 * HOUR_MS)),
        Queues::publish(&parts.queues, Request::new(request)),
    );
    assert!(published.unwrap().into_inner().results[0].id.is_some());
    assert_ne!(parts.topics.id_of(&name).unwrap(), expired);
    fixture.stop().await;
}

/// A client that makes the same RPCs, in the same order, as the upstream client libraries.
struct Client {
    rpc: Rpc,
    topic: String,
}

impl Client {
    async fn publish(&self) {
        let request = proto::ProducerRequest {
            topic_name: self.topic.clone(),
            producer_name: "p".into(),
            ..Default::default()
        };
        let created = self.rpc.create_producer(Request::new(request)).await.expect("attached");
        let producer_id = created.into_inner().producer_id;
        let id = proto::MsgId { producer_id, topic_name: self.topic.clone(), ..Default::default() };
        let message = proto::StreamMessage {
            msg_id: Some(id),
            producer_name: "p".into(),
            ..Default::default()
        };
        self.rpc.send_message(Request::new(message)).await.expect("published");
    }

    async fn subscribe(&self, subscription: &str) -> danube_broker_topics::topic::ConsumerStream {
        let request = proto::TopicLookupRequest { request_id: 0, topic: self.topic.clone() };
        let found = self.rpc.topic_partitions(Request::new(request)).await.expect("answered");
        assert_eq!(found.into_inner().partitions, [self.topic.as_str()]);
        let request = proto::ConsumerRequest {
            topic_name: self.topic.clone(),
            consumer_name: "c".into(),
            subscription: subscription.into(),
            ..Default::default()
        };
        let attached = self.rpc.subscribe(Request::new(request)).await.expect("attached");
        let consumer_id = attached.into_inner().consumer_id;
        let request = proto::ReceiveRequest { request_id: 0, consumer_id };
        self.rpc
            .receive_messages(Request::new(request))
            .await
            .expect("opened")
            .into_inner()
            .into_local()
    }

    async fn ack(&self, subscription: &str, topic_offset: u64) {
        let id =
            proto::MsgId { topic_name: self.topic.clone(), topic_offset, ..Default::default() };
        let request = proto::AckRequest {
            request_id: 0,
            msg_id: Some(id),
            subscription_name: subscription.into(),
        };
        self.rpc.ack(Request::new(request)).await.expect("acknowledged");
    }
}

#[tokio::test]
async fn a_queue_is_created_on_first_use_and_expires_when_idle_without_backlog() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut fixture = Fixture::open(dir.path()).await;
    let name = agent(0);
    let exists = |fixture: &Fixture| fixture.parts.catalog.view().topic(&name).is_some();
    let client = Client { rpc: fixture.parts.rpc(), topic: name.to_string() };
    let mut stream = client.subscribe("s").await;
    fixture.advance_two_hours().await;
    fixture.advance_two_hours().await;
    assert!(exists(&fixture), "a consumer is connected");
    client.publish().await;
    let offset = stream.next().await.expect("a message").expect("a message").offset();
    drop(stream);
    fixture.unload(&name).await;
    fixture.advance_two_hours().await;
    assert!(exists(&fixture), "a message is unacknowledged");
    client.ack("s", offset.0).await;
    fixture.unload(&name).await;
    fixture.advance_two_hours().await;
    assert!(!exists(&fixture), "the topic is idle and has no backlog");

    // A returning subscriber gets the messages published before its subscription was recreated.
    client.publish().await;
    for subscription in ["s", "t"] {
        let mut stream = client.subscribe(subscription).await;
        let again = stream.next().await.expect("a message").expect("a message");
        assert_eq!(again.offset().0, 0, "{subscription}");
    }
    drop(client);
    fixture.stop().await;
}
