//! The result, error and attempts of a task, as operations show them.

use crate::view::{self, Table, one_line, time};
use danube_wire::proto::{stream, task as wire};
use schemars::JsonSchema;
use serde::Serialize;

/// The value that a task returned.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct TaskResult {
    pub(super) payload: String,
    /// How `payload` is written: text or base64.
    pub(super) encoding: &'static str,
    pub(super) content_type: String,
    /// Size of the whole result.
    pub(super) bytes: usize,
    /// Whether `payload` is only a part. `tasks result` or `tasks step` returns all of it.
    pub(super) is_truncated: bool,
}

impl From<stream::TaskResult> for TaskResult {
    fn from(result: stream::TaskResult) -> TaskResult {
        let (payload, encoding) = view::payload(&result.payload);
        TaskResult {
            payload,
            encoding,
            content_type: result.content_type,
            bytes: result.payload.len(),
            is_truncated: false,
        }
    }
}

impl TaskResult {
    /// Keeps at most `len` bytes of the payload's text.
    pub(super) fn truncated(mut self, len: usize) -> TaskResult {
        self.is_truncated = self.payload.len() > len;
        self.payload.truncate(self.payload.floor_char_boundary(len));
        self
    }
}

/// The error with which an attempt failed.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct TaskError {
    /// Null if no worker reported the error, as after an expired lease.
    #[serde(rename = "type")]
    kind: Option<String>,
    message: String,
    pub(super) traceback: Option<String>,
    /// Whether the worker ruled out a retry.
    is_permanent: bool,
    /// The step that has raised it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) step: Option<String>,
}

impl From<stream::TaskError> for TaskError {
    fn from(error: stream::TaskError) -> TaskError {
        TaskError {
            kind: text(error.r#type),
            message: error.message,
            traceback: text(error.traceback),
            is_permanent: error.is_permanent,
            step: text(error.step),
        }
    }
}

impl TaskError {
    /// Returns the type and the message on one line.
    pub(super) fn summary(&self) -> String {
        match &self.kind {
            Some(kind) => one_line(&format!("{kind}: {}", self.message)),
            None => one_line(&self.message),
        }
    }

    /// Returns the summary, after the name of the step if there is one.
    pub(super) fn summary_with_step(&self) -> String {
        match &self.step {
            Some(step) => format!("in step {}: {}", one_line(step), self.summary()),
            None => self.summary(),
        }
    }
}

/// A delivery of a task that has ended.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Attempt {
    number: u32,
    worker: Option<String>,
    started: Option<u64>,
    ended: Option<u64>,
    /// Null if the attempt succeeded.
    error: Option<TaskError>,
}

impl From<wire::Attempt> for Attempt {
    fn from(attempt: wire::Attempt) -> Attempt {
        Attempt {
            number: attempt.number,
            worker: text(attempt.worker),
            started: at(attempt.started),
            ended: at(attempt.ended),
            error: attempt.error.map(TaskError::from),
        }
    }
}

pub(super) fn attempts_table(attempts: &[Attempt]) -> Table {
    let mut table = Table::new(&["ATTEMPT", "WORKER", "STARTED", "ENDED", "OUTCOME"]);
    let cell = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    for attempt in attempts {
        table.row([
            attempt.number.to_string(),
            cell(attempt.worker.clone()),
            cell(attempt.started.map(time)),
            cell(attempt.ended.map(time)),
            attempt
                .error
                .as_ref()
                .map_or_else(|| "succeeded".to_owned(), TaskError::summary_with_step),
        ]);
    }
    table
}

/// Converts a protobuf string, which is empty if it is absent.
pub(super) fn text(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

/// Converts a protobuf time, which is 0 if it is absent.
pub(super) fn at(ms: u64) -> Option<u64> {
    Some(ms).filter(|ms| *ms > 0)
}
