//! Answers what another broker serves: the call is handed on to it, and its answer comes back.
//!
//! Most official clients never leave the address that they first dialled, so they are not sent away. While nobody serves a
//! topic, its calls wait here; whoever is its next owner gets them. What this leaves to others: rights, which the owner
//! checks with the caller's own token.
//!
//! Law: a call is answered or refused within its time, and so many wait at most. One whose broker died under it is made
//! again, so that a message may come twice, and never not at all.

pub mod relay;

use crate::client::Peers;
use bytes::Bytes;
use danube_broker_access::AccessControl;
use danube_broker_access::guard::{self, AnswersFor, Names};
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

/// How long a call waits until somebody serves its topic.
const HOLD: Duration = Duration::from_secs(15);
/// How long another broker may take to tell of its topics.
const GATHER: Duration = Duration::from_secs(3);
/// Calls that may wait so at a time; one counts once more for each so many bytes.
const HELD_MAX: usize = 4_096;
const HELD_LEN: usize = 64 << 10;
/// Pause before a broker is asked again that did not answer, or did not know yet that it serves the topic.
const AGAIN: Duration = Duration::from_millis(50);
/// Calls that the catalog answers, which every broker has.
const OF_THE_CATALOG: [&str; 4] = [
    "/danube.Discovery/TopicPartitions",
    "/danube_admin.TopicAdmin/CreateTopic",
    "/danube_admin.TopicAdmin/CreatePartitionedTopic",
    "/danube.control.v1.Control/CreateTopic",
];
/// The call that moves its topic to another broker.
const UNLOAD_TOPIC: &str = "/danube_admin.TopicAdmin/UnloadTopic";
/// What belongs to a call beside its message.
const HANDED_ON: [&str; 4] = ["authorization", "traceparent", "tracestate", "x-danube-"];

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

/// Where a topic is served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Place {
    /// By this broker; or there is no such topic, which this one can say as well.
    Here,
    /// By another one, with its address.
    There(NodeId, String),
    /// By nobody at the moment, and why.
    Nowhere(String),
}

/// Whether another broker may know better, or the same one in a moment.
fn may_pass(status: &Status) -> bool {
    was_not_here(status.metadata())
        || (matches!(status.code(), Code::Unavailable | Code::Unknown | Code::Cancelled)
            && status.source().is_some())
}

impl Place {
    /// Of the topic called `name`, for a call of `path`.
    pub fn of(gateway: &Gateway, view: &Catalog, name: &TopicName, path: &str) -> Place {
        let first = || view.partitions(name).first().and_then(|first| view.topic(first));
        match view.topic(name).or_else(first) {
            Some(topic) => Place::of_topic(gateway, view, topic, path),
            None => Place::Here,
        }
    }

    fn of_topic(gateway: &Gateway, view: &Catalog, topic: &Topic, path: &str) -> Place {
        let owner = topic.owner;
        if owner == gateway.catalog.node() {
            return gateway
                .availability
                .may_have_lost(topic)
                .map_or(Place::Here, |why| Place::Nowhere(why.into()));
        }
        if let Some(why) = view.why_away(topic, danube_broker_telemetry::Clock::wall()) {
            return Place::Nowhere(why);
        }
        let Some(broker) = view.broker(owner) else {
            return Place::Nowhere(format!(
                "broker {owner} serves it, and nobody knows where that is"
            ));
        };
        let is_client = path.starts_with("/danube.") && !path.starts_with("/danube.control.");
        let url = if is_client { &broker.at.broker } else { &broker.at.admin };
        Place::There(owner, url.clone())
    }
}

/// What belongs to a call, handed on.
fn carried(metadata: &MetadataMap, extensions: &Extensions) -> MetadataMap {
    let mut carried = MetadataMap::new();
    for entry in metadata.iter() {
        if let KeyAndValueRef::Ascii(key, value) = entry
            && HANDED_ON.iter().any(|known| key.as_str().starts_with(known))
        {
            carried.insert(key.clone(), value.clone());
        }
    }
    match extensions.get::<Peer>().and_then(|peer| peer.address().ip().to_string().parse().ok()) {
        Some(address) => carried.insert(CLIENT_ADDRESS, address),
        None => carried.remove(CLIENT_ADDRESS),
    };
    if let Some(peer) = extensions.get::<Peer>() {
        carried.insert(CLIENT_CONNECTION, peer.connection().0.into());
    }
    carried
}

/// What answers a call.
pub type Answer<'a, T> = BoxFuture<'a, Result<Response<T>, Status>>;

/// A call that may have to be made more than once, whatever its messages are.
trait Call: Send + Sync {
    /// The topic that it is about.
    fn about(&self, view: &Catalog) -> Option<TopicName>;
    /// The topic on which it takes a right.
    fn named(&self, view: &Catalog) -> Option<TopicName>;
    /// What came beside its message.
    fn beside(&self) -> (&MetadataMap, &Extensions);
    /// The same call for another broker.
    fn forwarded(&self) -> Request<Box<dyn Outgoing>>;
    /// Has this broker answer it, and keeps the answer.
    fn here(&self) -> BoxFuture<'_, Result<(), Status>>;
}

/// A call with all that it has.
struct Kept<R> {
    metadata: MetadataMap,
    extensions: Extensions,
    message: R,
}

impl<R: Clone + Outgoing + 'static> Kept<R> {
    fn again(&self) -> Request<R> {
        let (metadata, extensions) = (self.metadata.clone(), self.extensions.clone());
        Request::from_parts(metadata, extensions, self.message.clone())
    }

    fn forwarded(&self) -> Request<Box<dyn Outgoing>> {
        let mut request = Request::new(Box::new(self.message.clone()) as Box<dyn Outgoing>);
        *request.metadata_mut() = carried(&self.metadata, &self.extensions);
        request
    }
}

/// A call with what answers it here, and its answer.
struct Answered<'a, R, H, T> {
    kept: Kept<R>,
    here: H,
    /// How long `here` may take: as long as there is a broker.
    gateway: PhantomData<&'a Gateway>,
    answer: Mutex<Option<Response<T>>>,
}

impl<'a, R, H, T> Call for Answered<'a, R, H, T>
where
    R: Names + Outgoing + Clone + 'static,
    H: Fn(Request<R>) -> Answer<'a, T> + Send + Sync,
    T: Send,
{
    fn about(&self, view: &Catalog) -> Option<TopicName> {
        guard::topic_of(&self.kept.message, view)
    }

    fn named(&self, view: &Catalog) -> Option<TopicName> {
        guard::topic_named(&self.kept.message, view)
    }

    fn beside(&self) -> (&MetadataMap, &Extensions) {
        (&self.kept.metadata, &self.kept.extensions)
    }

    fn forwarded(&self) -> Request<Box<dyn Outgoing>> {
        self.kept.forwarded()
    }

    fn here(&self) -> BoxFuture<'_, Result<(), Status>> {
        let answer = (self.here)(self.kept.again());
        Box::pin(async move {
            *self.answer.lock() = Some(answer.await?);
            Ok(())
        })
    }
}

/// Has a call answered by whoever serves the topic that it is about: `here`, or another broker.
///
/// # Errors
/// Those of the call; `Unavailable` once it has waited too long.
pub fn serve<'a, R, T>(
    gateway: &'a Gateway,
    access: &'static Access,
    request: Request<R>,
    here: impl Fn(Request<R>) -> Answer<'a, T> + Send + Sync + 'a,
) -> Answer<'a, T>
where
    R: Names + Outgoing + Clone + 'static,
    T: Message + Default + 'static,
{
    if !gateway.catalog.in_cluster() {
        return here(request);
    }
    if access.resource != Resource::Topic || OF_THE_CATALOG.contains(&access.call) {
        return here(request);
    }
    let (metadata, extensions, message) = request.into_parts();
    let kept = Kept { metadata, extensions, message };
    let call = Answered { kept, here, gateway: PhantomData, answer: Mutex::default() };
    Box::pin(async move {
        if let Some(answer) = route(gateway, access, &call).await? {
            let (metadata, bytes, extensions) = answer.into_parts();
            return Ok(Response::from_parts(metadata, decode(bytes)?, extensions));
        }
        call.answer.into_inner().ok_or_else(|| Status::internal("a call has no answer"))
    })
}

/// As [`serve`]: the answer of another broker, or none where this one has answered.
fn route<'a>(
    gateway: &'a Gateway,

    access: &'static Access,
    call: &'a dyn Call,
) -> BoxFuture<'a, Result<Option<Response<Bytes>>, Status>> {
    Box::pin(async move {
        let was_handed_on = was_handed_on(call.beside().0);
        let (until, mut len) = (Instant::now() + HOLD, None);
        let (view, (metadata, extensions)) = (gateway.catalog.view(), call.beside());
        if let Some(name) = call.about(&view).filter(|name| view.topic(name).is_none())
            && guard::is_known(&gateway.access, metadata, extensions)
        {
            gateway.catalog.learn_of(&name).await;
        }
        drop(view);
        loop {
            let view = gateway.catalog.view();
            let about = call.about(&view);
            let place = match &about {
                Some(name) => Place::of(gateway, &view, name, access.call),
                None => Place::Here,
            };
            // Who has no right there is refused here, as if there were no such topic, and is never held.
            let may = |name: &TopicName| {
                guard::may_ask(&gateway.access, &view, call.beside(), access.permission, name)
            };
            let about = about.filter(|_| {
                place == Place::Here || call.named(&view).is_some_and(|name| may(&name))
            });
            drop(view);
            let why = match (place, about) {
                (Place::Here, about) | (_, about @ None) => {
                    let mut status = match call.here().await {
                        Ok(()) => return Ok(None),
                        Err(status) if status.code() != Code::Unavailable => return Err(status),
                        Err(status) => status,
                    };
                    let Some(name) = about else { return Err(status) };
                    let view = gateway.catalog.view();
                    let is_here = Place::of(gateway, &view, &name, access.call) == Place::Here;
                    let is_going = view.topic(&name).is_some_and(|it| it.moving_to.is_some());
                    // Whoever handed it on waits until somebody serves the topic again.
                    let comes_back = !is_here || is_going || gateway.stopping.is_cancelled();
                    if was_handed_on && comes_back {
                        not_here(status.metadata_mut());
                    }
                    if was_handed_on || (is_here && !is_going) {
                        return Err(status);
                    }
                    status.message().to_owned()
                }
                (_, Some(name)) if was_handed_on => {
                    let mut status =
                        Status::unavailable(format!("this broker does not serve `{name}`"));
                    not_here(status.metadata_mut());
                    return Err(status);
                }
                (Place::There(owner, url), Some(name)) => {
                    let answer = gateway.peers.forward(&url, access.call, call.forwarded());
                    let answer = tokio::select! {
                        answer = answer => answer,
                        () = superseded(gateway, access, &name, owner) => continue,
                    };
                    match answer {
                        Ok(answer) => return Ok(Some(answer)),
                        Err(status) if may_pass(&status) => status.message().to_owned(),
                        Err(status) => return Err(status),
                    }
                }
                (Place::Nowhere(why), _) => why,
            };
            let len = *len.get_or_insert_with(|| call.forwarded().get_ref().encoded().len());
            hold(gateway, (until, len), &why).await?;
        }
    })
}

/// Has a call about all topics answered by every broker, each for its own; `merge` makes one answer of theirs, of which this
/// broker's is the first. Where another one is silent this one answers for its topics.
///
/// # Errors
/// Those of the call here.
pub async fn gather<'a, R, T>(
    gateway: &'a Gateway,
    (access, widen, merge): (&'static Access, impl FnOnce(&mut R), impl FnOnce(&R, Vec<T>) -> T),
    request: Request<R>,
    here: impl FnOnce(Request<R>) -> Answer<'a, T> + Send,
) -> Result<Response<T>, Status>
where
    R: Outgoing + Clone + 'static,
    T: Message + Default,
{
    let asks_all = || {
        !was_handed_on(request.metadata())
            && guard::is_known(&gateway.access, request.metadata(), request.extensions())
    };
    if !gateway.catalog.in_cluster() || !asks_all() {
        return here(request).await;
    }
    let (metadata, extensions, asked) = request.into_parts();
    let mut message = asked.clone();
    widen(&mut message);
    let kept = Kept { metadata, extensions, message };
    let view = gateway.catalog.view();
    let others = view.brokers().filter(|(broker, _)| *broker != gateway.catalog.node());
    let (there, away): (Vec<_>, Vec<_>) = others
        .map(|(broker, known)| (broker, known.at.admin.clone(), known.away_since))
        .partition(|(.., away)| away.is_none());
    drop(view);
    let (asking, path) = (&kept, access.call);
    let told = there.into_iter().map(|(broker, url, _)| async move {
        let answer = async {
            decode::<T>(gateway.peers.forward(&url, path, asking.forwarded()).await?.into_inner())
        };
        let why = match timeout_at(Instant::now() + GATHER, answer).await {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(status)) => status.message().to_owned(),
            Err(_) => "it takes too long".to_owned(),
        };
        tracing::warn!(%broker, why, "a broker does not say what it has");
        Err(broker)
    });
    let told = futures::future::join_all(told).await;
    let silent = told.iter().filter_map(|answer| answer.as_ref().err().copied());
    let silent = AnswersFor(silent.chain(away.into_iter().map(|(broker, ..)| broker)).collect());
    let mut request = kept.again();
    request.extensions_mut().insert(silent);
    let (metadata, mine, extensions) = here(request).await?.into_parts();
    let answers = std::iter::once(mine).chain(told.into_iter().flatten()).collect();
    Ok(Response::from_parts(metadata, merge(&asked, answers), extensions))
}

/// Has a call of `len` bytes wait until something has changed, or for a moment.
///
/// # Errors
/// `Unavailable` with `why` once the time is up, `ResourceExhausted` where too many wait.
async fn hold(gateway: &Gateway, (until, len): (Instant, usize), why: &str) -> Result<(), Status> {
    let Ok(_held) = gateway.held.try_acquire_many(1 + (len / HELD_LEN) as u32) else {
        let fault =
            Fault::exhausted(format!("too many calls wait for brokers that are away: {why}"));
        return Err(to_status(&fault));
    };
    if Instant::now() >= until {
        return Err(to_status(&Fault::retry(why)));
    }
    let mut revisions = gateway.catalog.watch();
    let next = (Instant::now() + AGAIN).min(until);
    tokio::select! {
        _ = timeout_at(next, revisions.changed()) => Ok(()),
        () = gateway.stopping.cancelled() => Err(Status::unavailable("the broker is stopping; connect again")),
    }
}

/// Waits until a call that was forwarded to `owner` is to be sent to another broker.
async fn superseded(gateway: &Gateway, access: &Access, name: &TopicName, owner: NodeId) {
    if access.call != UNLOAD_TOPIC {
        return moved(gateway, name, owner).await;
    }
    // This call moves the topic itself. Sent after it, the call would move it again without end.
    gateway
        .catalog
        .until(|view| view.broker(owner).is_none_or(|broker| broker.away_since.is_some()))
        .await;
}

/// Waits until `owner` does not serve the topic any more.
async fn moved(gateway: &Gateway, name: &TopicName, owner: NodeId) {
    gateway
        .catalog
        .until(|view| {
            let first = || view.partitions(name).first().and_then(|first| view.topic(first));
            let is_there = view.broker(owner).is_some_and(|broker| broker.away_since.is_none());
            view.topic(name).or_else(first).is_some_and(|topic| !is_there || topic.owner != owner)
        })
        .await;
}
