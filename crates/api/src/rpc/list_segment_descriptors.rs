//! `StorageService/ListSegmentDescriptors`: lists a topic's segments in shared storage.
//!
//! The broker exports no per-topic segments, so the list is empty for every existing topic.

use crate::rpc::deps::RpcDeps;
use danube_core::{Fault, TopicName};
use danube_wire::proto::danube as proto;
use std::sync::Arc;

pub(super) async fn call(
    deps: &Arc<RpcDeps>,
    request: proto::ListSegmentDescriptorsRequest,
) -> Result<proto::ListSegmentDescriptorsResponse, Fault> {
    let topic = TopicName::parse(&request.topic)?;
    match deps.catalog.view().topic(&topic) {
        Some(_) => Ok(proto::ListSegmentDescriptorsResponse { segments: Vec::new() }),
        None => Err(Fault::not_found(format!("topic `{topic}` not found"))),
    }
}
