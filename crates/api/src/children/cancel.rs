//! Passes the cancellation of a parent on to the queues of children that it has not reached: those
//! in other namespaces, and those that were being published while it searched.
//!
//! Invariant: only a queue from which the cancelling principal may consume gets a tombstone, and
//! that names a task of the parent's own topic.

use super::family::{Family, Lineage};
use super::watches::Abandoned;
use crate::tasks::cancel;
use danube_catalog::Tombstone;
use danube_catalog::access::Permission;
use danube_catalog::security::{Principal, Target};
use danube_core::task::TaskId;
use danube_core::{Fault, FaultKind, TopicName};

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
    if view.cancellation(partition, lineage.names()).is_some()
        || (security.tokens.is_some() && !Principal::parse(&tombstone.by).is_ok_and(may_consume))
    {
        return Ok(());
    }
    // One tombstone then serves all parents of the tree.
    let is_own = |root: TaskId| root.topic.base() == family.name.base();
    let root: &str =
        if tombstone.root.parse().is_ok_and(is_own) { &tombstone.root } else { &lineage.parent };
    match cancel::repeat_on(deps, &partition.base(), root, &tombstone).await {
        Err(fault) if fault.kind == FaultKind::Retry => return Err(fault),
        Err(fault) if fault.kind != FaultKind::NotFound => {
            tracing::warn!(%fault, parent = lineage.parent, "cannot cancel a task's children");
        }
        _ => {}
    }
    Ok(())
}

/// Like [`pass_on`], for a parent that may have ended for any reason.
pub(super) async fn pass_on_to_all(family: &Family, parent: &Abandoned) -> Result<(), Fault> {
    let lineage = family.lineage(parent.task).await?;
    for partition in &parent.partitions {
        pass_on(family, &lineage, partition).await?;
    }
    Ok(())
}
