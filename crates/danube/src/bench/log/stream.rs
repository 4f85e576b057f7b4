//! Measures writing a backlog at full speed and reading it back with a cold page cache.

use super::report::{Row, Target};
use super::{Scale, Scratch, announce, baseline, close, median, open};
use bytes::Bytes;
use danube_commands::failure::Failure;
use danube_core::{Epoch, Offset, TopicId, WalSyncMode};
use danube_store::{ReadBatch, ReadLimit, Store, TopicLog};
use std::path::Path;
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// Number of messages per append.
const BATCH: usize = 100;
const SIZE: usize = 1024;
/// Maximum number of appends in flight.
const IN_FLIGHT: usize = 64;
/// Number of times the log and baseline measurements alternate.
const ROUNDS: u32 = 9;
/// Size limit of one read from the log.
const READ: ReadLimit = ReadLimit { records_max: 4096, bytes_max: 1 << 20 };

/// Measures sequential write and cold read throughput against their baselines.
pub fn measure(scratch: &Scratch, scale: Scale) -> Result<Vec<Row>, Failure> {
    let chunk = vec![b'd'; BATCH * SIZE];
    let batches = scale.stream_bytes / chunk.len();
    let bytes = batches * chunk.len();
    announce("os_cache_flush, batches of 100 messages of 1 KiB");
    let mut engine = Vec::new();
    let mut bare = Vec::new();
    let kept = scratch.sub("stream");
    for round in 0..ROUNDS {
        let dir = scratch.sub(&format!("bare-stream-{round}"));
        bare.push(baseline::write_with_checksum(&dir, &chunk, bytes)?);
        let _ = std::fs::remove_dir_all(dir);
        let dir = scratch.sub(&format!("stream-{round}"));
        engine.push(write(&dir, batches)?);
        if round == 0 {
            std::fs::rename(dir, &kept).map_err(super::io("the journal"))?;
        } else {
            let _ = std::fs::remove_dir_all(dir);
        }
    }

    announce("a cold sequential read of a backlog");
    let mut reads = Vec::new();
    let mut cats = Vec::new();
    for round in 0..ROUNDS {
        let files = baseline::evict_from_page_cache(&kept)?;
        cats.push(baseline::cat(&files)?);
        reads.push(read_cold(&kept, round + 2, batches * BATCH)?);
    }
    let rate = |times: &mut Vec<Duration>| bytes as f64 / 1e6 / median(times).as_secs_f64();
    Ok(vec![
        Row {
            name: "os_cache_flush, batches of 100 x 1 KiB",
            limit_name: "sequential write with checksum",
            unit: "MB/s",
            engine: rate(&mut engine),
            limit: rate(&mut bare),
            target: Target::AtLeast(0.7),
        },
        Row {
            name: if cfg!(target_os = "linux") {
                "cold sequential read"
            } else {
                "cached sequential read"
            },
            limit_name: "cat of the same files",
            unit: "MB/s",
            engine: rate(&mut reads),
            limit: rate(&mut cats),
            target: Target::AtLeast(1.0),
        },
    ])
}

fn topic(store: &Store) -> TopicLog {
    store.topic(TopicId(1), Epoch(1))
}

fn write(dir: &Path, batches: usize) -> Result<Duration, Failure> {
    let store = open(dir, 1)?;
    let log = topic(&store);
    let record = Bytes::from(vec![b'd'; SIZE]);
    let (tx, rx) = mpsc::sync_channel(IN_FLIGHT);
    let started = Instant::now();
    for at in 0..batches + IN_FLIGHT {
        if at >= IN_FLIGHT.min(batches) && at - IN_FLIGHT.min(batches) < batches {
            let result: Result<(), String> =
                rx.recv().map_err(|_| Failure::refused("an append never completed"))?;
            result.map_err(Failure::refused)?;
        }
        if at < batches {
            let tx = tx.clone();
            let records = vec![record.clone(); BATCH];
            log.append(records, WalSyncMode::OsCacheFlush, move |outcome| {
                // The receiver is dropped only after the run has failed.
                let _ = tx.send(outcome.map(drop).map_err(|error| error.to_string()));
            });
        }
    }
    let took = started.elapsed();
    close(&store)?;
    Ok(took)
}

fn read_cold(dir: &Path, start: u32, messages: usize) -> Result<Duration, Failure> {
    let store = open(dir, start)?;
    let log = topic(&store);
    // Recovery has loaded the files into the page cache again.
    baseline::evict_from_page_cache(dir)?;
    let mut next = Offset(0);
    let mut seen = 0;
    let started = Instant::now();
    while seen < messages {
        let batch = read(&log, next)?;
        if batch.records.is_empty() {
            return Err(Failure::refused(format!("{seen} of {messages} messages are in the log")));
        }
        seen += batch.records.len();
        next = batch.next;
    }
    let took = started.elapsed();
    close(&store)?;
    Ok(took)
}

fn read(log: &TopicLog, from: Offset) -> Result<ReadBatch, Failure> {
    let (tx, rx) = mpsc::sync_channel(1);
    log.read(from, READ, move |outcome| {
        // The receiver is dropped only after the run has failed.
        let _ = tx.send(outcome);
    });
    let outcome = rx.recv().map_err(|_| Failure::refused("a read never completed"))?;
    outcome.map_err(|error| Failure::refused(error.to_string()))
}
