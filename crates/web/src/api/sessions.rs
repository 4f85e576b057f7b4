//! Handles the HTTP routes `:start` and `:resolve`, and resolves the name of a task for others.

use super::call::Call;
use super::json::messages::NewMessage;
use super::json::steps::SignalRequest;
use super::publish::refuse_message_options;
use super::response::json_response;
use axum::response::Response;
use danube_catalog::access::Permission;
use danube_core::Fault;
use danube_core::task::{TaskId, TaskRef};
use danube_wire::proto::task as proto;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A request to publish a task under a name, unless another task has that name.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct StartRequest {
    /// 1 to 256 bytes, without control characters.
    #[schemars(length(min = 1, max = 256), extend("examples" = ["order-42"]))]
    task_name: String,
    /// It may have no deduplication key. With `signal`, it may have 1 MiB.
    message: NewMessage,
    /// Replace a finished task that still has the name.
    restart: Option<bool>,
    /// At most 256 bytes. A repeat with this id does not restart the task that it has started.
    request_id: Option<String>,
    /// Goes to the unfinished task of that name, or else to a new one. It takes no `subscription`.
    signal: Option<SignalRequest>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct StartResponse {
    /// The id of the task that has the name.
    task: String,
    /// Whether this request has published the task.
    is_new: bool,
}

pub(super) async fn start(call: Call) -> Result<Response, Fault> {
    refuse_message_options(&call.headers, "give the message its `key` and `attributes`")?;
    let StartRequest { task_name, message, restart, request_id, signal } = call.body.json()?;
    let request = proto::StartTaskRequest {
        topic: call.name,
        task_name,
        message: Some(message.parse("message")?),
        restart: restart.unwrap_or(false),
        request_id: request_id.unwrap_or_default(),
        signal: signal.map(|signal| signal.parse("signal.value")).transpose()?,
        must_sync: false,
    };
    let started = call.backend.tasks.start_task(&call.credentials, request).await?;
    Ok(json_response(&StartResponse { task: started.task, is_new: started.is_new }))
}

#[derive(Serialize, JsonSchema)]
pub(super) struct ResolveResponse {
    /// The id of the task that has the name, or of the last retry or successor of the given id.
    task: String,
    /// The first task of the chain that `task` continues, or else `task`.
    first_task: String,
}

pub(super) async fn resolve(call: Call) -> Result<Response, Fault> {
    let request = proto::ResolveTaskRequest {
        task: call.name.clone(),
        with_first_task: true,
        for_permission: call.query.text("for_permission"),
    };
    let proto::ResolveTaskResponse { task, first_task } =
        call.backend.tasks.resolve_task(&call.credentials, request).await?;
    Ok(json_response(&ResolveResponse { task, first_task }))
}

/// Returns the id of the task in the request's path. If the path has a task name, resolves it.
/// A denial names `permission`, which the route needs with an id.
pub(super) async fn task_id(call: &Call, permission: Permission) -> Result<TaskId, Fault> {
    if let TaskRef::Id(id) = call.name.parse()? {
        return Ok(id);
    }
    let request = proto::ResolveTaskRequest {
        task: call.name.clone(),
        with_first_task: false,
        for_permission: permission.as_str().to_owned(),
    };
    call.backend.tasks.resolve_task(&call.credentials, request).await?.task.parse()
}
