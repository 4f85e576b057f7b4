//! `danube bench consume`: measures how fast a pre-filled subscription is drained, from opening the
//! stream to the last ack.

use super::consumer::PreparedConsumer;
use super::drive::drive;
use super::load::{Load, RunLimit, Subject, unique_name};
use super::process::UsageMeter;
use super::producer::open_producers;
use super::report::{Latencies, Progress, Report};
use crate::failure::Failure;
use std::sync::Arc;
use std::time::Instant;

/// Fill a subscription, then measure how fast it is received and acknowledged
#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    pub subject: Subject,
    #[command(flatten)]
    load: Load,
    /// How many messages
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
        return Err(Failure::usage("a non-reliable topic keeps nothing to consume later")
            .help("use danube bench e2e --non-reliable"));
    }
    let topic = subject.make_topic().await?;
    let outlets = open_producers(subject, topic.as_str(), load).await?;
    let outlets: Vec<_> = outlets.into_iter().map(Arc::new).collect();
    let prepared =
        PreparedConsumer::new(subject, topic.as_str(), &unique_name("bench"), "bench").await?;
    let progress = Progress::new("filling");
    let filled = drive(&outlets, load, RunLimit::of_count(count), &progress).await?;
    progress.finish();
    drop(outlets);

    let progress = Progress::new("consuming");
    let watch = UsageMeter::start(subject.process())?;
    let mut latencies = Latencies::new();
    let started = Instant::now();
    let mut inlet = prepared.open().await?;
    let (mut received, mut taken) = (0, Vec::new());
    while received < count {
        inlet.take(&mut taken, &mut latencies).await?;
        received += taken.len() as u64;
        progress.add(taken.len() as u64);
        taken.clear();
    }
    inlet.settle(&mut latencies).await?;
    let elapsed = started.elapsed();
    let usage = watch.and_then(UsageMeter::end);
    progress.finish();
    Ok(Report {
        setting: format!("one consumer, from {topic}"),
        size: load.size,
        messages: received,
        latencies,
        latency_of: "ack to its answer",
        elapsed,
        usage,
        setup: Some(filled.elapsed),
        ..Report::new("consume")
    })
}
