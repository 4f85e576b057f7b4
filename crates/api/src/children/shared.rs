//! Republishes a workflow's child task that was deduplicated against another parent's child, if
//! that other child was then cancelled along with its parent's task tree.
//!
//! Invariant: a child is republished under a producer name that identifies it and the cancelled
//! task. A restarted supervisor derives the same name, so its publish returns the existing copy.

use super::family::Family;
use super::watches::{ParentId, SharedChild};
use super::{cancel, publish};
use danube_core::delivery::task_log::SpawnId;
use danube_core::{Fault, Offset};
use danube_wire::task_log::{StoredStep, kind};
use danube_wire::unary::Message as _;

/// Publishes the children again. Returns for each its new offset, or `None` if it is to end as
/// cancelled.
pub(super) async fn publish_again(
    family: &Family,
    parent: ParentId,
    children: &[SharedChild],
) -> Result<Vec<Option<Offset>>, Fault> {
    // Update the catalog first, because the children's broker may know of a cancellation that this
    // broker has not applied yet.
    family.deps.catalog.meta().catch_up().await?;
    let mut copies = vec![None; children.len()];
    let head = family.find(parent.subscription, |logs| logs.get(parent.task)?.heads().steps);
    let Some(head) = head else { return Ok(copies) };
    let budget = family.read_budget();
    let mut after = 0;
    while after < head.len {
        let page = family.deps.topics.read_steps(family.id, head, after, &budget).await?;
        let Some(last) = page.entries.last().filter(|_| !page.has_gap) else {
            return Err(Fault::retry("the step log of a parent has just changed"));
        };
        after = last.position;
        for spawn in page.entries.iter().map(|paged| &paged.entry) {
            if spawn.entry.kind != kind::SPAWN || !spawn.entry.is_workflow {
                continue;
            }
            for (child, copy) in children.iter().zip(&mut copies) {
                if child.id.index == spawn.entry.index {
                    *copy = publish_copy(family, parent.task, spawn, child).await?;
                }
            }
        }
    }
    Ok(copies)
}

async fn publish_copy(
    family: &Family,
    parent: Offset,
    spawn: &StoredStep,
    SharedChild { id, original, .. }: &SharedChild,
) -> Result<Option<Offset>, Fault> {
    let lineage = family.lineage(parent).await?;
    let name = original.to_string();
    // If the task that this child duplicates was cancelled directly, and not through an ancestor,
    // it stays cancelled for all parents that wait for it.
    let is_named = family.deps.catalog.view().cancellation(&original.topic, [&*name]).is_some();
    if is_named || cancel::of_parent(family, &lineage).is_some() {
        return Ok(None);
    }
    let mut child = publish::child_of(spawn, id.number as usize)?;
    lineage.add_to(&mut child);
    child.publish_time = 0;
    let producer = format!(
        "{}/{}/{}/{}",
        SpawnId::producer_name(family.id, spawn.producer),
        spawn.first_sequence,
        id.number,
        original.offset
    );
    let numbered = [(1, child.encode_to_vec().into())].into();
    let mut results = publish::send(family, &original.topic, &producer, numbered, false).await?;
    cancel::pass_on(family, &lineage, &original.topic).await?;
    Ok(results.pop().and_then(Result::ok))
}
