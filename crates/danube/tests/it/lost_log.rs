//! Tests that a broker refuses to start if its log is missing, until an operator accepts the loss,
//! or if the log and the catalog are from different points in time.

use crate::harness::{Node, copy_dir, danube, danube_ok};
use crate::wire::{Control, Wire, message, offset_of, within};
use std::path::Path;
use tokio::task::block_in_place;

const TOPIC: &str = "/default/t";

/// Runs `danube start`, asserts that it fails, and returns stderr.
fn failed_start(data_dir: &Path) -> String {
    let free = "127.0.0.1:0";
    let dir = data_dir.to_str().expect("a UTF-8 path");
    let run = danube(&["start", "--data-dir", dir, "--broker-addr", free, "--http-addr", free]);
    assert_eq!((run.code, run.stdout.as_str()), (1, ""), "{run:?}");
    run.stderr
}

async fn publish(node: &Node, text: &str) {
    let mut wire = Wire::connect(&node.addresses().broker).await;
    let id = wire.create_producer(TOPIC, text).await.expect("created");
    wire.send(message(TOPIC, id, text, text.into())).await.expect("stored");
}

/// Receives and acknowledges `count` messages, and returns the offset and text of each.
async fn consume(node: &Node, count: usize) -> Vec<(u64, String)> {
    let mut wire = Wire::connect(&node.addresses().broker).await;
    let id = wire.subscribe(TOPIC, "s", "c").await.expect("subscribed");
    let mut stream = wire.receive(id).await.expect("opened");
    let mut received = Vec::new();
    while received.len() < count {
        let next = within("a message", stream.message()).await;
        let next = next.expect("no stream error").expect("the stream is open");
        wire.ack(&next, "s").await.expect("acknowledged");
        received.push((offset_of(&next), String::from_utf8_lossy(&next.payload).into_owned()));
    }
    received
}

/// Starts a broker, then publishes and consumes three messages.
async fn broker_with_history() -> Node {
    let node = block_in_place(Node::start);
    let mut wire = Wire::connect(&node.addresses().broker).await;
    wire.create_producer(TOPIC, "p").await.expect("created");
    wire.subscribe(TOPIC, "s", "c").await.expect("subscribed");
    for text in ["one", "two", "three"] {
        publish(&node, text).await;
    }
    consume(&node, 3).await;
    node
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_missing_log_prevents_startup_until_the_loss_is_accepted() {
    let mut node = broker_with_history().await;
    let dir = node.data_dir().to_path_buf();
    let wal = dir.join("wal");
    let moved = dir.join("away");
    block_in_place(|| {
        assert!(node.terminate().success());
        std::fs::rename(&wal, &moved).expect("moved");
        let command = format!("danube doctor --accept-lost-log {}", wal.display());
        for _ in 0..2 {
            let stderr = failed_start(&dir);
            assert!(stderr.contains("log is missing") && stderr.contains(&command), "{stderr}");
        }
        // Simulate remounting the log volume.
        std::fs::remove_dir_all(&wal).unwrap_or_default();
        std::fs::rename(&moved, &wal).expect("moved back");
        node.restart();
    });
    publish(&node, "four").await;
    let received = consume(&node, 1).await;
    assert_eq!(received, [(3, "four".to_owned())], "nothing is lost");
    block_in_place(|| {
        assert!(node.terminate().success());
        std::fs::remove_dir_all(&wal).expect("removed");
        danube_ok(&["doctor", "--accept-lost-log", wal.to_str().expect("a UTF-8 path")]);
        node.restart();
    });
    publish(&node, "five").await;
    let mut control = Control::connect(&node.addresses().admin).await;
    assert_eq!(control.backlog(TOPIC, "s").await, 1);
    let received = consume(&node, 1).await;
    assert!(received[0].0 > 4 && received[0].1 == "five", "{received:?}");
    block_in_place(|| {
        node.kill();
        // The loss does not have to be accepted again.
        node.restart();
    });
    publish(&node, "six").await;
    let next = consume(&node, 1).await;
    assert_eq!(next, [(received[0].0 + 1, "six".to_owned())]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_brokers_log_prevents_startup_although_the_starts_fit() {
    let mut node = broker_with_history().await;
    let mut other = broker_with_history().await;
    publish(&node, "own").await;
    publish(&other, "foreign").await;
    let dir = node.data_dir().to_path_buf();
    let wal = dir.join("wal");
    block_in_place(|| {
        assert!(node.terminate().success() && other.terminate().success());
        std::fs::rename(&wal, dir.join("away")).expect("moved");
        std::fs::rename(other.data_dir().join("wal"), &wal).expect("moved");
        let stderr = failed_start(&dir);
        assert!(stderr.contains("another broker") && stderr.contains("--wal-dir"), "{stderr}");
        std::fs::rename(&wal, other.data_dir().join("wal")).expect("moved back");
        std::fs::rename(dir.join("away"), &wal).expect("moved back");
        node.restart();
        other.restart();
    });
    assert_eq!(consume(&node, 1).await, [(3, "own".to_owned())]);
    assert_eq!(consume(&other, 1).await, [(3, "foreign".to_owned())]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stale_log_or_catalog_prevents_startup() {
    let mut node = broker_with_history().await;
    let dir = node.data_dir().to_path_buf();
    let copies = tempfile::tempdir().expect("a temporary directory can be made");
    block_in_place(|| {
        let start_with_stale = |part: &str| {
            let now = copies.path().join(format!("{part}-now"));
            std::fs::rename(dir.join(part), &now).expect("moved");
            copy_dir(&copies.path().join(part), &dir.join(part));
            // Try repeatedly: a failed start must not make the stale copy look current.
            let errors: Vec<String> = (0..3).map(|_| failed_start(&dir)).collect();
            std::fs::remove_dir_all(dir.join(part)).expect("removed");
            std::fs::rename(&now, dir.join(part)).expect("moved");
            errors
        };
        assert!(node.terminate().success());
        for part in ["wal", "raft"] {
            copy_dir(&dir.join(part), &copies.path().join(part));
        }
        node.restart();
        assert!(node.terminate().success());
        assert!(
            start_with_stale("wal").iter().all(|error| error.contains("is older than the catalog"))
        );
        let errors = start_with_stale("raft");
        assert!(
            errors.iter().all(|error| error.contains("catalog is older than the log")),
            "{errors:?}"
        );
        node.restart();
    });
    publish(&node, "four").await;
    assert_eq!(consume(&node, 1).await, [(3, "four".to_owned())]);
}
