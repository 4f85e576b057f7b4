//! Tests that `danube bench` removes the topics and schemas that it creates.

use crate::harness::{Node, danube_ok};

#[test]
fn a_bench_deletes_what_it_created() {
    let node = Node::start();
    let (admin, broker) = (node.addresses().admin.as_str(), node.addresses().broker.as_str());
    let ctl = |arguments: &[&str]| danube_ok(&[&["ctl", "--endpoint", admin], arguments].concat());
    ctl(&["topics", "create", "/default/mine", "--intent", "event_stream"]);
    // Compare names only, because the list also has each topic's current publish rate.
    let topics = || -> Vec<String> {
        let listed = ctl(&["topics", "list"]);
        listed.split_whitespace().filter(|word| word.starts_with('/')).map(str::to_owned).collect()
    };
    let subjects = || ctl(&["schemas", "list-subjects"]);
    let subjects_before = subjects();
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
        assert_eq!(topics(), ["/default/mine", "/default/mine-dlq"], "{arguments:?}");
        assert_eq!(subjects(), subjects_before, "{arguments:?}");
    }
}
