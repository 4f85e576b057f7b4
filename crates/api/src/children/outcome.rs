//! Decides what the row of a child means for its parent.

use danube_core::task::{TaskId, has_ended};
use danube_core::{Offset, WallMs};
use danube_wire::proto::stream::TaskError;
use danube_wire::proto::task::{StepEntry, Task};

/// What has become of a watched task. An outcome lacks the fields that name its child.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Finding {
    Outcome(Box<StepEntry>),
    /// An outcome that a retry of the task may still replace. `since` is 0 if it is not known.
    Dead {
        outcome: Box<StepEntry>,
        since: WallMs,
    },
    /// The task at this offset of the same partition runs in its place.
    DuplicateOf(Offset),
}

/// Returns `None` while the task is unfinished, which a blocked one is.
pub(super) fn of_row(row: Task) -> Option<Finding> {
    if !has_ended(&row.state) {
        return None;
    }
    if let Ok(original) = row.duplicate_of.parse::<TaskId>() {
        return Some(Finding::DuplicateOf(original.offset));
    }
    let is_forgotten = row.error.as_ref().is_some_and(|error| error.r#type == "Forgotten");
    let may_be_dead = row.state == "dead_lettered" || (row.is_expired && is_forgotten);
    let since = WallMs(row.since);
    let remedy = if may_be_dead {
        "retry the child and its parent"
    } else {
        "retry its parent with --from-start"
    };
    let expired =
        || error("ResultExpired", &format!("how the child has ended is no longer kept; {remedy}"));
    let outcome = match row.state.as_str() {
        "done" if row.is_expired => failure("discarded", expired()),
        "done" => {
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
    failure("refused", why.unwrap_or_else(|| error("Refused", "the child was not published")))
}

pub(super) fn lost() -> StepEntry {
    failure("discarded", error("Lost", "its queue does not have the child any longer"))
}

pub(super) fn queue_deleted() -> StepEntry {
    let why = "its queue was deleted, so how it ended is not known";
    failure("discarded", error("QueueDeleted", why))
}

/// Returns the outcome of a duplicate for whose original the parent would wait forever.
pub(super) fn circular_duplicate() -> StepEntry {
    failure("duplicate", error("Duplicate", "the same job as a task that waits for it"))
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

fn failure(state: &str, error: TaskError) -> StepEntry {
    let state = state.to_owned();
    StepEntry { state, is_failure: true, error: Some(error), ..StepEntry::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_core::task::STATES;

    #[test]
    fn every_finished_state_has_an_outcome_and_only_a_kept_success_is_no_failure() {
        for state in STATES {
            for is_expired in [false, true] {
                let row = Task { state: state.to_owned(), is_expired, ..Task::default() };
                let Some(Finding::Outcome(outcome) | Finding::Dead { outcome, .. }) = of_row(row)
                else {
                    assert!(!has_ended(state), "{state}");
                    continue;
                };
                assert!(has_ended(state) && has_ended(&outcome.state), "{state}");
                assert_eq!(outcome.is_failure, state != "done" || is_expired, "{state}");
                assert_eq!(outcome.is_failure, outcome.state != "done", "{state}");
                assert_eq!(outcome.is_failure, outcome.error.is_some(), "{state}");
            }
        }
    }
}
