//! Measures fsynced appends: one at a time, many in flight, and across 1,000 topics.

use super::baseline::BareSync;
use super::report::{Row, Target};
use super::{Scale, Scratch, announce, close, median, open};
use bytes::Bytes;
use danube_commands::failure::Failure;
use danube_core::{Epoch, TopicId, WalSyncMode};
use danube_store::{Store, TopicLog};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::time::{Duration, Instant};

/// Number of appends in flight in the throughput test.
const IN_FLIGHT: usize = 256;
/// Number of topics appended to in each round.
const TOPICS: u32 = 1_000;
/// Size of a message, in bytes.
const SIZE: usize = 1024;
/// Number of times the log and baseline measurements alternate.
const TURNS: u32 = 10;

/// Measures the latency and throughput of fsynced appends against their baselines.
pub fn measure(scratch: &Scratch, scale: Scale) -> Result<Vec<Row>, Failure> {
    let mut bare_file = BareSync::make(&scratch.sub("bare-sync"))?;
    let store = open(&scratch.sub("sync"), 1)?;
    let log = store.topic(TopicId(1), Epoch(1));

    announce("fsync_batch, one append in flight");
    let mut bare = Vec::new();
    let mut sequential = Vec::new();
    let mut rounds = Vec::new();
    append(&log)?;
    for _ in 0..TURNS {
        for _ in 0..scale.syncs / TURNS {
            bare.push(bare_file.time_append()?);
        }
        for _ in 0..scale.syncs / TURNS {
            sequential.push(append(&log)?);
        }
    }
    let sequential_rate =
        f64::from(scale.syncs) / sequential.iter().sum::<Duration>().as_secs_f64();

    announce("fsync_batch, 256 appends in flight");
    let pipelined_rate = throughput(&log, scale.syncs as usize * 50)?;

    announce("fsync_batch, a message to each of 1,000 topics per round");
    let topics: Vec<TopicLog> =
        (2..2 + TOPICS).map(|id| store.topic(TopicId(id), Epoch(1))).collect();
    round(&topics)?;
    let mut round_baseline = Vec::new();
    for _ in 0..scale.rounds {
        round_baseline.push(bare_file.time_append()?);
        rounds.push(round(&topics)?);
    }
    finish(store)?;

    let us = |times: &mut Vec<Duration>| median(times).as_secs_f64() * 1e6;
    Ok(vec![
        Row {
            name: "fsync_batch, one in flight, median",
            limit_name: "4 KiB append + fdatasync",
            unit: "us",
            engine: us(&mut sequential),
            limit: us(&mut bare),
            target: Target::AtMost(1.5),
        },
        Row {
            name: "fsync_batch, 256 in flight",
            limit_name: "one in flight",
            unit: "append/s",
            engine: pipelined_rate,
            limit: sequential_rate,
            target: Target::AtLeast(20.0),
        },
        Row {
            name: "fsync_batch, a round over 1,000 topics, median",
            limit_name: "4 KiB append + fdatasync",
            unit: "us",
            engine: us(&mut rounds),
            limit: us(&mut round_baseline),
            target: Target::AtMost(10.0),
        },
    ])
}

fn finish(store: Store) -> Result<(), Failure> {
    close(&store)
}

type AppendResult = Result<(), String>;

fn send(log: &TopicLog, record: Bytes, tx: SyncSender<AppendResult>) {
    log.append(vec![record], WalSyncMode::FsyncBatch, move |outcome| {
        // The receiver is dropped only after the run has failed.
        let _ = tx.send(outcome.map(drop).map_err(|error| error.to_string()));
    });
}

fn wait(rx: &Receiver<AppendResult>) -> Result<(), Failure> {
    rx.recv().map_err(|_| Failure::refused("an append never completed"))?.map_err(Failure::refused)
}

fn append(log: &TopicLog) -> Result<Duration, Failure> {
    let (tx, rx) = mpsc::sync_channel(1);
    let started = Instant::now();
    send(log, Bytes::from(vec![b'd'; SIZE]), tx);
    wait(&rx)?;
    Ok(started.elapsed())
}

/// Returns the appends per second achieved with [`IN_FLIGHT`] appends in flight.
fn throughput(log: &TopicLog, count: usize) -> Result<f64, Failure> {
    let (tx, rx) = mpsc::sync_channel(IN_FLIGHT);
    let record = Bytes::from(vec![b'd'; SIZE]);
    let started = Instant::now();
    for at in 0..count + IN_FLIGHT {
        if at >= IN_FLIGHT {
            wait(&rx)?;
        }
        if at < count {
            send(log, record.clone(), tx.clone());
        }
    }
    Ok(count as f64 / started.elapsed().as_secs_f64())
}

/// Times one append to each of `topics`. The caller wakes only once, after the last completes, so
/// that wake-ups are not measured.
fn round(topics: &[TopicLog]) -> Result<Duration, Failure> {
    let (tx, failures) = mpsc::sync_channel::<String>(topics.len());
    let stored = Arc::new(AtomicUsize::new(0));
    let record = Bytes::from(vec![b'd'; SIZE]);
    let started = Instant::now();
    for log in topics {
        let tx = tx.clone();
        let stored = Arc::clone(&stored);
        log.append(vec![record.clone()], WalSyncMode::FsyncBatch, move |outcome| match outcome {
            Ok(_) => drop(stored.fetch_add(1, Relaxed)),
            // The receiver is dropped only after the run has failed.
            Err(error) => drop(tx.send(error.to_string())),
        });
    }
    drop(tx);
    if let Ok(failure) = failures.recv() {
        return Err(Failure::refused(failure));
    }
    let took = started.elapsed();
    if stored.load(Relaxed) == topics.len() {
        Ok(took)
    } else {
        Err(Failure::refused("an append never completed"))
    }
}
