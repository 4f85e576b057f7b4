//! `danube bench fanout`: one producer and many subscriptions that each receive every message.
//!
//! The producer's lead over the slowest subscription is bounded, so a healthy broker need not drop
//! anything. Missing messages are counted as lost.

use super::consumer::{BenchConsumer, PreparedConsumer};
use super::drive::STALL_TIMEOUT;
use super::load::{Load, RunLength, RunLimit, Subject, unique_name};
use super::process::UsageMeter;
use super::producer::open_producers;
use super::report::{Latencies, Progress, Report};
use super::source::PayloadSource;
use danube_commands::failure::Failure;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::task::JoinSet;

/// Maximum number of messages by which the producer may lead the slowest subscription.
const PRODUCER_LEAD_MAX: u64 = 1_024;
/// Idle time after which missing messages count as lost.
const IDLE_TIMEOUT: Duration = Duration::from_millis(500);

/// Publish to many subscriptions, and measure deliveries
#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    pub subject: Subject,
    #[command(flatten)]
    extent: RunLength,
    #[command(flatten)]
    load: Load,
    /// Number of subscriptions, each of which receives every message
    #[arg(
        long,
        value_name = "N",
        default_value_t = 10,
        value_parser = clap::value_parser!(u32).range(1..=1_000)
    )]
    subscriptions: u32,
}

/// Runs the benchmark and prints the report.
pub async fn run(arguments: Arguments) -> Result<(), Failure> {
    let Arguments { subject, extent, load, subscriptions } = arguments;
    measure(&subject, extent, &load, subscriptions).await?.print(load.output)
}

/// Number of messages received by each subscription.
#[derive(Debug)]
struct DeliveryCounts {
    counts: Vec<AtomicU64>,
    changed: Notify,
}

impl DeliveryCounts {
    fn slowest(&self) -> u64 {
        self.counts.iter().map(|count| count.load(Ordering::Acquire)).min().unwrap_or_default()
    }

    fn total(&self) -> u64 {
        self.counts.iter().map(|count| count.load(Ordering::Acquire)).sum()
    }

    /// Waits until every subscription has received `count` messages. Returns `false` if deliveries
    /// stop first.
    async fn wait_for(&self, count: u64) -> bool {
        loop {
            let notified = self.changed.notified();
            if self.slowest() >= count {
                return true;
            }
            let before = self.total();
            let waited = tokio::time::timeout(IDLE_TIMEOUT, notified).await;
            if waited.is_err() && self.total() == before {
                return false;
            }
        }
    }
}

/// Measures the delivery rate from one producer to `subscriptions` subscriptions.
pub async fn measure(
    subject: &Subject,
    extent: RunLength,
    load: &Load,
    subscriptions: u32,
) -> Result<Report, Failure> {
    let topic = subject.create_topic().await?;
    let mut producers =
        open_producers(subject, topic.as_str(), &Load { connections: 1, ..load.clone() }).await?;
    let producer = producers.pop().expect("one connection");
    let deliveries = Arc::new(DeliveryCounts {
        counts: (0..subscriptions).map(|_| AtomicU64::new(0)).collect(),
        changed: Notify::new(),
    });
    let mut receiving = JoinSet::new();
    let progress = Progress::new("delivering");
    for index in 0..subscriptions {
        let name = unique_name("bench");
        let consumer =
            PreparedConsumer::new(subject, topic.as_str(), &name, "bench").await?.open().await?;
        receiving.spawn(receive(
            consumer,
            Arc::clone(&deliveries),
            index as usize,
            progress.clone(),
        ));
    }
    let meter = UsageMeter::start(subject.process())?;
    let started = Instant::now();
    let limit = Arc::new(RunLimit::starting_now(extent));
    let mut published = 0;
    let mut lost = 0;
    let mut latencies = Latencies::new();
    loop {
        let burst = RunLimit::part_of(&limit, u64::from(load.in_flight));
        let mut source = PayloadSource::new(Arc::new(burst), load.payload());
        let in_flight = load.in_flight as usize;
        let sent = producer.run(in_flight, &mut source, &mut latencies, &Progress::none()).await?;
        published += sent;
        if sent == 0 {
            break;
        }
        let target = (published - lost).saturating_sub(PRODUCER_LEAD_MAX);
        if !deliveries.wait_for(target).await {
            lost = published - deliveries.slowest();
        }
    }
    deliveries.wait_for(published - lost).await;
    let elapsed = started.elapsed();
    let usage = meter.and_then(UsageMeter::end);
    progress.finish();
    let delivered = deliveries.total();
    receiving.abort_all();
    Ok(Report {
        setting: format!("{published} published to {subscriptions} subscriptions of {topic}"),
        size: load.size,
        messages: delivered,
        lost: Some((published * u64::from(subscriptions)).saturating_sub(delivered)),
        latencies,
        latency_of: "publish to acknowledgement",
        elapsed,
        usage,
        ..Report::new("fanout")
    })
}

async fn receive(
    mut consumer: BenchConsumer,
    deliveries: Arc<DeliveryCounts>,
    index: usize,
    progress: Progress,
) {
    let mut payloads = Vec::new();
    let mut acked = Latencies::new();
    // The task is aborted when the run ends. An error shows up as lost messages.
    while let Ok(Ok(())) =
        tokio::time::timeout(STALL_TIMEOUT, consumer.take(&mut payloads, &mut acked)).await
    {
        deliveries.counts[index].fetch_add(payloads.len() as u64, Ordering::AcqRel);
        progress.add(payloads.len() as u64);
        payloads.clear();
        deliveries.changed.notify_one();
    }
}
