//! Forwards client calls to the broker that owns their topic, and returns its response.
//!
//! Most upstream clients stay on the address they first connected to, so calls are proxied instead
//! of redirected. The owner authorizes each call with the client's own token. While a topic has no
//! reachable owner, a bounded number of calls wait here for a bounded time.
//!
//! A call is retried if the owner dies while handling it, unless it could then take effect twice.

mod call;
mod gather;
mod hold;
pub(crate) mod owners;
pub mod pullers;
pub mod relay;
mod repeat;
mod unary;

pub use call::{CallError, LocalCall, RoutedRequest};
pub use gather::gather;
pub use unary::{is_routed, route};

use crate::client::Peers;
use axum::http::HeaderMap;
use danube_broker_access::AccessControl;
use danube_broker_access::guard::CallContext;
use danube_broker_access::shares::{Holder, Resource};
use danube_broker_access::workers::user_agent;
use danube_broker_node::{Availability, CatalogClient};
use danube_catalog::{Catalog, Topic};
use danube_core::{Fault, NodeId, TopicName};
use danube_wire::peer::{CLIENT_ADDRESS, CLIENT_AGENT, CLIENT_CONNECTION, was_not_here};
use futures::future::BoxFuture;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;
use tonic::metadata::MetadataMap;
use tonic::{Response, Status};

/// A call that waits for its topic's owner takes one permit of the limit on waiting calls, and one
/// more for every this many bytes of its size.
const HELD_BYTES_PER_PERMIT: usize = 64 << 10;
/// Delay before retrying a broker that did not respond or did not yet know that it owns the topic.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Name prefixes of the request headers that are forwarded with a call.
const FORWARDED_HEADER_PREFIXES: [&str; 4] =
    ["authorization", "traceparent", "tracestate", "x-danube-"];

/// Routes each client call to the broker that owns its topic.
pub struct Gateway {
    catalog: CatalogClient,
    access: Arc<AccessControl>,
    availability: Arc<Availability>,
    peers: Arc<Peers>,
    /// The URL under which clients reach this broker.
    broker_url: String,
    stopping: CancellationToken,
}

impl Gateway {
    pub fn new(
        catalog: CatalogClient,
        access: Arc<AccessControl>,
        availability: Arc<Availability>,
        peers: Arc<Peers>,
        broker_url: String,
        stopping: CancellationToken,
    ) -> Gateway {
        Gateway { catalog, access, availability, peers, broker_url, stopping }
    }
}

/// Where a call for a topic must be handled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TopicRoute {
    /// This broker owns the topic, or the topic does not exist.
    Local,
    /// Another broker owns the topic; holds its id and URL.
    Remote(NodeId, String),
    /// No broker can serve the topic at the moment; holds the reason.
    Unavailable(String),
}

/// Returns whether a forwarded call may be retried: it reached the wrong broker, or the transport
/// failed.
fn is_retryable(status: &Status) -> bool {
    // A gRPC status has an error `source` only if this broker's own transport failed. Its code is
    // no guide: tonic reports even an orderly `GOAWAY` as `INTERNAL`.
    was_not_here(status.metadata()) || status.source().is_some()
}

impl TopicRoute {
    /// Resolves the route to the topic `name`. The gRPC method `path` selects the owner's client or
    /// admin URL.
    pub fn resolve(gateway: &Gateway, view: &Catalog, name: &TopicName, path: &str) -> TopicRoute {
        match routing_entry(view, name) {
            Some(topic) => TopicRoute::resolve_topic(gateway, view, topic, path),
            None => TopicRoute::Local,
        }
    }

    fn resolve_topic(gateway: &Gateway, view: &Catalog, topic: &Topic, path: &str) -> TopicRoute {
        let owner = topic.owner;
        if owner == gateway.catalog.node() {
            return gateway
                .availability
                .may_have_lost(topic)
                .map_or(TopicRoute::Local, |why| TopicRoute::Unavailable(why.into()));
        }
        if let Some(why) = view.unavailability_reason(topic, danube_broker_telemetry::Clock::wall())
        {
            return TopicRoute::Unavailable(why);
        }
        let Some(broker) = view.broker(owner) else {
            return TopicRoute::Unavailable(format!(
                "the topic is served by broker {owner}, whose address is unknown"
            ));
        };
        let url = if is_client_method(path) { &broker.at.broker } else { &broker.at.admin };
        TopicRoute::Remote(owner, url.clone())
    }
}

/// Returns the catalog entry of the topic `name`, or of its first partition.
fn routing_entry<'a>(view: &'a Catalog, name: &TopicName) -> Option<&'a Topic> {
    view.topic(name).or_else(|| view.topic(view.partitions(name).first()?))
}

/// Returns whether the gRPC method `path` is for producers and consumers, not for administration.
fn is_client_method(path: &str) -> bool {
    path.starts_with("/danube.") && !path.starts_with("/danube.control.")
}

/// Builds the headers of a forwarded call: the client's credentials, trace context, Danube headers,
/// address and connection id.
fn forwarded_metadata(context: &CallContext) -> MetadataMap {
    let mut headers = HeaderMap::new();
    for (name, value) in &context.headers {
        let text = name.as_str();
        let is_binary = text.ends_with("-bin");
        if !is_binary && FORWARDED_HEADER_PREFIXES.iter().any(|prefix| text.starts_with(prefix)) {
            headers.insert(name.clone(), value.clone());
        }
    }
    let mut forwarded = MetadataMap::from_headers(headers);
    let peer = context.peer.as_ref();
    match peer.and_then(|peer| peer.address().ip().to_string().parse().ok()) {
        Some(address) => forwarded.insert(CLIENT_ADDRESS, address),
        None => forwarded.remove(CLIENT_ADDRESS),
    };
    if let Some(peer) = peer {
        forwarded.insert(CLIENT_CONNECTION, peer.connection().0.into());
    }
    forwarded
}

/// Adds the client's user agent to the headers of a forwarded call, for the list of workers.
fn add_user_agent(context: &CallContext, forwarded: &mut MetadataMap) {
    if let Ok(agent) = user_agent(&context.headers).parse() {
        forwarded.insert(CLIENT_AGENT, agent);
    }
}

/// The future returned by a unary gRPC handler.
pub type ResponseFuture<'a, T> = BoxFuture<'a, Result<Response<T>, Status>>;

/// Delays a call of `len` bytes until the catalog changes or the retry delay passes.
///
/// # Errors
/// `Retry` with `why` after the deadline, or `Exhausted` if `holder` has too many such calls.
async fn wait_for_retry(
    gateway: &Gateway,
    holder: &Holder,
    deadline: Instant,
    len: usize,
    why: &str,
) -> Result<(), Fault> {
    // A broker that cannot update its catalog would never learn of the topic's next owner.
    if let Some(cause) = gateway.availability.why_stepped_aside()
        && gateway.catalog.meta().is_failing()
    {
        return Err(Fault::retry(cause));
    }
    let weight = 1 + (len / HELD_BYTES_PER_PERMIT) as u64;
    let held = gateway.access.shares().try_take(Resource::HeldCalls, holder, weight);
    let _held = held.map_err(|fault| Fault::exhausted(format!("{why}; {}", fault.message)))?;
    if Instant::now() >= deadline {
        // A lost majority is why the topic of an unreachable owner has not failed over.
        let cause = gateway.availability.why_presumed_dead().filter(|cause| !why.contains(cause));
        let why = cause.map_or_else(|| why.to_owned(), |cause| format!("{why}; {cause}"));
        return Err(Fault::retry(why));
    }
    let mut revisions = gateway.catalog.watch();
    let next = (Instant::now() + RETRY_DELAY).min(deadline);
    tokio::select! {
        _ = timeout_at(next, revisions.changed()) => Ok(()),
        () = gateway.stopping.cancelled() => {
            Err(Fault::retry("the broker is stopping; connect again"))
        }
    }
}

/// Waits until the topic has left `owner`, or `owner` is unreachable.
async fn owner_changed(gateway: &Gateway, name: &TopicName, owner: NodeId) {
    gateway
        .catalog
        .until(|view| {
            let is_reachable =
                view.broker(owner).is_some_and(|broker| broker.unreachable_since.is_none());
            routing_entry(view, name).is_some_and(|topic| !is_reachable || topic.owner != owner)
        })
        .await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io;
    use tonic::Code;

    #[test]
    fn a_broken_connection_is_retried_whatever_its_code_and_an_answer_is_not() {
        for code in [Code::Unavailable, Code::Unknown, Code::Internal, Code::ResourceExhausted] {
            let mut status = Status::new(code, "h2 protocol error: http2 error");
            assert!(!is_retryable(&status), "the owner has answered {code:?}");
            status.set_source(Arc::new(io::Error::other("the connection has ended")));
            assert!(is_retryable(&status), "{code:?}");
        }
    }
}
