//! Extends the cancellation of a task to descendants whose attributes do not name it.
//!
//! The task's own tombstone reaches those that name it as their root, parent or ancestor, also
//! later ones. For the others, the tasks between get tombstones too.
//!
//! Invariant: only queues from which the caller may consume get a tombstone.

use super::cancel::Cancellation;
use crate::tasks::deps::TaskDeps;
use danube_broker_access::guard::Caller;
use danube_catalog::OUTCOMES_LEVEL;
use danube_core::task::TaskId;
use danube_core::{Fault, FaultKind, TopicName};
use danube_wire::peer::Descendant;
use danube_wire::proto::task::CancelTasksResponse;
use futures::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeSet;

/// Maximum number of searches for one cancellation. Each follows at least one more generation.
const SEARCHES_MAX: usize = 64;
/// Maximum number of descendants that get a tombstone only because they may still submit tasks.
const PRECAUTIONS_MAX: usize = 100;
/// Number of tombstones that one cancellation commits at a time.
const CONCURRENT_COMMITS: usize = 16;

/// A name to cancel on a queue.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Target {
    queue: TopicName,
    name: String,
}

#[derive(Default)]
struct Plan {
    known: BTreeSet<String>,
    targets: BTreeSet<Target>,
    precautions: usize,
}

impl Plan {
    /// Returns the targets that `found` adds.
    fn add(&mut self, found: Vec<Descendant>) -> Vec<Target> {
        let mut added = Vec::new();
        // The latest are the most likely to be running.
        for Descendant { id, ancestor, passes_on } in found.into_iter().rev() {
            let Ok(TaskId { topic: queue, .. }) = id.parse() else { continue };
            added.push(Target { queue: queue.clone(), name: ancestor });
            if !passes_on && self.precautions < PRECAUTIONS_MAX {
                self.precautions += 1;
                added.push(Target { queue, name: id.clone() });
            }
            self.known.insert(id);
        }
        added.retain(|target| self.targets.insert(target.clone()));
        added
    }

    /// Ends a search that is incomplete because of `gap`.
    fn give_up(&self, gap: Fault, response: &mut CancelTasksResponse) -> Result<(), Fault> {
        if self.precautions > 0 {
            return Err(gap);
        }
        response.is_incomplete = true;
        Ok(())
    }
}

/// Cancels the descendants of `task`, which has its tombstone. Adds the deliveries that were
/// interrupted to `response`, and notes there whether descendants may go on.
///
/// # Errors
/// `Retry` or `Exhausted` if the search is incomplete, and has found descendants whose children
/// only a search can reach. Otherwise a busy namespace would make every cancellation fail.
pub(super) async fn cancel(
    deps: &TaskDeps,
    caller: &Caller,
    task: &TaskId,
    cancellation: &Cancellation,
    response: &mut CancelTasksResponse,
) -> Result<(), Fault> {
    if !deps.catalog.view().accepts_level(OUTCOMES_LEVEL) {
        response.is_incomplete = true;
        return Ok(());
    }
    let mut plan = Plan::default();
    for _ in 0..SEARCHES_MAX {
        let found = deps.partitions.find_descendants(task, &plan.known).await;
        response.is_incomplete |= found.is_partial;
        if found.tasks.is_empty() {
            return found.gap.map_or(Ok(()), |gap| plan.give_up(gap, response));
        }
        let mut targets = plan.add(found.tasks);
        let wanted = targets.len();
        targets
            .retain(|target| caller.may_consume(&deps.access, &deps.catalog.view(), &target.queue));
        response.is_incomplete |= targets.len() < wanted;
        let commits = stream::iter(targets).map(|Target { queue, name }| async move {
            match cancellation.apply(deps, &queue, name).await {
                // The queue was deleted meanwhile.
                Err(fault) if fault.kind == FaultKind::NotFound => Ok(0),
                applied => applied,
            }
        });
        let counts: Vec<u32> = commits.buffer_unordered(CONCURRENT_COMMITS).try_collect().await?;
        response.interrupted += counts.iter().sum::<u32>();
    }
    let gap = Fault::exhausted(format!(
        "task `{task}` is cancelled, but {SEARCHES_MAX} searches did not find all its \
         descendants; cancel its tree by the root"
    ));
    plan.give_up(gap, response)
}
