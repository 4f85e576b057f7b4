//! Counts the unfinished messages of one subscription by state, at the owner of its topic.

use super::Count;
use super::deps::QueueDeps;
use danube_core::Fault;
use danube_core::delivery::BacklogCounts;

pub(super) async fn at_owner(deps: &QueueDeps, request: Count) -> Result<BacklogCounts, Fault> {
    let Count { topic, subscription } = request;
    // Monitoring an empty queue must not keep its topic loaded.
    if deps.topics.backlog(&topic, &subscription)? == 0 {
        return Ok(BacklogCounts::default());
    }
    deps.topics.get(&topic).await?.count_tasks(subscription).await
}
