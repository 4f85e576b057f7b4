//! `tasks step`: shows the whole value of one entry of a task's step log.

use super::TaskArg;
use super::history::{TaskError, TaskResult};
use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::flags::{self, Unit};
use crate::operation::{Operation, Output, Spec};
use crate::view::base64;
use danube_catalog::access::{self, Effect};
use danube_wire::proto::task::{ReadStepsRequest, StepEntry};
use schemars::JsonSchema;
use serde::Serialize;

/// Get the whole value of a step, a signal or a child's result in a task's step log
#[derive(Debug, clap::Args)]
pub struct GetStep {
    #[command(flatten)]
    task: TaskArg,
    /// Position of the entry, as `tasks get` shows it
    #[arg(value_name = "ENTRY", value_parser = clap::value_parser!(u32).range(1..))]
    position: u32,
    /// Get only about this much of the value, such as 64KiB
    #[arg(
        long,
        value_name = "SIZE",
        value_parser = flags::quantity(Unit::Bytes, clap::value_parser!(u32).range(1..))
    )]
    bytes: Option<u32>,
    /// Begin at this byte: the `next_offset` of the previous part
    #[arg(long, value_name = "N")]
    offset: Option<u32>,
    /// Subscription whose log to read [default: workers, or the only one]
    #[arg(short, long, value_name = "NAME")]
    subscription: Option<String>,
}

impl Operation for GetStep {
    type Output = StepValue;
    const SPEC: Spec = Spec {
        path: ("tasks", "step"),
        access: access::of("/danube.task.v1.Tasks/ReadSteps"),
        effect: Effect::Read,
        example: "/default/agent-jobs@0 1",
    };

    async fn run(self, admin: &AdminClient) -> Result<StepValue, OpError> {
        let task = self.task.id(admin, Self::SPEC.access).await?.to_string();
        let request = ReadStepsRequest {
            task: task.clone(),
            subscription: self.subscription.unwrap_or_default(),
            after: self.position - 1,
            value_bytes_max: 0,
        };
        let page = call(admin.tasks().await?.read_steps(request)).await;
        let page = page.map_err(|status| channel::error("the step cannot be read", &status))?;
        let Some(entry) = page.entries.into_iter().next() else {
            let message = if page.is_expired {
                format!("the steps of `{task}` have expired; raise the queue's `keep_finished`")
            } else {
                format!("`{task}` has no entry {}; its log has {}", self.position, page.len)
            };
            return Err(OpError { not_found: true, ..OpError::refused(message) });
        };
        let offset = self.offset.unwrap_or(0) as usize;
        StepValue::of(task, entry, offset, self.bytes.unwrap_or(u32::MAX) as usize)
    }
}

/// One entry of a step log, with its value or a part of that.
#[derive(Debug, Serialize, JsonSchema)]
pub struct StepValue {
    task: String,
    position: u32,
    /// step, spawn, signal, spawned, or outcome (of a child).
    kind: String,
    name: String,
    is_failure: bool,
    value: Option<TaskResult>,
    /// The byte of the whole value at which `value` begins.
    offset: usize,
    /// Where the next part begins, unless this is the last.
    next_offset: Option<usize>,
    /// The error of a failed child. That of a step is its value.
    error: Option<TaskError>,
}

impl StepValue {
    /// Takes about `len` bytes of an entry's value. A text is cut only between characters.
    fn of(task: String, entry: StepEntry, offset: usize, len: usize) -> Result<StepValue, OpError> {
        let bytes = entry.value.len();
        let text = str::from_utf8(&entry.value);
        if offset > bytes || text.is_ok_and(|text| !text.is_char_boundary(offset)) {
            return Err(OpError::refused(format!(
                "offset {offset} is within a character, or beyond the value's {bytes} bytes"
            )));
        }
        let end = offset.saturating_add(len).min(bytes);
        let end = text.map_or(end, |text| text.ceil_char_boundary(end));
        let (payload, encoding) = match text {
            Ok(text) => (text[offset..end].to_owned(), "text"),
            Err(_) => (base64(&entry.value[offset..end]), "base64"),
        };
        let is_truncated = end - offset < bytes;
        let content_type = entry.content_type;
        let value = TaskResult { payload, encoding, content_type, bytes, is_truncated };
        Ok(StepValue {
            task,
            position: entry.position,
            kind: entry.kind,
            name: entry.name,
            is_failure: entry.is_failure,
            value: (bytes > 0).then_some(value),
            offset,
            next_offset: (end < bytes).then_some(end),
            error: entry.error.map(TaskError::from),
        })
    }
}

impl Output for StepValue {
    fn text(&self) -> String {
        let payload = self.value.as_ref().map(|value| value.payload.clone());
        payload.or_else(|| self.error.as_ref().map(TaskError::summary)).unwrap_or_default()
    }

    fn is_document(&self) -> bool {
        true
    }

    fn notes(&self) -> Vec<String> {
        let Some(value) = &self.value else {
            return vec![format!("entry {} has no value", self.position)];
        };
        let mut notes = Vec::new();
        if value.encoding == "base64" {
            notes.push("the value is binary, and is shown in base64".to_owned());
        }
        if let Some(next) = self.next_offset {
            notes.push(format!("the value has {} bytes; continue at offset {next}", value.bytes));
        }
        notes
    }
}
