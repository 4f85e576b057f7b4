//! `ConsumerService/ReportProgress`: extends a message's lease and stores a progress checkpoint as
//! durably as the message.

use super::Settled;
use crate::rpc::deps::RpcDeps;
use danube_broker_access::guard::Caller;
use danube_broker_topics::topic::Verdict;
use danube_core::Fault;
use danube_core::delivery::Report;
use danube_wire::proto::danube as proto;

pub(super) async fn call(
    deps: &RpcDeps,
    caller: Caller,
    request: proto::ReportProgressRequest,
) -> Result<proto::ReportProgressResponse, Fault> {
    let of = Settled::parse(request.msg_id, &request.subscription_name)?;
    let checkpoint = Some(request.checkpoint).filter(|it| !it.is_empty()).map(Into::into);
    let report = Report { by_ms: request.extension_ms, checkpoint, ..Report::default() };
    let accepted = of.claim(deps, &caller, Verdict::Report(Box::new(report))).await?.is_some();
    Ok(proto::ReportProgressResponse { request_id: request.request_id, accepted })
}
