//! Removes a topic's messages, either all or up to a position. Subscriptions and connected
//! consumers continue after the purged range.
//!
//! The position is resolved in every partition before any partition is purged.

use crate::deps::AdminDeps;
use danube_catalog::change::EraseReasons;
use danube_core::{Fault, Offset, Position, TopicName};
use danube_wire::proto::control;
use std::sync::Arc;

pub(super) async fn call(
    deps: &Arc<AdminDeps>,
    request: control::PurgeTopicRequest,
) -> Result<control::PurgeTopicResponse, Fault> {
    let name = TopicName::parse(&request.name)?;
    let position = request.position.as_deref().map(Position::parse).transpose()?;
    let position = position.unwrap_or(Position::Latest);
    deps.catalog.view().check_position(&name, position)?;
    // Ignore a failure of this count, because the purge itself reports unresponsive partitions.
    let deferring_tasks = deps.partitions.count_deferring(&name, None).await.unwrap_or(0);
    let mut partitions = Vec::new();
    let mut emptied = Vec::new();
    let mut warnings = Vec::new();
    for (partition, offsets) in deps.partitions.locate(&name, position).await? {
        let start = Offset(offsets.start);
        let to = Offset(offsets.located.min(offsets.next)).max(start);
        let mut purged = control::PurgedPartition {
            topic: partition.to_string(),
            old_start: start.0,
            new_start: to.0,
            error: None,
        };
        // Purge even if the messages are already gone, because the purge that removed them may not
        // be durable yet.
        if !request.dry_run && to > Offset(0) {
            match deps.partitions.purge(&partition, to).await {
                Ok(()) => tracing::info!(topic = %partition, %start, %to, "topic purged"),
                Err(fault) => purged.error = Some(fault.message),
            }
        }
        warnings.extend(deps.catalog.view().purge_warnings(&partition));
        if !request.dry_run && purged.error.is_none() && to.0 >= offsets.next {
            emptied.push(partition);
        }
        partitions.push(purged);
    }
    if let Some(change) = EraseReasons::of_purged(&deps.catalog.view(), &emptied) {
        deps.catalog.commit(change).await.map_err(|fault| {
            let message = format!(
                "topic `{name}` was purged, but the reasons of its cancellations were not erased: \
                 {fault}; repeat the purge"
            );
            fault.reworded(message)
        })?;
    }
    Ok(control::PurgeTopicResponse { partitions, deferring_tasks, warnings })
}
