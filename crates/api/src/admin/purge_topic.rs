//! Removes a topic's messages, either all or up to a position. Subscriptions and connected
//! consumers continue after the purged range.
//!
//! The position is resolved in every partition before any partition is purged.

use crate::admin::deps::AdminDeps;
use danube_broker_topics::scan;
use danube_core::{Fault, Position, TopicName};
use danube_wire::proto::control;
use std::sync::Arc;

pub(super) async fn call(
    deps: &Arc<AdminDeps>,
    request: control::PurgeTopicRequest,
) -> Result<control::PurgeTopicResponse, Fault> {
    let name = TopicName::parse(&request.name)?;
    let position = request.position.as_deref().map(Position::parse).transpose()?;
    let position = position.unwrap_or(Position::Latest);
    let view = deps.catalog.view();
    let mut plan = Vec::new();
    for partition in deps.catalog.partitions(&name)? {
        let Some(topic) = view.topic(&partition) else { continue };
        let log = deps.topics.log_of(&partition, topic)?;
        let to = scan::locate(&log, position).await?;
        let bounds = log.bounds();
        plan.push((partition, bounds.start, to.clamp(bounds.start, bounds.next)));
    }
    let mut partitions = Vec::with_capacity(plan.len());
    for (partition, start, to) in plan {
        let mut purged = control::PurgedPartition {
            topic: partition.to_string(),
            old_start: start.0,
            new_start: to.0,
            error: None,
        };
        if !request.dry_run && start < to {
            let done = async { deps.topics.get(&partition).await?.purge(to).await };
            match done.await {
                Ok(()) => tracing::info!(topic = %partition, %start, %to, "topic purged"),
                Err(fault) => purged.error = Some(fault.message),
            }
        }
        partitions.push(purged);
    }
    Ok(control::PurgeTopicResponse { partitions })
}
