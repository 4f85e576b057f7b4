//! Messages published to a topic without subscriptions: a reliable topic keeps them for its next
//! subscription, and on a topic that drops them the producer is warned or refused.

use super::*;
use crate::wire::offset_of;
use danube_sdk::Client;
use tokio::task::block_in_place;

const JOBS: &str = "/default/jobs";
const LIVE: &str = "/default/live";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_wait_for_the_first_subscription_on_both_protocols() {
    let mut node = block_in_place(Node::start);
    let queues = [JOBS, "/default/native", "/default/made"];
    for queue in queues {
        block_in_place(|| topics_ok(&node, &["create", queue, "--intent", "task_queue"]));
        let mut wire = Wire::connect(&node.addresses().broker).await;
        publish(&mut wire, queue, ["one", "two"]).await;
    }
    block_in_place(|| {
        for verb in ["describe", "explain"] {
            let output = topics_ok(&node, &[verb, JOBS]);
            assert!(output.contains("will be delivered to the next subscription"), "{output}");
        }
        node.kill();
        node.restart();
    });

    let mut wire = Wire::connect(&node.addresses().broker).await;
    let worker = wire.subscribe(JOBS, "workers", "w").await.expect("attached");
    let mut stream = wire.receive(worker).await.expect("open");
    for offset in 0..2 {
        let job = receive(&mut stream).await;
        assert_eq!(offset_of(&job), offset);
        wire.ack(&job, "workers").await.expect("done");
    }
    let client = Client::connect(&node.addresses().broker).await.expect("connected");
    let native = client.consumer(queues[1], "workers").subscribe().await.expect("attached");
    let first = crate::wire::within("a job", native.next()).await.expect("a job");
    assert_eq!(first.offset(), 0);
    block_in_place(|| {
        topics_ok(&node, &["create-subscription", queues[2], "-s", "workers"]);
        assert_eq!(topics_json(&node, &["describe", queues[2]])["subscriptions"][0]["backlog"], 2);
        // A second subscription starts after the finished tasks.
        topics_ok(&node, &["create-subscription", JOBS, "-s", "others"]);
        let described = topics_json(&node, &["describe", JOBS]);
        assert_eq!(described["subscriptions"][0]["backlog"], 0, "{described}");
        assert!(described["unheard"].is_null());
    });
}

/// Checks that deleting and recreating a subscription neither misses nor repeats a job.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_published_between_two_subscriptions_are_kept() {
    let node = block_in_place(Node::start);
    block_in_place(|| {
        topics_ok(&node, &["create", JOBS, "--intent", "task_queue"]);
        topics_ok(&node, &["create-subscription", JOBS, "-s", "workers"]);
    });
    let mut wire = Wire::connect(&node.addresses().broker).await;
    publish(&mut wire, JOBS, ["before"]).await;
    block_in_place(|| topics_ok(&node, &["unsubscribe", JOBS, "-s", "workers"]));
    publish(&mut wire, JOBS, ["between"]).await;
    let worker = wire.subscribe(JOBS, "workers", "w").await.expect("attached");
    let mut stream = wire.receive(worker).await.expect("open");
    assert_eq!(receive(&mut stream).await.payload, "between");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_producer_is_warned_when_the_topic_has_no_subscription() {
    let node = block_in_place(Node::start);
    let client = Client::connect(&node.addresses().broker).await.expect("connected");
    let producer = client.producer(LIVE).non_reliable().open().await.expect("opened");
    let warning = producer.warning().expect("the topic has no subscription");
    assert!(warning.contains("messages published now are lost"), "{warning}");
    block_in_place(|| assert!(topics_ok(&node, &["describe", LIVE]).contains(&warning)));
    let _consumer = client.consumer(LIVE, "s").subscribe().await.expect("attached");
    let producer = client.producer(LIVE).open().await.expect("opened");
    assert_eq!(producer.warning(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn default_intent_applies_to_topics_created_without_an_intent() {
    let home = tempfile::tempdir().expect("a directory");
    let file = home.path().join("danube.yml");
    std::fs::write(&file, "default_intent: task_queue\n").expect("written");
    let flags = ["--config-file", file.to_str().expect("UTF-8")];
    let node = block_in_place(|| Node::start_with(&flags));
    let mut wire = Wire::connect(&node.addresses().broker).await;
    wire.create_non_reliable_producer(JOBS, "p").await.expect("the topic is created on first use");
    block_in_place(|| {
        topics_ok(&node, &["create", "/default/plain"]);
        topics_ok(&node, &["create", LIVE, "--dispatch-strategy", "non_reliable"]);
        let intent =
            |topic: &str| topics_json(&node, &["describe", topic])["intent"]["intent"].clone();
        assert_eq!(
            [JOBS, "/default/plain", LIVE].map(intent),
            ["task_queue".into(), "task_queue".into(), Value::Null]
        );
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_new_subscription_of_a_declared_topic_gets_its_history_unless_it_is_upstreams() {
    const ORDERS: &str = "/default/eu/orders";
    let node = block_in_place(Node::start);
    block_in_place(|| topics_ok(&node, &["create", ORDERS]));
    let mut wire = Wire::connect(&node.addresses().broker).await;
    publish(&mut wire, ORDERS, ["one", "two"]).await;
    let client = Client::connect(&node.addresses().broker).await.expect("connected");
    for (source, name) in [(ORDERS, "by-name"), ("/default/*/orders", "by-pattern")] {
        let consumer = client.consumer(source, name).subscribe().await.expect("attached");
        let first = crate::wire::within("an event", consumer.next()).await.expect("an event");
        assert_eq!(first.offset(), 0, "{name}");
    }
    wire.subscribe(ORDERS, "upstream", "c").await.expect("attached");
    block_in_place(|| {
        topics_ok(&node, &["create-subscription", ORDERS, "-s", "command"]);
        topics_ok(&node, &["create-subscription", ORDERS, "-s", "late", "--start", "latest"]);
        let described = topics_json(&node, &["describe", ORDERS]);
        assert_eq!(described["intent"]["intent"], "event_stream");
        let subscriptions = described["subscriptions"].as_array().expect("a list");
        let backlog = |name: &str| {
            let found = subscriptions.iter().find(|subscription| subscription["name"] == name);
            found.expect("it exists")["backlog"].clone()
        };
        assert_eq!(["command", "late", "upstream"].map(backlog), [2, 0, 0]);
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_on_a_topic_that_a_producer_created_reaches_the_first_subscription() {
    let node = block_in_place(Node::start);
    let client = Client::connect(&node.addresses().broker).await.expect("connected");
    let producer = client.producer(JOBS).open().await.expect("opened");
    assert_eq!(producer.warning(), None);
    client.submit(JOBS, danube_sdk::NewMessage::new("task")).await.expect("stored");
    let consumer = client.consumer(JOBS, "billing").subscribe().await.expect("attached");
    let task = crate::wire::within("a task", consumer.next()).await.expect("a task");
    assert_eq!(task.offset(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reliable_producer_is_refused_by_a_topic_that_stores_nothing_unless_it_has_an_intent() {
    const TICKS: &str = "/default/ticks";
    let node = block_in_place(Node::start);
    block_in_place(|| topics_ok(&node, &["create", TICKS, "--intent", "realtime"]));
    let mut wire = Wire::connect(&node.addresses().broker).await;
    wire.create_non_reliable_producer(LIVE, "first").await.expect("creates the topic");
    let refusal = wire.create_producer(LIVE, "upstream").await.expect_err("refused");
    assert!(refusal.message().contains("--intent event_stream"), "{refusal}");
    wire.create_producer(TICKS, "upstream").await.expect("the intent wins");
    let client = Client::connect(&node.addresses().broker).await.expect("connected");
    let Err(refusal) = client.producer(LIVE).reliable().open().await else { panic!("opened") };
    assert!(refusal.to_string().contains("stores nothing"), "{refusal}");
    client.producer(TICKS).reliable().open().await.expect("the intent wins");
}
