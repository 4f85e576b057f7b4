//! Publishes at full speed with a fixed number of messages in flight per connection.
//!
//! One task per connection keeps the client's CPU cost low. The same code drives the broker and the
//! echo server.

use super::load::{Load, RunLimit};
use super::producer::BenchProducer;
use super::report::{Latencies, Progress};
use super::source::PayloadSource;
use danube_commands::failure::Failure;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tonic::Status;

/// A run fails if no request gets a response for this long.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Latencies and duration of one publishing run.
#[derive(Debug)]
pub struct Measured {
    /// Time from each request to its response.
    pub latencies: Latencies,
    /// Time from the first request to the last response.
    pub elapsed: Duration,
}

/// Publishes on all connections until `limit` ends and every response has arrived. Fails on the
/// first rejected message.
pub async fn drive(
    producers: &[Arc<BenchProducer>],
    load: &Load,
    limit: RunLimit,
    progress: &Progress,
) -> Result<Measured, Failure> {
    let limit = Arc::new(limit);
    drive_from(
        producers,
        load,
        |_| PayloadSource::new(Arc::clone(&limit), load.payload()),
        progress,
    )
    .await
}

/// Publishes like [`drive`], with a separate message source per connection.
pub async fn drive_from(
    producers: &[Arc<BenchProducer>],
    load: &Load,
    source: impl Fn(u32) -> PayloadSource,
    progress: &Progress,
) -> Result<Measured, Failure> {
    let mut tasks = JoinSet::new();
    let started = Instant::now();
    for (index, producer) in (0..).zip(producers) {
        let producer = Arc::clone(producer);
        let progress = progress.clone();
        let mut source = source(index);
        let in_flight = load.in_flight_of(index);
        tasks.spawn(async move {
            let mut latencies = Latencies::new();
            producer.run(in_flight, &mut source, &mut latencies, &progress).await?;
            Ok::<_, Failure>(latencies)
        });
    }
    let mut latencies = Latencies::new();
    while let Some(ended) = tasks.join_next().await {
        latencies.add(&ended.expect("the producer task does not panic")?);
    }
    Ok(Measured { latencies, elapsed: started.elapsed() })
}

/// Returns the error for a run with no response for [`STALL_TIMEOUT`].
pub fn stalled() -> Status {
    Status::deadline_exceeded(format!("no response to any request for {STALL_TIMEOUT:?}"))
}
