//! What consumers and schedules find when their topic is served again.

use super::Cluster;
use super::operator_errors::{JOBS, ctl};
use crate::harness::Node;
use crate::wire::within;
use danube_catalog::CONSUMERS_MAX;
use danube_sdk::{Client, Consumer, NewMessage};

const LIVE: &str = "/default/live";

async fn filtered(client: &Client, name: &str, filter: &str) -> Consumer {
    let consumer = client.consumer(JOBS, "workers").name(name).key_shared([filter]);
    consumer.subscribe().await.expect("subscribes")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_skips_no_key_of_a_consumer_that_the_catalog_has_evicted() {
    let mut node = Node::start();
    assert_eq!(ctl(&node, &format!("topics create {JOBS} --intent task_queue")).code, 0);
    let client = Client::builder(&node.addresses().broker).build().unwrap();
    filtered(&client, "first", "a").await.close().await;
    for number in 0..CONSUMERS_MAX {
        filtered(&client, &format!("later-{number}"), "b").await.close().await;
    }
    node.kill();
    node.restart();

    let early = filtered(&client, "early", "b").await;
    for key in ["a", "b"] {
        client.submit(JOBS, NewMessage::new("job").key(key)).await.unwrap();
    }
    assert_eq!(within("the later key", early.next()).await.unwrap().key(), Some("b"));
    let first = filtered(&client, "first", "a").await;
    assert_eq!(within("the held key", first.next()).await.unwrap().key(), Some("a"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_offsets_of_a_topic_that_stores_nothing_rise_with_each_move() {
    let cluster = Cluster::start();
    cluster.ok(&format!("topics create {LIVE} --dispatch-strategy non_reliable"));
    let mut offsets = Vec::new();
    // Among three brokers, the topic must return to one of them.
    for _ in 0..4 {
        let owner = cluster.owner(LIVE);
        let client = cluster.client(owner);
        let consumer = client.consumer(LIVE, "watchers").subscribe().await.unwrap();
        client.producer(LIVE).open().await.unwrap().send("now", None).await.unwrap();
        offsets.push(within("the message", consumer.next()).await.unwrap().offset());
        consumer.close().await;
        cluster.ok(&format!("topics unload {LIVE}"));
        cluster.until("the topic has moved", |cluster| cluster.owner(LIVE) != owner);
    }
    assert!(offsets.is_sorted_by(|earlier, later| earlier < later), "{offsets:?}");
}

#[test]
fn apply_warns_of_a_schedule_whose_broker_is_down() {
    let (mut cluster, owner) = Cluster::replicated("task_queue --persistence wal");
    let manifest = cluster.home.path().join("schedule.yml");
    let topic = format!("name: {JOBS}, intent: task_queue, persistence: wal");
    let schedule = "schedules: {report: {every: 1h, message: go}}";
    std::fs::write(&manifest, format!("topics: [{{{topic}, {schedule}}}]")).unwrap();
    cluster.nodes[owner].kill();
    cluster.until_declared_dead(owner);
    let run = cluster.ctl(&format!("apply -f {}", manifest.display()));
    assert!(run.code == 0 && run.stdout.contains("its broker is down"), "{run:?}");
}
