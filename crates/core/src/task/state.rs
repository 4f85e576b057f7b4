//! The state of a task, and its name in protobuf, JSON and stored history.

use crate::fault::Fault;
use std::fmt;

/// The state of a task as users see it. States sort in display order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TaskState {
    /// A state that this release does not know, for example from a newer broker. It counts as
    /// unfinished. Code that forwards a task keeps the state's name as it was received.
    Unrecognized,
    Running,
    Parked,
    /// The task has used up its attempts, and stays in its queue until it is unblocked.
    Blocked,
    Retrying,
    Waiting,
    Delayed,
    DeadLettered,
    Dropped,
    Discarded,
    Cancelled,
    Duplicate,
    Done,
}

impl TaskState {
    /// The states that this release reports, in display order.
    pub const ALL: [TaskState; 12] = [
        TaskState::Running,
        TaskState::Parked,
        TaskState::Blocked,
        TaskState::Retrying,
        TaskState::Waiting,
        TaskState::Delayed,
        TaskState::DeadLettered,
        TaskState::Dropped,
        TaskState::Discarded,
        TaskState::Cancelled,
        TaskState::Duplicate,
        TaskState::Done,
    ];

    pub const fn as_str(self) -> &'static str {
        match self {
            TaskState::Unrecognized => "unrecognized",
            TaskState::Running => "running",
            TaskState::Parked => "parked",
            TaskState::Blocked => "blocked",
            TaskState::Retrying => "retrying",
            TaskState::Waiting => "waiting",
            TaskState::Delayed => "delayed",
            TaskState::DeadLettered => "dead_lettered",
            TaskState::Dropped => "dropped",
            TaskState::Discarded => "discarded",
            TaskState::Cancelled => "cancelled",
            TaskState::Duplicate => "duplicate",
            TaskState::Done => "done",
        }
    }

    pub fn from_name(name: &str) -> TaskState {
        let known = TaskState::ALL.into_iter().find(|state| state.as_str() == name);
        known.unwrap_or(TaskState::Unrecognized)
    }

    /// Returns whether the task has left its subscription. A blocked task has not.
    pub fn has_ended(self) -> bool {
        match self {
            TaskState::Unrecognized
            | TaskState::Running
            | TaskState::Parked
            | TaskState::Blocked
            | TaskState::Retrying
            | TaskState::Waiting
            | TaskState::Delayed => false,
            TaskState::DeadLettered
            | TaskState::Dropped
            | TaskState::Discarded
            | TaskState::Cancelled
            | TaskState::Duplicate
            | TaskState::Done => true,
        }
    }

    /// Returns whether the task has failed for good.
    pub fn has_failed(self) -> bool {
        matches!(self, TaskState::Blocked | TaskState::DeadLettered | TaskState::Dropped)
    }

    /// Returns whether the task is in this state because of its last error.
    pub fn is_failing(self) -> bool {
        self == TaskState::Retrying || self.has_failed()
    }
}

impl fmt::Display for TaskState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The filter by task state in a request to list tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StateFilter {
    Any,
    Only(TaskState),
    /// The tasks that [have failed](TaskState::has_failed).
    Failed,
    /// The tasks that are on hold because their workflow code has changed, whatever their state.
    Held,
}

impl StateFilter {
    /// Returns the state filters that a user can select by name, which are all but `Any`.
    pub fn named() -> impl Iterator<Item = StateFilter> {
        let states = TaskState::ALL.into_iter().map(StateFilter::Only);
        states.chain([StateFilter::Failed, StateFilter::Held])
    }

    pub const fn as_str(self) -> &'static str {
        match self {
            StateFilter::Any => "",
            StateFilter::Only(state) => state.as_str(),
            StateFilter::Failed => "failed",
            StateFilter::Held => "held",
        }
    }

    /// # Errors
    /// `Invalid`, with the accepted names.
    pub fn parse(name: &str) -> Result<StateFilter, Fault> {
        if name.is_empty() {
            return Ok(StateFilter::Any);
        }
        StateFilter::named().find(|filter| filter.as_str() == name).ok_or_else(|| {
            let name = name.escape_debug();
            let valid = Vec::from_iter(StateFilter::named().map(StateFilter::as_str)).join(", ");
            Fault::invalid(format!("unknown task state `{name}`; expected one of {valid}"))
        })
    }

    /// Returns whether a task in `state` can pass this filter.
    pub fn selects(self, state: TaskState) -> bool {
        match self {
            StateFilter::Any | StateFilter::Held => true,
            StateFilter::Only(only) => only == state,
            StateFilter::Failed => state.has_failed(),
        }
    }

    /// Returns whether the filter selects failed or finished tasks. Such tasks are listed latest
    /// first.
    pub fn is_outcome(self) -> bool {
        match self {
            StateFilter::Any | StateFilter::Held => false,
            StateFilter::Only(state) => state.has_ended(),
            StateFilter::Failed => true,
        }
    }
}

/// Why the broker does not know how a finished task has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnknownOutcome {
    Forgotten,
    QueueDeleted,
}

impl UnknownOutcome {
    pub const ALL: [UnknownOutcome; 2] = [UnknownOutcome::Forgotten, UnknownOutcome::QueueDeleted];

    pub fn error_type(self) -> &'static str {
        match self {
            UnknownOutcome::Forgotten => "Forgotten",
            UnknownOutcome::QueueDeleted => "QueueDeleted",
        }
    }

    pub fn message(self) -> &'static str {
        match self {
            UnknownOutcome::Forgotten => {
                "the broker no longer knows whether a consumer acknowledged it"
            }
            UnknownOutcome::QueueDeleted => "its queue was deleted, so how it ended is not known",
        }
    }
}

/// The state that a parent's step log records for a child task whose publish was refused.
pub const REFUSED_CHILD: &str = "refused";

/// The state of a task during one span of its timeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpanKind {
    Delayed,
    Waiting,
    Running,
    /// An attempt that has failed.
    Failed,
    Parked,
}

impl SpanKind {
    const ALL: [SpanKind; 5] = [
        SpanKind::Delayed,
        SpanKind::Waiting,
        SpanKind::Running,
        SpanKind::Failed,
        SpanKind::Parked,
    ];

    pub const fn as_str(self) -> &'static str {
        match self {
            SpanKind::Delayed => "delayed",
            SpanKind::Waiting => "waiting",
            SpanKind::Running => "running",
            SpanKind::Failed => "failed",
            SpanKind::Parked => "parked",
        }
    }

    pub fn from_name(name: &str) -> Option<SpanKind> {
        SpanKind::ALL.into_iter().find(|kind| kind.as_str() == name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn states_keep_their_released_names_and_order() {
        assert_eq!(
            StateFilter::parse("asleep").expect_err("no state").message,
            "unknown task state `asleep`; expected one of running, parked, blocked, retrying, \
             waiting, delayed, dead_lettered, dropped, discarded, cancelled, duplicate, done, \
             failed, held"
        );
        assert!(TaskState::ALL.is_sorted());
        for state in TaskState::ALL {
            assert_eq!(TaskState::from_name(state.as_str()), state);
            assert_eq!(state.has_ended(), state >= TaskState::DeadLettered);
        }
    }

    #[test]
    fn a_state_of_a_later_release_is_unfinished_and_no_filter() {
        let state = TaskState::from_name("asleep");
        assert!(!state.has_ended() && !state.is_failing());
        assert!(StateFilter::Any.selects(state));
        assert!(StateFilter::parse(state.as_str()).is_err());
    }
}
