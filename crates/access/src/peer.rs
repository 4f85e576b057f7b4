//! Who is at the other end of a connection, and what it has open here.
//!
//! The listener makes a [`Peer`] for each connection. Whoever serves its client says once where to ask for what
//! that has open, and is asked when somebody wants to know; no message passes here.
//!
//! Law: a peer is on the list as long as its connection is open.

use crate::quota::{Connected, Quotas};
use danube_broker_telemetry::Clock;
use danube_catalog::security::Principal;
use danube_core::{ConsumerId, Fault, ProducerId, SubscriptionName, TopicId, WallMs};
use danube_keys::CertificateDer;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};
use tonic::codegen::http::{HeaderMap, Request, Uri, header};

/// Producers on the compatible wire that are remembered of one connection.
const PRODUCERS_MAX: usize = 10_000;
/// Characters of a client's name for itself that are kept.
const CLIENT_LEN_MAX: usize = 120;

/// What a client speaks; of several the last one here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Wire {
    /// It has not said anything yet.
    Silent,
    Http,
    Administration,
    Compatible,
    Native,
}

/// All of them, by number, with their names.
const WIRES: [(Wire, &str); 5] = [
    (Wire::Silent, ""),
    (Wire::Http, "http"),
    (Wire::Administration, "administration"),
    (Wire::Compatible, "compatible"),
    (Wire::Native, "native"),
];

impl Wire {
    /// By the path of a request, which for gRPC is `/package.Service/Method`.
    fn of(path: &str) -> Wire {
        let begins = |package: &str| path.starts_with(package);
        match () {
            () if begins("/danube.stream.") => Wire::Native,
            // Subjects are managed by all kinds of clients.
            () if ["/danube_admin.", "/danube.control.", "/danube_schema."]
                .into_iter()
                .any(begins) =>
            {
                Wire::Administration
            }
            () if begins("/danube.") => Wire::Compatible,
            () => Wire::Http,
        }
    }
}

/// Something that a client has open.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Role {
    /// It publishes to a topic.
    Producer(TopicId),
    /// It has joined a topic; without an id it waits beside one that is not loaded, and holds no message.
    Consumer { topic: TopicId, subscription: SubscriptionName, id: Option<ConsumerId> },
}

impl Role {
    pub fn topic(&self) -> TopicId {
        match self {
            Role::Producer(topic) | Role::Consumer { topic, .. } => *topic,
        }
    }

    /// The consumer that may hold messages.
    pub fn consumer(&self) -> Option<ConsumerId> {
        match self {
            Role::Producer(_) => None,
            Role::Consumer { id, .. } => *id,
        }
    }
}

/// Whoever serves a client and knows what that has open.
pub trait Serves: Send + Sync {
    /// Adds all of it.
    fn tell(&self, roles: &mut Vec<Role>);
}

impl Serves for Role {
    fn tell(&self, roles: &mut Vec<Role>) {
        roles.push(self.clone());
    }
}

/// Tells one connection of a client from all others, also where another broker hands its calls on. It gives no right.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Connection(pub u64);

/// The client of one connection. Cheap to clone.
#[derive(Clone)]
pub struct Peer(Arc<Known>);

struct Known {
    address: SocketAddr,
    connection: Connection,
    is_exposed: bool,
    certificates: Vec<CertificateDer<'static>>,
    is_broker: AtomicBool,
    since: WallMs,
    wire: AtomicU8,
    /// What it calls itself.
    client: OnceLock<String>,
    /// The address that it has dialled, which may be a load balancer's.
    dialled: OnceLock<String>,
    /// Whom the token of its first call names.
    principal: OnceLock<Connected>,
    open: Mutex<Open>,
}

#[derive(Default)]
struct Open {
    /// Who serves it; they go when what they serve is closed.
    servers: Vec<Weak<dyn Serves>>,
    /// On the compatible wire a producer is not closed; its topic knows whether it lives.
    producers: BTreeSet<ProducerId>,
}

impl fmt::Debug for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Peer").field(&self.0.address).finish()
    }
}

impl Peer {
    /// `is_exposed`: it came without TLS to an address that speaks it.
    pub(crate) fn new(
        address: SocketAddr,
        is_exposed: bool,
        certificates: Vec<CertificateDer<'static>>,
    ) -> Peer {
        Peer(Arc::new(Known {
            address,
            connection: Connection(RandomState::new().hash_one(address)),
            is_exposed,
            certificates,
            is_broker: AtomicBool::new(false),
            since: Clock::wall(),
            wire: AtomicU8::new(Wire::Silent as u8),
            client: OnceLock::new(),
            dialled: OnceLock::new(),
            principal: OnceLock::new(),
            open: Mutex::default(),
        }))
    }

    pub fn address(&self) -> SocketAddr {
        self.0.address
    }

    pub fn connection(&self) -> Connection {
        self.0.connection
    }

    /// Whether others can read along although this address speaks TLS.
    pub(crate) fn is_exposed(&self) -> bool {
        self.0.is_exposed
    }

    /// When it connected.
    pub fn since(&self) -> WallMs {
        self.0.since
    }

    /// What it speaks; empty before its first call.
    pub fn wire(&self) -> &'static str {
        WIRES.get(usize::from(self.0.wire.load(Relaxed))).map_or("", |(_, name)| name)
    }

    /// What it calls itself; empty if it does not.
    pub fn client(&self) -> &str {
        self.0.client.get().map_or("", String::as_str)
    }

    /// The URL that it has dialled, if its first call says that with a port.
    pub fn dialled(&self) -> Option<&str> {
        self.0.dialled.get().map(String::as_str)
    }

    /// Whom its token names; empty where nobody is asked for one.
    pub fn principal(&self) -> &str {
        self.0.principal.get().map_or("", Connected::name)
    }

    /// What it has shown in TLS: it has the key of the first, which may be anybody's work.
    pub(crate) fn certificates(&self) -> &[CertificateDer<'static>] {
        &self.0.certificates
    }

    /// Whether it has proved to be a broker of this cluster.
    pub(crate) fn is_broker(&self) -> bool {
        self.0.is_broker.load(Relaxed)
    }

    /// Notes that it has. Its connection counts for none of the clients whose calls it hands on.
    pub(crate) fn calls_as_broker(&self) {
        self.0.is_broker.store(true, Relaxed);
    }

    /// Whether a call has brought a good token, or a broker calls.
    pub(crate) fn is_known(&self) -> bool {
        self.0.principal.get().is_some() || self.is_broker()
    }

    /// Notes whom the token of a call names. The connection counts for who was the first.
    ///
    /// # Errors
    /// As [`Quotas::connect`].
    pub(crate) fn calls_as(&self, quotas: &Arc<Quotas>, who: &Principal) -> Result<(), Fault> {
        if self.is_known() {
            return Ok(());
        }
        // One of two first calls at a time, or the second would be a connection too many.
        let _turn = self.0.open.lock();
        if !self.is_known() {
            // Nobody else sets it meanwhile.
            let _ = self.0.principal.set(quotas.connect(who)?);
        }
        Ok(())
    }

    /// Takes from a request what it says of its client: nothing, but for the first ones.
    fn hear(&self, uri: &Uri, headers: &HeaderMap) {
        let wire = Wire::of(uri.path()) as u8;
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

    /// From now on `server` is asked what the client has open, for as long as it is there.
    pub fn served_by(&self, server: Weak<dyn Serves>) {
        let servers = &mut self.0.open.lock().servers;
        if servers.len() == servers.capacity() {
            servers.retain(|server| server.strong_count() > 0);
        }
        servers.push(server);
    }

    /// Remembers a producer of the compatible wire.
    pub fn publishes_as(&self, producer: ProducerId) {
        let producers = &mut self.0.open.lock().producers;
        if producers.insert(producer) && producers.len() > PRODUCERS_MAX {
            producers.pop_first();
        }
    }

    /// What it has open; `lives` tells which producers of the compatible wire are still there.
    pub fn roles(&self, lives: impl Fn(ProducerId) -> bool) -> Vec<Role> {
        let (servers, mut producers) = {
            let open = self.0.open.lock();
            (open.servers.clone(), open.producers.clone())
        };
        producers.retain(|producer| lives(*producer));
        let topics = producers.into_iter().filter_map(ProducerId::topic);
        let mut roles = topics.map(Role::Producer).collect();
        for server in servers.iter().filter_map(Weak::upgrade) {
            server.tell(&mut roles);
        }
        roles
    }
}

/// Has the peer of a request hear it.
pub fn hear<B>(request: Request<B>) -> Request<B> {
    if let Some(peer) = request.extensions().get::<Peer>() {
        peer.hear(request.uri(), request.headers());
    }
    request
}

/// Those whose connections are open.
#[derive(Debug, Default)]
pub struct Peers(Mutex<(u64, BTreeMap<u64, Peer>)>);

impl Peers {
    /// Puts a peer on the list, until the answer is dropped.
    pub(crate) fn enter(self: &Arc<Peers>, peer: Peer) -> Present {
        let (last, open) = &mut *self.0.lock();
        *last += 1;
        open.insert(*last, peer.clone());
        Present { peer, number: *last, peers: Arc::clone(self) }
    }

    /// All of them, those who came first before the others.
    pub(crate) fn all(&self) -> Vec<Peer> {
        self.0.lock().1.values().cloned().collect()
    }
}

/// A peer's place on the list.
pub(crate) struct Present {
    pub(crate) peer: Peer,
    number: u64,
    peers: Arc<Peers>,
}

impl Drop for Present {
    fn drop(&mut self) {
        self.peers.0.lock().1.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer() -> Peer {
        Peer::new("10.0.0.7:4711".parse().expect("an address"), false, Vec::new())
    }

    #[test]
    fn a_peer_is_what_it_has_spoken_most() {
        for (at, (wire, _)) in WIRES.iter().enumerate() {
            assert_eq!(*wire as usize, at);
        }
        let (peer, mut headers) = (peer(), HeaderMap::new());
        headers.insert(header::USER_AGENT, "danube/1".parse().expect("text"));
        assert_eq!((peer.wire(), peer.client()), ("", ""));
        for (path, wire) in [
            ("/danube_admin.TopicAdmin/DeleteTopic", "administration"),
            ("/danube.Discovery/TopicLookup", "compatible"),
            ("/danube.stream.v1.Stream/Session", "native"),
            ("/danube.control.v1.Control/Overview", "native"),
        ] {
            peer.hear(&Uri::from_static(path), &headers);
            assert_eq!((peer.wire(), peer.client()), (wire, "danube/1"), "{path}");
        }
    }

    #[test]
    fn what_is_closed_is_told_no_more() {
        let peer = peer();
        let [one, other] = [1, 2].map(|topic| Arc::new(Role::Producer(TopicId(topic))));
        for role in [&one, &other] {
            let server: Weak<Role> = Arc::downgrade(role);
            peer.served_by(server);
        }
        let gone = ProducerId::derive(TopicId(3), "gone");
        let lives = ProducerId::derive(TopicId(4), "lives");
        [gone, lives].into_iter().for_each(|id| peer.publishes_as(id));
        drop(one);
        let topics = peer.roles(|id| id != gone).iter().map(Role::topic).collect::<Vec<_>>();
        assert_eq!(topics, [TopicId(4), TopicId(2)]);
    }

    #[test]
    fn a_peer_is_listed_while_it_is_there() {
        let peers = Arc::new(Peers::default());
        let present = peers.enter(peer());
        assert_eq!(peers.all().len(), 1);
        drop(present);
        assert!(peers.all().is_empty());
    }
}
