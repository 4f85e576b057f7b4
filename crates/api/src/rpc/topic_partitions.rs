//! `Discovery/TopicPartitions`: the partitions of a topic, by index.
//!
//! A plain topic is its own only partition, also one that a template makes when it is used: consumers
//! ask before they subscribe. An unknown one has none, and that is not an error: one client asks
//! before it creates.

use crate::rpc::deps::RpcDeps;
use danube_core::{Fault, TopicName};
use danube_wire::proto::danube as proto;
use std::sync::Arc;

pub(super) async fn call(
    deps: &Arc<RpcDeps>,
    request: proto::TopicLookupRequest,
) -> Result<proto::TopicPartitionsResponse, Fault> {
    let topic = TopicName::parse(&request.topic)?;
    deps.catalog.learn_of(&topic).await;
    let partitions = deps.catalog.view().usable(&topic);
    Ok(proto::TopicPartitionsResponse {
        request_id: request.request_id,
        partitions: partitions.iter().map(ToString::to_string).collect(),
    })
}
