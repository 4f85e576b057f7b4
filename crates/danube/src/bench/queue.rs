//! `danube bench queue`: concurrent producers and workers on one or many topics, each message going
//! to one worker. Timing ends when all messages are acknowledged.

use super::consumer::{BenchConsumer, PreparedConsumer};
use super::drive::{STALL_TIMEOUT, drive_from};
use super::load::{Load, RunLimit, Subject, unique_name};
use super::process::UsageMeter;
use super::producer::{client, open_producers};
use super::report::{Latencies, Progress, Report};
use super::source::{DeliveryTracker, PayloadSource, STAMP_LEN, stamp};
use super::topics;
use danube_commands::failure::Failure;
use danube_commands::wire::Wire;
use futures::future::try_join_all;
use futures::stream::{self, StreamExt, TryStreamExt};
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

/// Capacity, in batches, of the channel from the workers to the message counter.
const COUNTED_MAX: usize = 1_024;
/// Maximum number of consumers opened concurrently.
const OPEN_CONCURRENCY: usize = 64;

/// Measure a work queue in which each message goes to one of several workers
#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    pub subject: Subject,
    #[command(flatten)]
    load: Load,
    /// Number of messages
    #[arg(
        long,
        value_name = "N",
        default_value_t = 100_000,
        value_parser = clap::value_parser!(u64).range(1..)
    )]
    count: u64,
    /// Number of workers on the subscription
    #[arg(
        long,
        value_name = "N",
        default_value_t = 8,
        value_parser = clap::value_parser!(u32).range(1..=1_000)
    )]
    workers: u32,
    /// Number of new topics; each connection publishes to all of them in round-robin order
    #[arg(
        long,
        value_name = "N",
        default_value_t = 1,
        conflicts_with = "topic",
        value_parser = clap::value_parser!(u32).range(1..=100_000)
    )]
    topics: u32,
    /// Each worker receives from all topics by a pattern, instead of a consumer for each topic
    #[arg(long, requires = "topics")]
    consumers_by_pattern: bool,
}

/// Runs the benchmark and prints the report.
pub async fn run(arguments: Arguments) -> Result<(), Failure> {
    let Arguments { subject, load, count, workers, topics, consumers_by_pattern } = arguments;
    if topics == 1 {
        return measure(&subject, &load, count, workers).await?.print(load.output);
    }
    measure_many(&subject, &load, count, workers, topics, consumers_by_pattern)
        .await?
        .print(load.output)
}

/// Measures a work queue spread over many topics.
async fn measure_many(
    subject: &Subject,
    load: &Load,
    count: u64,
    workers: u32,
    topics: u32,
    by_pattern: bool,
) -> Result<Report, Failure> {
    if subject.wire == Wire::Compatible {
        return Err(Failure::usage("--topics needs --wire native"));
    }
    check_size(load)?;
    let base = unique_name("bench");
    let subscription = unique_name("bench");
    let names = topics::make(subject, &base, topics).await?;
    let mut producers = Vec::new();
    for index in 0..load.connections {
        producers.push(topics::open(subject, load, &names, index).await?);
    }
    let pattern = format!("/default/{base}/*");
    let mut prepared = Vec::new();
    for index in 0..workers {
        let client = client(subject, &pattern).await?;
        let consumer_for = |topic: &String| {
            PreparedConsumer::of(&client, topic, &subscription, &format!("bench-{index}"))
        };
        if by_pattern {
            prepared.push(consumer_for(&pattern))
        } else {
            let share = names.iter().skip(index as usize).step_by(workers as usize);
            prepared.extend(share.map(consumer_for));
        }
    }
    let opening =
        stream::iter(prepared).map(PreparedConsumer::open).buffer_unordered(OPEN_CONCURRENCY);
    let consumers = opening.try_collect().await?;
    let publishing = |epoch, limit: Arc<RunLimit>| async move {
        let publishing =
            (0..).zip(&producers).map(|(index, producers)| {
                let mut source =
                    PayloadSource::new(Arc::clone(&limit), load.payload()).stamped(epoch);
                let in_flight = load.in_flight_of(index);
                async move {
                    topics::publish(producers, in_flight, &mut source, &Progress::none()).await
                }
            });
        let mut latencies = Latencies::new();
        try_join_all(publishing).await?.iter().for_each(|each| latencies.add(each));
        Ok(latencies)
    };
    let report = run_queue(subject, count, consumers, publishing).await?;
    let mode = if by_pattern { "by pattern" } else { "a consumer for each topic" };
    let setting =
        format!("{topics} topics, {}, {workers} workers, {mode}", super::echo::setting(load));
    Ok(Report { setting, size: load.size, ..report })
}

/// Checks that a payload has room for the stamp that identifies and times each message.
fn check_size(load: &Load) -> Result<(), Failure> {
    if load.size_bytes() < STAMP_LEN {
        return Err(Failure::usage(format!(
            "--size must be at least {STAMP_LEN} for this workload"
        )));
    }
    Ok(())
}

/// Measures a work queue on a single topic.
pub async fn measure(
    subject: &Subject,
    load: &Load,
    count: u64,
    workers: u32,
) -> Result<Report, Failure> {
    check_size(load)?;
    let topic = subject.create_topic().await?;
    let opened = open_producers(subject, topic.as_str(), load).await?;
    let producers: Vec<_> = opened.into_iter().map(Arc::new).collect();
    let subscription = unique_name("bench");
    let mut consumers = Vec::new();
    for index in 0..workers {
        let name = format!("bench-{index}");
        let prepared = PreparedConsumer::new(subject, topic.as_str(), &subscription, &name).await?;
        consumers.push(prepared.open().await?);
    }
    let publishing = |epoch, limit: Arc<RunLimit>| async move {
        let source = |_| PayloadSource::new(Arc::clone(&limit), load.payload()).stamped(epoch);
        Ok(drive_from(&producers, load, source, &Progress::none()).await?.latencies)
    };
    let report = run_queue(subject, count, consumers, publishing).await?;
    let setting = format!("{}, {workers} workers, over {topic}", super::echo::setting(load));
    Ok(Report { setting, size: load.size, ..report })
}

/// Runs the publishers and workers until all `count` messages are received and acknowledged.
async fn run_queue<P>(
    subject: &Subject,
    count: u64,
    consumers: Vec<BenchConsumer>,
    publishing: impl FnOnce(Instant, Arc<RunLimit>) -> P,
) -> Result<Report, Failure>
where
    P: Future<Output = Result<Latencies, Failure>>,
{
    let (counted_tx, mut counted) = mpsc::channel(COUNTED_MAX);
    let (done_tx, done_rx) = watch::channel(false);
    let mut working = JoinSet::new();
    for consumer in consumers {
        working.spawn(work(consumer, counted_tx.clone(), done_rx.clone()));
    }
    drop((counted_tx, done_rx));

    let progress = Progress::new("working");
    let meter = UsageMeter::start(subject.process())?;
    let epoch = Instant::now();
    let publishing = publishing(epoch, Arc::new(RunLimit::of_count(count)));
    let counting = async {
        let mut seen = DeliveryTracker::default();
        while seen.unique < count {
            match tokio::time::timeout(STALL_TIMEOUT, counted.recv()).await {
                Ok(Some(numbers)) => numbers.into_iter().for_each(|number| {
                    seen.mark(number);
                    progress.increment();
                }),
                _ => break,
            }
        }
        seen
    };
    let (published, seen) = tokio::join!(publishing, counting);
    // The send fails only if all workers have already failed.
    let _ = done_tx.send(true);
    let mut acked = Latencies::new();
    while let Some(ended) = working.join_next().await {
        acked.add(&ended.expect("a worker does not panic")?);
    }
    let elapsed = epoch.elapsed();
    let usage = meter.and_then(UsageMeter::end);
    progress.finish();
    Ok(Report {
        messages: seen.unique,
        lost: Some(count - seen.unique),
        duplicates: Some(seen.duplicates),
        latencies: published?,
        latency_of: "publish to acknowledgement",
        elapsed,
        usage,
        ..Report::new("queue")
    })
}

async fn work(
    mut consumer: BenchConsumer,
    counted: mpsc::Sender<Vec<u64>>,
    mut done_rx: watch::Receiver<bool>,
) -> Result<Latencies, Failure> {
    let mut payloads = Vec::new();
    let mut acked = Latencies::new();
    loop {
        tokio::select! {
            received = consumer.take(&mut payloads, &mut acked) => received?,
            _ = done_rx.changed() => break,
        }
        let numbers = payloads.drain(..).filter_map(|payload| stamp(&payload));
        let numbers = numbers.map(|(_, number)| number).collect();
        if counted.send(numbers).await.is_err() {
            break;
        }
    }
    consumer.settle(&mut acked).await?;
    Ok(acked)
}
