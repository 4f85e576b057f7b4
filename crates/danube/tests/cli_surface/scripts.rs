//! What scripts of release 7d52b48 rely on and a record cannot express: values, and effects of flags.

use crate::harness::{Node, danube_ok};
use serde_json::{Value, json};

fn ctl<'a>(node: &'a Node, line: &'a str) -> Vec<&'a str> {
    ["ctl", "--endpoint", &node.addresses().admin].into_iter().chain(line.split(' ')).collect()
}

fn json_of(arguments: &[&str]) -> Value {
    serde_json::from_str(&danube_ok(arguments)).expect("one JSON document")
}

#[test]
fn messages_have_key_and_producer_under_both_names() {
    let node = Node::start();
    let at = &node.addresses().broker;
    danube_ok(&ctl(&node, "topics create jobs --intent task_queue"));
    danube_ok(&["produce", "-s", at, "-t", "/default/jobs", "-m", "x", "-k", "k1", "-n", "p1"]);
    let peeked = json_of(&ctl(&node, "topics peek jobs -o json"))[0].take();
    let consumed = json_of(&["consume", "-s", at, "-t", "/default/jobs", "-l", "1", "-o", "json"]);
    for message in [peeked, consumed] {
        let names = ["key", "routing_key", "producer", "producer_name"];
        assert_eq!(names.map(|name| message[name].clone()), ["k1", "k1", "p1", "p1"]);
    }
}

#[test]
fn bench_topics_publishes_every_round_to_every_topic() {
    let node = Node::start();
    for wire in ["native", "compatible"] {
        let at = &node.addresses().broker;
        let flags = ["--topics=3", "--rounds=4", "--warm-up=0", "--output=json", "--wire", wire];
        let report = json_of(&[&["bench", "topics", "-s", at], &flags[..]].concat());
        assert_eq!((&report["name"], &report["messages"]), (&json!("topics"), &json!(12)));
        assert!(report["setup_seconds"].is_number(), "{report}");
    }
}
