//! Handles the HTTP routes `:signal` and `:steps`, which append to a task's step log and read it.

use super::call::Call;
use super::json::steps::{SignalRequest, SignalResponse, StepsResponse};
use super::response::json_response;
use axum::response::Response;
use danube_core::Fault;
use danube_wire::proto::task as proto;
use std::ops::RangeInclusive;

pub(super) const NUMBER: RangeInclusive<u64> = 0..=u32::MAX as u64;

pub(super) async fn signal(call: Call) -> Result<Response, Fault> {
    let signal: SignalRequest = call.body.json()?;
    let request = proto::SignalTaskRequest { task: call.name, ..signal.parse("value")? };
    let response = call.backend.tasks.signal_task(&call.credentials, request).await?;
    Ok(json_response(&SignalResponse { is_dropped: response.is_dropped.then_some(true) }))
}

pub(super) async fn read(call: Call) -> Result<Response, Fault> {
    let request = proto::ReadStepsRequest {
        task: call.name,
        subscription: call.query.text("subscription"),
        after: call.query.number("after", NUMBER)? as u32,
        value_bytes_max: call.query.number("value_bytes_max", NUMBER)? as u32,
    };
    let page = call.backend.tasks.read_steps(&call.credentials, request).await?;
    Ok(json_response(&StepsResponse::from(page)))
}
