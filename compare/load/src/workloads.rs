//! The workloads, under the names that `danube bench suite` and `docs/performance.md` use.

use crate::consumers::Consumers;
use crate::message::now;
use crate::producers::{Publisher, until};
use crate::systems::{Connection, Target};
use anyhow::{Context, Result};
use serde_json::{Value, json};
use std::num::NonZeroUsize;
use std::time::Duration;
use tokio::task::JoinSet;

const PAYLOAD_LEN: usize = 1024;
const IN_FLIGHT: usize = 256;
/// 2,000 messages per second.
const PACED_INTERVAL: Duration = Duration::from_micros(500);
/// The work queue's producers, and also its consumers' clients.
const WORK_CLIENTS: usize = 8;
const WORK_PAYLOAD_LEN: usize = 256;

#[derive(Clone, Copy, clap::ValueEnum)]
pub enum Workload {
    /// Publish with 256 messages in flight.
    W1,
    /// Publish with one message in flight.
    W2,
    /// Publish and consume at 2,000 messages per second.
    W3,
    /// Drain a backlog.
    W4,
    /// Publish, deliver and acknowledge with eight producers and eight consumers.
    W6,
    /// Publish a backlog and leave it.
    Fill,
}

#[derive(clap::Args)]
pub struct Shape {
    /// The queues that the messages are spread over.
    #[arg(long)]
    queues: NonZeroUsize,
    /// How long w1, w2, w3 and w6 publish.
    #[arg(long)]
    millis: u64,
    /// The messages of w4 and fill.
    #[arg(long)]
    backlog: u64,
}

/// Creates the queues, runs the workload and returns its figures.
pub async fn run<C: Connection>(
    workload: Workload,
    target: &Target,
    shape: &Shape,
) -> Result<Value> {
    let queues: Vec<String> = (0..shape.queues.get()).map(|index| format!("q{index}")).collect();
    let url = C::create_queues(target, &queues).await?;
    let duration = Duration::from_millis(shape.millis);
    match workload {
        Workload::W1 => publish::<C>(&url, &queues, duration, IN_FLIGHT).await,
        Workload::W2 => publish::<C>(&url, &queues, duration, 1).await,
        Workload::W3 => end_to_end::<C>(&url, &queues, duration).await,
        Workload::W4 => drain::<C>(&url, &queues, shape.backlog).await,
        Workload::W6 => work_queue::<C>(&url, &queues, duration).await,
        Workload::Fill => {
            fill::<C>(&url, &queues, shape.backlog).await?;
            Ok(json!({ "bytes": shape.backlog * PAYLOAD_LEN as u64 }))
        }
    }
}

/// Returns the number of untimed messages, which reach every queue.
fn warm_up_count(queues: &[String]) -> u64 {
    queues.len().max(IN_FLIGHT) as u64
}

async fn publish<C: Connection>(
    url: &str,
    queues: &[String],
    duration: Duration,
    in_flight: usize,
) -> Result<Value> {
    let publisher = Publisher::open::<C>(url, queues, PAYLOAD_LEN).await?;
    publisher.publish_all(0..warm_up_count(queues), IN_FLIGHT).await?;
    // A new server preallocates files after its first writes.
    publisher.publish_all(until(now() + duration / 4, 0..), in_flight).await?;
    let began = now();
    let latencies = publisher.publish_all(until(began + duration, 0..), in_flight).await?;
    figures(latencies, now() - began)
}

async fn end_to_end<C: Connection>(
    url: &str,
    queues: &[String],
    duration: Duration,
) -> Result<Value> {
    let mut consumers = Consumers::start::<C>(url, queues, 1).await?;
    let publisher = Publisher::open::<C>(url, queues, PAYLOAD_LEN).await?;
    let warm_up = publisher.publish_all(0..warm_up_count(queues), IN_FLIGHT).await?;
    consumers.take(warm_up.len()).await?;
    let count = duration.div_duration_f64(PACED_INTERVAL) as u64;
    let began = now();
    publisher.publish_paced(count, PACED_INTERVAL).await?;
    let finished = consumers.take(count as usize).await?;
    figures(finished.latencies, finished.last_ack.saturating_sub(began))
}

async fn fill<C: Connection>(url: &str, queues: &[String], count: u64) -> Result<()> {
    let publisher = Publisher::open::<C>(url, queues, PAYLOAD_LEN).await?;
    publisher.publish_all(0..count, IN_FLIGHT).await.map(drop)
}

async fn drain<C: Connection>(url: &str, queues: &[String], count: u64) -> Result<Value> {
    fill::<C>(url, queues, count).await?;
    // The time includes subscribing, because a client may prefetch from then on.
    let began = now();
    let mut consumers = Consumers::start::<C>(url, queues, 1).await?;
    let finished = consumers.take(count as usize).await?;
    figures(finished.latencies, finished.last_ack.saturating_sub(began))
}

async fn work_queue<C: Connection>(
    url: &str,
    queues: &[String],
    duration: Duration,
) -> Result<Value> {
    let mut consumers = Consumers::start::<C>(url, queues, WORK_CLIENTS).await?;
    let mut publishers = Vec::new();
    for _ in 0..WORK_CLIENTS {
        let publisher = Publisher::open::<C>(url, queues, WORK_PAYLOAD_LEN).await?;
        let warm_up = publisher.publish_all(0..warm_up_count(queues), IN_FLIGHT).await?;
        consumers.take(warm_up.len()).await?;
        publishers.push(publisher);
    }
    let began = now();
    let mut publishing = JoinSet::new();
    for (index, publisher) in publishers.into_iter().enumerate() {
        // The ranges do not overlap, and each starts at another queue.
        let first = ((index as u64) << 40) + index as u64;
        let numbers = until(began + duration, first..);
        publishing
            .spawn(async move { publisher.publish_all(numbers, IN_FLIGHT / WORK_CLIENTS).await });
    }
    let mut count = 0;
    while let Some(published) = publishing.join_next().await {
        count += published??.len();
    }
    let finished = consumers.take(count).await?;
    figures(finished.latencies, finished.last_ack.saturating_sub(began))
}

fn figures(mut latencies: Vec<Duration>, elapsed: Duration) -> Result<Value> {
    latencies.sort_unstable();
    let percentile_ms = |percent: usize| {
        let latency = latencies.get(latencies.len() * percent / 100);
        latency.map(|latency| latency.as_secs_f64() * 1000.0).context("no message was measured")
    };
    Ok(json!({
        "rate": latencies.len() as f64 / elapsed.as_secs_f64(),
        "p50_ms": percentile_ms(50)?,
        "p99_ms": percentile_ms(99)?,
    }))
}
