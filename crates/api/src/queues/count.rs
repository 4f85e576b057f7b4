//! Returns the depth of one subscription in one partition, at the owner of its topic.

use super::Count;
use super::deps::QueueDeps;
use danube_broker_access::guard::Caller;
use danube_core::Fault;
use danube_core::delivery::Depth;

pub(super) async fn at_owner(
    deps: &QueueDeps,
    caller: Caller,
    request: Count,
) -> Result<Depth, Fault> {
    let Count { topic, subscription } = request;
    // Reading the backlog also checks that the subscription exists.
    if deps.topics.backlog(&topic, &subscription)? == 0 {
        return Ok(Depth::default());
    }
    let _memory = deps.access.shares().read_budget(caller.holder()).reserve().await?;
    let view = deps.catalog.view();
    let partitions = [&topic];
    let mut depths = deps.topics.depths(&view, &partitions, Some(&subscription)).await;
    let counted = depths.pop().transpose()?.unwrap_or_default();
    Ok(counted.iter().map(|one| one.depth).sum())
}
