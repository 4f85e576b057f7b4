//! `danube bench request`: measures request-reply latency through a worker that replies
//! immediately.

use super::drive::STALL_TIMEOUT;
use super::load::{Load, RunLength, RunLimit, Subject, unique_name};
use super::process::UsageMeter;
use super::producer::client;
use super::report::{Latencies, Report};
use danube_commands::failure::Failure;
use danube_commands::wire::{self, Wire};
use danube_sdk::{Client, Error, Outcome, Task};
use futures::future::try_join_all;
use std::time::Instant;

/// Measure request-reply latency through a worker
#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    pub subject: Subject,
    #[command(flatten)]
    extent: RunLength,
    #[command(flatten)]
    load: Load,
}

/// Runs the benchmark and prints the report.
pub async fn run(arguments: Arguments) -> Result<(), Failure> {
    let output = arguments.load.output;
    // Run on a runtime worker thread. On the main thread, each reply's wake-up would add to the
    // latency.
    tokio::spawn(measure(arguments))
        .await
        .expect("the benchmark task does not panic")?
        .print(output)
}

async fn measure(Arguments { subject, extent, load }: Arguments) -> Result<Report, Failure> {
    if subject.wire == Wire::Compatible {
        return Err(Failure::usage("`bench request` needs --wire native"));
    }
    let subject = if subject.is_reliable() { subject } else { subject.with_intent("realtime") };
    let topic = subject.create_topic().await?;
    let replies = subject.with_intent("realtime").create_topic().await?;
    let topic = topic.as_str();
    let failed = |error| wire::failure(&format!("no reply on topic `{topic}`"), &error);

    let echo = |task: Task| async move { Ok(Outcome::Reply(task.payload().clone())) };
    let worker = client(&subject, topic).await?.worker(topic, &unique_name("bench"));
    let worker = worker.concurrency(load.in_flight).start(echo).await.map_err(failed)?;
    let mut callers = Vec::new();
    for index in 0..load.connections {
        callers.extend(vec![client(&subject, topic).await?; load.in_flight_of(index)]);
    }
    call(&callers, topic, replies.as_str(), &load, &RunLimit::of_count(load.warm_up))
        .await
        .map_err(failed)?;

    let meter = UsageMeter::start(subject.process())?;
    let started = Instant::now();
    let latencies = call(&callers, topic, replies.as_str(), &load, &RunLimit::starting_now(extent))
        .await
        .map_err(failed)?;
    let elapsed = started.elapsed();
    let usage = meter.and_then(UsageMeter::end);
    worker.close(STALL_TIMEOUT).await;
    Ok(Report {
        setting: format!("{}, over {topic}", super::echo::setting(&load)),
        size: load.size,
        messages: latencies.count(),
        latencies,
        latency_of: "request to reply",
        elapsed,
        usage,
        ..Report::new("request")
    })
}

/// Sends sequential requests from each client concurrently, and returns their latencies.
async fn call(
    callers: &[Client],
    topic: &str,
    replies: &str,
    load: &Load,
    limit: &RunLimit,
) -> Result<Latencies, Error> {
    let calling = callers.iter().map(|caller| async move {
        let mut latencies = Latencies::new();
        let payload = load.payload();
        while limit.take().is_some() {
            let sent_at = Instant::now();
            caller.request_reply(topic, replies, payload.clone(), None, STALL_TIMEOUT).await?;
            latencies.record(sent_at.elapsed());
        }
        Ok::<_, Error>(latencies)
    });
    let mut all = Latencies::new();
    try_join_all(calling).await?.iter().for_each(|each| all.add(each));
    Ok(all)
}
