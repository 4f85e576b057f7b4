//! Tests that the task histories of an earlier release are preserved: results, errors and attempts,
//! and also a checkpoint and the sequence number of an HTTP producer.

use crate::archive::{Archive, consume, post, succeeds};
use serde_json::json;

#[test]
fn the_data_of_829d86ec_opens() {
    opens("829d86ec");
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
    let archive = Archive::unpack(commit, "histories");
    let node = archive.start("data", &[]);
    archive.assert_unchanged(&node, &[]);

    let messages = json!([{"text": "late"}, {"text": "open"}]);
    let repeat = json!({"producer": "shop", "sequence": 1, "messages": messages});
    let ids = json!([{"id": "/default/jobs@3"}, {"id": "/default/jobs@4"}]);
    assert_eq!(post(&node, "/v1/topics/default/jobs:batch", "", &repeat)["results"], ids);

    let pull = json!({"subscription": "workers", "wait_ms": 60_000});
    let task = &post(&node, "/v1/topics/default/jobs:pull", "", &pull)["messages"][0];
    assert_eq!(task["text"], "open");
    assert_eq!(task["attempt"], 2);
    assert_eq!(task["checkpoint"], "c3RlcCAx");
    let ack = json!({"ack": [{"receipt": task["receipt"], "result": {"text": "finished"}}]});
    post(&node, "/v1/settle", "", &ack);
    let history = succeeds(&node, "tasks get /default/jobs@4").to_string();
    assert!(history.contains("try again") && history.contains("finished"), "{history}");

    succeeds(&node, "tasks retry /default/jobs@2");
    assert_eq!(consume(&node, "/default/jobs", "workers", 1), ["fails"]);
}
