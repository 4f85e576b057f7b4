//! `ConsumerService/CancelTaskTree`: exposes [`crate::tasks::cancel`] through the compatible API.

use crate::rpc::deps::RpcDeps;
use crate::tasks::cancel;
use danube_broker_access::guard::Caller;
use danube_core::Fault;
use danube_wire::proto::danube as proto;
use danube_wire::proto::task::CancelTasksRequest;

pub(super) async fn call(
    deps: &RpcDeps,
    caller: Caller,
    request: proto::CancelTaskTreeRequest,
) -> Result<proto::CancelTaskTreeResponse, Fault> {
    let proto::CancelTaskTreeRequest { request_id, topic_name: topic, root_msg_id: root, reason } =
        request;
    let request = CancelTasksRequest { topic, root, reason, task_name: String::new() };
    let done = cancel::call(&deps.tasks, caller, request).await?;
    Ok(proto::CancelTaskTreeResponse {
        request_id,
        cancelled: true,
        evicted_in_flight: done.interrupted,
    })
}
