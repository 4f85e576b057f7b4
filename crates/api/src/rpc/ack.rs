//! `ConsumerService/Ack`: acknowledges a message.
//!
//! The response is sent once the ack is as durable as a publish to the topic. Acknowledging an
//! unknown or already settled message succeeds and has no effect.

use super::SettlementTarget;
use crate::rpc::deps::RpcDeps;
use danube_broker_access::guard::Caller;
use danube_broker_topics::topic::ClientDisposition;
use danube_core::Fault;
use danube_wire::proto::danube as proto;
use std::sync::Arc;

pub(super) async fn call(
    deps: &Arc<RpcDeps>,
    caller: Caller,
    request: proto::AckRequest,
) -> Result<proto::AckResponse, Fault> {
    let target = SettlementTarget::parse(request.msg_id, &request.subscription_name)?;
    target.settle(deps, &caller, ClientDisposition::ACK).await?;
    Ok(proto::AckResponse { request_id: request.request_id })
}
