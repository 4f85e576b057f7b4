//! Describes what a parked workflow task waits for: a signal, child tasks, a time or compatible
//! code.

use danube_core::delivery::task_log::{Awaited, SignalNames};
use danube_core::task::{StateFilter, TaskState};
use danube_wire::proto::task as wire;
use schemars::JsonSchema;
use serde::Serialize;

/// What a parked task waits for, if that is not an answer.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub(super) struct Wait {
    /// What the task is parked for instead of an answer: signal, children, time or code.
    pub(super) awaits: Option<String>,
    /// The names of the signals that it waits for, if its worker has listed them.
    pub(super) signals: Vec<String>,
    /// Present and true if it also waits for signals that its worker has not named.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_unnamed_signals: bool,
    /// Since when the task is held, because its code has left its recorded steps.
    pub(super) held_since: Option<u64>,
}

impl Wait {
    pub(super) fn of(task: &wire::Task) -> Wait {
        let held_since = Some(task.held_since).filter(|at| *at > 0);
        if task.awaits.is_empty() {
            return Wait { held_since, ..Wait::default() };
        }
        Wait {
            awaits: Some(task.awaits.clone()),
            // Parse the signal names from `detail`, because a broker of an earlier release reports
            // them nowhere else.
            signals: SignalNames::parse(&task.detail).names,
            has_unnamed_signals: task.has_unnamed_signals,
            held_since,
        }
    }

    pub(super) fn is_hold(&self) -> bool {
        self.awaits.as_deref() == Some(Awaited::Code.as_str())
    }

    /// Returns the task's `state` for text output. A task on hold after a code change is `held`
    /// there, but `parked` in JSON.
    pub(super) fn shown_state<'a>(&self, state: &'a str) -> &'a str {
        if self.is_hold() { StateFilter::Held.as_str() } else { state }
    }

    pub(super) fn is_for_signal(&self) -> bool {
        self.awaits.as_deref() == Some(Awaited::Signal.as_str())
    }
}

/// Returns whether a task in `state` cannot continue without an answer or a signal.
pub fn needs_input(state: TaskState, awaits: Option<&str>) -> bool {
    state == TaskState::Parked && awaits.is_none_or(|awaits| awaits == Awaited::Signal.as_str())
}
