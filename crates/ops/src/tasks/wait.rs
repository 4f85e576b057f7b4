//! Describes what a parked workflow task waits for: a signal, child tasks, a time or compatible
//! code.

use super::history::text;
use crate::questions::{Question, is_answer, shown_reason};
use danube_core::delivery::task_log::{Awaited, SignalNames};
use danube_core::task::{StateFilter, TaskState};
use danube_core::text::{shell_flag, shell_word};
use danube_wire::proto::task as wire;
use schemars::JsonSchema;
use serde::Serialize;

/// What a parked task waits for.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub(super) struct Wait {
    /// What the task is parked for instead of an answer: signal, children, time or code.
    pub(super) awaits: Option<String>,
    /// The names of the signals that it waits for, if its worker has listed them.
    pub(super) signals: Vec<String>,
    /// Present and true if it also waits for signals that its worker has not named.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_unnamed_signals: bool,
    /// Its open questions.
    pub(super) questions: Vec<Question>,
    /// Identifies the present wait, so that an answer or a signal cannot end a later one.
    pub(super) wait_id: Option<String>,
    /// Since when the task is held, because its code has left its recorded steps.
    pub(super) held_since: Option<u64>,
}

impl Wait {
    pub(super) fn of(task: &wire::Task) -> Wait {
        let held_since = Some(task.held_since).filter(|at| *at > 0);
        let wait_id = text(task.wait_id.clone());
        if task.awaits.is_empty() {
            return Wait { wait_id, held_since, ..Wait::default() };
        }
        Wait {
            awaits: Some(task.awaits.clone()),
            signals: SignalNames::parse(&task.detail).names,
            has_unnamed_signals: task.has_unnamed_signals,
            questions: Question::all_in(&task.detail),
            wait_id,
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

    /// Returns the task's `detail` for text output.
    pub(super) fn shown_detail(&self, detail: &str) -> String {
        if self.questions.is_empty() { detail.to_owned() } else { shown_reason(detail) }
    }

    pub(super) fn is_for_signal(&self) -> bool {
        self.awaits.as_deref() == Some(Awaited::Signal.as_str())
    }

    /// Returns the command that sends `task` a signal that it waits for, unless it only asks
    /// questions.
    pub(super) fn signal_command(&self, task: &str) -> Option<String> {
        let names = Vec::from_iter(self.signals.iter().filter(|name| !is_answer(name)));
        let only_asks = names.is_empty() && !self.questions.is_empty() && !self.has_unnamed_signals;
        if !self.is_for_signal() || only_asks {
            return None;
        }
        let name = match names.as_slice() {
            [name] if !name.starts_with('-') => shell_word(name),
            _ => "NAME".into(),
        };
        Some(format!("danube ctl tasks signal {task} {name} VALUE{}", self.id_flag()))
    }

    /// Returns the command that answers `task`, which is parked for an answer.
    pub(super) fn resume_command(&self, task: &str) -> String {
        format!("danube ctl tasks resume {task} --answer ANSWER{}", self.id_flag())
    }

    fn id_flag(&self) -> String {
        let flag = self.wait_id.as_ref().map(|id| format!(" {}", shell_flag("wait-id", id)));
        flag.unwrap_or_default()
    }
}

/// Returns the command that answers a question of `task` with `value`.
pub(super) fn answer_command(task: &str, question: &Question, value: &str) -> String {
    format!("danube ctl tasks signal {task} {} {value}", shell_word(&question.signal))
}

/// Returns whether a task in `state` cannot continue without an answer or a signal.
pub fn needs_input(state: TaskState, awaits: Option<&str>) -> bool {
    state == TaskState::Parked && awaits.is_none_or(|awaits| awaits == Awaited::Signal.as_str())
}
