//! When a parent task is dead, asks the queues of its unfinished children to archive their
//! outcomes, so that a retry of the parent finds them even after `keep_finished`.
//!
//! Invariant: a request to archive children's outcomes stays pending until their partition has
//! stored it, or is deleted.

use crate::tasks::TaskDeps;
use danube_broker_topics::open_children::OpenChildren;
use danube_broker_topics::owner_down;
use danube_core::{Delivery, Fault, TopicId, TopicName};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of an archive request, which limits how long one partition can delay the others.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Periodically sends the pending archive requests to the children's partitions. Never returns.
pub(super) async fn run(deps: &TaskDeps) {
    loop {
        sleep(INTERVAL).await;
        let board = deps.topics.spawn_board();
        let mut unavailable = BTreeSet::new();
        for queue in board.take_dead_parents() {
            tokio::task::consume_budget().await;
            if let Err(fault) = pass_on_pending(deps, queue, &mut unavailable).await {
                tracing::debug!(%queue, %fault, "cannot read the children of dead tasks yet");
                board.post_dead_parents(queue);
            }
        }
    }
}

/// Sends the pending archive requests of `queue`. Skips the partitions in `unavailable`, and adds
/// those that fail to that set.
async fn pass_on_pending(
    deps: &TaskDeps,
    queue: TopicId,
    unavailable: &mut BTreeSet<TopicName>,
) -> Result<(), Fault> {
    let Some(mut backlog) = deps.topics.dead_steps_backlog(queue) else { return Ok(()) };
    while let Some(records) = backlog.next_batch().await? {
        let mut pending = Vec::new();
        for (offset, stored) in records {
            let Some(OpenChildren { partition, offsets }) = OpenChildren::parse(stored) else {
                continue;
            };
            if unavailable.contains(&partition) {
                pending.push(offset);
            } else if let Err(fault) = pass_on(deps, &partition, offsets).await {
                tracing::debug!(%partition, %fault, "cannot reach the children of a dead task yet");
                unavailable.insert(partition);
                pending.push(offset);
            }
        }
        if !pending.is_empty() {
            deps.topics.spawn_board().post_dead_parents(queue);
        }
        let silent = |_| Fault::retry("the log does not respond");
        timeout(CALL_TIMEOUT, backlog.finish_batch_except(pending)).await.map_err(silent)??;
    }
    Ok(())
}

async fn pass_on(deps: &TaskDeps, partition: &TopicName, offsets: Vec<u64>) -> Result<(), Fault> {
    let view = deps.catalog.view();
    if view.topic(partition).is_none_or(|topic| topic.delivery != Delivery::Reliable) {
        return Ok(());
    }
    if let Some(fault) = owner_down(&view, partition) {
        return Err(fault);
    }
    drop(view);
    let silent = |_| Fault::retry(format!("topic `{partition}` does not respond"));
    timeout(CALL_TIMEOUT, deps.partitions.keep_outcomes(partition, offsets))
        .await
        .map_err(silent)?
}
