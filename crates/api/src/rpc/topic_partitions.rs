//! `Discovery/TopicPartitions`: lists the partitions of a topic in index order.
//!
//! An unpartitioned topic is its own single partition. So is a topic that a template will create on
//! first use, because consumers call this before they subscribe. An unknown topic gives an empty
//! list rather than an error, because one upstream client calls this before it creates the topic.

use crate::rpc::deps::RpcDeps;
use danube_core::{Delivery, Fault, TopicName, ValidationPolicy};
use danube_wire::proto::danube as proto;
use danube_wire::receipt;
use std::sync::Arc;
use tonic::Response;
use tonic::metadata::AsciiMetadataValue;

pub(super) async fn call(
    deps: &Arc<RpcDeps>,
    request: proto::TopicLookupRequest,
    wants_receipt: bool,
) -> Result<Response<proto::TopicPartitionsResponse>, Fault> {
    let topic = TopicName::parse(&request.topic)?;
    deps.catalog.catch_up_if_missing(&topic).await;
    let view = deps.catalog.view();
    let partitions = view.usable_partitions(&topic);
    let mut response = Response::new(proto::TopicPartitionsResponse {
        request_id: request.request_id,
        partitions: partitions.iter().map(ToString::to_string).collect(),
    });
    if wants_receipt && let Some(first) = partitions.first().and_then(|name| view.topic(name)) {
        let headers = response.metadata_mut();
        if first.delivery == Delivery::NonReliable {
            headers.insert(receipt::HEADER, AsciiMetadataValue::from_static(receipt::VOLATILE));
        }
        if first.schema.validation_policy == ValidationPolicy::Enforce
            && let Some(Ok(subject)) =
                first.schema_subject.as_deref().map(str::parse::<AsciiMetadataValue>)
        {
            headers.insert(receipt::ENFORCED_SUBJECT, subject);
        }
    }
    Ok(response)
}
