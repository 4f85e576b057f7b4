//! Forwards client calls to the broker that owns their topic, and returns its response.
//!
//! Most upstream clients stay on the address they first connected to, so calls are proxied instead
//! of redirected. The owner authorizes each call with the client's own token. While a topic has no
//! reachable owner, a bounded number of calls wait here for a bounded time.
//!
//! A call is retried if the owner dies while handling it, so a message may be duplicated but is not
//! lost.

pub mod relay;

use crate::client::Peers;
use bytes::Bytes;
use danube_broker_access::AccessControl;
use danube_broker_access::guard::{self, Names, UnresponsiveBrokers};
use danube_broker_access::peer::Peer;
use danube_broker_node::{Availability, CatalogClient};
use danube_catalog::access::{Access, Resource};
use danube_catalog::{Catalog, Topic};
use danube_core::{Fault, NodeId, TopicName};
use danube_wire::peer::{CLIENT_ADDRESS, CLIENT_CONNECTION, not_here, was_handed_on, was_not_here};
use danube_wire::status::to_status;
use danube_wire::unary::{Message, Outgoing, decode};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::error::Error;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;
use tonic::metadata::{KeyAndValueRef, MetadataMap};
use tonic::{Code, Extensions, Request, Response, Status};

/// How long a call waits for its topic to have a reachable owner.
const OWNER_WAIT_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for each broker's response when a call is sent to all brokers.
const GATHER_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of calls waiting for an owner. A call counts once more for every
/// `HELD_BYTES_PER_PERMIT` bytes of its size.
const HELD_MAX: usize = 4_096;
const HELD_BYTES_PER_PERMIT: usize = 64 << 10;
/// Delay before retrying a broker that did not respond or did not yet know that it owns the topic.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Methods that only need the catalog, so any broker handles them without forwarding.
const CATALOG_METHODS: [&str; 4] = [
    "/danube.Discovery/TopicPartitions",
    "/danube_admin.TopicAdmin/CreateTopic",
    "/danube_admin.TopicAdmin/CreatePartitionedTopic",
    "/danube.control.v1.Control/CreateTopic",
];
/// The call that moves its topic to another broker.
const UNLOAD_TOPIC: &str = "/danube_admin.TopicAdmin/UnloadTopic";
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
    /// Limits the calls that wait for their topic to get an owner.
    held: Semaphore,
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
        let held = Semaphore::new(HELD_MAX);
        Gateway { catalog, access, availability, peers, broker_url, stopping, held }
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
    was_not_here(status.metadata())
        || (matches!(status.code(), Code::Unavailable | Code::Unknown | Code::Cancelled)
            && status.source().is_some())
}

impl TopicRoute {
    /// Resolves the route to the topic `name`. The gRPC method `path` selects the owner's client or
    /// admin URL.
    pub fn resolve(gateway: &Gateway, view: &Catalog, name: &TopicName, path: &str) -> TopicRoute {
        let first = || view.partitions(name).first().and_then(|first| view.topic(first));
        match view.topic(name).or_else(first) {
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
        let is_client = path.starts_with("/danube.") && !path.starts_with("/danube.control.");
        let url = if is_client { &broker.at.broker } else { &broker.at.admin };
        TopicRoute::Remote(owner, url.clone())
    }
}

/// Builds the headers of a forwarded call: the client's credentials, trace context, Danube headers,
/// address and connection id.
fn forwarded_metadata(metadata: &MetadataMap, extensions: &Extensions) -> MetadataMap {
    let mut forwarded = MetadataMap::new();
    for entry in metadata.iter() {
        if let KeyAndValueRef::Ascii(key, value) = entry
            && FORWARDED_HEADER_PREFIXES.iter().any(|prefix| key.as_str().starts_with(prefix))
        {
            forwarded.insert(key.clone(), value.clone());
        }
    }
    match extensions.get::<Peer>().and_then(|peer| peer.address().ip().to_string().parse().ok()) {
        Some(address) => forwarded.insert(CLIENT_ADDRESS, address),
        None => forwarded.remove(CLIENT_ADDRESS),
    };
    if let Some(peer) = extensions.get::<Peer>() {
        forwarded.insert(CLIENT_CONNECTION, peer.connection().0.into());
    }
    forwarded
}

/// The future returned by a unary gRPC handler.
pub type ResponseFuture<'a, T> = BoxFuture<'a, Result<Response<T>, Status>>;

/// A type-erased client call that can be retried, locally or on another broker.
trait RoutableCall: Send + Sync {
    /// Returns the topic whose owner must handle the call.
    fn routing_topic(&self, view: &Catalog) -> Option<TopicName>;
    /// Returns the topic against which the call is authorized.
    fn authorization_topic(&self, view: &Catalog) -> Option<TopicName>;
    /// Returns the request's headers and extensions.
    fn request_parts(&self) -> (&MetadataMap, &Extensions);
    /// Builds a copy of the request to send to another broker.
    fn forwarded(&self) -> Request<Box<dyn Outgoing>>;
    /// Runs the local handler and stores its response.
    fn handle_locally(&self) -> BoxFuture<'_, Result<(), Status>>;
}

/// A request saved so that it can be sent more than once.
struct SavedRequest<R> {
    metadata: MetadataMap,
    extensions: Extensions,
    message: R,
}

impl<R: Clone + Outgoing + 'static> SavedRequest<R> {
    fn to_request(&self) -> Request<R> {
        let (metadata, extensions) = (self.metadata.clone(), self.extensions.clone());
        Request::from_parts(metadata, extensions, self.message.clone())
    }

    fn forwarded(&self) -> Request<Box<dyn Outgoing>> {
        let mut request = Request::new(Box::new(self.message.clone()) as Box<dyn Outgoing>);
        *request.metadata_mut() = forwarded_metadata(&self.metadata, &self.extensions);
        request
    }
}

/// A saved request, its local handler, and a slot for the handler's response.
struct LocalCall<'a, R, H, T> {
    saved: SavedRequest<R>,
    handler: H,
    /// Ties the lifetime of the handler's future to the gateway.
    gateway: PhantomData<&'a Gateway>,
    response: Mutex<Option<Response<T>>>,
}

impl<'a, R, H, T> RoutableCall for LocalCall<'a, R, H, T>
where
    R: Names + Outgoing + Clone + 'static,
    H: Fn(Request<R>) -> ResponseFuture<'a, T> + Send + Sync,
    T: Send,
{
    fn routing_topic(&self, view: &Catalog) -> Option<TopicName> {
        guard::topic_of(&self.saved.message, view)
    }

    fn authorization_topic(&self, view: &Catalog) -> Option<TopicName> {
        guard::topic_named(&self.saved.message, view)
    }

    fn request_parts(&self) -> (&MetadataMap, &Extensions) {
        (&self.saved.metadata, &self.saved.extensions)
    }

    fn forwarded(&self) -> Request<Box<dyn Outgoing>> {
        self.saved.forwarded()
    }

    fn handle_locally(&self) -> BoxFuture<'_, Result<(), Status>> {
        let response = (self.handler)(self.saved.to_request());
        Box::pin(async move {
            *self.response.lock() = Some(response.await?);
            Ok(())
        })
    }
}

/// Handles a call on the broker that owns its topic: runs `handler` if that is this broker, and
/// forwards the call otherwise.
///
/// # Errors
/// The call's own error, or `Unavailable` if the topic has no reachable owner in time.
pub fn serve<'a, R, T>(
    gateway: &'a Gateway,
    access: &'static Access,
    request: Request<R>,
    handler: impl Fn(Request<R>) -> ResponseFuture<'a, T> + Send + Sync + 'a,
) -> ResponseFuture<'a, T>
where
    R: Names + Outgoing + Clone + 'static,
    T: Message + Default + 'static,
{
    if !gateway.catalog.in_cluster() {
        return handler(request);
    }
    if access.resource != Resource::Topic || CATALOG_METHODS.contains(&access.call) {
        return handler(request);
    }
    let (metadata, extensions, message) = request.into_parts();
    let saved = SavedRequest { metadata, extensions, message };
    let call = LocalCall { saved, handler, gateway: PhantomData, response: Mutex::default() };
    Box::pin(async move {
        if let Some(response) = route(gateway, access, &call).await? {
            let (metadata, bytes, extensions) = response.into_parts();
            return Ok(Response::from_parts(metadata, decode(bytes)?, extensions));
        }
        call.response
            .into_inner()
            .ok_or_else(|| Status::internal("a forwarded call returned no response"))
    })
}

/// Runs the routing and retry loop of [`serve`]. Returns the remote broker's response, or `None` if
/// the call was handled locally.
fn route<'a>(
    gateway: &'a Gateway,

    access: &'static Access,
    call: &'a dyn RoutableCall,
) -> BoxFuture<'a, Result<Option<Response<Bytes>>, Status>> {
    Box::pin(async move {
        let is_forwarded = was_handed_on(call.request_parts().0);
        let (deadline, mut len) = (Instant::now() + OWNER_WAIT_TIMEOUT, None);
        let (view, (metadata, extensions)) = (gateway.catalog.view(), call.request_parts());
        if let Some(name) = call.routing_topic(&view).filter(|name| view.topic(name).is_none())
            && guard::is_authenticated(&gateway.access, metadata, extensions)
        {
            gateway.catalog.catch_up_if_missing(&name).await;
        }
        drop(view);
        loop {
            let view = gateway.catalog.view();
            let about = call.routing_topic(&view);
            let topic_route = match &about {
                Some(name) => TopicRoute::resolve(gateway, &view, name, access.call),
                None => TopicRoute::Local,
            };
            // An unauthorized call goes to the local handler, which rejects it as if the topic did
            // not exist. It never waits for an owner.
            let is_authorized = |name: &TopicName| {
                guard::may_forward(
                    &gateway.access,
                    &view,
                    call.request_parts(),
                    access.permission,
                    name,
                )
            };
            let about = about.filter(|_| {
                topic_route == TopicRoute::Local
                    || call.authorization_topic(&view).is_some_and(|name| is_authorized(&name))
            });
            drop(view);
            let why = match (topic_route, about) {
                (TopicRoute::Local, about) | (_, about @ None) => {
                    let mut status = match call.handle_locally().await {
                        Ok(()) => return Ok(None),
                        Err(status) if status.code() != Code::Unavailable => return Err(status),
                        Err(status) => status,
                    };
                    let Some(name) = about else { return Err(status) };
                    let view = gateway.catalog.view();
                    let is_local = TopicRoute::resolve(gateway, &view, &name, access.call)
                        == TopicRoute::Local;
                    let is_moving =
                        view.topic(&name).is_some_and(|topic| topic.moving_to.is_some());
                    // Mark the error as retryable, so that the forwarding broker waits for the
                    // topic's next owner.
                    let should_retry = !is_local || is_moving || gateway.stopping.is_cancelled();
                    if is_forwarded && should_retry {
                        not_here(status.metadata_mut());
                    }
                    if is_forwarded || (is_local && !is_moving) {
                        return Err(status);
                    }
                    status.message().to_owned()
                }
                (_, Some(name)) if is_forwarded => {
                    let mut status =
                        Status::unavailable(format!("this broker does not serve `{name}`"));
                    not_here(status.metadata_mut());
                    return Err(status);
                }
                (TopicRoute::Remote(owner, url), Some(name)) => {
                    let response = gateway.peers.forward(&url, access.call, call.forwarded());
                    let response = tokio::select! {
                        response = response => response,
                        () = superseded(gateway, access, &name, owner) => continue,
                    };
                    match response {
                        Ok(response) => return Ok(Some(response)),
                        Err(status) if is_retryable(&status) => status.message().to_owned(),
                        Err(status) => return Err(status),
                    }
                }
                (TopicRoute::Unavailable(why), _) => why,
            };
            let len = *len.get_or_insert_with(|| call.forwarded().get_ref().encoded().len());
            wait_for_retry(gateway, (deadline, len), &why).await?;
        }
    })
}

/// Sends a call that covers all topics to every broker, and combines the responses with `merge`,
/// the local one first.
///
/// The local handler also reports on the topics of brokers that do not respond.
///
/// # Errors
/// The local handler's error.
pub async fn gather<'a, R, T>(
    gateway: &'a Gateway,
    (access, widen, merge): (&'static Access, impl FnOnce(&mut R), impl FnOnce(&R, Vec<T>) -> T),
    request: Request<R>,
    handler: impl FnOnce(Request<R>) -> ResponseFuture<'a, T> + Send,
) -> Result<Response<T>, Status>
where
    R: Outgoing + Clone + 'static,
    T: Message + Default,
{
    let should_fan_out = || {
        !was_handed_on(request.metadata())
            && guard::is_authenticated(&gateway.access, request.metadata(), request.extensions())
    };
    if !gateway.catalog.in_cluster() || !should_fan_out() {
        return handler(request).await;
    }
    let (metadata, extensions, original) = request.into_parts();
    let mut message = original.clone();
    widen(&mut message);
    let saved = SavedRequest { metadata, extensions, message };
    let view = gateway.catalog.view();
    let others = view.brokers().filter(|(broker, _)| *broker != gateway.catalog.node());
    let (reachable, away): (Vec<_>, Vec<_>) = others
        .map(|(broker, entry)| (broker, entry.at.admin.clone(), entry.unreachable_since))
        .partition(|(.., away)| away.is_none());
    drop(view);
    let (asking, path) = (&saved, access.call);
    let results = reachable.into_iter().map(|(broker, url, _)| async move {
        let response = async {
            decode::<T>(gateway.peers.forward(&url, path, asking.forwarded()).await?.into_inner())
        };
        let why = match timeout_at(Instant::now() + GATHER_TIMEOUT, response).await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(status)) => status.message().to_owned(),
            Err(_) => "it takes too long".to_owned(),
        };
        tracing::warn!(%broker, why, "cannot query a broker; its results are omitted");
        Err(broker)
    });
    let results = futures::future::join_all(results).await;
    let silent = results.iter().filter_map(|response| response.as_ref().err().copied());
    let silent =
        UnresponsiveBrokers(silent.chain(away.into_iter().map(|(broker, ..)| broker)).collect());
    let mut request = saved.to_request();
    request.extensions_mut().insert(silent);
    let (metadata, local, extensions) = handler(request).await?.into_parts();
    let responses = std::iter::once(local).chain(results.into_iter().flatten()).collect();
    Ok(Response::from_parts(metadata, merge(&original, responses), extensions))
}

/// Delays a call of `len` bytes until the catalog changes or the retry delay passes.
///
/// # Errors
/// `Unavailable` with `why` after the deadline, or `ResourceExhausted` if too many calls are
/// waiting.
async fn wait_for_retry(
    gateway: &Gateway,
    (deadline, len): (Instant, usize),
    why: &str,
) -> Result<(), Status> {
    let Ok(_held) = gateway.held.try_acquire_many(1 + (len / HELD_BYTES_PER_PERMIT) as u32) else {
        let fault =
            Fault::exhausted(format!("too many calls are waiting for unreachable brokers: {why}"));
        return Err(to_status(&fault));
    };
    if Instant::now() >= deadline {
        return Err(to_status(&Fault::retry(why)));
    }
    let mut revisions = gateway.catalog.watch();
    let next = (Instant::now() + RETRY_DELAY).min(deadline);
    tokio::select! {
        _ = timeout_at(next, revisions.changed()) => Ok(()),
        () = gateway.stopping.cancelled() => Err(Status::unavailable("the broker is stopping; connect again")),
    }
}

/// Waits until a call that was forwarded to `owner` is to be sent to another broker.
async fn superseded(gateway: &Gateway, access: &Access, name: &TopicName, owner: NodeId) {
    if access.call != UNLOAD_TOPIC {
        return owner_changed(gateway, name, owner).await;
    }
    // `UnloadTopic` moves the topic itself. Resending it to each new owner would move the topic
    // forever.
    gateway
        .catalog
        .until(|view| view.broker(owner).is_none_or(|broker| broker.unreachable_since.is_some()))
        .await;
}

/// Waits until the topic has left `owner`, or `owner` is unreachable.
async fn owner_changed(gateway: &Gateway, name: &TopicName, owner: NodeId) {
    gateway
        .catalog
        .until(|view| {
            let first = || view.partitions(name).first().and_then(|first| view.topic(first));
            let is_reachable =
                view.broker(owner).is_some_and(|broker| broker.unreachable_since.is_none());
            view.topic(name)
                .or_else(first)
                .is_some_and(|topic| !is_reachable || topic.owner != owner)
        })
        .await;
}
