//! Handles the HTTP routes `:retry` and `:pause`.

use super::call::Call;
use super::response::json_response;
use axum::response::Response;
use danube_core::Fault;
use danube_wire::proto::task as proto;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A request to run a failed task again, by default from its failure.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RetryRequest {
    /// Run this step and all later ones again. Excludes `from_start`.
    from_step: Option<String>,
    /// Run all steps again.
    from_start: Option<bool>,
    /// Up to 100 steps that get new idempotency keys, because their effects were undone.
    new_keys: Option<Vec<String>>,
    /// Retry even if the dead letter was already retried or discarded.
    again: Option<bool>,
    /// By default the first in which the task has failed.
    subscription: Option<String>,
    /// True by default. False publishes the copy of a dead letter for all subscriptions.
    only_failed_subscription: Option<bool>,
    /// Retry a named task although a later, finished task has its name.
    take_name: Option<bool>,
}

/// What a retry does. Each list of steps has the first 50 names.
#[derive(Serialize, JsonSchema)]
pub(super) struct RetryResponse {
    /// The id under which the task runs again. A blocked task keeps its own.
    new_task: String,
    subscription: String,
    /// The recorded steps that run again.
    repeated: Vec<String>,
    repeated_count: u32,
    /// The steps that stay failed.
    kept_failures: Vec<String>,
    /// The deferred tasks that have run, and can run again when the retry ends.
    deferred_again: Vec<String>,
    /// True if the steps are no longer kept, so that they all run again.
    has_expired_steps: bool,
    warnings: Vec<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct PauseRequest {
    /// True pauses delivery, and false resumes it.
    is_paused: bool,
    /// By default the whole topic.
    subscription: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct PauseResponse {
    is_paused: bool,
}

pub(super) async fn retry(call: Call) -> Result<Response, Fault> {
    let body: RetryRequest = call.body.json()?;
    let request = proto::RetryTaskRequest {
        task: call.name,
        subscription: body.subscription,
        from_start: body.from_start.unwrap_or(false),
        from_step: body.from_step,
        new_keys: body.new_keys.unwrap_or_default(),
        again: body.again.unwrap_or(false),
        only_failed_subscription: body.only_failed_subscription != Some(false),
        all_subscriptions: body.only_failed_subscription == Some(false),
        take_name: body.take_name.unwrap_or(false),
    };
    let retried = call.backend.task_admin.retry_task(&call.credentials, request).await?;
    let plan = retried.plan.unwrap_or_default();
    Ok(json_response(&RetryResponse {
        new_task: retried.new_task.unwrap_or_default(),
        subscription: retried.subscription,
        repeated: plan.repeated,
        repeated_count: plan.repeated_count,
        kept_failures: plan.kept_failures,
        deferred_again: plan.deferred_again,
        has_expired_steps: retried.has_expired_steps,
        warnings: plan.warnings,
    }))
}

pub(super) async fn pause(call: Call) -> Result<Response, Fault> {
    let PauseRequest { is_paused, subscription } = call.body.json()?;
    let request = proto::SetQueuePausedRequest { topic: call.name, subscription, is_paused };
    call.backend.task_admin.set_queue_paused(&call.credentials, request).await?;
    Ok(json_response(&PauseResponse { is_paused }))
}
