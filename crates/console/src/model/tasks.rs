//! Tasks with their attempts and events, and schedules.

use super::task_logs::{TaskResult, TaskSteps};
use danube_ops::questions::{Question, is_answer};
use danube_ops::tasks::TaskState;
use serde::Deserialize;
use std::collections::BTreeMap;

/// The result of `tasks depth`.
#[derive(Debug, Deserialize)]
pub(crate) struct QueueDepth {
    pub(crate) ready: u64,
    pub(crate) running: u64,
    pub(crate) delayed: u64,
    pub(crate) parked: u64,
    pub(crate) needs_input: u64,
    #[serde(default)]
    pub(crate) held: u64,
    pub(crate) blocked: u64,
    pub(crate) paused: u64,
    pub(crate) retrying: u64,
    pub(crate) is_estimate: bool,
    pub(crate) unknown_partitions: u64,
}

/// The result of `tasks list` and `tasks tree`.
#[derive(Debug, Deserialize)]
pub(crate) struct Tasks {
    pub(crate) tasks: Vec<Task>,
    pub(crate) states: BTreeMap<String, u64>,
    pub(crate) total: Option<u64>,
    #[serde(default)]
    pub(crate) is_truncated: bool,
    pub(crate) next_cursor: Option<String>,
    #[serde(default)]
    pub(crate) hold_reasons: Vec<HoldReason>,
    pub(crate) gaps: Vec<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct HoldReason {
    pub(crate) reason: String,
    pub(crate) count: u64,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Task {
    pub(crate) id: String,
    pub(crate) subscription: Option<String>,
    pub(crate) state: String,
    pub(crate) detail: Option<String>,
    pub(crate) worker: Option<String>,
    pub(crate) since: Option<u64>,
    pub(crate) until: Option<u64>,
    pub(crate) attempts: u32,
    pub(crate) status: Option<String>,
    pub(crate) reported: Option<u64>,
    pub(crate) root: Option<String>,
    pub(crate) depth: usize,
    pub(crate) parent: Option<String>,
    pub(crate) key: Option<String>,
    pub(crate) routing_key: Option<String>,
    pub(crate) dedup_key: Option<String>,
    pub(crate) priority: Option<String>,
    pub(crate) published: Option<u64>,
    pub(crate) waited_ms: Option<u64>,
    pub(crate) ran_ms: Option<u64>,
    pub(crate) spans: Vec<TaskSpan>,
    pub(crate) error: Option<TaskError>,
    pub(crate) duplicate_of: Option<String>,
    #[serde(default)]
    pub(crate) is_retried: bool,
    pub(crate) retried_as: Option<String>,
    pub(crate) retry_of: Option<String>,
    pub(crate) task_name: Option<String>,
    pub(crate) continued_as: Option<String>,
    pub(crate) first_task: Option<String>,
    #[serde(default)]
    pub(crate) untaken_signals: BTreeMap<String, u32>,
    #[serde(default)]
    pub(crate) yes_or_no: bool,
    pub(crate) awaits: Option<String>,
    pub(crate) held_since: Option<u64>,
    pub(crate) deferred_by: Option<String>,
    pub(crate) parent_end: Option<String>,
    #[serde(default)]
    pub(crate) signals: Vec<String>,
    #[serde(default)]
    pub(crate) has_unnamed_signals: bool,
    #[serde(default)]
    pub(crate) questions: Vec<Question>,
    pub(crate) wait_id: Option<String>,
    #[serde(default)]
    pub(crate) output_records: u32,
    /// Only `tasks get` returns this field and the following ones.
    pub(crate) steps: Option<TaskSteps>,
    pub(crate) result: Option<TaskResult>,
    #[serde(default)]
    pub(crate) history: Vec<TaskAttempt>,
    #[serde(default)]
    pub(crate) events: Vec<TaskEvent>,
    #[serde(default)]
    pub(crate) is_expired: bool,
}

impl Task {
    pub(crate) fn state(&self) -> TaskState {
        TaskState::from_name(&self.state)
    }

    /// Returns whether the task cannot continue without an answer or a signal.
    pub(crate) fn needs_input(&self) -> bool {
        danube_ops::tasks::needs_input(self.state(), self.awaits.as_deref())
    }

    /// Returns whether the task is parked until someone answers it, for example with an approval.
    pub(crate) fn needs_answer(&self) -> bool {
        self.needs_input() && self.awaits.is_none()
    }

    /// Returns whether the task waits for a signal other than the answer to a question.
    pub(crate) fn needs_signal(&self) -> bool {
        let only_asks = !self.questions.is_empty()
            && !self.has_unnamed_signals
            && self.plain_signals().next().is_none();
        self.needs_input() && self.awaits.is_some() && !only_asks
    }

    /// Returns the signals that the task waits for, except the answers to its questions.
    pub(crate) fn plain_signals(&self) -> impl Iterator<Item = &str> {
        self.signals.iter().map(String::as_str).filter(|name| !is_answer(name))
    }

    /// Returns whether the task's row has buttons that answer it with one click.
    pub(crate) fn offers_approval(&self) -> bool {
        self.needs_answer() || !self.questions.is_empty()
    }

    /// Returns the details of the mismatch, if the task is on hold because its workflow's code does
    /// not match its step log.
    pub(crate) fn hold_reason(&self) -> Option<&str> {
        self.detail.as_deref().filter(|_| self.awaits.as_deref() == Some("code"))
    }

    /// Returns the step whose error has put the task in its state.
    pub(crate) fn failed_step(&self) -> Option<&str> {
        self.error.as_ref()?.step.as_deref().filter(|_| self.state().is_failing())
    }

    /// Returns the topic partition that holds the task.
    pub(crate) fn topic(&self) -> &str {
        self.id.rsplit_once('@').unwrap_or_default().0
    }
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct TaskSpan {
    pub(crate) kind: String,
    pub(crate) started: u64,
    pub(crate) ended: u64,
}

/// The result of `tasks get`: one task in each subscription of its topic.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct TaskDetails {
    pub(crate) tasks: Vec<Task>,
    #[serde(default)]
    pub(crate) gaps: Vec<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct TaskError {
    pub(crate) r#type: Option<String>,
    pub(crate) message: String,
    pub(crate) traceback: Option<String>,
    pub(crate) is_permanent: bool,
    pub(crate) step: Option<String>,
}

impl TaskError {
    pub(crate) fn summary(&self) -> String {
        match &self.r#type {
            Some(kind) => format!("{kind}: {}", self.message),
            None => self.message.clone(),
        }
    }
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct TaskAttempt {
    pub(crate) number: u32,
    pub(crate) worker: Option<String>,
    pub(crate) started: Option<u64>,
    pub(crate) ended: Option<u64>,
    pub(crate) error: Option<TaskError>,
}

/// An event in a task's history: it was parked, answered, cancelled or retried.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct TaskEvent {
    pub(crate) kind: String,
    pub(crate) at: u64,
    pub(crate) principal: Option<String>,
    pub(crate) detail: Option<String>,
    pub(crate) worker: Option<String>,
    pub(crate) started: Option<u64>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Schedules {
    pub(crate) schedules: Vec<Schedule>,
    pub(crate) gaps: Vec<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Schedule {
    pub(crate) topic: String,
    pub(crate) name: String,
    pub(crate) when: String,
    pub(crate) next: u64,
    pub(crate) suspension: Option<String>,
}
