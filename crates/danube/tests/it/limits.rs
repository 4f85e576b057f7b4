//! Tests that namespace and topic settings take effect immediately and appear in `topics explain`.

use crate::harness::{Node, danube, danube_ok};
use crate::wire::{Wire, message};
use danube_wire::proto::danube::ConsumerRequest;
use danube_wire::proto::danube::consumer_request::SubscriptionType;
use serde_json::Value;
use tokio::task::block_in_place;
use tonic::Code;

fn ctl(node: &Node, arguments: &[&str]) -> String {
    danube_ok(&[&["ctl", "--endpoint", node.addresses().admin.as_str()], arguments].concat())
}

/// Returns the value and the origin of a setting, as reported by `topics explain`.
fn explained(node: &Node, topic: &str, name: &str) -> (String, String) {
    let text = ctl(node, &["topics", "explain", topic, "--output", "json"]);
    let found: Value = serde_json::from_str(&text).expect("JSON");
    let settings = found["settings"].as_array().expect("a list").clone();
    let setting = settings.into_iter().find(|setting| setting["name"] == name).expect(name);
    let text = |key: &str| setting[key].as_str().expect("text").to_owned();
    (text("value"), text("origin"))
}

fn value_and_origin(value: &str, origin: &str) -> (String, String) {
    (value.to_owned(), origin.to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_most_specific_limit_applies_immediately() {
    let mut node = block_in_place(Node::start);
    let topic = "/default/jobs";
    block_in_place(|| ctl(&node, &["topics", "create", topic, "--intent", "event_stream"]));
    let name = "max_producers_per_topic";
    block_in_place(|| {
        assert_eq!(explained(&node, topic, name), value_and_origin("no limit", "broker default"));
    });
    let mut wire = Wire::connect(&node.addresses().broker).await;
    wire.create_producer(topic, "p1").await.expect("no limit yet");
    block_in_place(|| {
        ctl(
            &node,
            &["namespaces", "set-policies", "default", "--limit", "max_producers_per_topic=1"],
        );
        assert_eq!(explained(&node, topic, name), value_and_origin("1", "namespace policy"));
    });
    let refused = wire.create_producer(topic, "p2").await.expect_err("the limit is one");
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
    block_in_place(|| {
        ctl(&node, &["topics", "configure", topic, "--limit", "max_producers_per_topic=2"]);
        assert_eq!(explained(&node, topic, name), value_and_origin("2", "override"));
    });
    wire.create_producer(topic, "p2").await.expect("two are allowed here");
    wire.create_producer(topic, "p3").await.expect_err("the limit is two");
    block_in_place(|| {
        node.kill();
        node.restart();
        assert_eq!(explained(&node, topic, name), value_and_origin("2", "override"));
        ctl(&node, &["topics", "configure", topic, "--unset", name]);
        ctl(&node, &["namespaces", "set-policies", "default", "--unset", name]);
        assert_eq!(explained(&node, topic, name), value_and_origin("no limit", "broker default"));
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumers_subscriptions_sizes_and_rates_are_limited() {
    let node = block_in_place(Node::start);
    let topic = "/default/jobs";
    block_in_place(|| {
        ctl(&node, &["topics", "create", topic, "--intent", "event_stream"]);
        ctl(
            &node,
            &[
                "topics",
                "configure",
                topic,
                "--limit",
                "max_subscriptions_per_topic=1",
                "--limit",
                "max_consumers_per_subscription=1",
                "--limit",
                "max_message_size=100",
                "--limit",
                "max_publish_rate=2",
            ],
        );
    });
    let mut wire = Wire::connect(&node.addresses().broker).await;
    let shared = |name: &str| ConsumerRequest {
        request_id: 1,
        topic_name: topic.to_owned(),
        consumer_name: name.to_owned(),
        subscription: "s".to_owned(),
        subscription_type: SubscriptionType::Shared.into(),
        key_filters: Vec::new(),
    };
    wire.consumers.subscribe(shared("c1")).await.expect("the first");
    let second = wire.consumers.subscribe(shared("c2")).await.expect_err("one consumer");
    assert!(
        second.message().contains("max_consumers_per_subscription of 1 (override)"),
        "{second}"
    );
    let other = wire.subscribe(topic, "t", "c1").await.expect_err("one subscription");
    assert!(other.message().contains("max_subscriptions_per_topic of 1"), "{other}");
    let producer = wire.create_producer(topic, "p").await.expect("attached");
    let send = |len: usize| message(topic, producer, "p", vec![b'x'; len]);
    let large = wire.send(send(200)).await.expect_err("too large");
    assert_eq!(large.code(), Code::InvalidArgument, "{large}");
    wire.send(send(1)).await.expect("within the rate");
    let mut refused = None;
    for _ in 0..20 {
        if let Err(status) = wire.send(send(1)).await {
            refused = Some(status);
            break;
        }
    }
    let refused = refused.expect("even a slow machine exceeds two publishes per second");
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
    assert!(refused.message().contains("max_publish_rate of 2 messages per second; retry after"));
    block_in_place(|| ctl(&node, &["topics", "configure", topic, "--unset", "max_publish_rate"]));
    for _ in 0..20 {
        wire.send(send(1)).await.expect("no limit any more");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscription_delivers_all_messages_within_its_dispatch_rate() {
    let node = block_in_place(Node::start);
    let topic = "/default/jobs";
    block_in_place(|| {
        ctl(&node, &["topics", "create", topic, "--intent", "event_stream"]);
        ctl(&node, &["topics", "configure", topic, "--limit", "max_subscription_dispatch_rate=20"]);
    });
    let mut wire = Wire::connect(&node.addresses().broker).await;
    let consumer = wire.subscribe(topic, "s", "c").await.expect("attached");
    let mut stream = wire.receive(consumer).await.expect("open");
    let producer = wire.create_producer(topic, "p").await.expect("attached");
    let began = std::time::Instant::now();
    for n in 0..50_u32 {
        wire.send(message(topic, producer, "p", n.to_string().into_bytes())).await.expect("stored");
    }
    for _ in 0..50 {
        crate::wire::within("a message", stream.message()).await.expect("open").expect("one");
    }
    // The first 20 are a burst and the other 30 take 1.5 s. A slow machine only takes longer.
    assert!(began.elapsed().as_millis() >= 1_400, "{:?}", began.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sync_mode_of_a_topic_changes_while_producers_are_connected() {
    let node = block_in_place(Node::start);
    let topic = "/default/jobs";
    block_in_place(|| {
        ctl(&node, &["topics", "create", topic, "--intent", "task_queue"]);
        assert_eq!(
            explained(&node, topic, "wal_sync_mode"),
            value_and_origin("fsync_batch", "intent")
        );
    });
    let mut wire = Wire::connect(&node.addresses().broker).await;
    let producer = wire.create_producer(topic, "p").await.expect("attached");
    wire.send(message(topic, producer, "p", b"a".to_vec())).await.expect("stored");
    block_in_place(|| {
        ctl(&node, &["topics", "configure", topic, "--wal-sync-mode", "async"]);
        assert_eq!(explained(&node, topic, "wal_sync_mode"), value_and_origin("async", "override"));
        let text = ctl(&node, &["topics", "explain", topic]);
        assert!(
            text.contains("Publish: an acknowledged publish survives nothing for certain"),
            "{text}"
        );
    });
    wire.send(message(topic, producer, "p", b"b".to_vec())).await.expect("the same producer");
    block_in_place(|| {
        ctl(&node, &["topics", "create", "/default/live", "--intent", "realtime"]);
        let refused = danube(&[
            "ctl",
            "--endpoint",
            &node.addresses().admin,
            "topics",
            "configure",
            "/default/live",
            "--retention-time",
            "7d",
        ]);
        assert_eq!(refused.code, 1, "{refused:?}");
        assert!(refused.stderr.contains("is NonReliable: it stores no messages"), "{refused:?}");
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscription_retains_messages_published_before_its_first_consumer() {
    let mut node = block_in_place(Node::start);
    let topic = "/default/jobs";
    block_in_place(|| {
        ctl(&node, &["topics", "create", topic, "--intent", "task_queue"]);
        ctl(&node, &["topics", "create-subscription", topic, "-s", "w"]);
        ctl(&node, &["topics", "publish", topic, "-m", "early", "--key", "k"]);
        node.kill();
        node.restart();
    });
    let mut wire = Wire::connect(&node.addresses().broker).await;
    let consumer = wire.subscribe(topic, "w", "c").await.expect("attached");
    let mut stream = wire.receive(consumer).await.expect("open");
    let got = crate::wire::within("a message", stream.message()).await.expect("open").expect("one");
    assert_eq!(&got.payload[..], b"early");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn explain_reports_the_enforced_max_message_size() {
    let node = block_in_place(Node::start);
    let topic = "/default/t";
    let mut wire = Wire::connect(&node.addresses().broker).await;
    let producer = wire.create_producer(topic, "p").await.expect("created");
    let (size, _) = block_in_place(|| explained(&node, topic, "max_message_size"));
    let bytes = vec![0; size.parse().expect("a number")];
    let refused = wire.send(message(topic, producer, "p", bytes)).await.expect_err("too large");
    assert!(refused.message().contains(&format!("max_message_size of {size} bytes")), "{refused}");
}
