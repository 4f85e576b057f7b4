//! What a task that is parked on its step log waits for.

use danube_core::delivery::task_log::{Awaited, SIGNAL_REASON};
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
    /// Since when the task is held, because its code has left its recorded steps.
    pub(super) held_since: Option<u64>,
}

impl Wait {
    pub(super) fn of(task: &wire::Task) -> Wait {
        let held_since = Some(task.held_since).filter(|at| *at > 0);
        if task.awaits.is_empty() {
            return Wait { held_since, ..Wait::default() };
        }
        Wait { awaits: Some(task.awaits.clone()), signals: signal_names(&task.detail), held_since }
    }

    pub(super) fn is_hold(&self) -> bool {
        self.awaits.as_deref() == Some(Awaited::Code.as_str())
    }

    /// Returns the task's `state` as text output shows it. In JSON, a held task is `parked`.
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

/// Parses a reason such as `waiting for signal "a" or "b"`. Other text may follow the names.
fn signal_names(reason: &str) -> Vec<String> {
    let mut names = Vec::new();
    let mut rest = reason.strip_prefix(SIGNAL_REASON);
    while let Some(text) = rest {
        let mut strings = serde_json::Deserializer::from_str(text).into_iter::<String>();
        let Some(Ok(name)) = strings.next() else { break };
        names.push(name);
        rest = text[strings.byte_offset()..].strip_prefix(" or ");
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_of_signals_are_read_from_a_reason() {
        let several = r#"waiting for signal "a\" or \"b" or "\u00e9"; its queue is paused"#;
        assert_eq!(signal_names(several), [r#"a" or "b"#, "é"]);
        assert_eq!(signal_names(r#"waiting for signal "a" or 3 more"#), ["a"]);
        for reason in ["", r#"sleeping in "a""#, "waiting for signal ", r#"waiting for signal "a"#]
        {
            assert!(signal_names(reason).is_empty(), "{reason}");
        }
    }
}
