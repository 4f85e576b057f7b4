//! Sets a topic's overrides of its intent's defaults: durability, retention, limits and labels.
//! Also adds partitions.

use super::topic_replication::ReplicationWait;
use crate::deps::AdminDeps;
use crate::partition_growth;
use danube_broker_access::guard::Caller;
use danube_broker_telemetry::Clock;
use danube_catalog::TopicOverrides;
use danube_catalog::change::{AddPartitions, Command, ConfigureTopic, Outcome};
use danube_catalog::settings::{Limit, Limits};
use danube_core::intent::Persistence;
use danube_core::{Fault, TopicName, WalSyncMode};
use danube_wire::proto::control;
use std::sync::Arc;

pub(super) async fn call(
    deps: &Arc<AdminDeps>,
    caller: Caller,
    request: control::ConfigureTopicRequest,
) -> Result<control::ConfigureTopicResponse, Fault> {
    let topic = TopicName::parse(&request.topic)?;
    let partition_count = deps.catalog.partitions(&topic)?.len() as u32;
    let named = |(name, value): (String, u32)| Ok::<_, Fault>((Limit::parse(&name)?, value));
    let set = TopicOverrides {
        wal_sync_mode: request.wal_sync_mode.as_deref().map(WalSyncMode::parse).transpose()?,
        persistence: request.persistence.as_deref().map(Persistence::parse).transpose()?,
        retention_time_ms: request.retention_time_ms,
        retention_bytes: request.retention_bytes,
        dead_letter_topic: request
            .dead_letter_topic
            .as_deref()
            .map(TopicName::parse)
            .transpose()?,
        ordered: request.ordered.then_some(true),
        limits: request.limits.into_iter().map(named).collect::<Result<Limits, Fault>>()?,
        labels: request.labels.into_iter().collect(),
        queue: request.queue.into_iter().collect(),
        ..TopicOverrides::default()
    };
    if let Some(partitions) = request.partitions.filter(|_| !request.accept_duplicates) {
        let grow = AddPartitions { topic: topic.clone(), partitions };
        partition_growth::check_dedup_keys(deps, &grow).await?;
    }
    let inherits_level = request.clear.iter().any(|name| name.eq_ignore_ascii_case("persistence"));
    let level =
        if inherits_level { deps.catalog.view().default_persistence() } else { set.persistence };
    let replication = ReplicationWait::begin(deps, &topic, level).await?;
    let change = ConfigureTopic { topic: topic.clone(), set, clear: request.clear };
    let previous_partitions = request.partitions.map(|_| partition_count);
    let outcome = match request.partitions {
        Some(partitions) => configure_and_grow(deps, &caller, change, partitions).await?,
        None => deps.access.commit_and_wait_as(change, &caller).await?,
    };
    let topics = match &outcome {
        Outcome::TopicConfigured { topics, .. } => {
            topics.iter().map(|topic| topic.name.to_string()).collect()
        }
        _ => Vec::new(),
    };
    tracing::info!(%topic, "topic configured");
    let replication_pending = replication.finish(deps, &topic).await;
    Ok(control::ConfigureTopicResponse { topics, previous_partitions, replication_pending })
}

/// Commits `configure`, then raises the partition count. Changes nothing if either is invalid.
async fn configure_and_grow(
    deps: &AdminDeps,
    caller: &Caller,
    configure: ConfigureTopic,
    partitions: u32,
) -> Result<Outcome, Fault> {
    let topic = configure.topic.clone();
    if let Some((base, _)) = topic.partition() {
        return Err(Fault::invalid(format!(
            "topic `{topic}` is one partition; set the partition count on `{base}`"
        )));
    }
    let grow = AddPartitions { topic, partitions };
    if !configure.set.is_empty() || !configure.clear.is_empty() {
        let mut trial = Arc::unwrap_or_clone(deps.catalog.view());
        trial.apply(&Command::new(grow.clone().into(), Clock::wall()))?;
        deps.access.commit_and_wait_as(configure, caller).await?;
    }
    deps.access.commit_and_wait_as(grow, caller).await
}
