//! Tests that topics are created from a matching template on first use, over both protocols.

use crate::harness::{Node, danube, danube_ok};
use crate::wire::{Wire, connect, message, within};
use danube_sdk::Client;
use danube_wire::proto::danube::TopicLookupRequest;
use danube_wire::proto::danube::discovery_client::DiscoveryClient;
use serde_json::Value;
use tokio::task::block_in_place;

const TEMPLATES: &str = "namespaces: [agents]
templates:
  - {pattern: /agents/**, intent: task_queue, labels: {team: agents}}
  - {pattern: /agents/*/live, intent: realtime}
";

fn ctl(node: &Node, arguments: &[&str]) -> String {
    let admin = node.addresses().admin.as_str();
    block_in_place(|| danube_ok(&[&["ctl", "--endpoint", admin], arguments].concat()))
}

fn json(node: &Node, arguments: &[&str]) -> Value {
    let text = ctl(node, &[arguments, &["--output", "json"]].concat());
    serde_json::from_str(&text).expect("JSON")
}

#[tokio::test(flavor = "multi_thread")]
async fn first_use_over_either_protocol_creates_a_topic_from_its_template() {
    let home = tempfile::tempdir().expect("a temporary directory can be made");
    let [config, manifest] = ["danube.yml", "templates.yml"].map(|name| home.path().join(name));
    // A matching template allows topic creation even when `auto_create_topics` is off.
    std::fs::write(&config, "auto_create_topics: false\n").expect("written");
    std::fs::write(&manifest, TEMPLATES).expect("written");
    let [config, manifest] = [&config, &manifest].map(|path| path.to_str().expect("text"));
    let node = block_in_place(|| Node::start_with(&["--config-file", config]));
    ctl(&node, &["apply", "-f", manifest]);

    let url = &node.addresses().broker;
    let mut upstream = Wire::connect(url).await;
    let id =
        upstream.create_non_reliable_producer("/agents/emea/planner", "p").await.expect("created");
    upstream.send(message("/agents/emea/planner", id, "p", b"plan".to_vec())).await.expect("sent");
    // Consumers of the upstream clients look up partitions before they subscribe.
    let mut discovery = DiscoveryClient::new(connect(url).await);
    let request = TopicLookupRequest { request_id: 1, topic: "/agents/emea/live".into() };
    let found = within("TopicPartitions", discovery.topic_partitions(request)).await;
    assert_eq!(found.expect("answered").into_inner().partitions, ["/agents/emea/live"]);
    upstream.subscribe("/agents/emea/live", "s", "c").await.expect("created");

    let client = Client::builder(url.clone()).build().expect("a URL");
    let consumer = within("a consumer", client.consumer("/agents/inbox", "s").subscribe()).await;
    let consumer = consumer.expect("created");
    let producer = within("a producer", client.producer("/agents/outbox").open()).await;
    let producer = producer.expect("created");
    within("a receipt", producer.send("hello", None)).await.expect("stored");
    let refused = upstream.create_producer("/default/other", "p").await.expect_err("no template");
    assert!(refused.message().contains("no template matches it"), "{refused}");

    for (topic, intent, template) in [
        ("/agents/emea/planner", "task_queue", "/agents/**"),
        ("/agents/emea/live", "realtime", "/agents/*/live"),
        ("/agents/inbox", "task_queue", "/agents/**"),
        ("/agents/outbox", "task_queue", "/agents/**"),
    ] {
        let described = json(&node, &["topics", "describe", topic]);
        assert_eq!(described["intent"]["intent"], intent, "{described}");
        assert_eq!(described["template"], template, "{described}");
    }
    let listed = json(&node, &["templates", "list"]);
    assert_eq!(listed[0]["pattern"], "/agents/*/live", "the more specific first: {listed}");
    assert_eq!(listed[0]["topics"], 1, "{listed}");
    drop((consumer, producer));

    ctl(&node, &["drift"]);
    ctl(&node, &["templates", "delete", "/agents/**"]);
    let admin = node.addresses().admin.as_str();
    let drift = block_in_place(|| danube(&["ctl", "--endpoint", admin, "drift"]));
    assert_eq!(drift.code, 1, "{drift:?}");
    assert!(drift.stdout.contains("/agents/**"), "{drift:?}");
    assert!(
        ctl(&node, &["topics", "list"]).contains("/agents/inbox"),
        "topics outlive their template"
    );
}
