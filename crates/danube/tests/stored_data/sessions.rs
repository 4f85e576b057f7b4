//! Tests that the named tasks, sessions, deferred tasks and held workflows of an earlier release go
//! on, from its data directory and from its backup.
//!
//! `compat/data/sessions_app.py` has their handlers. The tests play the worker over HTTP, and
//! `python/tests/test_stored_steps.py` runs the handlers themselves.

use crate::archive::{
    Archive, assert_contains, describe, field_of_each, get, post, pull, succeeds, until,
};
use crate::harness::Node;
use serde_json::{Value, json};

#[test]
fn the_data_of_e5eacec0_opens() {
    opens("e5eacec0");
}

#[test]
fn the_data_of_aa9f8e8f_opens() {
    opens("aa9f8e8f");
}

fn opens(commit: &str) {
    let archive = Archive::unpack(commit, "sessions");
    let mut node = archive.start("data", &[]);
    archive.assert_unchanged(&node, &[]);
    node.kill();
    node.restart();
    assert_work_continues(&archive, &node);
}

#[test]
fn the_backup_of_e5eacec0_is_restored() {
    let archive = Archive::unpack("e5eacec0", "sessions");
    let node = archive.restore_backup();
    archive.assert_unchanged(&node, &[]);
    assert_work_continues(&archive, &node);
}

#[test]
fn single_queues_are_restored_from_the_backup_of_e5eacec0() {
    let archive = Archive::unpack("e5eacec0", "sessions");
    let node = archive.start("running", &[]);
    // The command is split at whitespace, and the path may have some.
    let location = format!("file://{}", archive.path("backups")).replace(' ', "%20");
    for queue in ["invoices", "archives", "chats", "refunds", "receipts", "orders", "payments"] {
        succeeds(&node, &format!("topics restore /default/{queue} --from {location}"));
    }
    assert_work_continues(&archive, &node);
}

fn assert_work_continues(archive: &Archive, node: &Node) {
    assert_names_are_kept(node);
    assert_sessions_continue(node);
    assert_deferred_tasks_run(node);
    assert_held_until_accepted(node, &archive.read_json("held.json")["tasks"][0]);
}

fn assert_names_are_kept(node: &Node) {
    let start = |name: &str, restart: bool| {
        let request = json!({"task_name": name, "message": {"text": "new"}, "restart": restart});
        post(node, "/v1/topics/default/invoices:start", "", &request)
    };
    for (offset, name) in ["finished", "waiting", "late"].into_iter().enumerate() {
        let existing = json!({"task": format!("/default/invoices@{offset}"), "is_new": false});
        assert_contains(&start(name, false), &existing, name);
    }
    assert_eq!(start("waiting", true)["is_new"], false);
    assert_eq!(start("finished", true)["is_new"], true);
    for name in ["waiting", "late", "finished"] {
        let task = pull(node, "invoices");
        assert_eq!(task["attributes"]["x-original-task-name"], name);
        finish(node, &task, &[]);
    }
}

fn assert_sessions_continue(node: &Node) {
    let ended = describe(node, "/default/chats@name:ended");
    assert_eq!(ended["untaken_signals"], json!({"note": 1}));
    assert_deferred(node, "archives", "/default/chats@3", "done");

    let unstarted = pull(node, "chats");
    assert_eq!(unstarted["id"], "/default/chats@4");
    assert_eq!(messages(node, &unstarted), [r#""one""#]);
    finish(node, &unstarted, &[take_message(0, 1)]);

    // The session's first task has taken a signal with this id, so this one is a repeat.
    succeeds(node, r#"tasks signal /default/chats@name:continued message "again" --id first"#);
    // The id of the first task leads to its successor.
    succeeds(node, r#"tasks signal /default/chats@1 message "four""#);
    let successor = pull(node, "chats");
    assert_eq!(successor["id"], "/default/chats@2");
    assert_eq!(successor["text"], r#"["released one", "released two"]"#);
    assert_eq!(messages(node, &successor), [r#""three""#, r#""four""#]);
    finish(node, &successor, &[take_message(next_index(node, &successor), 2)]);
    assert_deferred(node, "archives", "/default/chats@2", "done");
    until(node, "tasks get /default/chats@name:continued", |found| {
        found["tasks"][0]["untaken_signals"] == json!({"note": 1})
    });

    // This session continues for the first time, with what the release has deferred.
    succeeds(node, r#"tasks signal /default/chats@name:waiting message "two""#);
    let waiting = pull(node, "chats");
    assert_eq!(waiting["id"], "/default/chats@0");
    assert_eq!(messages(node, &waiting), [r#""one""#, r#""two""#]);
    let spawn =
        json!({"topic": "/default/chats", "messages": [{"text": "[]"}], "is_successor": true});
    let index = next_index(node, &waiting);
    let entry = json!({"index": index, "name": "continue", "tag": "continue", "spawn": spawn});
    finish(node, &waiting, &[entry]);
    let successor = pull(node, "chats");
    assert_eq!(successor["attributes"]["x-original-task-name"], "waiting");
    assert_eq!(messages(node, &successor), [r#""two""#], "only the untaken signal is passed on");
    finish(node, &successor, &[take_message(next_index(node, &successor), 1)]);
    assert_deferred(node, "archives", successor["id"].as_str().expect("an id"), "done");
}

fn assert_deferred_tasks_run(node: &Node) {
    assert_deferred(node, "refunds", "/default/orders@2", "cancelled");

    succeeds(node, "tasks signal /default/orders@0 shipped");
    let shipped = pull(node, "orders");
    assert_eq!(shipped["id"], "/default/orders@0");
    assert_eq!(succeeds(node, "topics peek /default/receipts"), json!([]), "it has not ended");
    finish(node, &shipped, &[]);
    assert_eq!(assert_deferred(node, "receipts", "/default/orders@0", "done"), r#""to ship""#);

    succeeds(node, "tasks cancel /default/orders@1");
    let refund = assert_deferred(node, "refunds", "/default/orders@1", "cancelled");
    assert_eq!(refund, r#""to cancel""#);
    for queue in ["receipts", "refunds"] {
        succeeds(node, &format!("tasks submit /default/{queue} -m last"));
        assert_eq!(pull(node, queue)["text"], "last", "no other deferred task was published");
    }
}

/// `recorded` is what the release has shown of the first of the two held tasks.
fn assert_held_until_accepted(node: &Node, recorded: &Value) {
    let assert_held = || {
        let task = describe(node, "/default/payments@0");
        for field in ["held_since", "detail", "awaits", "attempts", "steps"] {
            assert_contains(&task[field], &recorded[field], field);
        }
    };
    assert_held();
    let held = succeeds(node, "tasks list --topic /default/payments --state held");
    assert_eq!(field_of_each(&held["tasks"], "id").len(), 2, "{held}");

    // Both are due for a recheck. One meets the changed code again, and the other a rollback.
    let mut rechecks = [pull(node, "payments"), pull(node, "payments")];
    rechecks.sort_by_key(|task| task["id"].to_string());
    let [changed, rolled_back] = &rechecks;
    finish(node, rolled_back, &[]);
    let hold = json!({
        "receipt": changed["receipt"],
        "is_hold": true,
        "reason": recorded["detail"],
        "seen": changed["steps"],
    });
    settle(node, &json!({"park": [hold]}));
    assert_held();

    succeeds(node, "tasks accept /default/payments@0");
    let accepted = pull(node, "payments");
    let entries = entries(node, &accepted);
    assert_eq!(entries.last().expect("an entry")["tag"], "accept");
    finish(node, &accepted, &[]);
    for offset in [0, 1] {
        assert_eq!(describe(node, &format!("/default/payments@{offset}"))["state"], "done");
    }
}

/// Finishes the next task of `queue`, which `parent` must have deferred, and returns its payload.
#[track_caller]
pub fn assert_deferred(node: &Node, queue: &str, parent: &str, end: &str) -> Value {
    let mut task = pull(node, queue);
    let attributes = json!({"x-danube-deferred-by": parent, "x-danube-parent-end": end});
    assert_contains(&task["attributes"], &attributes, queue);
    finish(node, &task, &[]);
    task["text"].take()
}

/// Acknowledges a leased task, with these last entries of its step log.
#[track_caller]
pub fn finish(node: &Node, task: &Value, entries: &[Value]) {
    let mut entries = entries.to_vec();
    for entry in &mut entries {
        entry["receipt"] = task["receipt"].clone();
    }
    settle(node, &json!({"record": entries, "ack": [task["receipt"]]}));
}

#[track_caller]
fn settle(node: &Node, request: &Value) {
    let response = post(node, "/v1/settle", "", request);
    assert!(response["stale"] == json!([]) && response["refused"].is_null(), "{response}");
}

/// Returns the entry that takes the signal `message` with that number.
fn take_message(index: u64, number: u32) -> Value {
    let taken = json!({"signal": "message", "number": number}).to_string();
    json!({"index": index, "name": "last message", "tag": "wait", "value": {"text": taken}})
}

#[track_caller]
fn entries(node: &Node, task: &Value) -> Vec<Value> {
    let path = format!("/v1/tasks{}:steps", task["id"].as_str().expect("a task"));
    serde_json::from_value(get(node, &path)["entries"].take()).expect("a list")
}

#[track_caller]
fn next_index(node: &Node, task: &Value) -> u64 {
    let entries = entries(node, task);
    entries.iter().filter_map(|entry| entry["index"].as_u64()).max().map_or(0, |last| last + 1)
}

/// Returns the values of the signals `message` in a task's log.
#[track_caller]
fn messages(node: &Node, task: &Value) -> Vec<Value> {
    let is_message = |entry: &Value| entry["kind"] == "signal" && entry["name"] == "message";
    let signals = entries(node, task).into_iter().filter(is_message);
    signals.map(|mut signal| signal["value"]["text"].take()).collect()
}
