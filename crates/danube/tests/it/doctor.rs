//! Tests that `danube doctor` detects and repairs damage in a real broker's data directory.

use crate::harness::{Node, danube, get};
use crate::wire::{Control, Wire, message};
use serde_json::Value;
use std::path::{Path, PathBuf};
use tokio::task::block_in_place;

const TOPIC: &str = "/default/patient";

/// Starts a broker, publishes ten messages and kills it.
async fn killed_broker() -> Node {
    let mut node = block_in_place(Node::start);
    let at = node.addresses().clone();
    Control::connect(&at.admin).await.create_topic(TOPIC, "task_queue").await;
    let mut wire = Wire::connect(&at.broker).await;
    wire.subscribe(TOPIC, "s", "c").await.expect("subscribed");
    let id = wire.create_producer(TOPIC, "p").await.expect("created");
    for number in 0..10 {
        let payload = format!("patient message {number}").into_bytes();
        wire.send(message(TOPIC, id, "p", payload)).await.expect("acknowledged");
    }
    block_in_place(|| node.kill());
    node
}

fn doctor(node: &Node, flags: &[&str]) -> (i32, Value, String) {
    let dir = node.data_dir().to_str().expect("a UTF-8 path").to_owned();
    let arguments = [&["doctor", &dir, "--output", "json"], flags].concat();
    let run = block_in_place(|| danube(&arguments));
    (run.code, serde_json::from_str(&run.stdout).unwrap_or_default(), run.stderr)
}

fn damage_message(path: &Path) {
    let mut bytes = std::fs::read(path).expect("read");
    let mark = b"patient message 4";
    let at = bytes.windows(mark.len()).position(|window| window == mark).expect("in the journal");
    bytes[at] ^= 1;
    std::fs::write(path, bytes).expect("written");
}

fn journal(node: &Node) -> PathBuf {
    let entries = std::fs::read_dir(node.data_dir().join("wal")).expect("listed");
    let paths = entries.map(|entry| entry.expect("an entry").path());
    let mut files: Vec<PathBuf> =
        paths.filter(|path| path.extension().is_some_and(|extension| extension == "log")).collect();
    files.sort();
    files.remove(0)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_reports_and_repairs_damage_in_the_middle_of_the_journal() {
    let mut node = killed_broker().await;
    let (code, report, errors) = doctor(&node, &[]);
    assert_eq!((code, &report["healthy"]), (0, &Value::Bool(true)), "{report:#}{errors}");
    assert!(report["catalog"].is_string(), "{report:#}");

    let path = journal(&node);
    damage_message(&path);
    let (code, report, errors) = doctor(&node, &[]);
    assert_eq!(code, 1, "{report:#}");
    let problem = &report["problems"][0];
    assert_eq!(problem["path"], path.to_str().expect("a UTF-8 path"), "{report:#}");
    assert_eq!((&problem["lost"][0]["first"], &problem["lost"][0]["end"]), (&4.into(), &5.into()));
    assert!(errors.contains("--repair"), "{errors}");

    let (code, report, errors) = doctor(&node, &["--repair"]);
    assert_eq!(code, 1, "a repair that loses data exits with 1: {report:#}{errors}");
    assert_eq!(report["after"]["problems"].as_array().map(Vec::len), Some(0), "{report:#}");
    assert!(node.data_dir().join("wal/quarantine").is_dir());

    block_in_place(|| node.restart());
    let at = node.addresses().clone();
    let mut wire = Wire::connect(&at.broker).await;
    let log = crate::load::read_all(&mut wire, &at, TOPIC, "s").await;
    let offsets: Vec<u64> = log.iter().map(|(offset, _)| *offset).collect();
    assert_eq!(offsets, [0, 1, 2, 3, 5, 6, 7, 8, 9], "only the damaged message is missing");

    // The gap in the existing subscription is reported once in the log and once in the metrics.
    let warnings: Vec<String> = node
        .stderr()
        .lines()
        .filter(|line| line.contains("unacknowledged messages are missing from the log"))
        .map(str::to_owned)
        .collect();
    let [warning] = warnings.as_slice() else { panic!("{warnings:#?}") };
    for field in ["topic=/default/patient", "subscription=s", "first=4", "end=5"] {
        assert!(warning.contains(field), "{warning}");
    }
    let metrics = block_in_place(|| get(&format!("{}/metrics", at.http)));
    let sample = r#"{topic="/default/patient",subscription="s"} 1"#;
    for name in ["danube_subscription_gap_total", "danube_subscription_gap_messages_total"] {
        assert!(metrics.contains(&format!("{name}{sample}\n")), "{metrics}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_queue_has_no_depth() {
    let mut node = killed_broker().await;
    damage_message(&journal(&node));
    block_in_place(|| node.restart());
    let url = format!("{}/v1/topics{TOPIC}:depth", node.addresses().http);
    let response = block_in_place(|| get(&url));
    assert!(response.contains("cannot be counted"), "{response}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_rejects_a_running_broker_and_a_path_that_is_not_a_data_directory() {
    let mut node = killed_broker().await;
    block_in_place(|| node.restart());
    let (code, _, errors) = doctor(&node, &["--repair"]);
    assert!(code == 1 && errors.contains("in use"), "{code} {errors}");
    let run = block_in_place(|| danube(&["doctor", "/nowhere/at/all"]));
    assert!(run.code == 2 && run.stderr.contains("/nowhere/at/all"), "{run:?}");
    let empty = tempfile::tempdir().expect("a temporary directory can be made");
    let run = block_in_place(|| danube(&["doctor", empty.path().to_str().expect("a UTF-8 path")]));
    assert_eq!(run.code, 2, "{run:?}");
}
