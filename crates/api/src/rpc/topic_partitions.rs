//! `Discovery/TopicPartitions`: lists the partitions of a topic in index order.
//!
//! An unpartitioned topic is its own single partition. So is a topic that a template will create on
//! first use, because consumers call this before they subscribe. An unknown topic gives an empty
//! list rather than an error, because one upstream client calls this before it creates the topic.

use crate::rpc::deps::RpcDeps;
use danube_core::{Fault, TopicName};
use danube_wire::proto::danube as proto;
use std::sync::Arc;

pub(super) async fn call(
    deps: &Arc<RpcDeps>,
    request: proto::TopicLookupRequest,
) -> Result<proto::TopicPartitionsResponse, Fault> {
    let topic = TopicName::parse(&request.topic)?;
    deps.catalog.catch_up_if_missing(&topic).await;
    let partitions = deps.catalog.view().usable_partitions(&topic);
    Ok(proto::TopicPartitionsResponse {
        request_id: request.request_id,
        partitions: partitions.iter().map(ToString::to_string).collect(),
    })
}
