//! Per-connection state: the client's identity and its open producers and consumers.
//!
//! The listener creates a [`Peer`] for each connection and lists it while the connection is open.
//! Handlers register a [`RoleSource`] once and are queried on demand, so this is not on the message
//! path.

mod memory;
mod stalls;
mod unread;

pub(crate) use memory::Identity;
pub(crate) use stalls::{StreamProgress, UnwrittenChunk};
pub(crate) use unread::{CONNECTION_WINDOW, STREAM_WINDOW, WatchedBody};

use crate::quota::{ConnectionQuotaGuard, Quotas};
use crate::shares::Holder;
use crate::slots::{Priority, Slot};
use danube_broker_telemetry::Clock;
use danube_catalog::security::Principal;
use danube_core::{ConsumerId, Fault, ProducerId, SubscriptionName, TopicId, TopicPattern, WallMs};
use danube_keys::CertificateDer;
use danube_wire::peer::{CLIENT_ADDRESS, FORWARDED};
use memory::{ConnectionMemory, Identities};
use parking_lot::Mutex;
use stalls::ResponseStreams;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};
use tonic::codegen::http::{HeaderMap, Request, Uri, Version, header};
use unread::UnreadStreams;

/// Maximum number of compatible-API producers remembered per connection.
const PRODUCERS_MAX: usize = 10_000;
/// Maximum length of a stored `User-Agent` value, in characters.
pub(crate) const CLIENT_LEN_MAX: usize = 120;

/// The protocol that a client uses. If it uses several, the last variant in this order is reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ClientProtocol {
    /// The client has not sent a request yet.
    Silent,
    Http,
    Administration,
    Compatible,
    Native,
    Mqtt,
}

/// The name of each protocol, indexed by its discriminant.
const PROTOCOL_NAMES: [(ClientProtocol, &str); 6] = [
    (ClientProtocol::Silent, ""),
    (ClientProtocol::Http, "http"),
    (ClientProtocol::Administration, "administration"),
    (ClientProtocol::Compatible, "compatible"),
    (ClientProtocol::Native, "native"),
    (ClientProtocol::Mqtt, "mqtt"),
];

impl ClientProtocol {
    /// Classifies a request by its path, which for gRPC is `/package.Service/Method`.
    fn of(path: &str) -> ClientProtocol {
        let begins = |package: &str| path.starts_with(package);
        match () {
            () if begins("/danube.stream.") => ClientProtocol::Native,
            // All kinds of clients use the schema service, so it does not imply the compatible API.
            () if ["/danube_admin.", "/danube.control.", "/danube_schema."]
                .into_iter()
                .any(begins) =>
            {
                ClientProtocol::Administration
            }
            () if begins("/danube.") => ClientProtocol::Compatible,
            () => ClientProtocol::Http,
        }
    }
}

/// A producer or consumer that a client has open.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Role {
    /// A producer on the given topic.
    Producer(TopicId),
    /// A consumer. `id` is `None` for a dormant consumer, whose topic is not loaded and which has
    /// no messages in flight. `pattern` is set if it has subscribed through a topic pattern.
    Consumer {
        topic: TopicId,
        subscription: SubscriptionName,
        id: Option<ConsumerId>,
        pattern: Option<TopicPattern>,
    },
}

impl Role {
    pub fn topic(&self) -> TopicId {
        match self {
            Role::Producer(topic) | Role::Consumer { topic, .. } => *topic,
        }
    }

    /// Returns the consumer id; `None` for a producer or a dormant consumer.
    pub fn consumer(&self) -> Option<ConsumerId> {
        match self {
            Role::Producer(_) => None,
            Role::Consumer { id, .. } => *id,
        }
    }
}

/// A handler that can list the producers and consumers that it serves for a client.
pub trait RoleSource: Send + Sync {
    /// Appends the client's open producers and consumers to `roles`.
    fn append_roles(&self, roles: &mut Vec<Role>);
}

impl RoleSource for Role {
    fn append_roles(&self, roles: &mut Vec<Role>) {
        roles.push(self.clone());
    }
}

/// Identifies a client connection, even in calls that another broker forwards. It grants no
/// permission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Connection(pub u64);

/// The client of one connection. Cheap to clone.
#[derive(Clone)]
pub struct Peer(Arc<PeerState>);

struct PeerState {
    address: SocketAddr,
    connection: Connection,
    is_unexpected_plaintext: bool,
    certificates: Vec<CertificateDer<'static>>,
    is_broker: AtomicBool,
    is_http2: AtomicBool,
    since: WallMs,
    wire: AtomicU8,
    /// The client's `User-Agent` header.
    client: OnceLock<String>,
    /// The URL that the client dialled, which may be a load balancer's.
    dialled: OnceLock<String>,
    /// The principal of the first authenticated call on this connection.
    principal: OnceLock<ConnectionQuotaGuard>,
    open: Mutex<OpenRoles>,
    /// The connection's slot under the listener's connection limit. `None` only in tests.
    slot: Option<Arc<Slot>>,
    identities: Identities,
    memory: ConnectionMemory,
    unread: UnreadStreams,
    response_streams: ResponseStreams,
}

#[derive(Default)]
struct OpenRoles {
    /// The handlers that serve this client. Each is dropped when its stream closes.
    sources: Vec<Weak<dyn RoleSource>>,
    /// Producers of the compatible API. They are never closed explicitly; only their topic knows
    /// whether they are alive.
    producers: BTreeSet<ProducerId>,
}

impl fmt::Debug for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Peer").field(&self.0.address).finish()
    }
}

impl Peer {
    /// Creates the state of a new connection. `is_unexpected_plaintext` means that it is plaintext
    /// on a TLS listener.
    pub(crate) fn new(
        address: SocketAddr,
        slot: Option<Arc<Slot>>,
        is_unexpected_plaintext: bool,
        certificates: Vec<CertificateDer<'static>>,
    ) -> Peer {
        Peer(Arc::new(PeerState {
            address,
            connection: Connection(RandomState::new().hash_one(address)),
            is_unexpected_plaintext,
            certificates,
            is_broker: AtomicBool::new(false),
            is_http2: AtomicBool::new(false),
            since: Clock::wall(),
            wire: AtomicU8::new(ClientProtocol::Silent as u8),
            client: OnceLock::new(),
            dialled: OnceLock::new(),
            principal: OnceLock::new(),
            open: Mutex::default(),
            slot,
            identities: Identities::default(),
            memory: ConnectionMemory::default(),
            unread: UnreadStreams::default(),
            response_streams: ResponseStreams::default(),
        }))
    }

    pub fn address(&self) -> SocketAddr {
        self.0.address
    }

    pub fn connection(&self) -> Connection {
        self.0.connection
    }

    pub(crate) fn identities(&self) -> &Identities {
        &self.0.identities
    }

    pub(crate) fn unread(&self) -> &UnreadStreams {
        &self.0.unread
    }

    pub(crate) fn response_streams(&self) -> &ResponseStreams {
        &self.0.response_streams
    }

    pub(crate) fn memory(&self) -> &ConnectionMemory {
        &self.0.memory
    }

    pub(crate) fn is_http2(&self) -> bool {
        self.0.is_http2.load(Relaxed)
    }

    /// Returns whether the connection counts against the share of an admitted caller. Until then,
    /// it may be closed to make room for a newer one.
    pub fn is_established(&self) -> bool {
        self.0.slot.as_ref().is_none_or(|slot| slot.is_established())
    }

    /// On a broker that requires no token, counts this connection against the connection limit of
    /// the client's network, and protects it from eviction.
    ///
    /// # Errors
    /// `Exhausted` if the client's network has its share of the connections.
    pub fn establish_as_client(&self) -> Result<(), Fault> {
        self.establish_without_token(Priority::Tenant)
    }

    pub(crate) fn establish_without_token(&self, priority: Priority) -> Result<(), Fault> {
        self.establish(&Holder::admitted(None, Some(self.0.address.ip())), priority)
    }

    pub(crate) fn establish_as_broker(&self) {
        if let Some(slot) = &self.0.slot {
            slot.establish_as_broker();
        }
    }

    fn establish(&self, holder: &Holder, priority: Priority) -> Result<(), Fault> {
        self.0.slot.as_ref().map_or(Ok(()), |slot| slot.establish(holder, priority))
    }

    /// Records that the connection's buffers have grown to `len` bytes. See [`Slot::grow_buffers`].
    pub(crate) fn grow_buffers(&self, len: u64) -> Result<(), Fault> {
        self.0.slot.as_ref().map_or(Ok(()), |slot| slot.grow_buffers(len))
    }

    /// Keeps the kernel from buffering megabytes for a client that does not read.
    pub(crate) fn limit_unsent(&self) {
        if let Some(slot) = &self.0.slot {
            slot.limit_unsent();
        }
    }

    /// Closes the connection, which cancels its calls.
    pub(crate) fn close(&self) {
        if let Some(slot) = &self.0.slot {
            slot.close();
        }
    }

    /// Returns whether this is a plaintext connection to a TLS listener.
    pub fn is_unexpected_plaintext(&self) -> bool {
        self.0.is_unexpected_plaintext
    }

    /// Returns the time at which the client connected.
    pub fn since(&self) -> WallMs {
        self.0.since
    }

    /// Returns the name of the client's protocol; empty before its first call.
    pub fn wire(&self) -> &'static str {
        PROTOCOL_NAMES.get(usize::from(self.0.wire.load(Relaxed))).map_or("", |(_, name)| name)
    }

    /// Returns the client's `User-Agent`; empty if it sent none.
    pub fn client(&self) -> &str {
        self.0.client.get().map_or("", String::as_str)
    }

    /// Returns the URL that the client dialled, if a request included it with a port.
    pub fn dialled(&self) -> Option<&str> {
        self.0.dialled.get().map(String::as_str)
    }

    /// Returns the connection's authenticated principal; empty if there is none.
    pub fn principal(&self) -> &str {
        self.0.principal.get().map_or("", ConnectionQuotaGuard::name)
    }

    /// Returns the client's TLS certificate chain. The client holds the key of the first
    /// certificate, but the issuer is not verified.
    pub(crate) fn certificates(&self) -> &[CertificateDer<'static>] {
        &self.0.certificates
    }

    /// Returns whether the peer has authenticated as a broker of this cluster.
    pub(crate) fn is_broker(&self) -> bool {
        self.0.is_broker.load(Relaxed)
    }

    /// Marks the peer as an authenticated broker. Its connection does not count against the quotas
    /// of clients whose calls it forwards.
    pub(crate) fn authenticate_as_broker(&self) {
        self.0.is_broker.store(true, Relaxed);
        self.establish_as_broker();
    }

    /// Returns whether the peer has presented a valid token or authenticated as a broker.
    pub(crate) fn is_authenticated(&self) -> bool {
        self.0.principal.get().is_some() || self.is_broker()
    }

    /// Counts the connection against the quota and the share of `principal`, unless it has already
    /// authenticated.
    ///
    /// # Errors
    /// `Exhausted` if the principal has reached either.
    pub(crate) fn authenticate_as(
        &self,
        quotas: &Arc<Quotas>,
        principal: &Principal,
        priority: Priority,
    ) -> Result<(), Fault> {
        if self.is_authenticated() {
            return Ok(());
        }
        // Serialize concurrent first calls, or the connection would be counted twice.
        let _lock = self.0.open.lock();
        if !self.is_authenticated() {
            let quota = quotas.connect(principal)?;
            self.establish(&Holder::Principal(principal.clone()), priority)?;
            // Cannot fail: the principal is unset and the lock is held.
            let _ = self.0.principal.set(quota);
        }
        Ok(())
    }

    /// Records the client's protocol, dialled URL and `User-Agent`. Does nothing once this protocol
    /// or a higher-ranked one has been seen.
    fn observe_request(&self, uri: &Uri, headers: &HeaderMap) {
        let wire = ClientProtocol::of(uri.path()) as u8;
        if wire <= self.0.wire.load(Relaxed) {
            return;
        }
        self.0.wire.fetch_max(wire, Relaxed);
        if let (Some(scheme), Some(host), Some(port)) =
            (uri.scheme_str(), uri.host(), uri.port_u16())
        {
            self.0.dialled.get_or_init(|| format!("{scheme}://{host}:{port}"));
        }
        if let Some(client) = headers.get(header::USER_AGENT).and_then(|name| name.to_str().ok()) {
            self.0.client.get_or_init(|| client.chars().take(CLIENT_LEN_MAX).collect());
        }
    }

    /// Records that the client speaks MQTT. Its client id takes the place of a `User-Agent`.
    pub(crate) fn observe_mqtt(&self, client_id: &str) {
        self.0.wire.store(ClientProtocol::Mqtt as u8, Relaxed);
        self.0.client.get_or_init(|| danube_core::text::excerpt(client_id, CLIENT_LEN_MAX));
    }

    /// Registers a handler to be queried for the client's producers and consumers until it is
    /// dropped.
    pub fn add_role_source(&self, source: Weak<dyn RoleSource>) {
        let sources = &mut self.0.open.lock().sources;
        if sources.len() == sources.capacity() {
            sources.retain(|source| source.strong_count() > 0);
        }
        sources.push(source);
    }

    /// Records that this connection uses a producer of the compatible API.
    pub fn add_producer(&self, producer: ProducerId) {
        let producers = &mut self.0.open.lock().producers;
        if producers.insert(producer) && producers.len() > PRODUCERS_MAX {
            producers.pop_first();
        }
    }

    /// Returns the client's open producers and consumers. `is_alive` reports whether a
    /// compatible-API producer still exists.
    pub fn roles(&self, is_alive: impl Fn(ProducerId) -> bool) -> Vec<Role> {
        let (sources, mut producers) = {
            let open = self.0.open.lock();
            (open.sources.clone(), open.producers.clone())
        };
        producers.retain(|producer| is_alive(*producer));
        let topics = producers.into_iter().filter_map(ProducerId::topic);
        let mut roles = topics.map(Role::Producer).collect();
        for source in sources.iter().filter_map(Weak::upgrade) {
            source.append_roles(&mut roles);
        }
        roles
    }
}

/// Records the client details of `request` in its connection's [`Peer`], and returns the request
/// unchanged.
pub(crate) fn observe_request<B>(request: Request<B>) -> Request<B> {
    if let Some(peer) = request.extensions().get::<Peer>() {
        peer.observe_request(request.uri(), request.headers());
        if request.version() == Version::HTTP_2 && !peer.is_http2() {
            peer.0.is_http2.store(true, Relaxed);
        }
    }
    request
}

/// Returns the client IP address to which the resources of a call without a token are charged. For
/// a call marked as forwarded, it trusts the address in the header, because a cluster without
/// tokens cannot verify that the sender is a broker.
pub(crate) fn client_address(headers: &HeaderMap, peer: Option<&Peer>) -> Option<IpAddr> {
    let peer = peer?;
    let forwarded = headers.get(CLIENT_ADDRESS).filter(|_| headers.contains_key(FORWARDED));
    let forwarded = forwarded.and_then(|address| address.to_str().ok()?.parse().ok());
    Some(forwarded.unwrap_or(peer.address().ip()))
}

/// The registry of a listener's open connections.
#[derive(Debug, Default)]
pub struct Peers(Mutex<(u64, BTreeMap<u64, Peer>)>);

impl Peers {
    /// Registers `peer` until the returned guard is dropped.
    pub(crate) fn register(self: &Arc<Peers>, peer: Peer) -> PeerRegistration {
        let (last, open) = &mut *self.0.lock();
        *last += 1;
        open.insert(*last, peer.clone());
        PeerRegistration { peer, number: *last, peers: Arc::clone(self) }
    }

    /// Returns all open connections, oldest first.
    pub(crate) fn all(&self) -> Vec<Peer> {
        self.0.lock().1.values().cloned().collect()
    }
}

/// Guard that keeps a connection listed in [`Peers`] until it is dropped.
pub(crate) struct PeerRegistration {
    pub(crate) peer: Peer,
    number: u64,
    peers: Arc<Peers>,
}

impl Drop for PeerRegistration {
    fn drop(&mut self) {
        self.peers.0.lock().1.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer() -> Peer {
        Peer::new("10.0.0.7:4711".parse().expect("an address"), None, false, Vec::new())
    }

    #[test]
    fn a_peer_reports_its_highest_ranked_protocol() {
        for (at, (wire, _)) in PROTOCOL_NAMES.iter().enumerate() {
            assert_eq!(*wire as usize, at);
        }
        let peer = peer();
        let mut headers = HeaderMap::new();
        headers.insert(header::USER_AGENT, "danube/1".parse().expect("text"));
        assert_eq!((peer.wire(), peer.client()), ("", ""));
        for (path, wire) in [
            ("/danube_admin.TopicAdmin/DeleteTopic", "administration"),
            ("/danube.Discovery/TopicLookup", "compatible"),
            ("/danube.stream.v1.Stream/Session", "native"),
            ("/danube.control.v1.Control/Overview", "native"),
        ] {
            peer.observe_request(&Uri::from_static(path), &headers);
            assert_eq!((peer.wire(), peer.client()), (wire, "danube/1"), "{path}");
        }
    }

    #[test]
    fn closed_roles_are_not_listed() {
        let peer = peer();
        let [one, other] = [1, 2].map(|topic| Arc::new(Role::Producer(TopicId(topic))));
        for role in [&one, &other] {
            let source: Weak<Role> = Arc::downgrade(role);
            peer.add_role_source(source);
        }
        let gone = ProducerId::derive(TopicId(3), "gone");
        let lives = ProducerId::derive(TopicId(4), "lives");
        [gone, lives].into_iter().for_each(|id| peer.add_producer(id));
        drop(one);
        let topics = peer.roles(|id| id != gone).iter().map(Role::topic).collect::<Vec<_>>();
        assert_eq!(topics, [TopicId(4), TopicId(2)]);
    }

    #[test]
    fn a_peer_is_listed_until_its_registration_is_dropped() {
        let peers = Arc::new(Peers::default());
        let registration = peers.register(peer());
        assert_eq!(peers.all().len(), 1);
        drop(registration);
        assert!(peers.all().is_empty());
    }
}
