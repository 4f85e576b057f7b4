//! What an upgraded broker refuses while a broker of the previous release would ignore it.

use super::{Cluster, JOBS, TIMEOUT};
use crate::harness::{Node, address};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Instant;

const ORDERS: &str = "/default/orders";
/// The remedy that every refusal names.
const REMEDY: &str = "finalize-upgrade";

/// Sends a request such as `GET /path`, and returns the response with its status line and headers.
pub(super) fn send(node: &Node, request: &str, header: &str, body: &str) -> String {
    let host = address(&node.addresses().http).to_owned();
    let mut stream = TcpStream::connect(&host).expect("the broker listens");
    stream.set_read_timeout(Some(TIMEOUT)).expect("the timeout is not zero");
    let request = format!(
        "{request} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n{header}\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).expect("written");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("text");
    response
}

fn post(node: &Node, path: &str, body: &Value) -> String {
    send(node, &format!("POST /v1{path}"), "Content-Type: application/json", &body.to_string())
}

pub(super) fn json_body(response: &str) -> Value {
    let (_, body) = response.split_once("\r\n\r\n").expect("a body");
    serde_json::from_str(body).expect("JSON")
}

/// Checks that `node` does not forward a task with an expiry time to an owner that ignores it.
pub(super) fn assert_refuses_expiry(node: &Node) {
    let request = format!("POST /v1/topics{JOBS}:publish");
    let response = send(node, &request, "Danube-Expires-Ms: 1000", "");
    assert!(response.starts_with("HTTP/1.1 409") && response.contains(REMEDY), "{response}");
}

/// Submits the task for [`assert_refuses_workflows`]. Call it before the first broker is replaced,
/// so that one of the previous release owns the queue.
pub(super) fn submit_order(cluster: &Cluster) {
    cluster.ok(&format!("topics create {ORDERS} --intent task_queue --persistence tier"));
    cluster.ok(&format!("topics publish {ORDERS} -m order"));
}

fn pull_order(node: &Node) -> Value {
    let pull = json!({"subscription": "workers", "wait_ms": 5_000});
    let begun = Instant::now();
    loop {
        let response = post(node, &format!("/topics{ORDERS}:pull"), &pull);
        assert!(!response.contains("x-danube-knows-workflows"), "{response}");
        if let Some(task) = json_body(&response)["messages"].get(0) {
            return task.clone();
        }
        assert!(begun.elapsed() < TIMEOUT, "{response}");
        crate::cluster::pause_between_polls();
    }
}

/// Checks each feature of workflows, while only the broker `upgraded` knows them.
pub(super) fn assert_refuses_workflows(cluster: &mut Cluster, upgraded: usize) {
    let node = &cluster.nodes[upgraded];
    let task = pull_order(node);
    let receipt = &task["receipt"];
    let deferred = json!({"topic": ORDERS, "messages": [{"text": "refund"}], "on": ["failed"]});
    for settlement in [
        json!({"record": [{"receipt": receipt, "index": 0, "name": "pay", "is_workflow": true}]}),
        json!({"record": [{"receipt": receipt, "index": 0, "name": "undo", "spawn": deferred}]}),
        json!({"emit": [{"receipt": receipt, "index": 0, "is_workflow": true}]}),
        json!({"ack": [{"receipt": receipt, "result": {"text": "", "allow_large": true}}]}),
        json!({"park": [{"receipt": receipt, "seen": 0, "reason": "renamed", "is_hold": true}]}),
    ] {
        let response = post(node, "/settle", &settlement);
        let is_refused = json_body(&response)["refused"][0]["type"] == "Unsupported";
        assert!(is_refused && response.contains(REMEDY), "{settlement}: {response}");
    }
    cluster.until("the export is refused", |_| {
        let export = format!("GET /v1/topics{ORDERS}:unfinished");
        send(node, &export, "Accept: application/json", "").contains(REMEDY)
    });

    let id = task["id"].as_str().expect("an id");
    cluster.ctl_target = upgraded;
    cluster.refused(&format!("tasks accept {id} --yes"), REMEDY);
    for target in [upgraded, (upgraded + 1) % 3] {
        cluster.ctl_target = target;
        cluster.refused(&format!("tasks retry {id} --from-step pay"), REMEDY);
        cluster.refused(&format!("topics replay-dlq {ORDERS} --new-key pay --yes"), REMEDY);
    }
}

/// Checks order, filters and replays to one subscription, while only the broker `upgraded` knows
/// them.
pub(super) fn assert_refuses_order(cluster: &mut Cluster, upgraded: usize) {
    for (target, remedy) in [((upgraded + 1) % 3, "too old"), (upgraded, REMEDY)] {
        cluster.ctl_target = target;
        for line in [
            "topics create /default/ledger --intent audit_log --ordered".to_owned(),
            format!("topics configure {JOBS} --ordered"),
            format!("topics create-subscription {JOBS} -s paid --filter type=paid"),
            format!("topics replay-dlq {JOBS} --only-failed-subscription --yes"),
        ] {
            cluster.refused(&line, remedy);
        }
    }
}
