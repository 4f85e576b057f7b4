//! `Discovery/TopicLookup`: where a topic is served: for official clients here, whoever serves it, because most of them never
//! leave the address that they first dialled. A native client says that it goes there, and is told where that is.

use crate::rpc::deps::RpcDeps;
use danube_broker_access::guard::Caller;
use danube_broker_access::peer::Peer;
use danube_broker_cluster::gateway::Place;
use danube_core::{Fault, TopicName};
use danube_wire::peer::{ALONE, BROKERS};
use danube_wire::proto::danube as proto;
use danube_wire::proto::danube::topic_lookup_response::LookupType;
use std::sync::Arc;
use tonic::Response;
use tonic::metadata::MetadataValue;

/// Brokers that an answer names.
const NAMED_MAX: usize = 8;
/// What a call of those who ask is for.
const PATH: &str = "/danube.stream.v1.Stream/Session";

pub(super) async fn call(
    deps: &Arc<RpcDeps>,
    caller: Caller,
    request: proto::TopicLookupRequest,
) -> Result<proto::TopicLookupResponse, Fault> {
    let answer = |response_type: LookupType, broker_url: String, proxy: Option<String>| {
        let connect_url = proxy.unwrap_or_else(|| broker_url.clone());
        let (request_id, response_type) = (request.request_id, response_type.into());
        let proxy = connect_url != broker_url;
        proto::TopicLookupResponse { request_id, response_type, connect_url, broker_url, proxy }
    };
    let here =
        || answer(LookupType::Connect, deps.broker_url.as_str().to_owned(), deps.proxy_url.clone());
    if caller.is_native && request.topic.contains('*') {
        return Ok(here());
    }
    let topic = TopicName::parse(&request.topic)?;
    deps.catalog.learn_of(&topic).await;
    let view = deps.catalog.view();
    if view.usable(&topic).is_empty() {
        return Err(Fault::not_found(format!(
            "topic `{topic}` not found; create it, or let its first producer do so"
        )));
    }
    if !caller.is_native {
        // Who came by a load balancer stays with it, and so outlives this broker.
        let stays = deps.catalog.in_cluster() && deps.proxy_url.clone().is_none();
        let dialled = caller.peer.as_ref().and_then(Peer::dialled).filter(|_| stays);
        return Ok(
            dialled.map_or_else(here, |url| answer(LookupType::Connect, url.to_owned(), None))
        );
    }
    match Place::of(&deps.gateway, &view, &topic, PATH) {
        Place::Here => Ok(here()),
        Place::There(owner, url) => {
            // Its catalog may be old; the client asks another broker.
            deps.availability.why_presumed_dead().map_or(Ok(()), |why| Err(Fault::retry(why)))?;
            let proxy = view.broker(owner).and_then(|owner| owner.at.proxy.clone());
            Ok(answer(LookupType::Redirect, url, proxy))
        }
        Place::Nowhere(why) => Err(Fault::retry(format!("topic `{topic}` is not served: {why}"))),
    }
}

/// Names the brokers of the cluster beside an answer, so that a native client has somebody to ask when this one is gone.
pub(super) fn with_brokers<T>(deps: &RpcDeps, mut answer: Response<T>) -> Response<T> {
    let view = deps.catalog.view();
    let urls: Vec<&str> =
        view.brokers().take(NAMED_MAX).map(|(_, it)| it.at.connect_url()).collect();
    if let (false, Ok(urls)) = (urls.is_empty(), urls.join(",").parse()) {
        answer.metadata_mut().insert(BROKERS, urls);
    } else if !deps.catalog.in_cluster() {
        answer.metadata_mut().insert(ALONE, MetadataValue::from_static("1"));
    }
    answer
}
