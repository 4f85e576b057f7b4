//! Tests that the durable tasks of an earlier release go on: step logs, signals, children, output
//! and the log of a dead task. Also a paused queue and expiry times.
//!
//! `python/tests/test_stored_steps.py` runs the tasks' own handlers on the same archive.
#![cfg(target_os = "linux")]

use crate::archive::{Archive, consume, describe, field_of_each, post, pull, succeeds};
use crate::harness::Node;
use serde_json::json;

/// Finishes the task `id`, which must be the next of its queue, with a last chunk of output.
#[track_caller]
fn finish(node: &Node, queue: &str, id: &str) {
    let task = pull(node, queue);
    assert_eq!(task["id"], id);
    let receipt = &task["receipt"];
    let request = json!({
        "emit": [{"receipt": receipt, "index": 0, "part": "end", "begin": true, "chunks": ["new"]}],
        "ack": [{"receipt": receipt, "result": {"text": "finished"}}],
    });
    post(node, "/v1/settle", "", &request);
    assert_eq!(describe(node, id)["state"], "done");
}

#[track_caller]
pub fn assert_tasks_continue(node: &Node) {
    finish(node, "agents", "/default/agents@4");

    succeeds(node, "tasks signal /default/agents@1 approval yes");
    finish(node, "agents", "/default/agents@1");
    let output = succeeds(node, "tasks output /default/agents@1");
    assert_eq!(field_of_each(&output["parts"], "text"), ["released plan", "new"]);

    // The end of its last child wakes the parent.
    succeeds(node, "tasks signal /default/searches@5 go");
    finish(node, "searches", "/default/searches@5");
    finish(node, "agents", "/default/agents@2");
    let parent = describe(node, "/default/agents@2");
    assert_eq!(parent["steps"]["entries"][1]["children"]["states"], json!({"done": 2}));
    assert_eq!(describe(node, "/default/agents@3")["state"], "parked", "it still sleeps");

    succeeds(node, "topics replay-dlq /default/orders-dlq");
    let retry = describe(node, pull(node, "orders")["id"].as_str().expect("a task"));
    let entries = &retry["steps"]["entries"];
    assert_eq!(field_of_each(entries, "name"), ["reserve", "check"], "the failed step runs again");
    assert_eq!(entries[0]["value"]["payload"], r#""released reservation""#);
    assert_eq!(entries[1]["children"]["states"], json!({"done": 1}));

    let request = json!({"subscription": "workers", "wait_ms": 500});
    assert_eq!(post(node, "/v1/topics/default/paused:pull", "", &request)["messages"], json!([]));
    succeeds(node, "topics resume /default/paused");
    assert_eq!(consume(node, "/default/paused", "workers", 1), ["held"]);
}

#[test]
fn the_data_of_e7afb8c6_opens() {
    opens("e7afb8c6");
}

#[test]
fn the_data_of_e5eacec0_opens() {
    opens("e5eacec0");
}

#[test]
fn the_data_of_aa9f8e8f_opens() {
    opens("aa9f8e8f");
}

fn opens(commit: &str) {
    let archive = Archive::unpack(commit, "steps").a_day_after_recording();
    let mut node = archive.start("data", &[]);
    archive.assert_unchanged(&node, &[]);
    node.kill();
    node.restart();
    assert_tasks_continue(&node);
}
