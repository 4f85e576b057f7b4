//! Reports to a client that awaits a task's reply whether the reply can still arrive.

use crate::tasks::deps::TaskDeps;
use danube_broker_topics::topic::{SeenTask, Wanted};
use danube_core::delivery::Phase;
use danube_core::{Fault, Offset, TopicName};
use danube_wire::proto::task as proto;

pub(super) async fn call(
    deps: &TaskDeps,
    request: proto::ProbeTaskRequest,
) -> Result<proto::ProbeTaskResponse, Fault> {
    let Some(first) =
        deps.catalog.view().partitions(&TopicName::parse(&request.topic)?).into_iter().next()
    else {
        return Ok(proto::ProbeTaskResponse { has_consumers: false, is_lost: true });
    };
    // Count dormant consumers first, because they reattach when the topic is loaded.
    let resting = deps.topics.resting(deps.topics.known(&first)?);
    let wanted = Wanted::At(request.offset.map(Offset).into_iter().collect());
    let seen = deps.topics.get(&first).await?.look(wanted).await?;
    let is_lost = |it: &SeenTask| {
        it.standing.failure.is_some() || matches!(it.standing.phase, Phase::Finished(_))
    };
    Ok(proto::ProbeTaskResponse {
        has_consumers: resting + seen.consumers > 0,
        is_lost: !seen.tasks.is_empty() && seen.tasks.iter().all(is_lost),
    })
}
