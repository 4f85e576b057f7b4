//! The steps and the output of a task.

use serde::Deserialize;
use std::collections::BTreeMap;

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct TaskResult {
    pub(crate) payload: String,
    pub(crate) encoding: String,
    pub(crate) content_type: String,
    pub(crate) bytes: u64,
    pub(crate) is_truncated: bool,
}

/// The result of `tasks result`.
#[derive(Debug, Deserialize)]
pub(crate) struct TaskOutcome {
    pub(crate) result: Option<TaskResult>,
}

/// The result of `tasks step`.
#[derive(Debug, Deserialize)]
pub(crate) struct StepValue {
    pub(crate) kind: String,
    pub(crate) name: String,
    pub(crate) value: Option<TaskResult>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct TaskSteps {
    pub(crate) entries: Vec<TaskStep>,
    pub(crate) omitted: u64,
    pub(crate) gap: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct TaskStep {
    pub(crate) position: u32,
    pub(crate) is_cut: bool,
    pub(crate) kind: String,
    pub(crate) name: String,
    pub(crate) at: u64,
    pub(crate) duration_ms: Option<u64>,
    pub(crate) is_failure: bool,
    pub(crate) detail: Option<String>,
    pub(crate) value: Option<TaskResult>,
    pub(crate) principal: Option<String>,
    pub(crate) children: Option<TaskChildren>,
    #[serde(default)]
    pub(crate) is_cause: bool,
    #[serde(default)]
    pub(crate) is_tolerated: bool,
    pub(crate) try_number: Option<u64>,
    pub(crate) traceback: Option<String>,
    pub(crate) deferred: Option<DeferredTask>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct DeferredTask {
    pub(crate) topic: String,
    pub(crate) on: Vec<String>,
    pub(crate) is_started: Option<bool>,
    #[serde(default)]
    pub(crate) is_pending: bool,
    #[serde(default)]
    pub(crate) is_inherited: bool,
    #[serde(default)]
    pub(crate) is_passed_on: bool,
    #[serde(default)]
    pub(crate) is_withdrawn: bool,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct TaskChildren {
    pub(crate) topic: String,
    pub(crate) count: u64,
    pub(crate) states: BTreeMap<String, u64>,
    pub(crate) listed: Vec<TaskChild>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct TaskChild {
    pub(crate) position: Option<u32>,
    pub(crate) task: Option<String>,
    pub(crate) state: String,
    pub(crate) detail: Option<String>,
    pub(crate) value: Option<TaskResult>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct TaskOutput {
    pub(crate) parts: Vec<OutputPart>,
    pub(crate) has_gap: bool,
    pub(crate) is_truncated: bool,
    pub(crate) last_event: String,
    pub(crate) has_ended: bool,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct OutputPart {
    pub(crate) name: String,
    pub(crate) begins: bool,
    pub(crate) text: String,
}
