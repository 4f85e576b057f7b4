//! Handles the HTTP routes that a client calls before it publishes or pulls: `:create` creates a
//! task queue, `:subscribe` creates a subscription, and `:probe` checks for consumers.

use super::call::Call;
use super::response::json_response;
use axum::response::Response;
use danube_core::{Fault, FaultKind};
use danube_wire::proto::control::CreateSubscriptionRequest;
use danube_wire::proto::task::{CreateQueueRequest, ProbeTaskRequest};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;

pub(super) const OFFSET: RangeInclusive<u64> = 0..=(1 << 53) - 1;

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Empty {}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SubscribeRequest {
    #[schemars(length(min = 1, max = 255), extend("examples" = ["workers"]))]
    subscription: String,
    /// The type of the subscription: `shared` (the default), `key_shared`, `exclusive` or
    /// `failover`.
    r#type: Option<String>,
    /// The position at which the subscription starts: `earliest`, `latest`, an offset such as
    /// `offset:17`, or a time such as `time:2027-03-01T09:30:00Z`.
    position: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct SubscribeResponse {
    /// Whether the request created the subscription. An existing subscription is left unchanged.
    created: bool,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct ProbeResponse {
    /// Whether the topic has a consumer. A client that uses `:pull` counts as one while it holds a
    /// lease, and for 30 seconds after its last pull unless it has sent `leave`.
    has_consumers: bool,
    /// Whether the task at the requested `offset` has finished or has had a failed delivery, in
    /// every subscription. Absent if the request has no `offset`.
    #[serde(skip_serializing_if = "Option::is_none")]
    is_lost: Option<bool>,
    /// The subscription that replies and has the results, unless a caller names another:
    /// `workers`, or else the only one.
    #[serde(skip_serializing_if = "Option::is_none")]
    result_subscription: Option<String>,
    /// Whether the topic has several subscriptions, and none is `workers`.
    needs_subscription: bool,
    /// Whether a request may have an expiry. On a topic that stores nothing, no other task may.
    expires_requests: bool,
}

pub(super) async fn create(call: Call) -> Result<Response, Fault> {
    call.body.json::<Empty>()?;
    let request = CreateQueueRequest { topic: call.name };
    call.backend.tasks.create_queue(&call.credentials, request).await?;
    Ok(json_response(&Empty {}))
}

pub(super) async fn subscribe(call: Call) -> Result<Response, Fault> {
    let SubscribeRequest { subscription, r#type, position } = call.body.json()?;
    let create = CreateSubscriptionRequest {
        topic: call.name,
        subscription,
        r#type,
        position,
        ..Default::default()
    };
    match call
        .backend
        .admin
        .create_subscription(&call.credentials, create)
        .await
        .map_err(Fault::from)
    {
        Err(fault) if fault.kind != FaultKind::AlreadyExists => Err(fault),
        result => Ok(json_response(&SubscribeResponse { created: result.is_ok() })),
    }
}

pub(super) async fn probe(call: Call) -> Result<Response, Fault> {
    let offset =
        call.query.get("offset").map(|_| call.query.number("offset", OFFSET)).transpose()?;
    let required = call.query.get("require");
    if required.is_some_and(|feature| feature != "expires") {
        return Err(Fault::invalid("`require` can only be `expires`"));
    }
    let request = ProbeTaskRequest { topic: call.name, offset };
    let probe = call.backend.tasks.probe_task(&call.credentials, request).await?;
    let is_lost = offset.map(|_| probe.is_lost);
    Ok(json_response(&ProbeResponse {
        has_consumers: probe.has_consumers,
        is_lost,
        result_subscription: Some(probe.result_subscription).filter(|name| !name.is_empty()),
        needs_subscription: probe.needs_subscription,
        expires_requests: probe.expires_requests,
    }))
}
