//! Measures append latency while full journal files are compacted into segments in the background.

use super::report::{Row, Target};
use super::{Scale, Scratch, announce, close};
use bytes::Bytes;
use danube_commands::failure::Failure;
use danube_core::{Epoch, Incarnation, TopicId, WalSyncMode};
use danube_store::{Store, StoreOptions, TopicLog};
use std::path::Path;
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// Messages per backlog append. Kept small, because large batches stay in place and cause no
/// compaction work.
const BATCH: usize = 10;
const SIZE: usize = 1024;
/// Minimum number of latency samples for a percentile.
const SAMPLES_MIN: usize = 500;
/// Maximum number of latency samples, in case compaction never finishes.
const SAMPLES_MAX: usize = 2_000_000;

/// Measures p99 append latency during compaction, with and without fsync.
pub fn measure(scratch: &Scratch, scale: Scale) -> Result<Vec<Row>, Failure> {
    let modes = [
        (WalSyncMode::OsCacheFlush, "os_cache_flush, p99 while segments are written", "flush"),
        (WalSyncMode::FsyncBatch, "fsync_batch, p99 while segments are written", "fsync"),
    ];
    let mut rows = Vec::new();
    for (mode, name, dir) in modes {
        announce(name);
        let dir = scratch.sub(&format!("segments-{dir}"));
        fill(&dir, scale.stream_bytes)?;
        let (busy, idle) = publish(&dir, mode)?;
        let _ = std::fs::remove_dir_all(dir);
        let us = |time: Duration| time.as_secs_f64() * 1e6;
        let engine = us(busy);
        let limit = us(idle);
        let limit_name = "p99 without compaction";
        let unit = "us";
        let target = Target::AtMost(2.0);
        rows.push(Row { name, limit_name, unit, engine, limit, target });
    }
    Ok(rows)
}

fn open(dir: &Path, start: u32, keep: usize) -> Result<Store, Failure> {
    let mut options = StoreOptions::new(dir, Incarnation(start));
    options.journal_files_keep = keep;
    Store::open(options, &mut |_| {}).map_err(|error| Failure::refused(error.to_string()))
}

/// Writes `bytes` of messages and keeps them in journal files, uncompacted.
fn fill(dir: &Path, bytes: usize) -> Result<(), Failure> {
    let store = open(dir, 1, usize::MAX)?;
    let log = store.topic(TopicId(1), Epoch(1));
    let record = Bytes::from(vec![b'd'; SIZE]);
    for _ in 0..bytes / (BATCH * SIZE) {
        append(&log, vec![record.clone(); BATCH], WalSyncMode::OsCacheFlush)?;
    }
    close(&store)
}

/// Returns the p99 latency of sequential appends during compaction, and after it, when only the
/// active journal file remains.
fn publish(dir: &Path, mode: WalSyncMode) -> Result<(Duration, Duration), Failure> {
    let store = open(dir, 2, 0)?;
    let log = store.topic(TopicId(2), Epoch(1));
    let mut busy = Vec::new();
    while busy.len() < SAMPLES_MIN || (store.stats().files > 1 && busy.len() < SAMPLES_MAX) {
        busy.push(time_append(&log, mode)?);
    }
    let mut idle = Vec::new();
    while idle.len() < busy.len().min(20_000) {
        let took = time_append(&log, mode)?;
        // Skip samples taken while another full journal file is being compacted.
        if store.stats().files == 1 {
            idle.push(took);
        }
    }
    close(&store)?;
    Ok((p99(&mut busy), p99(&mut idle)))
}

fn time_append(log: &TopicLog, mode: WalSyncMode) -> Result<Duration, Failure> {
    let record = Bytes::from(vec![b'd'; SIZE]);
    let started = Instant::now();
    append(log, vec![record], mode)?;
    Ok(started.elapsed())
}

fn append(log: &TopicLog, records: Vec<Bytes>, mode: WalSyncMode) -> Result<(), Failure> {
    let (tx, rx) = mpsc::sync_channel(1);
    log.append(records, mode, move |outcome| {
        // The receiver is dropped only after the run has failed.
        let _ = tx.send(outcome.map(drop).map_err(|error| error.to_string()));
    });
    let result = rx.recv().map_err(|_| Failure::refused("an append never completed"))?;
    result.map_err(Failure::refused)
}

fn p99(times: &mut [Duration]) -> Duration {
    times.sort_unstable();
    times.get(times.len() * 99 / 100).copied().unwrap_or_default()
}
