//! Undocumented broker behaviour that the upstream clients depend on, with a test for each.
//!
//! This file omits behaviour that needs a second broker (a new owner is reachable before it is
//! announced) or the schema registry (schema RPCs, and the error for an unregistered subject).

use crate::broker::Broker;
use crate::wire::*;
use danube_core::proto::consumer_request::SubscriptionType;
use danube_core::proto::health_check_request::ClientType;
use danube_core::proto::health_check_response::ClientStatus;
use danube_core::proto::topic_lookup_response::LookupType;
use danube_core::proto::*;
use std::time::Duration;
use tonic::{Code, Streaming};

const TOPIC: &str = "/default/checklist";
const OK: i32 = ClientStatus::Ok as i32;
const CLOSE: i32 = ClientStatus::Close as i32;

fn exclusive(name: &str) -> ConsumerRequest {
    consumer(TOPIC, "s", SubscriptionType::Exclusive, name)
}

/// Starts a broker with a Reliable topic. Returns the broker, a connection, a producer id and the
/// id of an Exclusive consumer.
async fn set_up() -> (Broker, Wire, u64, u64) {
    let broker = Broker::start().await;
    let mut wire = Wire::connect(&broker).await;
    let producer = wire.create_producer(TOPIC, "p", true).await;
    let consumer = wire.subscribe(exclusive("c")).await.expect("subscribed");
    (broker, wire, producer, consumer)
}

fn offset(message: &StreamMessage) -> u64 {
    message.msg_id.as_ref().expect("present on delivery").topic_offset
}

#[tokio::test]
async fn a_publish_response_echoes_the_request_id() {
    let (_broker, mut wire, producer, _) = set_up().await;
    for request_id in [0, 1, 77, u64::MAX] {
        let message = StreamMessage { request_id, ..message(TOPIC, producer, "p", b"m") };
        assert_eq!(wire.send(message).await.expect("sent"), request_id);
    }
}

#[tokio::test]
async fn the_same_producer_name_is_accepted_again() {
    let (broker, mut wire, producer, consumer) = set_up().await;
    let mut stream = wire.receive(consumer).await.expect("opened");
    let mut other = Wire::connect(&broker).await;
    let again = other.create_producer(TOPIC, "p", true).await;
    // Both keep working, whether or not the id is the same.
    wire.send(message(TOPIC, producer, "p", b"one")).await.expect("sent");
    other.send(message(TOPIC, again, "p", b"two")).await.expect("sent");
    assert_eq!(next(&mut stream).await.payload, "one");
    assert_eq!(next(&mut stream).await.payload, "two");
}

#[tokio::test]
async fn the_same_consumer_name_takes_over() {
    for kind in [
        SubscriptionType::Exclusive,
        SubscriptionType::Shared,
        SubscriptionType::Failover,
        SubscriptionType::KeyShared,
    ] {
        let broker = Broker::start().await;
        let mut wire = Wire::connect(&broker).await;
        let producer = wire.create_producer(TOPIC, "p", true).await;
        let id = wire.subscribe(consumer(TOPIC, "s", kind, "c")).await.expect("subscribed");
        let mut old = wire.receive(id).await.expect("opened");
        wire.send(message(TOPIC, producer, "p", b"held")).await.expect("sent");
        let held = next(&mut old).await;

        let mut other = Wire::connect(&broker).await;
        let again = other.subscribe(consumer(TOPIC, "s", kind, "c")).await.expect("taken over");
        assert_eq!(again, id, "ids are stable over a takeover");
        let mut new = other.receive(again).await.expect("opened");
        assert_eq!(
            offset(&next(&mut new).await),
            offset(&held),
            "{kind:?}: the unacked message is redelivered"
        );
        assert_eq!(end_of(&mut old).await, Code::Unavailable, "{kind:?}: the old stream ends");
        other.ack(&held, "s").await.expect("acknowledged");
        wire.send(message(TOPIC, producer, "p", b"next")).await.expect("sent");
        assert_eq!(next(&mut new).await.payload, "next");
    }
}

#[tokio::test]
async fn partitions_share_one_consumer_name() {
    let broker = Broker::start().await;
    let mut wire = Wire::connect(&broker).await;
    Admin::connect(&broker).await.create_partitioned(TOPIC, 3, true).await;
    let mut streams = Vec::new();
    let mut ids = Vec::new();
    for partition in 0..3 {
        let topic = format!("{TOPIC}-part-{partition}");
        let request = consumer(&topic, "s", SubscriptionType::Exclusive, "one-name");
        let id = wire.subscribe(request).await.expect("subscribed");
        ids.push(id);
        streams.push((topic, wire.receive(id).await.expect("opened")));
    }
    ids.sort_unstable();
    ids.dedup();
    assert_eq!(ids.len(), 3, "one id for each partition");
    for (topic, stream) in &mut streams {
        let producer = wire.create_producer(topic, "p", true).await;
        wire.send(message(topic, producer, "p", topic.as_bytes())).await.expect("sent");
        assert_eq!(next(stream).await.payload, topic.as_bytes());
    }
}

#[tokio::test]
async fn partitions_of_a_plain_an_unknown_and_a_partitioned_topic() {
    let (broker, mut wire, ..) = set_up().await;
    let mut admin = Admin::connect(&broker).await;
    admin.create_partitioned("/default/many", 11, true).await;
    // These names resemble partitions of `/default/many` but are separate topics.
    admin.create_topic("/default/many-part-x", true).await;
    admin.create_topic("/default/manyfold", true).await;
    let many: Vec<String> = (0..11).map(|i| format!("/default/many-part-{i}")).collect();
    for (topic, expected) in [
        (TOPIC, vec![TOPIC.to_owned()]),
        ("/default/unknown", vec![]),
        ("/default/many", many),
        ("/default/many-part-3", vec!["/default/many-part-3".to_owned()]),
    ] {
        let request = TopicLookupRequest { request_id: 3, topic: topic.into() };
        let response =
            wire.discovery.topic_partitions(request).await.expect("a response").into_inner();
        assert_eq!((response.request_id, response.partitions), (3, expected), "{topic}");
    }
}

#[tokio::test]
async fn the_first_producer_creates_the_topic() {
    let broker = Broker::start().await;
    let mut wire = Wire::connect(&broker).await;
    let request = TopicLookupRequest { request_id: 1, topic: TOPIC.into() };
    let unknown = wire.discovery.topic_lookup(request.clone()).await.expect_err("unknown");
    assert_eq!(unknown.code(), Code::NotFound);
    // A single call must suffice: the broker responds only once the topic is being served.
    let producer = wire.create_producer(TOPIC, "p", true).await;
    wire.send(message(TOPIC, producer, "p", b"m")).await.expect("sent");
    wire.discovery.topic_lookup(request).await.expect("known now");
}

#[tokio::test]
async fn a_lookup_returns_everything_needed_to_connect() {
    let (broker, mut wire, ..) = set_up().await;
    let request = TopicLookupRequest { request_id: 9, topic: TOPIC.into() };
    let response = wire.discovery.topic_lookup(request).await.expect("a response").into_inner();
    assert_eq!(response.request_id, 9);
    assert_eq!(response.response_type(), LookupType::Connect);
    assert_eq!(
        (response.connect_url.as_str(), response.broker_url.as_str()),
        (broker.url(), broker.url())
    );
    assert!(!response.proxy, "the connection is direct");
}

#[tokio::test]
async fn urls_have_a_scheme_and_no_trailing_slash() {
    let (_broker, mut wire, producer, consumer) = set_up().await;
    let request = TopicLookupRequest { request_id: 1, topic: TOPIC.into() };
    let response = wire.discovery.topic_lookup(request).await.expect("a response").into_inner();
    let mut stream = wire.receive(consumer).await.expect("opened");
    wire.send(message(TOPIC, producer, "p", b"m")).await.expect("sent");
    let stamped = next(&mut stream).await.msg_id.expect("present on delivery").broker_addr;
    for url in [response.connect_url, response.broker_url, stamped] {
        assert!(url.starts_with("http://") && !url.ends_with('/'), "{url}");
        let endpoint = tonic::transport::Endpoint::from_shared(url).expect("a client can parse it");
        endpoint.connect().await.expect("a client can dial it");
    }
}

#[tokio::test]
async fn headers_of_a_stream_come_before_any_message() {
    let (_broker, mut wire, producer, consumer) = set_up().await;
    // Nothing was published: this returns only because the headers are sent at once.
    let mut stream = wire.receive(consumer).await.expect("opened");
    wire.send(message(TOPIC, producer, "p", b"m")).await.expect("sent");
    let first = next(&mut stream).await;
    assert_eq!(wire.ack(&first, "s").await.expect("acknowledged"), first.request_id);
    // The headers are also sent at once on a NonReliable topic.
    let other = "/default/plain";
    wire.create_producer(other, "p", false).await;
    let request = consumer_of(other);
    let id = wire.subscribe(request).await.expect("subscribed");
    wire.receive(id).await.expect("opened");
}

fn consumer_of(topic: &str) -> ConsumerRequest {
    consumer(topic, "s", SubscriptionType::Shared, "c")
}

#[tokio::test]
async fn every_delivery_has_a_msg_id_with_the_exact_topic() {
    let broker = Broker::start().await;
    let mut wire = Wire::connect(&broker).await;
    for (topic, reliable) in [
        ("/default/plain", false),
        ("/default/durable", true),
        ("/default/größe_ß-1", true),
        ("/default/split-part-0", true),
    ] {
        let producer = wire.create_producer(topic, "p", reliable).await;
        let id = wire.subscribe(consumer_of(topic)).await.expect("subscribed");
        let mut stream = wire.receive(id).await.expect("opened");
        wire.send(message(topic, producer, "p", b"m")).await.expect("sent");
        let delivered = next(&mut stream).await;
        let msg_id = delivered.msg_id.expect("present on delivery");
        assert_eq!(msg_id.topic_name, topic);
        assert_eq!(msg_id.producer_id, producer);
        // A publish without a `msg_id` is rejected.
        let no_id = StreamMessage { msg_id: None, ..message(topic, producer, "p", b"n") };
        let rejection = wire.send(no_id).await.expect_err("the producer cannot be identified");
        assert_eq!(rejection.code(), Code::InvalidArgument);
    }
}

#[tokio::test]
async fn unknown_producer_and_consumer_ids_return_unavailable() {
    let (broker, mut wire, producer, consumer) = set_up().await;
    let mut stream = wire.receive(consumer).await.expect("opened");
    // For an unknown consumer id the call itself must fail, so that the client counts a retry.
    let rejection = wire.receive(1 << 40).await.expect_err("an unknown consumer id");
    assert_eq!(rejection.code(), Code::Unavailable, "{rejection}");
    // For an unknown producer id, UNAVAILABLE makes the client recreate its producer and continue.
    let rejection = wire.send(message(TOPIC, 1 << 40, "late", b"m")).await.expect_err("unknown");
    assert_eq!(rejection.code(), Code::Unavailable, "{rejection}");
    let id = wire.create_producer(TOPIC, "late", true).await;
    wire.send(message(TOPIC, id, "late", b"m")).await.expect("sent");
    assert_eq!(next(&mut stream).await.producer_name, "late");
    // Ids become invalid when their topic is deleted, even if a topic of that name is recreated.
    let mut admin = Admin::connect(&broker).await;
    admin.delete_topic(TOPIC).await;
    let rejection = wire.send(message(TOPIC, producer, "p", b"m")).await.expect_err("deleted");
    assert_eq!(rejection.code(), Code::Unavailable, "{rejection}");
    let rejection = wire.receive(consumer).await.expect_err("deleted");
    assert_eq!(rejection.code(), Code::Unavailable, "{rejection}");
    admin.create_topic(TOPIC, true).await;
    let rejection = wire
        .send(message(TOPIC, producer, "p", b"m"))
        .await
        .expect_err("the id belongs to the old topic");
    assert_eq!(rejection.code(), Code::Unavailable, "{rejection}");
}

#[tokio::test]
async fn streams_end_with_unavailable_when_the_topic_is_unloaded_or_deleted() {
    for reliable in [true, false] {
        let broker = Broker::start().await;
        let mut wire = Wire::connect(&broker).await;
        let mut admin = Admin::connect(&broker).await;
        wire.create_producer(TOPIC, "p", reliable).await;
        let id = wire.subscribe(exclusive("c")).await.expect("subscribed");
        let mut stream = wire.receive(id).await.expect("opened");
        admin.unload_topic(TOPIC).await;
        assert_eq!(end_of(&mut stream).await, Code::Unavailable, "unload");
        let mut stream = reopened(&mut wire, id).await;
        admin.delete_topic(TOPIC).await;
        assert_eq!(end_of(&mut stream).await, Code::Unavailable, "delete");
    }
}

#[tokio::test]
async fn streams_end_with_unavailable_when_the_broker_stops() {
    let (mut broker, mut wire, _, consumer) = set_up().await;
    let mut stream = wire.receive(consumer).await.expect("opened");
    broker.send_sigterm().await;
    assert_eq!(end_of(&mut stream).await, Code::Unavailable);
    assert!(broker.wait_for_exit().await.success());
}

/// Opens a receive stream and retries on UNAVAILABLE, as the upstream clients do.
async fn reopened(wire: &mut Wire, id: u64) -> Streaming<StreamMessage> {
    for _ in 0..600 {
        match wire.receive(id).await {
            Ok(stream) => return stream,
            Err(status) => assert_eq!(status.code(), Code::Unavailable, "{status}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("consumer {id} cannot be opened again");
}

#[tokio::test]
async fn the_health_check_returns_close_when_the_stream_ends() {
    let (broker, mut wire, producer, consumer) = set_up().await;
    let mut admin = Admin::connect(&broker).await;
    let mut stream = wire.receive(consumer).await.expect("opened");
    admin.connected(TOPIC, "s", &["c"]).await;
    assert_eq!(wire.health(ClientType::Consumer, consumer).await.expect("a response"), OK);
    assert_eq!(wire.health(ClientType::Producer, producer).await.expect("a response"), OK);

    admin.unload_topic(TOPIC).await;
    assert_eq!(end_of(&mut stream).await, Code::Unavailable);
    assert_eq!(wire.health(ClientType::Consumer, consumer).await.expect("a response"), CLOSE);
    // The client then subscribes again. It gets the same id, so its old health check stays valid.
    assert_eq!(wire.subscribe(exclusive("c")).await.expect("subscribed"), consumer);
    let mut stream = reopened(&mut wire, consumer).await;
    assert_eq!(wire.health(ClientType::Consumer, consumer).await.expect("a response"), OK);

    admin.delete_topic(TOPIC).await;
    assert_eq!(end_of(&mut stream).await, Code::Unavailable);
    assert_eq!(wire.health(ClientType::Consumer, consumer).await.expect("a response"), CLOSE);
    assert_eq!(wire.health(ClientType::Producer, producer).await.expect("a response"), CLOSE);
}

#[tokio::test]
async fn an_old_consumer_id_is_valid_after_a_restart() {
    for kind in [SubscriptionType::Exclusive, SubscriptionType::KeyShared] {
        let mut broker = Broker::start().await;
        let mut wire = Wire::connect(&broker).await;
        let producer = wire.create_producer(TOPIC, "p", true).await;
        let id = wire.subscribe(consumer(TOPIC, "s", kind, "c")).await.expect("subscribed");
        let mut stream = wire.receive(id).await.expect("opened");
        wire.send(message(TOPIC, producer, "p", b"before")).await.expect("sent");
        next(&mut stream).await;
        broker.kill().await;
        broker.restart().await;
        // No Subscribe: the Python client never sends one again.
        let mut wire = Wire::connect(&broker).await;
        let mut stream = wire.receive(id).await.expect("the id is known");
        let again = next(&mut stream).await;
        assert_eq!(again.payload, "before");
        wire.ack(&again, "s").await.expect("acknowledged");
        // Likewise, publish without calling CreateProducer again.
        wire.send(message(TOPIC, producer, "p", b"after")).await.expect("sent");
        assert_eq!(next(&mut stream).await.payload, "after");
        assert_eq!(wire.health(ClientType::Consumer, id).await.expect("a response"), OK);
    }
}

#[tokio::test]
async fn ids_fit_into_a_positive_signed_number() {
    let broker = Broker::start().await;
    let mut wire = Wire::connect(&broker).await;
    for i in 0..20 {
        let topic = format!("/default/t{}", i % 4);
        let producer = wire.create_producer(&topic, &format!("p{i}"), i % 2 == 0).await;
        let name = format!("c{i}");
        let request = consumer(&topic, &format!("s{i}"), SubscriptionType::Shared, &name);
        let consumer = wire.subscribe(request).await.expect("subscribed");
        for id in [producer, consumer] {
            assert!(i64::try_from(id).is_ok_and(|id| id > 0), "{id}");
        }
    }
}

/// Maximum message size on topics that upstream clients can reach: 4 MiB minus 64 KiB.
const MESSAGE_LEN_MAX: usize = (4 << 20) - (64 << 10);

#[tokio::test]
async fn the_largest_accepted_message_can_be_delivered() {
    for reliable in [true, false] {
        let broker = Broker::start().await;
        let mut wire = Wire::connect(&broker).await;
        let producer = wire.create_producer(TOPIC, "p", reliable).await;
        let consumer = wire.subscribe(exclusive("c")).await.expect("subscribed");
        let mut stream = wire.receive(consumer).await.expect("opened");
        Admin::connect(&broker).await.connected(TOPIC, "s", &["c"]).await;
        // The largest payload that is accepted lies within a few hundred bytes of the limit, and
        // the stub here keeps the default limit of 4 MiB, as all official clients do.
        let largest = vec![b'x'; MESSAGE_LEN_MAX - 512];
        wire.send(message(TOPIC, producer, "p", &largest)).await.expect("just small enough");
        assert_eq!(next(&mut stream).await.payload.len(), largest.len());
    }
}

#[tokio::test]
async fn every_unary_rpc_handles_an_empty_request() {
    let (_broker, wire, ..) = set_up().await;
    macro_rules! assert_responds {
        ($client:path, $($method:ident: $request:expr),+ $(,)?) => {{
            $(
                let mut client = <$client>::new(wire.channel.clone());
                let what = stringify!($method);
                // An empty request may fail, but must not hang or cause an internal error.
                if let Err(status) = crate::clients::within(what, client.$method($request)).await {
                    let is_internal = matches!(status.code(), Code::Internal | Code::Unknown);
                    assert!(!is_internal, "{what}: {status}");
                }
            )+
        }};
    }
    use consumer_service_client::ConsumerServiceClient;
    use danube_schema::schema_registry_client::SchemaRegistryClient;
    use danube_schema::*;
    use discovery_client::DiscoveryClient;
    use health_check_client::HealthCheckClient;
    use producer_service_client::ProducerServiceClient;
    use storage_service_client::StorageServiceClient;
    type Channel = tonic::transport::Channel;
    assert_responds!(ProducerServiceClient<Channel>,
        create_producer: ProducerRequest::default(),
        send_message: StreamMessage::default());
    assert_responds!(ConsumerServiceClient<Channel>,
        subscribe: ConsumerRequest::default(),
        receive_messages: ReceiveRequest::default(),
        ack: AckRequest::default(),
        nack: NackRequest::default());
    assert_responds!(DiscoveryClient<Channel>,
        topic_lookup: TopicLookupRequest::default(),
        topic_partitions: TopicLookupRequest::default());
    assert_responds!(HealthCheckClient<Channel>,
        health_check: HealthCheckRequest::default());
    assert_responds!(StorageServiceClient<Channel>,
        list_segment_descriptors: ListSegmentDescriptorsRequest::default());
    assert_responds!(SchemaRegistryClient<Channel>,
        register_schema: RegisterSchemaRequest::default(),
        get_schema: GetSchemaRequest::default(),
        get_latest_schema: GetLatestSchemaRequest::default(),
        list_versions: ListVersionsRequest::default(),
        check_compatibility: CheckCompatibilityRequest::default(),
        list_subjects: ListSubjectsRequest::default(),
        get_topic_schema_config: GetTopicSchemaConfigRequest::default());
}

#[tokio::test]
async fn many_streams_on_one_connection() {
    const SUBSCRIPTIONS: usize = 10;
    const CONSUMERS: usize = 50;
    let broker = Broker::start().await;
    let mut wire = Wire::connect(&broker).await;
    let producer = wire.create_producer(TOPIC, "p", true).await;
    let mut streams = Vec::new();
    for subscription in 0..SUBSCRIPTIONS {
        for name in 0..CONSUMERS {
            let subscription = format!("s{subscription}");
            let name = format!("c{name}");
            let request = consumer(TOPIC, &subscription, SubscriptionType::Shared, &name);
            let id = wire.subscribe(request).await.expect("subscribed");
            streams.push((subscription, wire.receive(id).await.expect("opened")));
        }
    }
    let mut admin = Admin::connect(&broker).await;
    admin
        .until(TOPIC, "all are connected", |d| {
            let consumers = d.subscriptions.iter().flat_map(|s| &s.consumers);
            consumers.filter(|c| c.connected).count() == SUBSCRIPTIONS * CONSUMERS
        })
        .await;
    // Delivery is round robin, so each consumer of each subscription receives exactly one message.
    for _ in 0..CONSUMERS {
        wire.send(message(TOPIC, producer, "p", b"m")).await.expect("sent");
    }
    for (subscription, stream) in &mut streams {
        let message = next(stream).await;
        wire.ack(&message, subscription).await.expect("acknowledged");
    }
}

#[tokio::test]
async fn a_rejected_publish_is_an_invalid_argument() {
    for reliable in [true, false] {
        let broker = Broker::start().await;
        let mut wire = Wire::connect(&broker).await;
        let producer = wire.create_producer(TOPIC, "p", reliable).await;
        for len in [MESSAGE_LEN_MAX + 1, (4 << 20) - 1_000, (4 << 20) + 1, 6 << 20] {
            let oversize = message(TOPIC, producer, "p", &vec![b'x'; len]);
            let rejection = wire.send(oversize).await.expect_err("too large");
            assert_eq!(rejection.code(), Code::InvalidArgument, "{len} bytes: {rejection}");
            let text = rejection.message();
            assert!(text.contains(&MESSAGE_LEN_MAX.to_string()), "names the limit: {text}");
        }
        // The producer still works after the rejections.
        wire.send(message(TOPIC, producer, "p", b"small")).await.expect("sent");
    }
}

#[tokio::test]
async fn a_mismatched_delivery_strategy_is_accepted_and_ignored() {
    let (broker, mut wire, _, consumer) = set_up().await;
    let plain = wire.create_producer(TOPIC, "unaware", false).await;
    let mut stream = wire.receive(consumer).await.expect("opened");
    wire.send(message(TOPIC, plain, "unaware", b"kept")).await.expect("sent");
    next(&mut stream).await;
    drop(stream);
    // The topic is still Reliable, so the unacked message is redelivered.
    let mut stream = wire.receive(consumer).await.expect("opened");
    assert_eq!(next(&mut stream).await.payload, "kept");
    assert_eq!(Admin::connect(&broker).await.describe(TOPIC).await.delivery, "Reliable");
}
