//! Handles the HTTP routes `:accept` and `:unfinished`, which serve the deploys of workflows.

use super::call::Call;
use super::json::messages::{LeasedMessage, Message};
use super::json::steps::StepEntry;
use super::response::json_response;
use axum::response::Response;
use danube_core::Fault;
use danube_core::task::TaskId;
use danube_wire::proto::task as proto;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A request to let held tasks continue with the code that has held them.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct AcceptRequest {
    /// Only tasks that are held with exactly this `detail` are accepted. Required for a queue.
    reason: Option<String>,
    /// By default all subscriptions.
    subscription: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct AcceptResponse {
    /// The number of tasks that continue.
    accepted: u64,
}

/// A page of the unfinished tasks that have a step log.
#[derive(Serialize, JsonSchema)]
pub(super) struct UnfinishedTasks {
    tasks: Vec<UnfinishedTask>,
    /// The `after` of the next page. Empty after the last one. An earlier page may have no tasks.
    next: String,
    /// The broker's time, in Unix milliseconds.
    now: u64,
}

/// A task with its step log. Its other fields are those of its next delivery.
#[derive(Serialize, JsonSchema)]
struct UnfinishedTask {
    #[serde(flatten)]
    message: Message,
    attempt: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    checkpoint: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    answer: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    approved: Option<bool>,
    steps: u32,
    idempotency_key: String,
    state: String,
    /// The first entries of the log. If there are fewer than `len`, `:steps` has the rest.
    entries: Vec<StepEntry>,
    len: u32,
}

pub(super) async fn accept_task(call: Call) -> Result<Response, Fault> {
    let target = proto::AcceptChangeRequest { task: call.name.clone(), ..Default::default() };
    accept(call, target).await
}

pub(super) async fn accept_queue(call: Call) -> Result<Response, Fault> {
    let target = proto::AcceptChangeRequest { topic: call.name.clone(), ..Default::default() };
    accept(call, target).await
}

async fn accept(call: Call, target: proto::AcceptChangeRequest) -> Result<Response, Fault> {
    let AcceptRequest { reason, subscription } = call.body.json()?;
    let request = proto::AcceptChangeRequest {
        reason: reason.unwrap_or_default(),
        subscription: subscription.unwrap_or_default(),
        ..target
    };
    let response = call.backend.tasks.accept_change(&call.credentials, request).await?;
    Ok(json_response(&AcceptResponse { accepted: response.accepted }))
}

pub(super) async fn unfinished(call: Call) -> Result<Response, Fault> {
    let request = proto::ExportTasksRequest {
        topic: call.name,
        subscription: call.query.text("subscription"),
        after: call.query.text("after"),
    };
    let page = call.backend.tasks.export_tasks(&call.credentials, request).await?;
    let tasks = page.tasks.into_iter().map(unfinished_task).collect::<Result<_, _>>()?;
    Ok(json_response(&UnfinishedTasks { tasks, next: page.next, now: page.now }))
}

fn unfinished_task(task: proto::ExportedTask) -> Result<UnfinishedTask, Fault> {
    let id: TaskId = task.id.parse()?;
    let message = Message::new(id.topic.as_str(), id.offset.0, task.message.unwrap_or_default());
    let LeasedMessage { message, attempt, checkpoint, answer, approved, .. } =
        LeasedMessage::new(message, String::new(), task.attempt, 0);
    Ok(UnfinishedTask {
        message,
        attempt,
        checkpoint,
        answer,
        approved,
        steps: task.len,
        idempotency_key: task.idempotency_key,
        state: task.state,
        entries: task.entries.into_iter().map(StepEntry::from).collect(),
        len: task.len,
    })
}
