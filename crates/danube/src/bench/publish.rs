//! `danube bench publish`: measures publish throughput and acknowledgement latency.

use super::drive::drive;
use super::echo;
use super::load::{Load, RunLength, RunLimit, Subject};
use super::process::UsageMeter;
use super::producer::open_producers;
use super::report::{Progress, Report};
use super::{schema, topics};
use danube_commands::failure::Failure;
use danube_commands::output;
use serde_json::json;
use std::sync::Arc;

/// Default duration of each round of `--compare-schema`.
const SCHEMA_ROUND_SECONDS: u64 = 2;

/// Measure publish throughput and acknowledgement latency
#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    pub subject: Subject,
    #[command(flatten)]
    extent: RunLength,
    #[command(flatten)]
    load: Load,
    /// Publish to this many new topics in round-robin order
    #[arg(
        long,
        value_name = "N",
        default_value_t = 1,
        conflicts_with_all = ["topic", "compare_echo", "compare_schema", "connections"],
        value_parser = clap::value_parser!(u32).range(1..=100_000)
    )]
    topics: u32,
    /// Measure a bare gRPC echo first, with the same load, and print the ratio
    #[arg(long)]
    compare_echo: bool,
    /// Alternate between a plain topic and one that enforces a schema, and print the ratio
    #[arg(long, conflicts_with_all = ["compare_echo", "topic", "count", "pid"])]
    compare_schema: bool,
}

/// Runs the benchmark and prints the report.
pub async fn run(arguments: Arguments) -> Result<(), Failure> {
    let Arguments { subject, extent, load, topics, compare_echo, compare_schema } = arguments;
    if topics > 1 {
        return topics::measure(&subject, extent, &load, topics).await?.print(load.output);
    }
    if compare_schema {
        let seconds = extent.seconds.unwrap_or(SCHEMA_ROUND_SECONDS);
        return schema::run(&subject, seconds, &load).await;
    }
    if !compare_echo {
        return measure(&subject, extent, &load).await?.print(load.output);
    }
    let echo = echo::baseline(subject.wire, extent, &load).await?;
    let publish = measure(&subject, extent, &load).await?;
    let ratio = publish.rate() / echo.rate();
    let text = format!(
        "{}\n{}\npublish reaches {:.1} % of echo",
        echo.text(),
        publish.text(),
        ratio * 100.0
    );
    let document =
        json!({ "echo": echo.document(), "publish": publish.document(), "ratio": ratio });
    output::print(load.output, &document, &text)
}

/// Warms up, then measures publishing to one topic.
pub async fn measure(subject: &Subject, extent: RunLength, load: &Load) -> Result<Report, Failure> {
    let topic = subject.create_topic().await?;
    let producers = open_producers(subject, topic.as_str(), load).await?;
    let producers: Vec<_> = producers.into_iter().map(Arc::new).collect();
    let progress = Progress::new("warming up");
    drive(&producers, load, RunLimit::of_count(load.warm_up), &progress).await?;
    progress.finish();

    let progress = Progress::new("publishing");
    let meter = UsageMeter::start(subject.process())?;
    let measured = drive(&producers, load, RunLimit::starting_now(extent), &progress).await?;
    let usage = meter.and_then(UsageMeter::end);
    progress.finish();
    Ok(Report {
        setting: format!("{}, to {topic}", echo::setting(load)),
        size: load.size,
        messages: measured.latencies.count(),
        latencies: measured.latencies,
        latency_of: "publish to acknowledgement",
        elapsed: measured.elapsed,
        usage,
        ..Report::new("publish")
    })
}
