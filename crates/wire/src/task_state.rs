//! Converts between [`TaskState`] and the string `state` fields of protobuf messages, like prost's
//! enum accessors. A state name that this release does not know stays in the field unchanged.

use crate::proto::stream::TaskError;
use crate::proto::task::{StepEntry, Task, TaskEvent};
use danube_core::task::{TaskState, UnknownOutcome};

impl Task {
    pub fn state(&self) -> TaskState {
        TaskState::from_name(&self.state)
    }

    pub fn set_state(&mut self, state: TaskState) {
        state.as_str().clone_into(&mut self.state);
    }

    /// Returns why the task's outcome is unknown, if
    /// [`set_unknown_outcome`](Self::set_unknown_outcome) has recorded a cause.
    pub fn unknown_outcome(&self) -> Option<UnknownOutcome> {
        if !self.is_expired || self.state() != TaskState::Discarded {
            return None;
        }
        let error = self.error.as_ref()?;
        UnknownOutcome::ALL.into_iter().find(|cause| cause.error_type() == error.r#type)
    }

    /// Reports the task as discarded and expired, with `cause` as its error.
    pub fn set_unknown_outcome(&mut self, cause: UnknownOutcome) {
        self.set_state(TaskState::Discarded);
        cause.message().clone_into(&mut self.detail);
        self.error = Some(TaskError {
            r#type: cause.error_type().to_owned(),
            message: cause.message().to_owned(),
            ..TaskError::default()
        });
        self.is_expired = true;
        self.since = 0;
    }
}

impl TaskEvent {
    pub fn state(&self) -> TaskState {
        TaskState::from_name(&self.state)
    }

    pub fn set_state(&mut self, state: TaskState) {
        state.as_str().clone_into(&mut self.state);
    }
}

impl StepEntry {
    /// Returns the state in which a child task has ended, from the outcome that its parent has
    /// recorded.
    pub fn state(&self) -> TaskState {
        TaskState::from_name(&self.state)
    }
}
