//! Adds the state of a finished task's *handover* to its row. A handover is the work after a task's
//! end that publishes its successor, and passes on or reports its unread signals.
//!
//! Invariant: a task with a successor is reported as `done` only together with the successor's id.
//! The topic's actor reports the handover to the successor as pending until it is recorded in the
//! queue's history.

use crate::tasks::deps::TaskDeps;
use danube_broker_topics::history_search::Detail;
use danube_broker_topics::topic::{InspectedTask, PendingHandover, TaskSelector};
use danube_core::task::{TaskId, TaskState};
use danube_core::{Fault, Offset, TopicName};
use danube_wire::proto::task::{HandoverRecord, Task};
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout_at};

/// How long a read waits for finished tasks to hand over to their successors or report their unread
/// signals.
const WAIT: Duration = Duration::from_secs(1);
/// How long a listing waits for finished tasks to hand over to their successors or report their
/// unread signals. It is short, because a listing may wait once for each partition.
const LISTING_WAIT: Duration = Duration::from_millis(100);

/// Waits briefly for the pending handovers of `tasks`, and updates their states.
pub(super) async fn await_pending(
    deps: &TaskDeps,
    partition: &TopicName,
    tasks: &mut [InspectedTask],
    detail: Detail,
) -> Result<(), Fault> {
    let is_awaited = |pending: &PendingHandover| {
        pending.obstacle.is_none() || (pending.continues && detail == Detail::Full)
    };
    let awaited = tasks.iter().filter(|task| task.handover.as_ref().is_some_and(is_awaited));
    let offsets = Vec::from_iter(awaited.map(|task| task.offset));
    let queue = deps.topics.get(partition).await?;
    let deadline = Instant::now() + if detail == Detail::Full { WAIT } else { LISTING_WAIT };
    for offset in &offsets {
        if !matches!(timeout_at(deadline, queue.await_handover(*offset)).await, Ok(Ok(()))) {
            // Sleep until the deadline even after an error, so that a client that polls for the
            // task's successor does not spin.
            sleep_until(deadline).await;
            break;
        }
    }
    for newer in queue.inspect_tasks(TaskSelector::At(offsets)).await?.tasks {
        let is_same = |task: &&mut InspectedTask| {
            task.offset == newer.offset && task.subscription == newer.subscription
        };
        if let Some(task) = tasks.iter_mut().find(is_same) {
            *task = newer;
        }
    }
    Ok(())
}

pub(super) fn show_pending(task: &mut Task, pending: PendingHandover) {
    if pending.continues {
        task.set_state(TaskState::Waiting);
        task.detail = "for its successor to be published".to_owned();
        task.is_expired = false;
    }
    let note = match pending.obstacle {
        Some(obstacle) => format!("its handover is failing: {obstacle}"),
        None if pending.continues => return,
        None => "its untaken signals are not counted yet".to_owned(),
    };
    let separator = if task.detail.is_empty() { "" } else { "; " };
    task.detail = format!("{}{separator}{note}", task.detail);
}

/// Adds the successor and the untaken signals of the finished task `id` to its row.
pub(super) fn show_ended(task: &mut Task, id: &TaskId, record: HandoverRecord) {
    task.untaken_signals = record.untaken_signals;
    let Some(successor) = record.successor else { return };
    let id_at = |offset| TaskId { offset: Offset(offset), ..id.clone() }.to_string();
    // Only an acknowledged task gets a successor, so it is done even if the subscription has
    // forgotten its outcome.
    if task.unknown_outcome().is_some() {
        task.set_state(TaskState::Done);
        task.error = None;
    }
    task.continued_as = id_at(successor);
    task.detail = format!("continued as {}", task.continued_as);
    if record.first_task != id.offset.0 {
        task.first_task = id_at(record.first_task);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stuck_handover_says_why_and_keeps_a_continuing_task_unfinished() {
        for (continues, state) in [(true, TaskState::Waiting), (false, TaskState::Done)] {
            let mut task = Task { state: TaskState::Done.to_string(), ..Task::default() };
            let obstacle = Some("the disk is full".to_owned());
            show_pending(&mut task, PendingHandover { continues, obstacle });
            assert_eq!(task.state(), state);
            assert!(task.detail.ends_with("its handover is failing: the disk is full"));
        }
    }
}
