//! Tests that failing log writes show in readiness, metrics, the overview and the console, and
//! clear on recovery. A file size limit of zero simulates the broken disk.

use crate::harness::{Node, SH, danube, danube_ok, get};
use crate::wire::{Wire, message, within};
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use serde_json::Value;
use tokio::task::block_in_place;

const TOPIC: &str = "/default/t";

/// Sets the broker's maximum file size; `None` removes the limit.
fn limit_files(node: &Node, bytes: Option<u64>) {
    let pid = i32::try_from(node.pid()).ok().and_then(Pid::from_raw);
    let limit = Rlimit { current: bytes, maximum: None };
    prlimit(pid, Resource::Fsize, limit).expect("our own child, which had no limit");
}

/// Returns the code of the first problem in `danube ctl overview`, or an empty string.
fn first_problem(node: &Node) -> String {
    let text =
        danube_ok(&["ctl", "--endpoint", &node.addresses().admin, "overview", "--output", "json"]);
    let found: Value = serde_json::from_str(&text).expect("JSON");
    found["attention"][0]["code"].as_str().unwrap_or_default().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failing_log_writes_are_reported_until_the_disk_recovers() {
    // Ignore SIGXFSZ, so that a write beyond the limit fails instead of killing the process.
    let wrapper = [SH, "-c", "trap '' XFSZ; exec \"$@\"", "sh"];
    let node = block_in_place(|| Node::start_under(&wrapper, &[]));
    let at = node.addresses().clone();
    let ready = || block_in_place(|| get(&format!("{}/readyz", at.http)));
    let mut wire = Wire::connect(&at.broker).await;
    let id = wire.create_producer(TOPIC, "p").await.expect("created");
    wire.send(message(TOPIC, id, "p", vec![1])).await.expect("stored");
    assert!(ready().starts_with("HTTP/1.1 200") && !ready().contains("degraded"));
    assert_eq!(block_in_place(|| first_problem(&node)), "");

    limit_files(&node, Some(0));
    wire.send(message(TOPIC, id, "p", vec![2])).await.expect_err("it cannot be written");
    let response = ready();
    assert!(response.starts_with("HTTP/1.1 503") && response.contains("journal-"), "{response}");
    block_in_place(|| {
        assert_eq!(first_problem(&node), "log_failing");
        let metrics = get(&format!("{}/metrics", at.http));
        assert!(metrics.contains("\ndanube_wal_failing 1\n"), "{metrics}");
        assert!(
            get(&format!("{}/", at.http)).contains("Log writes failing"),
            "the console reports the failure"
        );
        let probe = danube(&["health", "--http-addr", &at.http.replace("http://", "")]);
        assert!(probe.code == 1 && probe.stderr.contains("journal-"), "{probe:?}");
    });

    limit_files(&node, None);
    // The broker must recover without a publish, because no traffic is routed to an unready broker.
    within("the broker to become ready", async {
        while !ready().starts_with("HTTP/1.1 200") {
            tokio::task::yield_now().await;
        }
    })
    .await;
    assert_eq!(block_in_place(|| first_problem(&node)), "");
    wire.send(message(TOPIC, id, "p", vec![3])).await.expect("stored");
    let response = ready();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    assert!(response.contains("ready\ndegraded: log_failed_recently: "), "{response}");
}
