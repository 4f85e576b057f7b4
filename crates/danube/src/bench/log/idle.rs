//! Measures the memory use and recovery time of many idle topics, in a separate process so that
//! nothing else counts toward its memory.

use super::report::{Row, Target};
use super::{CHILD_TIMEOUT, Scale, Scratch, announce, close, open};
use bytes::Bytes;
use danube_commands::child;
use danube_commands::failure::Failure;
use danube_commands::output;
use danube_core::delivery::progress::{ProgressRecord, ProgressStep};
use danube_core::{Epoch, Offset, SubscriptionId, TopicId, WalSyncMode};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Instant;

/// Child process of `bench log` that opens a log of idle topics
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Log directory
    dir: PathBuf,
    /// Number of topics in the log
    topics: u32,
}

/// Number of messages written to each idle topic.
const MESSAGES: u64 = 3;

/// Measures memory per idle topic and the time to recover all of them.
pub fn measure(scratch: &Scratch, scale: Scale) -> Result<Vec<Row>, Failure> {
    let topics = scale.idle_topics;
    announce("idle topics");
    let dir = scratch.sub("idle");
    fill(&dir, topics)?;
    let measured = start(&dir, topics)?;
    let number = |key: &str| {
        measured[key].as_f64().ok_or_else(|| Failure::refused(format!("no `{key}` was measured")))
    };
    let bytes = (number("after_kib")? - number("before_kib")?) * 1024.0;
    let share = f64::from(topics) / 20_000.0;
    Ok(vec![
        Row {
            name: "memory per idle topic",
            limit_name: "budget",
            unit: "KiB",
            engine: bytes / 1024.0 / f64::from(topics),
            limit: 12.0,
            target: Target::AtMost(1.0),
        },
        Row {
            name: "memory of all idle topics",
            limit_name: "budget for this many topics",
            unit: "MiB",
            engine: number("after_kib")? / 1024.0,
            limit: 400.0 * share,
            target: Target::AtMost(1.0),
        },
        Row {
            name: "recovery of all idle topics",
            limit_name: "budget for this many topics",
            unit: "ms",
            engine: number("recovery_ms")?,
            limit: 5_000.0 * share,
            target: Target::AtMost(1.0),
        },
    ])
}

/// Writes a few messages and one subscription progress record to each topic.
fn fill(dir: &Path, topics: u32) -> Result<(), Failure> {
    let store = open(dir, 1)?;
    let record = Bytes::from(vec![b'd'; 256]);
    for id in 1..=topics {
        let log = store.topic(TopicId(id), Epoch(1));
        let (tx, rx) = mpsc::sync_channel(2);
        let append_tx = tx.clone();
        let records = vec![record.clone(); MESSAGES as usize];
        log.append(records, WalSyncMode::OsCacheFlush, move |outcome| {
            let _ = append_tx.send(outcome.map(drop).map_err(|error| error.to_string()));
        });
        let step = ProgressStep::Finished { first: Offset(0), end: Offset(1) };
        let records = vec![ProgressRecord { subscription: SubscriptionId(1), step }];
        log.record(records, WalSyncMode::OsCacheFlush, move |outcome| {
            let _ = tx.send(outcome.map_err(|error| error.to_string()));
        });
        for _ in 0..2 {
            let result: Result<(), String> =
                rx.recv().map_err(|_| Failure::refused("an append never completed"))?;
            result.map_err(Failure::refused)?;
        }
    }
    close(&store)
}

fn start(dir: &Path, topics: u32) -> Result<Value, Failure> {
    let program = std::env::current_exe().map_err(super::io("cannot locate the danube binary"))?;
    let mut command = Command::new(program);
    command.args(["bench", "log-idle"]).arg(dir).arg(topics.to_string()).stdout(Stdio::piped());
    let output = child::run(&mut command, CHILD_TIMEOUT)
        .map_err(super::io("cannot run `danube bench log-idle`"))?;
    serde_json::from_slice(&output.stdout).map_err(|error| {
        Failure::refused(format!("`danube bench log-idle` printed no valid result: {error}"))
    })
}

/// Opens the log and prints its recovery time and memory use as JSON.
pub fn run(arguments: &Arguments) -> Result<(), Failure> {
    let before = resident_kib();
    let started = Instant::now();
    let store = open(&arguments.dir, 2)?;
    let recovery = started.elapsed();
    let logs: Vec<_> =
        (1..=arguments.topics).map(|id| store.topic(TopicId(id), Epoch(1))).collect();
    let recovered = logs.iter().filter(|log| log.bounds().next == Offset(MESSAGES)).count();
    if recovered != logs.len() {
        return Err(Failure::refused(format!(
            "only {recovered} of {} topics were fully recovered",
            logs.len()
        )));
    }
    let document = json!({
        "before_kib": before,
        "after_kib": resident_kib(),
        "recovery_ms": recovery.as_secs_f64() * 1e3,
    });
    output::line(document.to_string())?;
    close(&store)
}

/// Returns this process's resident memory in KiB, or 0 without `/proc`.
fn resident_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    line.and_then(|rest| rest.trim().trim_end_matches(" kB").parse().ok()).unwrap_or(0)
}
