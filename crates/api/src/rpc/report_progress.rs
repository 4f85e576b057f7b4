//! `ConsumerService/ReportProgress`: extends a message's lease and stores a progress checkpoint as
//! durably as the message.

use super::SettlementTarget;
use crate::rpc::deps::RpcDeps;
use danube_broker_access::guard::Caller;
use danube_core::Fault;
use danube_core::delivery::{Extension, TaskHeartbeat};
use danube_wire::proto::danube as proto;

pub(super) async fn call(
    deps: &RpcDeps,
    caller: Caller,
    request: proto::ReportProgressRequest,
) -> Result<proto::ReportProgressResponse, Fault> {
    let target = SettlementTarget::parse(request.msg_id, &request.subscription_name)?;
    let checkpoint = Some(request.checkpoint).filter(|bytes| !bytes.is_empty()).map(Into::into);
    let report =
        TaskHeartbeat { by_ms: request.extension_ms, checkpoint, ..TaskHeartbeat::default() };
    let accepted = target
        .settle(deps, &caller, Extension::Heartbeat(Box::new(report)).into())
        .await?
        .is_some();
    Ok(proto::ReportProgressResponse { request_id: request.request_id, accepted })
}
