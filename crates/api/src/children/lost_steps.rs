//! Unblocks parent tasks whose step logs were lost, as by a forced move of the steps topic: fails
//! their pending spawns and wakes them. Their workers then fail the tasks, because the step logs
//! cannot be read.

use super::family::Family;
use super::lanes::Spawn;
use super::outcome;
use super::watches::ParentId;
use danube_broker_topics::task_logs::{LogQuery, steps_lost};
use danube_broker_topics::topic::sessions::Signal;
use danube_core::delivery::TaskPhase;
use danube_core::{Fault, FaultKind};
use danube_wire::proto::task::StepEntry;

/// The error type of a spawn whose step log entry is lost, and the name of the signal that wakes
/// its parent task.
const STEPS_LOST: &str = "StepsLost";

/// Fails a pending spawn whose step log entry is lost, because it would block all later spawns.
pub(super) async fn end_spawn(family: &Family, spawn: &Spawn) -> Result<(), Fault> {
    let task = family.task_id(spawn.parent.task);
    let error = Some(outcome::error(STEPS_LOST, &steps_lost(&task).message));
    let spawned = StepEntry { error, ..StepEntry::default() };
    family.handle().await?.confirm_spawn(spawn.parent.subscription, spawn.id, spawned).await?;
    tracing::error!(%task, "the children of a task were lost with its steps");
    wake(family, spawn.parent).await
}

/// Wakes a parent task whose step log was lost, with a signal that ends its current or next wait
/// for children. The children are unknown, so their outcomes would never arrive.
pub(super) async fn wake(family: &Family, parent: ParentId) -> Result<(), Fault> {
    let view = family.deps.catalog.view();
    let mut subscriptions =
        view.topic(&family.name).into_iter().flat_map(|topic| &topic.subscriptions);
    let Some((name, _)) = subscriptions.find(|(_, record)| record.id == parent.subscription) else {
        return Ok(());
    };
    let queue = family.handle().await?;
    let query = LogQuery { task: parent.task, subscription: Some(name.clone()), follow: None };
    let found = family.deps.topics.task_logs(&queue, query, &family.read_budget()).await?;
    let Some((log, head)) = found.log.zip(found.heads.steps) else { return Ok(()) };
    let is_waiting = log.wait.is_some() && matches!(found.phase, TaskPhase::Parked(_));
    if !is_waiting && log.counts.last_signal == head.len {
        return Ok(());
    }
    let task = family.task_id(parent.task);
    tracing::error!(%task, "steps of a task were lost; it no longer waits for its children");
    let signal = StepEntry { name: STEPS_LOST.to_owned(), ..StepEntry::default() };
    match queue.try_signal(parent.task, Some(name.clone()), Signal::new(signal, false)?).await {
        // The parent's step log is full.
        Err(fault) if fault.kind == FaultKind::Precondition => Ok(()),
        signalled => signalled.map(drop),
    }
}
