//! `Discovery/TopicLookup`: returns the broker that a client should use for a topic.
//!
//! Native clients are redirected to the topic's owner. Upstream clients are directed to this
//! broker, which forwards their calls, because most of them never leave the address that they first
//! connected to.

use crate::discovery::{describe_cluster, remote_owner};
use crate::rpc::deps::RpcDeps;
use danube_broker_access::guard::Caller;
use danube_broker_access::peer::Peer;
use danube_core::{Fault, TopicName};
use danube_wire::proto::danube as proto;
use danube_wire::proto::danube::topic_lookup_response::LookupType;
use futures::FutureExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use tonic::Response;
use tonic::metadata::MetadataValue;

/// How long a broker delays a lookup response while it has no lease on its topics and may name an
/// outdated owner. The Rust SDK asks another broker every 500 ms and takes the first response.
/// Without a quorum, all brokers delay theirs.
const OUTDATED_ANSWER_DELAY: Duration = Duration::from_millis(1_300);
/// The header that marks a lookup response as possibly outdated, because the broker has no lease on
/// its topics. It is for clients that ask one broker at a time.
const NO_LEASE: &str = "x-danube-no-lease";

pub(super) async fn call(
    deps: &Arc<RpcDeps>,
    caller: Caller,
    request: proto::TopicLookupRequest,
) -> Result<proto::TopicLookupResponse, Fault> {
    let respond = |response_type: LookupType, broker_url: String, proxy: Option<String>| {
        let connect_url = proxy.unwrap_or_else(|| broker_url.clone());
        let request_id = request.request_id;
        let response_type = response_type.into();
        let proxy = connect_url != broker_url;
        proto::TopicLookupResponse { request_id, response_type, connect_url, broker_url, proxy }
    };
    let local = || {
        respond(LookupType::Connect, deps.broker_url.as_str().to_owned(), deps.proxy_url.clone())
    };
    if caller.is_native && request.topic.contains('*') {
        return Ok(local());
    }
    let topic = TopicName::parse(&request.topic)?;
    if caller.is_native {
        let _ = timeout(OUTDATED_ANSWER_DELAY, deps.topics.until_lease_is_held()).await;
    }
    deps.catalog.catch_up_if_missing(&topic).await;
    let view = deps.catalog.view();
    if view.usable_partitions(&topic).is_empty() {
        return Err(Fault::not_found(format!(
            "topic `{topic}` not found; create it, or let its first producer do so"
        )));
    }
    if !caller.is_native {
        // Return the address that the client dialled, so that a client behind a load balancer keeps
        // using it and survives the loss of this broker.
        let keeps_address = deps.catalog.in_cluster() && deps.proxy_url.clone().is_none();
        let dialled = caller.peer.as_ref().and_then(Peer::dialled).filter(|_| keeps_address);
        return Ok(
            dialled.map_or_else(local, |url| respond(LookupType::Connect, url.to_owned(), None))
        );
    }
    let owner = remote_owner(&deps.gateway, &deps.availability, &view, &topic)?;
    Ok(owner.map_or_else(local, |(url, proxy)| respond(LookupType::Redirect, url, proxy)))
}

/// Describes the cluster in the response metadata.
pub(super) fn with_brokers<T>(deps: &RpcDeps, mut response: Response<T>) -> Response<T> {
    describe_cluster(&deps.catalog, response.metadata_mut());
    if deps.topics.until_lease_is_held().now_or_never().is_none() {
        response.metadata_mut().insert(NO_LEASE, MetadataValue::from_static("1"));
    }
    response
}
