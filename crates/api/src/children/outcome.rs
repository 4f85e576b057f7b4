//! Turns the reported state of a child task into the outcome for its parent's step log.

use danube_core::task::{REFUSED_CHILD, TaskId, TaskState, UnknownOutcome};
use danube_core::{Offset, WallMs};
use danube_wire::proto::stream::TaskError;
use danube_wire::proto::task::{StepEntry, Task};

/// How a watched child task has ended. In an outcome, the fields that identify the child are not
/// filled in yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Finding {
    Outcome(Box<StepEntry>),
    /// The outcome of a dead task, which a retry may still replace. `since` is the time of the
    /// failure, or 0 if that is unknown.
    Dead {
        outcome: Box<StepEntry>,
        since: WallMs,
    },
    /// The task is a duplicate, and its original is at this offset of the same partition.
    DuplicateOf(Offset),
}

/// Returns how the task in `row` has ended, or `None` while it is unfinished. A blocked task is
/// unfinished.
pub(super) fn of_row(row: Task) -> Option<Finding> {
    if !row.state().has_ended() {
        return None;
    }
    if let Ok(original) = row.duplicate_of.parse::<TaskId>() {
        return Some(Finding::DuplicateOf(original.offset));
    }
    let may_be_dead = row.state() == TaskState::DeadLettered
        || row.unknown_outcome() == Some(UnknownOutcome::Forgotten);
    let since = WallMs(row.since);
    let remedy = if may_be_dead {
        "retry the child and its parent"
    } else {
        "retry its parent with --from-start"
    };
    let expired =
        || error("ResultExpired", &format!("how the child has ended is no longer kept; {remedy}"));
    let outcome = match row.state() {
        TaskState::Done if row.is_expired => failure(TaskState::Discarded, expired()),
        TaskState::Done => {
            let result = row.result.unwrap_or_default();
            StepEntry {
                state: row.state,
                value: result.payload,
                content_type: result.content_type,
                ..StepEntry::default()
            }
        }
        state if row.is_expired => failure(state, row.error.unwrap_or_else(expired)),
        state => failure(state, row.error.unwrap_or_else(|| error("", &row.detail))),
    };
    let outcome = Box::new(outcome);
    Some(if may_be_dead { Finding::Dead { outcome, since } } else { Finding::Outcome(outcome) })
}

/// Returns the outcome of a child that was not published.
pub(super) fn refused(why: Option<TaskError>) -> StepEntry {
    let error = why.unwrap_or_else(|| error("Refused", "the child was not published"));
    let state = REFUSED_CHILD.to_owned();
    StepEntry { state, is_failure: true, error: Some(error), ..StepEntry::default() }
}

pub(super) fn lost() -> StepEntry {
    failure(TaskState::Discarded, error("Lost", "its queue does not have the child any longer"))
}

pub(super) fn queue_deleted() -> StepEntry {
    let cause = UnknownOutcome::QueueDeleted;
    failure(TaskState::Discarded, error(cause.error_type(), cause.message()))
}

/// Returns the failure of a child that duplicates a task which waits for it. Waiting for that
/// task's result would deadlock.
pub(super) fn circular_duplicate() -> StepEntry {
    failure(TaskState::Duplicate, error("Duplicate", "the same job as a task that waits for it"))
}

pub(super) fn error(kind: &str, message: &str) -> TaskError {
    TaskError {
        r#type: kind.to_owned(),
        message: message.to_owned(),
        traceback: String::new(),
        step: String::new(),
        is_permanent: true,
    }
}

fn failure(state: TaskState, error: TaskError) -> StepEntry {
    let state = state.to_string();
    StepEntry { state, is_failure: true, error: Some(error), ..StepEntry::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_finished_state_has_an_outcome_and_only_a_kept_success_is_no_failure() {
        for state in TaskState::ALL {
            for is_expired in [false, true] {
                let row = Task { state: state.to_string(), is_expired, ..Task::default() };
                let Some(Finding::Outcome(outcome) | Finding::Dead { outcome, .. }) = of_row(row)
                else {
                    assert!(!state.has_ended(), "{state}");
                    continue;
                };
                assert!(state.has_ended() && outcome.state().has_ended(), "{state}");
                assert_eq!(outcome.is_failure, state != TaskState::Done || is_expired, "{state}");
                assert_eq!(outcome.is_failure, outcome.state != "done", "{state}");
                assert_eq!(outcome.is_failure, outcome.error.is_some(), "{state}");
            }
        }
    }
}
