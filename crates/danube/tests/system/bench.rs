//! Tests that `danube bench` removes the topics and schemas that it creates.

use crate::harness::{Node, danube_ok};

#[test]
fn a_bench_deletes_what_it_created() {
    let node = Node::start();
    let admin = node.addresses().admin.as_str();
    let broker = node.addresses().broker.as_str();
    let ctl = |arguments: &[&str]| danube_ok(&[&["ctl", "--endpoint", admin], arguments].concat());
    ctl(&["topics", "create", "/default/mine", "--intent", "event_stream"]);
    // The list's last column is the current publish rate, which a benchmark changes.
    let without_rate = |row: &str| row.trim_end().rsplit_once(' ').expect("columns").0.to_owned();
    let topics = || ctl(&["topics", "list"]).lines().map(without_rate).collect::<Vec<_>>();
    let state = || (topics(), ctl(&["schemas", "list-subjects"]));
    let before = state();
    let at = ["--service-addr", broker, "--endpoint", admin, "--size", "32", "--warm-up", "1"];
    for arguments in [
        &["publish", "--count", "50"][..],
        &["publish", "--count", "50", "--intent", "task_queue"],
        &["publish", "--count", "50", "--topics", "3", "--intent", "event_stream"],
        &["publish", "--count", "50", "--topic", "/default/mine"],
        &["publish", "--compare-schema", "--seconds", "1"],
        &["consume", "--count", "50"],
        &["e2e", "--count", "50"],
        &["queue", "--count", "50"],
        &["request", "--count", "50"],
        &["request", "--count", "50", "--non-reliable"],
    ] {
        danube_ok(&[&["bench"], arguments, &at].concat());
        assert_eq!(state(), before, "{arguments:?}");
    }
}
