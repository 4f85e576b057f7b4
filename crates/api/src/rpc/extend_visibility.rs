//! `ConsumerService/ExtendVisibility`: extends a consumer's lease on a message.
//!
//! The compatible API does not identify delivery attempts. A caller is treated as having lost the
//! lease if its connection has consumers and the current lease holder is not one of them.

use super::SettlementTarget;
use crate::rpc::deps::RpcDeps;
use danube_broker_access::guard::Caller;
use danube_broker_telemetry::Clock;
use danube_core::Fault;
use danube_core::delivery::{Extension, TaskHeartbeat};
use danube_wire::proto::danube as proto;

pub(super) async fn call(
    deps: &RpcDeps,
    caller: Caller,
    request: proto::ExtendVisibilityRequest,
) -> Result<proto::ExtendVisibilityResponse, Fault> {
    let target = SettlementTarget::parse(request.msg_id, &request.subscription_name)?;
    let requested_at = Clock::wall();
    let report = TaskHeartbeat { by_ms: request.extension_ms, ..TaskHeartbeat::default() };
    let held_ms =
        target.settle(deps, &caller, Extension::Heartbeat(Box::new(report)).into()).await?;
    Ok(proto::ExtendVisibilityResponse {
        request_id: request.request_id,
        success: held_ms.is_some(),
        new_deadline_ms: held_ms.map_or(0, |ms| requested_at.0.saturating_add(ms)),
    })
}
