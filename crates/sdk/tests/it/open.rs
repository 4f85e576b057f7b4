//! Tests of the calls that it takes to open a producer.

use crate::server::{FrozenClock, MockBroker, MockStream, opened, wait_for};
use danube_sdk::{Client, NewMessage, Producer};
use danube_wire::peer::{BROKERS, SESSION_BROKER};
use danube_wire::proto::stream::{
    BrokerFrame, Locate, Located, PartitionOwner, ProducerOpened, Refusal,
};
use std::sync::atomic::Ordering;
use std::time::Duration;

const TOPIC: &str = "/default/t";

fn set_header(server: &MockBroker, name: &'static str, value: &str) {
    let mut metadata = server.topology.stream_metadata.lock().expect("no panic");
    metadata.insert(name, value.parse().expect("ASCII"));
}

/// Answers the next open request with these partitions and owners, and returns its mode.
async fn locate(stream: &mut MockStream, owners: &[(&str, &str)]) -> Locate {
    let open = stream.next_open_request().await;
    let mut located = Located { producer: open.producer, partitions: Vec::new() };
    for &(topic, url) in owners {
        let broker_url = url.to_owned();
        let connect_url = url.to_owned();
        located.partitions.push(PartitionOwner { topic: topic.into(), broker_url, connect_url });
    }
    stream.respond(BrokerFrame { located: vec![located], ..Default::default() }).await;
    open.locate()
}

/// Returns a client whose stream is kept open by a producer on another topic.
async fn connected(server: &mut MockBroker) -> (Client, MockStream, Producer) {
    set_header(server, SESSION_BROKER, &server.url);
    let client = server.client();
    let opening = tokio::spawn(client.producer("/default/first").open());
    let mut stream = server.stream().await;
    stream.open(0).await;
    let first = wait_for("the producer", opening).await.expect("no panic").expect("opened");
    assert_eq!(take_discovery_calls(server), 0);
    (client, stream, first)
}

fn take_discovery_calls(server: &MockBroker) -> u32 {
    server.topology.lookups.swap(0, Ordering::Relaxed)
        + server.topology.partition_lookups.swap(0, Ordering::Relaxed)
}

#[tokio::test]
async fn a_standalone_broker_opens_any_producer_in_one_call() {
    let mut server = MockBroker::start().await;
    server.topology.is_standalone.store(true, Ordering::Relaxed);
    let (client, mut stream, _first) = connected(&mut server).await;
    let opening = tokio::spawn(client.producer(TOPIC).name("p").exclusive().open());
    let open = stream.open(0).await;
    wait_for("the producer", opening).await.expect("no panic").expect("opened");
    assert_eq!((open.topic.as_str(), open.producer_name.as_str()), (TOPIC, "p"));
    assert_eq!(take_discovery_calls(&server), 0);
}

#[tokio::test]
async fn a_refused_base_name_leads_to_its_partitions() {
    let mut server = MockBroker::start().await;
    server.topology.is_standalone.store(true, Ordering::Relaxed);
    let parts = [0, 1].map(|index| format!("{TOPIC}-part-{index}"));
    server.topology.partitions.lock().expect("no panic").insert(TOPIC.into(), parts.to_vec());
    let (client, mut stream, _first) = connected(&mut server).await;
    let opening = tokio::spawn(client.producer(TOPIC).open());
    let base = stream.next_open_request().await;
    stream.refuse(base.producer, 0, 0, Refusal::Precondition, "it is partitioned").await;
    let mut topics = [stream.open(0).await.topic, stream.open(0).await.topic];
    topics.sort();
    let producer = wait_for("the producer", opening).await.expect("no panic").expect("opened");
    assert_eq!((topics, producer.partition_count()), (parts, 2));
    assert_eq!(server.topology.partition_lookups.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn a_refusing_or_silent_broker_does_not_block_the_topics_of_others() {
    for is_silent in [false, true] {
        let mut server = MockBroker::start().await;
        let mut owner = MockBroker::start().await;
        set_header(&server, BROKERS, &owner.url);
        let moved = server.topology.moved_topics.clone();
        moved.lock().expect("no panic").insert(TOPIC.into(), owner.url.clone());
        // Otherwise a slow response to the first open would count as silence.
        let frozen = FrozenClock::start();
        let (client, mut stream, _first) = connected(&mut server).await;
        drop(frozen);
        let opening = tokio::spawn(client.producer(TOPIC).open());
        let tried = stream.next_open_request().await;
        if !is_silent {
            stream.refuse(tried.producer, 0, 0, Refusal::Retry, "it has another owner").await;
        }
        let mut at_owner = owner.stream().await;
        assert_ne!(at_owner.open(0).await.producer_name, tried.producer_name);
        wait_for("the producer", opening).await.expect("no panic").expect("opened");
        if is_silent {
            let producers_opened = vec![ProducerOpened { producer: tried.producer, ..opened() }];
            stream.respond(BrokerFrame { producers_opened, ..Default::default() }).await;
            assert_eq!(stream.close().await, tried.producer, "a late open is closed");
        }
    }
}

#[tokio::test]
async fn a_broker_that_does_not_name_itself_is_always_asked_first() {
    let mut server = MockBroker::start().await;
    let client = server.client();
    let opening = tokio::spawn(async move {
        [client.producer("/default/first").open().await, client.producer(TOPIC).open().await]
    });
    let mut stream = server.stream().await;
    stream.open(0).await;
    stream.open(0).await;
    assert!(wait_for("both", opening).await.expect("no panic").iter().all(Result::is_ok));
    assert_eq!(take_discovery_calls(&server), 4);
}

#[tokio::test]
async fn a_named_exclusive_producer_opens_each_partition_on_its_owner_without_a_lookup() {
    let mut server = MockBroker::start().await;
    let mut owner = MockBroker::start().await;
    let (client, mut stream, _first) = connected(&mut server).await;
    let opening = tokio::spawn(client.producer(TOPIC).name("p").exclusive().open());
    let owners = [("/default/t-part-0", &*server.url), ("/default/t-part-1", &*owner.url)];
    assert_eq!(locate(&mut stream, &owners).await, Locate::IfNeeded);
    assert_eq!(stream.open(0).await.producer_name, "p-0");
    let mut at_owner = owner.stream().await;
    assert_eq!(at_owner.open(0).await.topic, "/default/t-part-1");
    let producer = wait_for("the producer", opening).await.expect("no panic").expect("opened");
    assert_eq!(producer.partition_count(), 2);
    assert_eq!(take_discovery_calls(&server) + take_discovery_calls(&owner), 0);
}

#[tokio::test]
async fn a_requested_partition_is_created_and_followed_to_its_owner_without_a_lookup() {
    let mut server = MockBroker::start().await;
    let mut owner = MockBroker::start().await;
    let (client, mut stream, _first) = connected(&mut server).await;
    let opening = tokio::spawn(client.producer(TOPIC).partitions(1).open());
    assert_eq!(locate(&mut stream, &[]).await, Locate::Always);
    locate(&mut stream, &[("/default/t-part-0", owner.url.as_str())]).await;
    let mut at_owner = owner.stream().await;
    assert_eq!(at_owner.open(0).await.topic, "/default/t-part-0");
    wait_for("the producer", opening).await.expect("no panic").expect("opened");
    assert_eq!(take_discovery_calls(&server) + take_discovery_calls(&owner), 0);
}

#[tokio::test]
async fn the_first_task_creates_its_queue_with_the_open_request() {
    let mut server = MockBroker::start().await;
    set_header(&server, SESSION_BROKER, "http://advertised.invalid");
    let client = server.client();
    let task = tokio::spawn(async move { client.submit(TOPIC, NewMessage::new("m")).await });
    let mut stream = server.stream().await;
    assert!(stream.open(0).await.task_queue);
    let batch = stream.batch().await;
    stream.ack(&batch, 0).await;
    let id = wait_for("the task", task).await.expect("no panic").expect("stored");
    assert_eq!(id.broker_url(), "http://advertised.invalid");
    assert_eq!(take_discovery_calls(&server), 0);
}

#[tokio::test]
async fn a_missing_owner_or_a_redirect_loop_leads_to_a_lookup() {
    let mut server = MockBroker::start().await;
    let (client, mut stream, _first) = connected(&mut server).await;
    for (url, redirects) in [("", 1), (server.url.as_str(), 3)] {
        let opening = tokio::spawn(client.producer(TOPIC).open());
        for _ in 0..redirects {
            locate(&mut stream, &[(TOPIC, url)]).await;
        }
        assert_eq!(stream.open(0).await.locate(), Locate::Never);
        wait_for("the producer", opening).await.expect("no panic").expect("opened");
        assert_eq!(take_discovery_calls(&server), 1);
    }
}

#[tokio::test]
async fn a_late_open_is_closed_before_its_name_is_used_again() {
    let mut server = MockBroker::start().await;
    let other = MockBroker::start().await;
    set_header(&server, BROKERS, &other.url);
    // Only the late open may outlast the client's wait. A slow lookup would go to the other broker.
    let _frozen = FrozenClock::start();
    let (client, mut stream, _first) = connected(&mut server).await;
    let opening = tokio::spawn(client.producer(TOPIC).name("p").open());
    let late = stream.next_open_request().await;
    let lookup = server.hold_next_lookup();
    tokio::time::advance(Duration::from_secs(1)).await;
    drop(lookup.await);
    let unrelated = tokio::spawn(client.producer("/default/unrelated").open());
    assert_eq!(stream.open(0).await.topic, "/default/unrelated");
    let _unrelated = wait_for("the other producer", unrelated).await;
    let producers_opened = vec![ProducerOpened { producer: late.producer, ..opened() }];
    stream.respond(BrokerFrame { producers_opened, ..Default::default() }).await;
    assert_eq!(stream.close().await, late.producer);
    assert!(stream.received.rest.open_producers.is_empty());
    assert_eq!(stream.open(0).await.producer_name, "p");
    wait_for("the producer", opening).await.expect("no panic").expect("opened");
}

#[tokio::test]
async fn a_broker_that_has_ended_a_stream_is_not_asked_first() {
    let mut server = MockBroker::start().await;
    let mut other = MockBroker::start().await;
    set_header(&server, BROKERS, &format!("{},{}", server.url, other.url));
    // A slow lookup would go to the next broker.
    let _frozen = FrozenClock::start();
    let (client, mut stream, _first) = connected(&mut server).await;
    let opening = tokio::spawn(client.producer(TOPIC).open());
    stream.next_open_request().await;
    stream.fail(tonic::Status::unavailable("connect to another broker")).await;
    let mut at_other = other.stream().await;
    assert_eq!(at_other.open(0).await.topic, TOPIC);
    wait_for("the producer", opening).await.expect("no panic").expect("opened");
    assert_eq!(take_discovery_calls(&server), 0);
}

#[tokio::test]
async fn an_idle_client_learns_of_a_broker_that_replaces_all_that_it_knew() {
    let mut server = MockBroker::start().await;
    let mut new = MockBroker::start().await;
    set_header(&server, BROKERS, &server.url);
    let (client, _stream, first) = connected(&mut server).await;
    drop(first);
    set_header(&server, BROKERS, &new.url);
    let give_up_at = std::time::Instant::now() + Duration::from_secs(60);
    while !format!("{client:?}").contains(&new.url) {
        assert!(std::time::Instant::now() < give_up_at, "the list was not refreshed");
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(1)).await;
        tokio::time::resume();
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    drop(server);
    let opening = tokio::spawn(client.producer(TOPIC).open());
    let mut at_new = new.stream().await;
    assert_eq!(at_new.open(0).await.topic, TOPIC);
    wait_for("the producer", opening).await.expect("no panic").expect("opened");
}
