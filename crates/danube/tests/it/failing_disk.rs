//! A disk that takes nothing any more: whoever asks how the broker is hears of it, and hears when it is
//! over. A limit on the size of files makes every write fail, as a broken disk does.

use crate::harness::{Node, danube, danube_ok, get};
use crate::wire::{Wire, message, within};
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use serde_json::Value;
use tokio::task::block_in_place;

const TOPIC: &str = "/default/t";

/// Says how long files may be from now on.
fn limit_files(node: &Node, bytes: Option<u64>) {
    let pid = i32::try_from(node.pid()).ok().and_then(Pid::from_raw);
    let limit = Rlimit { current: bytes, maximum: None };
    prlimit(pid, Resource::Fsize, limit).expect("our own child, which had no limit");
}

/// What needs attention first, if anything does.
fn attention(node: &Node) -> String {
    let text =
        danube_ok(&["ctl", "--endpoint", &node.addresses().admin, "overview", "--output", "json"]);
    let found: Value = serde_json::from_str(&text).expect("JSON");
    found["attention"][0]["code"].as_str().unwrap_or_default().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_takes_nothing_is_told_of_until_it_works_again() {
    // A write beyond the limit is an error only where the signal is ignored.
    let under = ["sh", "-c", "trap '' XFSZ; exec \"$@\"", "sh"];
    let node = block_in_place(|| Node::start_under(&under, &[]));
    let at = node.addresses().clone();
    let ready = || block_in_place(|| get(&format!("{}/readyz", at.http)));
    let mut wire = Wire::connect(&at.broker).await;
    let id = wire.create_producer(TOPIC, "p").await.expect("created");
    wire.send(message(TOPIC, id, "p", vec![1])).await.expect("stored");
    assert!(ready().starts_with("HTTP/1.1 200"));
    assert_eq!(block_in_place(|| attention(&node)), "");

    limit_files(&node, Some(0));
    wire.send(message(TOPIC, id, "p", vec![2])).await.expect_err("it cannot be written");
    let told = ready();
    assert!(told.starts_with("HTTP/1.1 503") && told.contains("journal-"), "{told}");
    block_in_place(|| {
        assert_eq!(attention(&node), "log_failing");
        let metrics = get(&format!("{}/metrics", at.http));
        assert!(metrics.contains("\ndanube_wal_failing{} 1\n"), "{metrics}");
        assert!(
            get(&format!("{}/", at.http)).contains("Log writes failing"),
            "the console says so too"
        );
        let probe = danube(&["health", "--http-addr", &at.http.replace("http://", "")]);
        assert!(probe.code == 1 && probe.stderr.contains("journal-"), "{probe:?}");
    });

    limit_files(&node, None);
    // Nobody publishes meanwhile, as nobody is sent to a broker that is not ready.
    within("the broker to find out", async {
        while !ready().starts_with("HTTP/1.1 200") {
            tokio::task::yield_now().await;
        }
    })
    .await;
    assert_eq!(block_in_place(|| attention(&node)), "");
    wire.send(message(TOPIC, id, "p", vec![3])).await.expect("stored");
}
