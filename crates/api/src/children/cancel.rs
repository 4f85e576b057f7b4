//! Propagates a parent task's cancellation to the children that the original request missed: those
//! in other namespaces, and those that were still being published. The parent's step log is kept
//! until then, so a crash only delays the propagation.
//!
//! Invariant: a queue gets a cancellation tombstone only if the cancelling principal may consume
//! from it, and the tombstone names a task of the parent's own topic.

use super::family::{Family, Lineage};
use super::watches::ParentId;
use crate::tasks::cancel;
use danube_catalog::Tombstone;
use danube_catalog::access::Permission;
use danube_catalog::security::{Principal, Target};
use danube_core::delivery::task_log::LogHead;
use danube_core::task::TaskId;
use danube_core::{Fault, FaultKind, Offset, SubscriptionId, TopicName};
use danube_wire::task_log::kind;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::timeout;

/// How long one queue may hold up the cancellations for the others.
const PASS_ON_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the tombstone that has cancelled a parent or its tree.
pub(super) fn of_parent(family: &Family, lineage: &Lineage) -> Option<Tombstone> {
    family.deps.catalog.view().cancellation(&family.name, lineage.names()).cloned()
}

/// Cancels the children in `partition`, if their parent is cancelled.
///
/// # Errors
/// `Retry` if that is worth another try.
pub(super) async fn pass_on(
    family: &Family,
    lineage: &Lineage,
    partition: &TopicName,
) -> Result<(), Fault> {
    let Some(tombstone) = of_parent(family, lineage) else { return Ok(()) };
    let deps = &family.deps;
    let view = deps.catalog.view();
    let security = deps.access.security();
    let may_consume = |by: Principal| {
        security.super_admins.contains(&by.name)
            || view.allows(&by, Permission::Consume, Target::Topic(partition))
    };
    if security.tokens.is_some() && !Principal::parse(&tombstone.by).is_ok_and(may_consume) {
        return Ok(());
    }
    // Cancel the children by the id of their task tree's cancelled root, if that is in the parent's
    // topic. One tombstone then covers the children of all parents in the tree.
    let is_own = |root: TaskId| root.topic.base() == family.name.base();
    let root: &str =
        if tombstone.root.parse().is_ok_and(is_own) { &tombstone.root } else { &lineage.parent };
    let mut roots: Vec<String> = lineage.former_ids.iter().map(ToString::to_string).collect();
    roots.retain(|id| view.cancellation(partition, [id.as_str()]).is_none());
    if view.cancellation(partition, lineage.names()).is_none() {
        roots.push(root.to_owned());
    }
    for root in &roots {
        match cancel::repeat_on(deps, &partition.base(), root, &tombstone).await {
            Err(fault) if fault.kind == FaultKind::Retry => return Err(fault),
            Err(fault) if fault.kind != FaultKind::NotFound => {
                tracing::warn!(%fault, parent = lineage.parent, "cannot cancel a task's children");
            }
            _ => {}
        }
    }
    Ok(())
}

/// Propagates the cancellations of these parents to their children's queues. A cancellation stays
/// pending until it has reached every such queue.
pub(super) async fn pass_on_pending(
    family: &Family,
    parents: Vec<(ParentId, LogHead)>,
) -> Result<(), Fault> {
    // Update the catalog first, so that a broker that has just started does not conclude that a
    // cancellation's tombstone is gone.
    family.deps.catalog.meta().catch_up().await?;
    let mut unavailable = BTreeSet::new();
    let mut done: BTreeMap<SubscriptionId, Vec<Offset>> = BTreeMap::new();
    let mut result = Ok(());
    for (parent, head) in parents {
        match pass_on_to_all(family, parent.task, head, &mut unavailable).await {
            Ok(()) => done.entry(parent.subscription).or_default().push(parent.task),
            Err(fault) => result = Err(fault),
        }
    }
    for (subscription, tasks) in done {
        family.handle().await?.end_cancellations(subscription, tasks).await?;
    }
    result
}

/// Cancels a task's children on each queue that its step log names. Skips the queues in
/// `unavailable`, and adds those that fail to that set.
async fn pass_on_to_all(
    family: &Family,
    task: Offset,
    head: LogHead,
    unavailable: &mut BTreeSet<TopicName>,
) -> Result<(), Fault> {
    let lineage = family.lineage(task).await?;
    let mut result = Ok(());
    for target in read_targets(family, head).await? {
        let partition = family.deps.catalog.view().partitions(&target).into_iter().next();
        let Some(partition) = partition else { continue };
        let silent = || Err(Fault::retry(format!("topic `{target}` does not respond")));
        let passed = if unavailable.contains(&target) {
            silent()
        } else {
            let call = pass_on(family, &lineage, &partition);
            timeout(PASS_ON_TIMEOUT, call).await.unwrap_or_else(|_| silent())
        };
        if passed.is_err() {
            unavailable.insert(target);
            result = passed;
        }
    }
    result
}

/// Returns the topics in which a task has spawned children, according to its step log.
async fn read_targets(family: &Family, head: LogHead) -> Result<BTreeSet<TopicName>, Fault> {
    let budget = family.read_budget();
    let mut targets = BTreeSet::new();
    let mut after = 0;
    while after < head.len {
        let page = family.deps.topics.read_steps(family.id, head, after, &budget).await?;
        let Some(last) = page.entries.last() else { break };
        after = last.position;
        let entries = page.entries.iter().map(|paged| &paged.entry.entry);
        let spawns = entries.filter(|entry| entry.kind == kind::SPAWN);
        targets.extend(spawns.filter_map(|entry| TopicName::parse(&entry.topic).ok()));
    }
    Ok(targets)
}
