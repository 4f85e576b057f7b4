//! `danube bench consume`: measures how fast a pre-filled subscription is drained, from opening the
//! stream to the last ack.

use super::consumer::PreparedConsumer;
use super::drive::drive;
use super::load::{Load, RunLimit, Subject, unique_name};
use super::process::UsageMeter;
use super::producer::open_producers;
use super::report::{Latencies, Progress, Report};
use danube_commands::failure::Failure;
use std::sync::Arc;
use std::time::Instant;

/// Fill a subscription, then measure how fast it is received and acknowledged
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
}

/// Runs the benchmark and prints the report.
pub async fn run(arguments: Arguments) -> Result<(), Failure> {
    let Arguments { subject, load, count } = arguments;
    measure(&subject, &load, count).await?.print(load.output)
}

/// Publishes `count` messages to a subscription, then measures consuming them.
pub async fn measure(subject: &Subject, load: &Load, count: u64) -> Result<Report, Failure> {
    if !subject.is_reliable() {
        return Err(Failure::usage("a non-reliable topic stores no backlog to consume")
            .help("use danube bench e2e --non-reliable"));
    }
    let topic = subject.create_topic().await?;
    let producers = open_producers(subject, topic.as_str(), load).await?;
    let producers: Vec<_> = producers.into_iter().map(Arc::new).collect();
    let prepared =
        PreparedConsumer::new(subject, topic.as_str(), &unique_name("bench"), "bench").await?;
    let progress = Progress::new("filling");
    let filled = drive(&producers, load, RunLimit::of_count(count), &progress).await?;
    progress.finish();
    drop(producers);

    let progress = Progress::new("consuming");
    let meter = UsageMeter::start(subject.process())?;
    let mut latencies = Latencies::new();
    let started = Instant::now();
    let mut consumer = prepared.open().await?;
    let mut received = 0;
    let mut payloads = Vec::new();
    while received < count {
        consumer.take(&mut payloads, &mut latencies).await?;
        received += payloads.len() as u64;
        progress.add(payloads.len() as u64);
        payloads.clear();
    }
    consumer.settle(&mut latencies).await?;
    let elapsed = started.elapsed();
    let usage = meter.and_then(UsageMeter::end);
    progress.finish();
    Ok(Report {
        setting: format!("one consumer, from {topic}"),
        size: load.size,
        messages: received,
        latencies,
        latency_of: "ack to confirmation",
        elapsed,
        usage,
        setup: Some(filled.elapsed),
        ..Report::new("consume")
    })
}
