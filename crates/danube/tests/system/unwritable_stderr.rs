//! Tests that the broker starts, serves and stops normally when stderr is a full disk or a closed
//! pipe.

use crate::harness::{Node, danube_ok, get};
use crate::wire::{Wire, message};
use tokio::task::block_in_place;

/// Runs a broker with debug logging and stderr redirected, and checks that it serves and stops.
async fn serves_with(redirection: &str) {
    let script = format!("exec \"$@\" {redirection}");
    let wrapper = ["bash", "-c", &script, "bash"];
    let mut node = block_in_place(|| Node::start_under(&wrapper, &["--log-level", "debug"]));
    let at = node.addresses().clone();
    let mut wire = Wire::connect(&at.broker).await;
    for topic in ["/default/one", "/default/two"] {
        let id = wire.create_producer(topic, "p").await.expect("created");
        wire.send(message(topic, id, "p", b"hello".to_vec())).await.expect("stored");
        // Unloading a topic writes a log line.
        block_in_place(|| {
            danube_ok(&["ctl", "--endpoint", &at.admin, "topics", "unload", topic]);
        });
        let id = wire.create_producer(topic, "q").await.expect("loaded again");
        wire.send(message(topic, id, "q", b"again".to_vec())).await.expect("stored");
    }
    block_in_place(|| {
        assert!(get(&format!("{}/readyz", at.http)).starts_with("HTTP/1.1 200"));
        assert!(node.terminate().success(), "a graceful shutdown");
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_broker_serves_with_stderr_on_a_full_disk() {
    serves_with("2>/dev/full").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_broker_serves_with_stderr_on_a_closed_pipe() {
    serves_with("2> >(head -n 1 >/dev/null)").await;
}

#[test]
fn a_command_whose_stderr_is_full_keeps_its_exit_code() {
    let script = "\"$0\" doctor /nowhere/at/all 2>/dev/full";
    let status = std::process::Command::new("bash")
        .args(["-c", script, crate::harness::DANUBE])
        .status()
        .expect("bash is installed");
    assert_eq!(status.code(), Some(2), "a usage error, not a panic");
}
