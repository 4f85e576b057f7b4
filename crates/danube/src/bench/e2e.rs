//! `danube bench e2e`: measures latency from publish to arrival at a consumer.
//!
//! With `--rate`, latency counts from each message's scheduled time. Without it, a message on a
//! reliable topic stays in flight until it arrives, so no backlog builds up. On a non-reliable
//! topic it stays in flight only until the broker responds, and dropped messages are reported as
//! lost.

use super::consumer::{BenchConsumer, PreparedConsumer};
use super::drive::drive_from;
use super::load::{Load, RunLength, RunLimit, Subject, unique_name};
use super::process::UsageMeter;
use super::producer::{BenchProducer, open_producers};
use super::report::{Latencies, Progress, Report};
use super::source::{DeliveryTracker, PayloadSource, STAMP_LEN, stamp};
use danube_commands::failure::Failure;
use danube_ops::flags::{self, Unit};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

/// Idle time on a non-reliable topic after which missing messages count as dropped.
const IDLE_TIMEOUT: Duration = Duration::from_millis(500);

/// Publish and consume at the same time, and measure end-to-end latency
#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    pub subject: Subject,
    #[command(flatten)]
    extent: RunLength,
    #[command(flatten)]
    load: Load,
    /// Publish at this fixed total rate in messages per second, regardless of responses
    #[arg(
        long,
        value_name = "RATE",
        value_parser = flags::quantity(
            Unit::PerSecond, clap::value_parser!(u32).range(1..=1_000_000)
        )
    )]
    rate: Option<u32>,
}

/// Runs the benchmark and prints the report.
pub async fn run(arguments: Arguments) -> Result<(), Failure> {
    let Arguments { subject, extent, load, rate } = arguments;
    measure(&subject, extent, &load, rate).await?.print(load.output)
}

/// Warms up, then measures end-to-end latency.
pub async fn measure(
    subject: &Subject,
    extent: RunLength,
    load: &Load,
    rate: Option<u32>,
) -> Result<Report, Failure> {
    if load.size_bytes() < STAMP_LEN {
        return Err(Failure::usage(format!(
            "--size must be at least {STAMP_LEN} for this workload"
        )));
    }
    let topic = subject.create_topic().await?;
    let opened = open_producers(subject, topic.as_str(), load).await?;
    let producers = opened.into_iter().map(Arc::new).collect();
    let prepared =
        PreparedConsumer::new(subject, topic.as_str(), &unique_name("bench"), "bench").await?;
    let consumer = prepared.open().await?;
    let benchmark =
        EndToEndRun { load: load.clone(), reliable: subject.is_reliable(), rate, producers };
    let benchmark = Arc::new(benchmark);

    let progress = Progress::new("warming up");
    let (consumer, _) =
        benchmark.start(consumer, RunLimit::of_count(load.warm_up), &progress).await?;
    progress.finish();

    let progress = Progress::new("sending");
    let meter = UsageMeter::start(subject.process())?;
    let (_, outcome) = benchmark.start(consumer, RunLimit::starting_now(extent), &progress).await?;
    let usage = meter.and_then(UsageMeter::end);
    progress.finish();
    let rate_text = match rate {
        Some(rate) => format!("{rate} messages per second"),
        None => super::echo::setting(load),
    };
    Ok(Report {
        setting: format!("{rate_text}, over {topic}"),
        size: load.size,
        messages: outcome.seen.unique,
        lost: Some(outcome.sent - outcome.seen.unique),
        duplicates: Some(outcome.seen.duplicates),
        latencies: outcome.latencies,
        latency_of: "publish to delivery",
        elapsed: outcome.elapsed,
        usage,
        ..Report::new("e2e")
    })
}

/// The publishers and settings of an end-to-end run.
struct EndToEndRun {
    load: Load,
    reliable: bool,
    rate: Option<u32>,
    producers: Vec<Arc<BenchProducer>>,
}

struct Outcome {
    sent: u64,
    seen: DeliveryTracker,
    latencies: Latencies,
    elapsed: Duration,
}

impl EndToEndRun {
    /// Runs on a runtime worker thread, like a real consumer. On the main thread, each message's
    /// wake-up would add to the latency.
    async fn start(
        self: &Arc<EndToEndRun>,
        mut consumer: BenchConsumer,
        limit: RunLimit,
        progress: &Progress,
    ) -> Result<(BenchConsumer, Outcome), Failure> {
        let benchmark = Arc::clone(self);
        let progress = progress.clone();
        let running = tokio::spawn(async move {
            let outcome = benchmark.run(&mut consumer, limit, &progress).await?;
            Ok((consumer, outcome))
        });
        running.await.expect("the benchmark task does not panic")
    }

    async fn run(
        &self,
        consumer: &mut BenchConsumer,
        limit: RunLimit,
        progress: &Progress,
    ) -> Result<Outcome, Failure> {
        let epoch = Instant::now();
        let in_flight = usize::try_from(self.load.in_flight).expect("within the flag's range");
        let permits = Arc::new(Semaphore::new(in_flight));
        let mut sending = self.send(epoch, limit, &permits);
        let mut sent = None;
        let mut seen = DeliveryTracker::default();
        let mut latencies = Latencies::new();
        let mut acked = Latencies::new();
        let mut payloads = Vec::new();
        let mut last_arrival = epoch;
        while sent.is_none_or(|sent| seen.unique < sent) {
            let idle_timeout = async {
                match (self.reliable, sent) {
                    (false, Some(_)) => tokio::time::sleep(IDLE_TIMEOUT).await,
                    _ => std::future::pending().await,
                }
            };
            tokio::select! {
                ended = &mut sending, if sent.is_none() => {
                    sent = Some(ended.expect("the producer task does not panic")?);
                }
                received = consumer.take(&mut payloads, &mut acked) => {
                    received?;
                    last_arrival = Instant::now();
                    for payload in payloads.drain(..) {
                        let (at, number) = stamp(&payload).unwrap_or_default();
                        latencies.record((last_arrival - epoch).saturating_sub(at));
                        seen.mark(number);
                        if self.reliable && self.rate.is_none() {
                            permits.add_permits(1);
                        }
                        progress.increment();
                    }
                }
                () = idle_timeout => break,
            }
        }
        consumer.settle(&mut acked).await?;
        let sent = sent.expect("the loop ends only after publishing has finished");
        Ok(Outcome { sent, seen, latencies, elapsed: last_arrival.duration_since(epoch) })
    }

    /// Spawns the publishers; the task returns the number of messages sent.
    fn send(
        &self,
        epoch: Instant,
        limit: RunLimit,
        permits: &Arc<Semaphore>,
    ) -> JoinHandle<Result<u64, Failure>> {
        let load = self.load.clone();
        let producers = self.producers.clone();
        let reliable = self.reliable;
        let rate = self.rate;
        let limit = Arc::new(limit);
        let permits = Arc::clone(permits);
        tokio::spawn(async move {
            let source = |_| {
                let source = PayloadSource::new(Arc::clone(&limit), load.payload()).stamped(epoch);
                match rate {
                    Some(rate) => source.paced((rate / load.connections).max(1), epoch),
                    None if reliable => source.limited(Arc::clone(&permits)),
                    None => source,
                }
            };
            let quiet = Progress::none();
            drive_from(&producers, &load, source, &quiet).await.map(|sent| sent.latencies.count())
        })
    }
}
