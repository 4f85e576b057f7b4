//! `ConsumerService/ExtendVisibility`: a consumer needs more time.
//!
//! This wire names no delivery. So a holder that has lost its message to another is known by its connection: that has
//! consumers, and the new holder is none of them.

use super::Settled;
use crate::rpc::deps::RpcDeps;
use danube_broker_access::guard::Caller;
use danube_broker_telemetry::Clock;
use danube_broker_topics::topic::Verdict;
use danube_core::Fault;
use danube_core::delivery::Report;
use danube_wire::proto::danube as proto;

pub(super) async fn call(
    deps: &RpcDeps,
    caller: Caller,
    request: proto::ExtendVisibilityRequest,
) -> Result<proto::ExtendVisibilityResponse, Fault> {
    let (of, asked) = (Settled::parse(request.msg_id, &request.subscription_name)?, Clock::wall());
    let report = Report { by_ms: request.extension_ms, ..Report::default() };
    let held_ms = of.claim(deps, &caller, Verdict::Report(Box::new(report))).await?;
    Ok(proto::ExtendVisibilityResponse {
        request_id: request.request_id,
        success: held_ms.is_some(),
        new_deadline_ms: held_ms.map_or(0, |ms| asked.0.saturating_add(ms)),
    })
}
