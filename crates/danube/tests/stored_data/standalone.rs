//! Tests that the data of a killed standalone broker of an earlier release is preserved: messages,
//! cursors, delivery attempts, dead letters, schemas and settings.

use crate::archive::{Archive, consume, ctl, json};
use crate::harness::{Node, danube_ok};
use danube_sdk::Client;
use std::time::Duration;

#[test]
fn the_data_of_7d52b48_opens() {
    opens("7d52b48");
}

#[test]
fn the_data_of_5f07a24_opens() {
    opens("5f07a24");
}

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
    let archive = Archive::unpack(commit, "standalone");
    let mut node = archive.start("data", &[]);
    archive.assert_unchanged(&node, &[]);
    node.kill();
    node.restart();
    archive.assert_unchanged(&node, &[]);

    assert_eq!(first_job(&node), ("job 2".to_owned(), 2), "its first attempt is remembered");
    assert_eq!(ctl(&node, &[], "topics describe /default/deleted").code, 1);
    let invalid = ctl(&node, &[], "topics publish /shop/events -m {}");
    assert_ne!(invalid.code, 0, "the schema is still enforced");

    let url = &node.addresses().broker;
    danube_ok(&["produce", "-s", url, "-t", "/default/ledger", "-n", "clerk", "-m", "entry 26"]);
    let newest = json(&ctl(&node, &[], "topics peek /default/ledger --from offset:26 -o json"));
    assert_eq!((&newest[0]["offset"], &newest[0]["payload"]), (&26.into(), &"entry 26".into()));
    let unread: Vec<String> = (5..=26).map(|n| format!("entry {n}")).collect();
    assert_eq!(consume(&node, "/default/ledger", "auditors", 22), unread);

    json(&ctl(&node, &[], "topics replay-dlq /default/jobs-dlq -o json"));
    let mut jobs = consume(&node, "/default/jobs", "workers", 3);
    jobs.sort();
    assert_eq!(jobs, ["fails in a segment", "job 2", "job 3"]);

    assert!(node.terminate().success());
    assert!(danube_ok(&["doctor", &archive.path("data")]).contains("no problems found"));
}

/// Receives the next message of `/default/jobs` without acknowledging it, and returns its payload
/// and delivery attempt number.
fn first_job(node: &Node) -> (String, u32) {
    let receive = async {
        let client = Client::connect(&node.addresses().broker).await.expect("connects");
        let consumer =
            client.consumer("/default/jobs", "workers").subscribe().await.expect("subscribes");
        let message = consumer.next().await.expect("a message");
        let job = (String::from_utf8_lossy(&message.payload()).into_owned(), message.attempt());
        drop(message);
        consumer.close().await;
        job
    };
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let limited = async { tokio::time::timeout(Duration::from_secs(60), receive).await };
    runtime.block_on(limited).expect("the job is delivered")
}
