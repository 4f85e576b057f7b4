//! Reads the state of a broker from its status, its metrics and its files.

use crate::harness::{Node, get};
use crate::puller::ctl;
use serde_json::Value;
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::task::block_in_place;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Polls `danube ctl NOUN status` until `condition` holds.
pub fn status_when(node: &Node, noun: &str, condition: impl Fn(&Value) -> bool) -> Value {
    let started = Instant::now();
    loop {
        let status = ctl(node, &format!("{noun} status --output json"));
        let status: Value = serde_json::from_str(&status).expect("JSON");
        if condition(&status) {
            return status;
        }
        assert!(started.elapsed() < TIMEOUT, "timed out at {status}");
    }
}

/// Counts the log files of the data directory `data` that are offloaded to remote storage.
pub fn count_offloaded_files(data: &Path) -> usize {
    let names =
        std::fs::read_dir(data.join("wal")).expect("lists").flatten().map(|entry| entry.path());
    names.filter(|path| path.extension().is_some_and(|end| end == "away")).count()
}

/// Returns the number of `Discovery` calls that the broker has answered.
pub fn discovery_calls(node: &Node) -> u64 {
    let metrics = block_in_place(|| get(&format!("{}/metrics", node.addresses().http)));
    let series = metrics.lines().filter(|line| {
        line.starts_with("danube_broker_rpc_total") && line.contains(r#"service="Discovery""#)
    });
    series.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum()
}
