//! Answers `OpenProducer` with a topic's partitions and their owners, if it cannot be opened here.

use super::deps::StreamDeps;
use super::producers::{self, StreamProducer};
use crate::discovery::remote_owner;
use danube_broker_access::guard::StreamAuthorization;
use danube_catalog::access::Permission;
use danube_core::edge::is_edge_producer;
use danube_core::{Fault, TopicName};
use danube_wire::proto::stream::{Locate, OpenProducer, PartitionOwner, ProducerOpened};
use std::sync::Arc;

/// The answer to an `OpenProducer` request that was not refused.
pub(super) enum OpenAnswer {
    Opened(Box<(StreamProducer, ProducerOpened)>),
    Located(Vec<PartitionOwner>),
}

/// Opens a producer, or locates its topic as `request.locate` asks.
///
/// # Errors
/// As [`producers::open`], or the client may not look up the topic.
pub(super) async fn open_or_locate(
    deps: &Arc<StreamDeps>,
    auth: &StreamAuthorization,
    request: &OpenProducer,
) -> Result<OpenAnswer, Fault> {
    let topic = TopicName::parse(&request.topic)?;
    let locate = Locate::try_from(request.locate).map_err(|_| {
        Fault::invalid(format!("`locate` has the unknown value {}; use 0, 1 or 2", request.locate))
    })?;
    let is_elsewhere = || locate == Locate::IfNeeded && !opens_here(deps, &topic);
    if locate != Locate::Always && !is_elsewhere() {
        match producers::open(deps, auth, request).await {
            Ok(opened) => return Ok(OpenAnswer::Opened(Box::new(opened))),
            // The topic has just been created with partitions, or placed on another broker.
            Err(_) if is_elsewhere() => {}
            Err(fault) => return Err(fault),
        }
    }
    if is_edge_producer(&topic, &request.producer_name) {
        auth.allow_edge(&deps.access, &topic)?
    } else {
        auth.allow(&deps.access, Permission::Lookup, &topic)?
    }
    deps.catalog.catch_up_if_missing(&topic).await;
    Ok(OpenAnswer::Located(owners(deps, &topic)))
}

/// Returns whether `topic` is missing, or is a single partition that this broker serves.
fn opens_here(deps: &StreamDeps, topic: &TopicName) -> bool {
    let view = deps.catalog.view();
    view.partitions(topic).first().is_none_or(|first| first == topic)
        && matches!(remote_owner(&deps.gateway, &deps.availability, &view, topic), Ok(None))
}

fn owners(deps: &StreamDeps, topic: &TopicName) -> Vec<PartitionOwner> {
    let view = deps.catalog.view();
    let owner = |partition: &TopicName| {
        let (broker_url, proxy) =
            match remote_owner(&deps.gateway, &deps.availability, &view, partition) {
                Ok(Some(remote)) => remote,
                Ok(None) => (deps.broker_url.clone(), deps.proxy_url.clone()),
                Err(_) => (String::new(), None),
            };
        let connect_url = proxy.unwrap_or_else(|| broker_url.clone());
        PartitionOwner { topic: partition.to_string(), broker_url, connect_url }
    };
    view.partitions(topic).iter().map(owner).collect()
}
