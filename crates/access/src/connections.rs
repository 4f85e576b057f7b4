//! Listeners and their connection limits.
//!
//! The process's file descriptors are divided among files, HTTP (probes and console), the admin
//! listener if there is one, and clients. A connection over its listener's limit is closed at once,
//! so the client can retry. A connection is also closed if it does not send its first bytes, or a
//! required token, in time. A connection that uses the HTTP or SQS API moves to the clients' share.
//!
//! Invariant: clients cannot use up the descriptors reserved for the log or for probes, and
//! unauthenticated connections from one network hold only a fraction of the slots.

mod handshakes;

use crate::peer::{Peer, PeerRegistration, Peers};
use danube_broker_telemetry::metrics::{HANDSHAKE_FAILURE_LABELS, LISTENER_LABELS};
use futures::{Stream, StreamExt, stream};
use handshakes::{Failures, HandshakeFailure, Handshakes};
use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};
use std::collections::HashMap;
use std::io::{self, ErrorKind, IoSlice};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, Sleep};
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;
use tonic::transport::server::{Connected, TcpIncoming};

/// Minimum file descriptor limit that a broker needs to start.
const DESCRIPTORS_MIN: u64 = 256;
/// Upper bound on the file descriptor limit, also used when the system sets none.
const DESCRIPTORS_MAX: u64 = 1 << 20;
/// Minimum number of descriptors reserved for files rather than connections.
const FILES_MIN: u64 = 64;
/// Upper bound on the connection limit of the admin listener and of the HTTP listener.
const OPERATORS_MAX: u64 = 1_024;
/// Maximum number of connections from other brokers.
const BROKERS_MAX: usize = 256;
/// Delay before accepting connections again after `accept` fails.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// Idle time after which TCP keepalive probes start.
const KEEPALIVE: Duration = Duration::from_secs(20);
/// Timeout for a new connection's TLS handshake, and again for its first `PREFACE_LEN` bytes.
const PREFACE_TIMEOUT: Duration = Duration::from_secs(10);
/// Length of the HTTP/2 connection preface in bytes, which is enough to detect the protocol.
const PREFACE_LEN: usize = 24;
/// Time that a connection has to present a valid token after its first bytes, if authentication is
/// on.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(30);
/// Unauthenticated connections from one network may hold a listener's slots divided by this number.
const UNAUTHENTICATED_DIVISOR: usize = 8;

/// The connection slots of each listener.
#[derive(Debug)]
pub struct Connections {
    pub clients: Arc<ConnectionSlots>,
    pub admins: Arc<ConnectionSlots>,
    pub http: Arc<ConnectionSlots>,
}

/// The connection limit and the open connections of one listener.
#[derive(Debug)]
pub struct ConnectionSlots {
    name: &'static str,
    max: usize,
    free: Arc<Semaphore>,
    refused: AtomicU64,
    /// Whether connections must present a valid token before a timeout.
    requires_token: bool,
    /// Maximum number of unauthenticated connections from one network.
    unauthenticated_max: usize,
    unauthenticated: Mutex<HashMap<IpAddr, usize>>,
    failures: Failures,
    /// The open connections of this listener.
    peers: Arc<Peers>,
}

/// Returns the file descriptor limit of this process.
fn descriptors() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(DESCRIPTORS_MAX).min(DESCRIPTORS_MAX)
}

/// Divides `descriptors` into the connection limits of the client, admin and HTTP listeners.
fn shares(descriptors: u64, has_admin_address: bool) -> [u64; 3] {
    let files = (descriptors / 8).max(FILES_MIN);
    let operators = (descriptors / 16).min(OPERATORS_MAX);
    let admins = if has_admin_address { operators } else { 0 };
    [descriptors.saturating_sub(files + admins + operators), admins, operators]
}

/// Checks that the file descriptor limit is high enough to run a broker.
///
/// # Errors
/// A message that explains how to raise the limit.
pub fn check() -> Result<(), String> {
    match descriptors() {
        DESCRIPTORS_MIN.. => Ok(()),
        limit => Err(format!(
            "the open-file limit of this process is {limit}, but it needs {DESCRIPTORS_MIN}; \
             raise the limit with `ulimit -n`, or LimitNOFILE of its service"
        )),
    }
}

impl Connections {
    /// Derives the connection limits from the current file descriptor limit. `is_secured` means
    /// that calls need a token.
    pub fn new(has_admin_address: bool, is_secured: bool) -> Connections {
        let shares = shares(descriptors(), has_admin_address);
        let slots = |index: usize| {
            let max = usize::try_from(shares[index]).unwrap_or(usize::MAX);
            Arc::new(ConnectionSlots {
                name: LISTENER_LABELS[index],
                max,
                free: Arc::new(Semaphore::new(max)),
                refused: AtomicU64::new(0),
                // The HTTP listener has no token timeout: users need time to sign in to the
                // console.
                requires_token: is_secured && index < 2,
                unauthenticated_max: if is_secured { max / UNAUTHENTICATED_DIVISOR } else { max },
                unauthenticated: Mutex::default(),
                failures: Failures::default(),
                peers: Arc::default(),
            })
        };
        Connections { clients: slots(0), admins: slots(1), http: slots(2) }
    }

    fn listeners(&self) -> [&ConnectionSlots; 3] {
        [&self.clients, &self.admins, &self.http]
    }

    /// Returns the open connections of the client, admin and HTTP listeners.
    pub fn peers(&self) -> Vec<Peer> {
        self.listeners().into_iter().flat_map(|slots| slots.peers.all()).collect()
    }

    /// Returns the numbers of open and of refused connections for each listener.
    pub fn counts(&self) -> [(u64, u64); 3] {
        self.listeners().map(|slots| {
            let open = slots.max - slots.free.available_permits();
            (open as u64, slots.refused.load(Relaxed))
        })
    }

    /// Returns the failed handshakes of all listeners, counted by reason in the order of
    /// [`HANDSHAKE_FAILURE_LABELS`].
    pub fn failures(&self) -> [u64; HANDSHAKE_FAILURE_LABELS.len()] {
        let counts = self.listeners().map(|slots| slots.failures.counts());
        std::array::from_fn(|index| counts.iter().map(|count| count[index]).sum())
    }
}

impl ConnectionSlots {
    /// Creates the connection slots for other brokers. In a secured cluster, they must authenticate
    /// before a timeout.
    pub fn of_brokers(is_secured: bool) -> Arc<ConnectionSlots> {
        Arc::new(ConnectionSlots {
            name: "raft",
            max: BROKERS_MAX,
            free: Arc::new(Semaphore::new(BROKERS_MAX)),
            refused: AtomicU64::new(0),
            requires_token: is_secured,
            unauthenticated_max: if is_secured {
                BROKERS_MAX / UNAUTHENTICATED_DIVISOR
            } else {
                BROKERS_MAX
            },
            unauthenticated: Mutex::default(),
            failures: Failures::default(),
            peers: Arc::default(),
        })
    }

    /// Returns whether a connection counts against this limit.
    pub fn holds(&self, peer: &Peer) -> bool {
        peer.slot().lock().as_ref().is_some_and(|slot| Arc::ptr_eq(slot.semaphore(), &self.free))
    }

    /// Counts a connection against this limit instead of its listener's. Returns `false` at the
    /// limit.
    pub fn adopt(&self, peer: &Peer) -> bool {
        if !self.holds(peer) {
            let Some(adopted) = self.take() else { return false };
            if let Some(slot) = peer.slot().lock().as_mut() {
                *slot = adopted;
            }
        }
        true
    }

    fn take(&self) -> Option<OwnedSemaphorePermit> {
        let slot = Arc::clone(&self.free).try_acquire_owned().ok();
        // Log only the first refusal, because refused clients keep retrying.
        if slot.is_none() && self.refused.fetch_add(1, Relaxed) == 0 {
            tracing::warn!(
                address = self.name,
                max = self.max,
                "connection limit reached at this address; to accept more, raise the limit \
                 of open files (`ulimit -n`, LimitNOFILE). danube_connections_refused_total \
                 counts refused connections"
            );
        }
        slot
    }

    /// Counts a new unauthenticated connection against its network. Returns `None` if that network
    /// is at its limit.
    fn admit_unauthenticated(
        self: &Arc<ConnectionSlots>,
        from: IpAddr,
    ) -> Option<UnauthenticatedGuard> {
        let network = network(from);
        let mut unauthenticated = self.unauthenticated.lock();
        let count = unauthenticated.entry(network).or_default();
        if *count >= self.unauthenticated_max {
            self.failures.count(HandshakeFailure::TooMany);
            return None;
        }
        *count += 1;
        Some(UnauthenticatedGuard { network, slots: Arc::clone(self) })
    }
}

/// Returns the network that connection limits count `address` under: the IPv4 address itself, or
/// the IPv6 /64 prefix.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

/// Guard that counts a connection against its network's limit until it authenticates.
struct UnauthenticatedGuard {
    network: IpAddr,
    slots: Arc<ConnectionSlots>,
}

impl Drop for UnauthenticatedGuard {
    fn drop(&mut self) {
        let mut unauthenticated = self.slots.unauthenticated.lock();
        if let Some(count) = unauthenticated.get_mut(&self.network) {
            *count -= 1;
            if *count == 0 {
                unauthenticated.remove(&self.network);
            }
        }
    }
}

/// A TCP listener that enforces a connection limit and optionally terminates TLS.
pub struct LimitedListener {
    incoming: TcpIncoming,
    slots: Arc<ConnectionSlots>,
    /// Pending TLS handshakes; `None` on a plaintext listener.
    handshakes: Option<Handshakes>,
}

impl LimitedListener {
    pub fn new(
        listener: TcpListener,
        slots: &Arc<ConnectionSlots>,
        tls: Option<Arc<ServerConfig>>,
    ) -> LimitedListener {
        let incoming = TcpIncoming::from(listener);
        let incoming = incoming.with_nodelay(Some(true)).with_keepalive(Some(KEEPALIVE));
        let handshakes = tls.map(|tls| Handshakes::new(tls, slots));
        LimitedListener { incoming, slots: Arc::clone(slots), handshakes }
    }

    /// Leaves out the read buffer below TLS, for many connections that each send little.
    #[must_use]
    pub fn with_small_buffers(mut self) -> LimitedListener {
        if let Some(handshakes) = &mut self.handshakes {
            // A read that is longer than the buffer bypasses it.
            handshakes.read_len = 1;
        }
        self
    }

    async fn next(&mut self) -> AcceptedConnection {
        let LimitedListener { incoming, slots, handshakes } = self;
        let Some(handshakes) = handshakes else {
            let PendingConnection { stream, from, unauthenticated, slot } =
                accept(incoming, slots).await;
            return AcceptedConnection::new(
                Either::Left(stream),
                Peer::new(from, false, Vec::new()),
                unauthenticated,
                slot,
            );
        };
        loop {
            tokio::select! {
                pending = accept(incoming, slots) => handshakes.begin(pending),
                Some(connection) = handshakes.next() => return connection,
            }
        }
    }

    /// Converts the listener into a stream of accepted connections.
    pub fn stream(self) -> impl Stream<Item = io::Result<AcceptedConnection>> {
        stream::unfold(self, |mut limited| async move { Some((Ok(limited.next().await), limited)) })
    }
}

/// An accepted TCP connection that holds a slot, before TLS detection and handshake.
struct PendingConnection {
    stream: TcpStream,
    from: SocketAddr,
    unauthenticated: UnauthenticatedGuard,
    slot: OwnedSemaphorePermit,
}

async fn accept(incoming: &mut TcpIncoming, slots: &Arc<ConnectionSlots>) -> PendingConnection {
    loop {
        match incoming.next().await {
            Some(Ok(stream)) => {
                // `peer_addr` fails if the client has already disconnected.
                if let Ok(from) = stream.peer_addr()
                    && let Some(unauthenticated) = slots.admit_unauthenticated(from.ip())
                    && let Some(slot) = slots.take()
                {
                    return PendingConnection { stream, from, unauthenticated, slot };
                }
            }
            // The client disconnected before the connection was accepted.
            Some(Err(error))
                if matches!(
                    error.kind(),
                    ErrorKind::ConnectionAborted | ErrorKind::ConnectionReset
                ) => {}
            // Back off: an immediate retry would fail the same way and spin.
            Some(Err(error)) => {
                tracing::debug!(address = slots.name, %error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
            None => std::future::pending().await,
        }
    }
}

/// A plaintext or TLS byte stream.
type ByteStream = Either<TcpStream, Box<TlsStream<BufReader<TcpStream>>>>;

/// An accepted connection. Dropping it frees its connection slot.
pub struct AcceptedConnection {
    stream: ByteStream,
    /// Present until the connection has sent its first bytes and, if required, authenticated.
    setup: Option<ConnectionSetup>,
    registration: PeerRegistration,
}

impl Drop for AcceptedConnection {
    fn drop(&mut self) {
        *self.registration.peer.slot().lock() = None;
    }
}

/// What a new connection must still send before its deadline.
struct ConnectionSetup {
    /// Bytes still to be received before the protocol can be detected.
    missing: usize,
    /// Present if the connection must also authenticate.
    unauthenticated: Option<UnauthenticatedGuard>,
    until: Pin<Box<Sleep>>,
}

impl AcceptedConnection {
    /// Ends the timeouts of a new connection after an accepted CONNECT, which can be shorter than
    /// the HTTP/2 preface.
    pub fn establish_mqtt(&mut self, client_id: &str) {
        self.setup = None;
        self.registration.peer.observe_mqtt(client_id);
    }

    fn new(
        stream: ByteStream,
        peer: Peer,
        unauthenticated: UnauthenticatedGuard,
        slot: OwnedSemaphorePermit,
    ) -> AcceptedConnection {
        *peer.slot().lock() = Some(slot);
        let slots = Arc::clone(&unauthenticated.slots);
        let setup = ConnectionSetup {
            missing: PREFACE_LEN,
            unauthenticated: Some(unauthenticated).filter(|_| slots.requires_token),
            until: Box::pin(tokio::time::sleep(PREFACE_TIMEOUT)),
        };
        AcceptedConnection { stream, setup: Some(setup), registration: slots.peers.register(peer) }
    }
}

impl Connected for AcceptedConnection {
    type ConnectInfo = Peer;

    fn connect_info(&self) -> Peer {
        self.registration.peer.clone()
    }
}

impl AsyncRead for AcceptedConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let AcceptedConnection { stream, setup, registration, .. } = &mut *self;
        if let Some(ConnectionSetup { missing: 0, unauthenticated, .. }) = setup
            && (unauthenticated.is_none() || registration.peer.is_authenticated())
        {
            *setup = None;
        }
        let Some(ConnectionSetup { missing, until, .. }) = setup else {
            return Pin::new(stream).poll_read(context, into);
        };
        if until.as_mut().poll(context).is_ready() {
            return Poll::Ready(Err(ErrorKind::TimedOut.into()));
        }
        let before = into.filled().len();
        let read = Pin::new(stream).poll_read(context, into);
        if *missing > 0 {
            *missing = missing.saturating_sub(into.filled().len() - before);
            if *missing == 0 {
                until.as_mut().reset(Instant::now() + TOKEN_TIMEOUT);
            }
        }
        read
    }
}

impl AsyncWrite for AcceptedConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_catalog::security::Principal;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    fn ann() -> Principal {
        Principal::parse("user:ann").expect("well formed")
    }

    #[test]
    fn descriptors_are_reserved_for_files_at_any_limit() {
        assert_eq!(shares(1_024, true), [768, 64, 64]);
        assert_eq!(shares(1_024, false), [832, 0, 64]);
        assert_eq!(shares(DESCRIPTORS_MIN, true), [160, 16, 16]);
        for descriptors in [DESCRIPTORS_MIN, 1_000, 4_096, 65_536, DESCRIPTORS_MAX] {
            let connections: u64 = shares(descriptors, true).iter().sum();
            assert!(descriptors - connections >= FILES_MIN, "{descriptors}");
            assert!(shares(descriptors, true).iter().all(|share| *share >= 16), "{descriptors}");
        }
    }

    #[test]
    fn addresses_are_grouped_by_network() {
        let of = |text: &str| network(text.parse().expect("an address"));
        assert_eq!(of("2001:db8:1:2::1"), of("2001:db8:1:2:ffff::9"));
        assert_ne!(of("2001:db8:1:2::1"), of("2001:db8:1:3::1"));
        assert_eq!(of("::ffff:10.0.0.1"), of("10.0.0.1"));
        assert_ne!(of("10.0.0.2"), of("10.0.0.1"));
    }

    #[test]
    fn unauthenticated_limit_is_per_network() {
        let Connections { clients: slots, http, .. } = Connections::new(false, true);
        let [one, other] = ["10.0.0.1", "10.0.0.2"].map(|text| text.parse().expect("an address"));
        let mut unauthenticated: Vec<_> =
            std::iter::from_fn(|| slots.admit_unauthenticated(one)).collect();
        assert_eq!(unauthenticated.len(), slots.max / UNAUTHENTICATED_DIVISOR);
        assert!(slots.admit_unauthenticated(other).is_some());
        unauthenticated.pop();
        assert!(slots.admit_unauthenticated(one).is_some(), "one slot was released");
        assert!(slots.requires_token && !http.requires_token);
        let open = Connections::new(false, false).clients;
        assert_eq!(open.unauthenticated_max, open.max);
    }

    /// Expires the connection's deadline, then reads one byte.
    async fn read_late(connection: &mut AcceptedConnection) -> io::Result<u8> {
        if let Some(setup) = &mut connection.setup {
            setup.until = Box::pin(tokio::time::sleep(Duration::ZERO));
            setup.until.as_mut().await;
        }
        connection.read_u8().await
    }

    #[tokio::test]
    async fn only_unauthenticated_connections_time_out() {
        let slots = Connections::new(false, true).clients;
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let at = listener.local_addr().expect("the listener is bound");
        let mut limited = LimitedListener::new(listener, &slots, None);
        for is_authenticated in [false, true] {
            let mut client = TcpStream::connect(at).await.expect("the listener accepts");
            client.write_all(&[7; PREFACE_LEN + 1]).await.expect("the write succeeds");
            let mut connection = limited.next().await;
            connection.read_exact(&mut [0; PREFACE_LEN]).await.expect("the preface arrives");
            if is_authenticated {
                connection
                    .registration
                    .peer
                    .authenticate_as(&Arc::default(), &ann())
                    .expect("no quota");
            }
            let read = read_late(&mut connection).await.map_err(|error| error.kind());
            assert_eq!(read, if is_authenticated { Ok(7) } else { Err(ErrorKind::TimedOut) });
            assert_eq!(slots.unauthenticated.lock().is_empty(), is_authenticated);
        }
    }
}
