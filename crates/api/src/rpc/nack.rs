//! `ConsumerService/Nack`: rejects a message, so that it is redelivered or handled as a poison
//! message.

use super::SettlementTarget;
use crate::rpc::deps::RpcDeps;
use danube_broker_access::guard::Caller;
use danube_core::Fault;
use danube_core::delivery::Settlement;
use danube_wire::limit::truncate_reason;
use danube_wire::proto::danube as proto;
use std::sync::Arc;

pub(super) async fn call(
    deps: &Arc<RpcDeps>,
    caller: Caller,
    request: proto::NackRequest,
) -> Result<proto::NackResponse, Fault> {
    let target = SettlementTarget::parse(request.msg_id, &request.subscription_name)?;
    let reason = request.reason.map(|reason| truncate_reason(&reason).to_owned());
    let disposition = Settlement::nack(request.delay_ms, reason).into();
    target.settle(deps, &caller, disposition).await?;
    Ok(proto::NackResponse { request_id: request.request_id })
}
