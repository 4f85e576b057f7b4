//! `tasks export`: returns an unfinished task with its whole step log.
//!
//! The field names are those of the HTTP route `:unfinished`, which the libraries' tests load.

use super::TaskArg;
use super::history::text;
use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::view::base64;
use danube_catalog::access::{self, Effect};
use danube_core::task::attribute;
use danube_wire::proto::task::{self as wire, ExportTasksRequest, ReadStepsRequest};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeMap;

/// Export an unfinished task with its step log, as JSON that a test can replay
#[derive(Debug, clap::Args)]
pub struct Export {
    #[command(flatten)]
    task: TaskArg,
    /// Subscription whose log to export [default: workers, or the one that runs the task]
    #[arg(short, long, value_name = "NAME")]
    subscription: Option<String>,
}

/// A task with its step log.
#[derive(Debug, Serialize, JsonSchema)]
pub struct TaskExport {
    tasks: Vec<ExportedTask>,
    /// The broker's time, in milliseconds since the Unix epoch.
    now: u64,
}

#[derive(Debug, Serialize, JsonSchema)]
struct ExportedTask {
    id: String,
    state: String,
    #[serde(flatten)]
    payload: Payload,
    attributes: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    schema_id: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    checkpoint: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    answer: Option<String>,
    idempotency_key: String,
    attempt: u32,
    entries: Vec<ExportedEntry>,
    len: usize,
}

#[derive(Debug, Serialize, JsonSchema)]
struct Payload {
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    base64: Option<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct ExportedEntry {
    position: u32,
    kind: String,
    at: u64,
    index: u32,
    name: String,
    tag: String,
    value: EntryValue,
    is_failure: bool,
    fingerprint: String,
    is_workflow: bool,
    is_inserted: bool,
    attempt: u32,
    id: String,
    topic: String,
    count: u32,
    on: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    withdraws: Vec<String>,
    children: Vec<String>,
    child: u32,
    task: String,
    state: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<ChildError>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct EntryValue {
    #[serde(flatten)]
    payload: Payload,
    content_type: String,
}

#[derive(Debug, Serialize, JsonSchema)]
struct ChildError {
    r#type: String,
    message: String,
    traceback: String,
    is_permanent: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    step: Option<String>,
}

impl Operation for Export {
    type Output = TaskExport;
    const SPEC: Spec = Spec {
        path: ("tasks", "export"),
        access: access::of("/danube.task.v1.Tasks/ExportTasks"),
        effect: Effect::Read,
        example: "/default/agent-jobs@0",
    };

    async fn run(self, admin: &AdminClient) -> Result<TaskExport, OpError> {
        let id = self.task.id(admin, Self::SPEC.access).await?;
        let subscription = self.subscription.unwrap_or_default();
        let failed = |status| channel::error("the task cannot be exported", &status);
        let mut client = admin.tasks().await?;
        let request = ExportTasksRequest {
            topic: id.topic.to_string(),
            subscription: subscription.clone(),
            after: id.to_string(),
        };
        let page = call(client.export_tasks(request)).await.map_err(failed)?;
        let Some(mut task) = page.tasks.into_iter().find(|task| task.id == id.to_string()) else {
            return Err(OpError::refused(format!(
                "`{id}` is not an unfinished task with steps; see danube ctl tasks get {id}"
            )));
        };
        while task.entries.len() < task.len as usize {
            let request = ReadStepsRequest {
                task: task.id.clone(),
                subscription: subscription.clone(),
                after: task.entries.len() as u32,
                value_bytes_max: 0,
            };
            let rest = call(client.read_steps(request)).await.map_err(failed)?;
            if rest.entries.is_empty() {
                return Err(OpError::refused(format!("the log of `{id}` has changed; try again")));
            }
            task.entries.extend(rest.entries);
        }
        Ok(TaskExport { tasks: vec![task.into()], now: page.now })
    }
}

impl From<Vec<u8>> for Payload {
    fn from(bytes: Vec<u8>) -> Payload {
        match String::from_utf8(bytes) {
            Ok(text) => Payload { text: Some(text), base64: None },
            Err(binary) => Payload { text: None, base64: Some(base64(binary.as_bytes())) },
        }
    }
}

impl From<wire::ExportedTask> for ExportedTask {
    fn from(task: wire::ExportedTask) -> ExportedTask {
        let message = task.message.unwrap_or_default();
        let mut attributes: BTreeMap<String, String> = message.attributes.into_iter().collect();
        attributes.remove(attribute::STEPS);
        ExportedTask {
            id: task.id,
            state: task.state,
            payload: message.payload.to_vec().into(),
            checkpoint: attributes.remove(attribute::CHECKPOINT),
            answer: attributes.remove(attribute::ANSWER),
            attributes,
            schema_id: message.schema_id,
            idempotency_key: task.idempotency_key,
            attempt: task.attempt,
            len: task.entries.len(),
            entries: task.entries.into_iter().map(ExportedEntry::from).collect(),
        }
    }
}

impl From<wire::StepEntry> for ExportedEntry {
    fn from(entry: wire::StepEntry) -> ExportedEntry {
        ExportedEntry {
            position: entry.position,
            kind: entry.kind,
            at: entry.at,
            index: entry.index,
            name: entry.name,
            tag: entry.tag,
            is_failure: entry.is_failure,
            fingerprint: entry.fingerprint,
            is_workflow: entry.is_workflow,
            is_inserted: entry.is_inserted,
            attempt: entry.attempt,
            id: entry.id,
            topic: entry.topic,
            count: entry.count,
            withdraws: entry.withdraws,
            on: entry.on,
            children: entry.children,
            child: entry.child,
            task: entry.task,
            state: entry.state,
            value: EntryValue { payload: entry.value.into(), content_type: entry.content_type },
            error: entry.error.map(|error| ChildError {
                r#type: error.r#type,
                message: error.message,
                traceback: error.traceback,
                is_permanent: error.is_permanent,
                step: text(error.step),
            }),
        }
    }
}

impl Output for TaskExport {
    fn text(&self) -> String {
        let line = |task: &ExportedTask| {
            format!("{} has a log of length {}; save it with --output json", task.id, task.len)
        };
        self.tasks.iter().map(line).collect()
    }
}
