//! Measures the cost of schema enforcement by publishing alternately to a plain and an enforcing
//! topic.
//!
//! The messages differ only in schema id and version. Alternating spreads background load over
//! both, and the result is the median ratio.

use super::drive::drive;
use super::load::{Load, RunLimit, Subject};
use super::producer::{BenchProducer, open_producers, open_producers_with_schema};
use super::report::Progress;
use crate::message::{SchemaTag, unix_ms};
use danube_commands::channel::{self, Target, call};
use danube_commands::failure::Failure;
use danube_commands::output;
use danube_core::TopicName;
use danube_wire::proto::danube_schema as proto;
use proto::schema_registry_client::SchemaRegistryClient;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

/// Number of measurement rounds per topic.
const ROUNDS: usize = 10;

/// Runs the comparison and prints the report.
pub async fn run(subject: &Subject, seconds: u64, load: &Load) -> Result<(), Failure> {
    let broker = subject.broker.target()?;
    let name = format!("bench-{}", unix_ms());
    let topic = |kind: &str| format!("/default/{name}-{kind}");
    for kind in ["plain", "enforced"] {
        subject.created.topic(&TopicName::parse(&topic(kind))?);
    }
    subject.created.subject(&name);
    let shared =
        |producers: Vec<BenchProducer>| producers.into_iter().map(Arc::new).collect::<Vec<_>>();
    let plain = shared(open_producers(subject, &topic("plain"), load).await?);
    // Opening producers creates the topic.
    drop(open_producers(subject, &topic("enforced"), load).await?);
    let tag = enforce(&broker, &name, &topic("enforced")).await?;
    let enforced =
        shared(open_producers_with_schema(subject, &topic("enforced"), load, Some(&tag)).await?);

    let progress = Progress::new("publishing to both topics alternately");
    let mut ratios = Vec::with_capacity(ROUNDS);
    let mut without = Vec::new();
    let mut with = Vec::new();
    for each in [&plain, &enforced] {
        drive(each, load, RunLimit::of_count(load.warm_up), &progress).await?;
    }
    for round in 0..ROUNDS {
        // Also alternate which topic goes first.
        let (first, second) = match round % 2 {
            0 => (&plain, &enforced),
            _ => (&enforced, &plain),
        };
        let first = rate(first, load, seconds, &progress).await?;
        let second = rate(second, load, seconds, &progress).await?;
        let (plain, enforced) = if round % 2 == 0 { (first, second) } else { (second, first) };
        ratios.push(enforced / plain);
        without.push(plain);
        with.push(enforced);
    }
    progress.finish();
    let without = median(without);
    let with = median(with);
    let ratio = median(ratios);
    let text = format!(
        "no schema  {without:.0} messages/s\nenforce    {with:.0} messages/s\n\
         enforce reaches {:.1} % (median of {ROUNDS} rounds of {seconds} s each)",
        ratio * 100.0
    );
    let document =
        json!({ "no_schema": without, "enforce": with, "ratio": ratio, "rounds": ROUNDS });
    output::print(load.output, &document, &text)
}

async fn rate(
    producers: &[Arc<BenchProducer>],
    load: &Load,
    seconds: u64,
    progress: &Progress,
) -> Result<f64, Failure> {
    let measured =
        drive(producers, load, RunLimit::for_time(Duration::from_secs(seconds)), progress).await?;
    Ok(measured.latencies.count() as f64 / measured.elapsed.as_secs_f64())
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    values.get(middle).copied().unwrap_or_default()
}

/// Registers a schema, makes `topic` enforce it, and returns the tag that messages must carry.
async fn enforce(broker: &Target, subject: &str, topic: &str) -> Result<SchemaTag, Failure> {
    let mut registry = SchemaRegistryClient::new(broker.connect().await?);
    let context = format!("cannot enforce a schema on topic `{topic}`");
    let request = proto::RegisterSchemaRequest {
        subject: subject.to_owned(),
        schema_type: "bytes".to_owned(),
        created_by: "danube-bench".to_owned(),
        ..Default::default()
    };
    let response = call(registry.register_schema(request)).await;
    let response = response.map_err(|status| channel::failure(&context, &status))?;
    let request = proto::ConfigureTopicSchemaRequest {
        topic_name: topic.to_owned(),
        schema_subject: subject.to_owned(),
        validation_policy: "enforce".to_owned(),
        enable_payload_validation: false,
    };
    let configured = call(registry.configure_topic_schema(request)).await;
    configured.map_err(|status| channel::failure(&context, &status))?;
    let schema_id = response.schema_id;
    let version = response.version;
    Ok(SchemaTag { subject: subject.to_owned(), schema_id, version })
}
