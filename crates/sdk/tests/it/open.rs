//! Tests of the calls that it takes to open a producer on an existing session.

use crate::server::{MockBroker, MockSession, opened, wait_for};
use danube_sdk::{Client, Producer};
use danube_wire::proto::stream::{BrokerFrame, ProducerOpened, Refusal};
use std::sync::atomic::Ordering;

const TOPIC: &str = "/default/t";

/// Returns a client whose session is kept open by a producer on another topic.
async fn connected(server: &mut MockBroker) -> (Client, MockSession, Producer) {
    server.topology.describes_cluster.store(true, Ordering::Relaxed);
    let client = server.client();
    let opening = tokio::spawn(client.producer("/default/first").open());
    let mut stream = server.session().await;
    stream.open(0).await;
    let first = wait_for("the producer", opening).await.expect("no panic").expect("opened");
    take_discovery_calls(server);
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
    stream.refuse(base.producer, (0, 0), Refusal::Precondition, "it is partitioned").await;
    let mut topics = [stream.open(0).await.topic, stream.open(0).await.topic];
    topics.sort();
    let producer = wait_for("the producer", opening).await.expect("no panic").expect("opened");
    assert_eq!((topics, producer.partition_count()), (parts, 2));
    assert_eq!(take_discovery_calls(&server), 1);
}

#[tokio::test]
async fn a_refusing_or_silent_broker_does_not_block_the_topics_of_others() {
    for is_silent in [false, true] {
        let (mut server, mut owner) = (MockBroker::start().await, MockBroker::start().await);
        let moved = server.topology.moved_topics.clone();
        moved.lock().expect("no panic").insert(TOPIC.into(), owner.url.clone());
        let (client, mut stream, _first) = connected(&mut server).await;
        let opening = tokio::spawn(client.producer(TOPIC).open());
        let tried = stream.next_open_request().await;
        if !is_silent {
            stream.refuse(tried.producer, (0, 0), Refusal::Retry, "it has another owner").await;
        }
        let mut at_owner = owner.session().await;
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
async fn an_earlier_broker_is_always_asked_first() {
    let mut server = MockBroker::start().await;
    let client = server.client();
    let opening = tokio::spawn(async move {
        [client.producer("/default/first").open().await, client.producer(TOPIC).open().await]
    });
    let mut stream = server.session().await;
    stream.open(0).await;
    stream.open(0).await;
    assert!(wait_for("both", opening).await.expect("no panic").iter().all(Result::is_ok));
    assert_eq!(take_discovery_calls(&server), 4);
}

#[tokio::test]
async fn named_and_exclusive_producers_look_up_the_owner_in_a_cluster() {
    let mut server = MockBroker::start().await;
    let (client, mut stream, _first) = connected(&mut server).await;
    for builder in [client.producer(TOPIC).name("p"), client.producer(TOPIC).exclusive()] {
        let opening = tokio::spawn(builder.open());
        stream.open(0).await;
        wait_for("the producer", opening).await.expect("no panic").expect("opened");
        assert_eq!(take_discovery_calls(&server), 2);
    }
}
