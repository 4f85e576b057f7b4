//! Reports to a client that awaits a task's reply whether the reply can still arrive.

use super::retries;
use crate::tasks::deps::TaskDeps;
use danube_broker_access::guard::{self, Caller};
use danube_broker_topics::topic::{InspectedTask, TaskSelector};
use danube_core::delivery::TaskPhase;
use danube_core::task::TaskId;
use danube_core::{Delivery, Fault, Offset, TopicName};
use danube_wire::proto::task as proto;

pub(super) async fn call(
    deps: &TaskDeps,
    caller: Caller,
    request: proto::ProbeTaskRequest,
) -> Result<proto::ProbeTaskResponse, Fault> {
    let named = TopicName::parse(&request.topic)?;
    if let Some(offset) = request.offset.map(Offset)
        && super::deleted::is_expired(deps, &TaskId { topic: named.clone(), offset }).await
    {
        return Ok(proto::ProbeTaskResponse {
            is_lost: true,
            is_finished: true,
            ..Default::default()
        });
    }
    let routed = guard::topic_of(&request, &deps.catalog.view()).unwrap_or(named);
    let Some(first) = deps.catalog.view().partitions(&routed).into_iter().next() else {
        return Ok(proto::ProbeTaskResponse {
            has_consumers: false,
            is_lost: true,
            enforces_expires: true,
            ..Default::default()
        });
    };
    // Count dormant consumers first, because they reattach when the topic is loaded.
    let dormant = deps.topics.dormant_count(deps.topics.id_of(&first)?);
    let selection = TaskSelector::At(request.offset.map(Offset).into_iter().collect());
    let inspected = deps.topics.get(&first).await?.inspect_tasks(selection).await?;
    let is_lost = |task: &InspectedTask| {
        task.status.failure.is_some() || matches!(task.status.phase, TaskPhase::Finished(_))
    };
    let mut is_lost = !inspected.tasks.is_empty() && inspected.tasks.iter().all(is_lost);
    if is_lost {
        is_lost = !has_live_successor(deps, caller, &first, inspected.tasks[0].offset).await?;
    }
    let has_ended = |task: &InspectedTask| matches!(task.status.phase, TaskPhase::Finished(_));
    let view = deps.catalog.view();
    let has_puller = || !deps.access.workers().coverage().counts(&view, &first).is_empty();
    let topic = view.topic(&first);
    let chosen = topic.map_or(Ok(None), |topic| topic.result_subscription(&first));
    Ok(proto::ProbeTaskResponse {
        has_consumers: dormant + inspected.consumers > 0 || has_puller(),
        is_lost,
        enforces_expires: true,
        needs_subscription: chosen.is_err(),
        result_subscription: chosen.ok().flatten().map(ToString::to_string).unwrap_or_default(),
        // Until the upgrade is finalized, another partition's owner may refuse the expiry.
        expires_requests: view.has_safe_defaults()
            || topic.is_some_and(|topic| topic.delivery == Delivery::Reliable),
        is_finished: is_lost && inspected.tasks.iter().all(has_ended),
    })
}

/// Returns whether a task continues in a successor that has not failed. The successor has the
/// task's reply address.
async fn has_live_successor(
    deps: &TaskDeps,
    caller: Caller,
    partition: &TopicName,
    task: Offset,
) -> Result<bool, Fault> {
    let queue = deps.topics.get(partition).await?;
    queue.barrier().await?;
    if queue.pending_handover(task).is_none() && queue.last_link(task).is_none() {
        return Ok(false);
    }
    let request = proto::GetResultsRequest {
        topic: partition.to_string(),
        offsets: vec![task.0],
        ..proto::GetResultsRequest::default()
    };
    let found = retries::results(deps, caller, request).await?;
    Ok(found.tasks.iter().any(|last| !last.state().has_ended() && last.error.is_none()))
}
