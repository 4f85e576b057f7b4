//! Extends the cancellation of a task to the descendants that its own tombstone does not reach.
//!
//! A task's tombstone reaches the descendants in its namespace that name it as their root, parent
//! or ancestor, including future ones. To reach the other descendants, their queues and the
//! intermediate tasks get tombstones too.
//!
//! Descendants in other namespaces are cancelled last, and errors there never fail the request,
//! because other tenants control those queues.
//!
//! Invariant: only queues from which the caller may consume get a tombstone.

use super::cancel::Cancellation;
use super::retries;
use crate::tasks::deps::TaskDeps;
use danube_broker_access::guard::Caller;
use danube_broker_cluster::DescendantScope;
use danube_core::task::TaskId;
use danube_core::{Fault, FaultKind, NamespaceName, Position, Reason, TopicName, WallMs};
use danube_wire::peer::Descendant;
use danube_wire::proto::task::CancelTasksResponse;
use futures::{StreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::timeout;

/// Maximum number of searches for the descendants of one cancelled task. Each search goes at least
/// one level deeper into the task tree.
const SEARCHES_MAX: usize = 64;
/// Maximum number of descendants that get their own cancellation tombstone as a precaution, in case
/// they still submit further tasks.
const PRECAUTIONS_MAX: usize = 100;
/// Maximum number of tombstones that one cancellation puts into each other namespace.
const TOMBSTONES_ELSEWHERE_MAX: usize = 256;
/// How long other namespaces may delay a cancellation. It outlasts one search that times out.
const ELSEWHERE_TIMEOUT: Duration = Duration::from_secs(8);
/// The difference between two clocks that a search allows for, in milliseconds.
const CLOCK_SKEW_MS: u64 = 10_000;
/// Number of tombstones that one cancellation commits at a time.
const CONCURRENT_COMMITS: usize = 16;

/// A tombstone to commit: the task id to cancel, and the queue on which it applies.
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
    /// The number of tombstones in each other namespace.
    elsewhere: BTreeMap<NamespaceName, usize>,
}

impl Plan {
    /// Records the descendants in `found`, and returns the further tombstones that they need.
    fn add(&mut self, found: Vec<Descendant>) -> Vec<Target> {
        let mut added = Vec::new();
        // Begin with the latest descendants, which are the most likely to be running.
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

    /// Counts a tombstone in another namespace, and returns whether that is within its limit.
    fn admit_elsewhere(&mut self, namespace: NamespaceName) -> bool {
        let count = self.elsewhere.entry(namespace).or_default();
        *count += 1;
        *count <= TOMBSTONES_ELSEWHERE_MAX
    }

    /// Ends a search that is incomplete because of `gap`.
    fn give_up(&self, gap: Fault, response: &mut CancelTasksResponse) -> Result<(), Fault> {
        if self.precautions > 0 {
            return Err(gap);
        }
        response.note_left(format!("descendants that were not found ({gap})"));
        Ok(())
    }
}

/// Cancels the descendants of `task`, whose own cancellation is already committed. Adds the
/// interrupted deliveries to `response`, and notes there whether descendants may have been missed.
///
/// # Errors
/// `Retry` or `Precondition` if the search of the task's namespace is incomplete, and has found
/// descendants whose children only a search can reach. Otherwise a busy namespace would make every
/// cancellation fail.
pub(super) async fn cancel(
    deps: &TaskDeps,
    caller: &Caller,
    task: &TaskId,
    cancellation: &Cancellation,
    response: &mut CancelTasksResponse,
) -> Result<(), Fault> {
    let since = earliest_descendant(deps, caller, task).await.unwrap_or_default();
    let plan = Plan::default();
    let mut search = Search { deps, caller, task, since, cancellation, response, plan, count: 0 };
    search.follow(&DescendantScope::Namespace).await?;
    let followed = timeout(ELSEWHERE_TIMEOUT, search.follow_elsewhere()).await;
    if !matches!(followed, Ok(Ok(()))) {
        response.note_left("descendants in other namespaces, whose search has not finished");
    }
    Ok(())
}

/// Returns a time before which no descendant of `task` was published, if one is known.
async fn earliest_descendant(deps: &TaskDeps, caller: &Caller, task: &TaskId) -> Option<WallMs> {
    let message = retries::read_message(deps, caller, task).await.ok()??;
    let claimed = WallMs(message.publish_time().0.saturating_sub(CLOCK_SKEW_MS));
    // That time is by the producer's clock, so check that the task has not arrived earlier.
    let located = deps.partitions.locate(&task.topic, Position::Time(claimed)).await.ok()?;
    let is_confirmed = located.iter().all(|(_, offsets)| offsets.located <= task.offset.0);
    is_confirmed.then(|| WallMs(claimed.0.saturating_sub(CLOCK_SKEW_MS)))
}

/// The search for the descendants of one task.
struct Search<'a> {
    deps: &'a TaskDeps,
    caller: &'a Caller,
    task: &'a TaskId,
    /// No descendant was published before this time.
    since: WallMs,
    cancellation: &'a Cancellation,
    response: &'a mut CancelTasksResponse,
    plan: Plan,
    /// The number of times that queues were searched.
    count: usize,
}

impl Search<'_> {
    /// Follows the descendants into other namespaces, and from there back into the task's own.
    async fn follow_elsewhere(&mut self) -> Result<(), Fault> {
        let principal = self.caller.restricted_principal(&self.deps.access);
        let scopes = [DescendantScope::Elsewhere(principal), DescendantScope::Namespace];
        for scope in scopes.iter().cycle() {
            let known = self.plan.known.len();
            self.follow(scope).await?;
            if self.plan.known.len() == known {
                break;
            }
        }
        Ok(())
    }

    /// Cancels the descendants within `scope` until it finds no more.
    async fn follow(&mut self, scope: &DescendantScope) -> Result<(), Fault> {
        let task = self.task;
        while self.count < SEARCHES_MAX {
            self.count += 1;
            let known = &self.plan.known;
            let found = self.deps.partitions.find_descendants(task, self.since, scope, known).await;
            if found.tasks.is_empty() {
                let is_covered = self.is_covered(scope);
                if found.is_partial && !is_covered {
                    self.response.note_left(
                        "descendants that are too far back in a long queue to be found; cancel \
                         the task on that queue",
                    );
                }
                let gap = found.gap.filter(|gap| gap.kind == FaultKind::Retry || !is_covered);
                return gap.map_or(Ok(()), |gap| self.plan.give_up(gap, self.response));
            }
            let targets = self.permitted_targets(found.tasks);
            self.commit(targets).await?;
        }
        let gap = Fault::precondition(format!(
            "task `{task}` is cancelled, but {SEARCHES_MAX} searches did not find all its \
             descendants; cancel its tree by the root"
        ));
        self.plan.give_up(gap.because(Reason::CancelIncomplete), self.response)
    }

    /// Returns whether the task's own tombstone reaches the descendants in `scope` that are too
    /// many or too old to be found: it covers the namespace, and all found ones pass the task on as
    /// their children's ancestor.
    fn is_covered(&self, scope: &DescendantScope) -> bool {
        matches!(scope, DescendantScope::Namespace)
            && self.cancellation.covered == Some(self.task.topic.namespace())
            && self.plan.precautions == 0
    }

    fn permitted_targets(&mut self, found: Vec<Descendant>) -> Vec<Target> {
        let view = self.deps.catalog.view();
        let own = self.task.topic.namespace();
        let mut targets = self.plan.add(found);
        targets.retain(|Target { queue, .. }| {
            let obstacle = if !self.caller.may_consume(&self.deps.access, &view, queue) {
                "from which the caller may not consume"
            } else if queue.namespace() != own && !self.plan.admit_elsewhere(queue.namespace()) {
                "whose namespace has too many"
            } else {
                return true;
            };
            self.response.note_left(format!("descendants on `{}`, {obstacle}", queue.base()));
            false
        });
        targets
    }

    async fn commit(&mut self, targets: Vec<Target>) -> Result<(), Fault> {
        let deps = self.deps;
        let cancellation = self.cancellation;
        let commits = stream::iter(targets).map(|Target { queue, name }| async move {
            (queue.namespace(), cancellation.apply(deps, &queue, name).await)
        });
        let mut commits = commits.buffer_unordered(CONCURRENT_COMMITS);
        while let Some((namespace, applied)) = commits.next().await {
            match applied {
                Ok(interrupted) => self.response.interrupted += interrupted,
                // The queue was deleted meanwhile.
                Err(fault) if fault.kind == FaultKind::NotFound => {}
                Err(fault) if namespace == self.task.topic.namespace() => return Err(fault),
                Err(fault) => {
                    tracing::warn!(
                        task = %self.task, %fault,
                        "cannot cancel descendants of a task in another namespace; they go on"
                    );
                    self.response.note_left(format!("descendants in the namespace `{namespace}`"));
                }
            }
        }
        Ok(())
    }
}
