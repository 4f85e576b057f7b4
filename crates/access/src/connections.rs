//! Listeners and their connection limits.
//!
//! The process's file descriptors are divided among files, HTTP (probes and console), the admin
//! listener if there is one, and clients. The `slots` module divides each part among the callers. A
//! connection is closed if it does not send its first bytes, or a required token, in time. An
//! established connection to the HTTP listener moves to the clients' part.
//!
//! Invariant: clients cannot use up the descriptors reserved for the log or for probes.

mod buffers;
mod handshakes;

pub use crate::slots::OutgoingSlot;

use crate::peer::{Peer, PeerRegistration, Peers};
use crate::shares::{Holder, Pool, SharedLimits};
use crate::slots::{BufferMemory, Slots, Socket};
use buffers::Buffers;
use danube_broker_telemetry::metrics::{HANDSHAKE_FAILURE_LABELS, LISTENER_LABELS};
use futures::{Stream, StreamExt, stream};
use handshakes::{Failures, Handshakes};
use rustix::process::{Resource, getrlimit};
use std::io::{self, ErrorKind, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::net::TcpListener;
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
const BROKERS_MAX: u64 = 256;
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

/// The connection slots of each listener.
pub struct Connections {
    pub clients: Arc<ConnectionSlots>,
    pub admins: Arc<ConnectionSlots>,
    pub http: Arc<ConnectionSlots>,
}

/// The connection limit and the open connections of one listener.
pub struct ConnectionSlots {
    slots: Arc<Slots>,
    failures: Failures,
    /// The open connections of this listener.
    peers: Arc<Peers>,
}

/// Returns the file descriptor limit of this process.
fn descriptors() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(DESCRIPTORS_MAX).min(DESCRIPTORS_MAX)
}

/// Returns `limits` with a default limit on connection buffers that is derived from the file
/// descriptor limit.
pub(crate) fn with_room_for_connections(limits: &SharedLimits) -> SharedLimits {
    buffers::with_room_for(limits, descriptors())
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
    /// that calls need a token. The connections' buffers count against `buffers`.
    pub fn new(has_admin_address: bool, is_secured: bool, buffers: Pool) -> Connections {
        let memory = BufferMemory { pool: buffers, is_secured };
        let [clients, admins, http] = shares(descriptors(), has_admin_address);
        let [clients_name, admins_name, http_name] = LISTENER_LABELS;
        let clients = Slots::new(clients_name, clients, is_secured, None, memory.clone());
        let admins = Slots::new(admins_name, admins, is_secured, None, memory.clone());
        // Probes and the console's users keep their connections without presenting a token.
        let http = Slots::new(http_name, http, false, Some(Arc::clone(&clients)), memory);
        Connections {
            clients: ConnectionSlots::new(clients),
            admins: ConnectionSlots::new(admins),
            http: ConnectionSlots::new(http),
        }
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
        self.listeners().map(|listener| (listener.slots.open(), listener.slots.refused()))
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
    /// before a timeout. The connections' buffers count against `buffers`.
    pub fn of_brokers(is_secured: bool, buffers: Pool) -> Arc<ConnectionSlots> {
        let memory = BufferMemory { pool: buffers, is_secured };
        ConnectionSlots::new(Slots::new("raft", BROKERS_MAX, is_secured, None, memory))
    }

    /// Counts a connection that this broker opens for the caller `holder` like one of that caller's
    /// own. Returns `None` if the caller has used up its share of outgoing connections, of all
    /// connections, or of their memory.
    pub fn take_outgoing(&self, holder: &Holder) -> Option<OutgoingSlot> {
        self.slots.take_outgoing(holder)
    }

    fn new(slots: Arc<Slots>) -> Arc<ConnectionSlots> {
        Arc::new(ConnectionSlots { slots, failures: Failures::default(), peers: Arc::default() })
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
            return accept(incoming, slots).await.into_plaintext(slots, false);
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
    socket: Socket,
    from: SocketAddr,
}

impl PendingConnection {
    /// Accepts the connection as plaintext. `is_unexpected` means that the listener has TLS.
    fn into_plaintext(self, slots: &ConnectionSlots, is_unexpected: bool) -> AcceptedConnection {
        let slot = Arc::clone(self.socket.slot());
        let peer = Peer::new(self.from, Some(slot), is_unexpected, Vec::new());
        AcceptedConnection::new(Either::Left(self.socket), Buffers::plaintext(), peer, slots)
    }
}

async fn accept(incoming: &mut TcpIncoming, listener: &ConnectionSlots) -> PendingConnection {
    loop {
        match incoming.next().await {
            Some(Ok(stream)) => {
                // `peer_addr` fails if the client has already disconnected.
                if let Ok(from) = stream.peer_addr()
                    && let Some(socket) = listener.slots.admit(stream, from.ip())
                {
                    return PendingConnection { socket, from };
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
                let address = listener.slots.name();
                tracing::debug!(address, %error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
            None => std::future::pending().await,
        }
    }
}

/// A plaintext or TLS byte stream.
type ByteStream = Either<Socket, Box<TlsStream<BufReader<Socket>>>>;

/// An accepted connection. Dropping it frees its connection slot.
pub struct AcceptedConnection {
    stream: ByteStream,
    buffers: Buffers,
    /// Present until the connection has sent its first bytes and, if required, authenticated.
    setup: Option<ConnectionSetup>,
    registration: PeerRegistration,
}

/// What a new connection must still send before its deadline.
struct ConnectionSetup {
    /// Bytes still to be received before the protocol can be detected.
    missing: usize,
    requires_token: bool,
    until: Pin<Box<Sleep>>,
}

impl AcceptedConnection {
    /// Cancels a new connection's setup timeouts once its MQTT CONNECT is accepted. That packet can
    /// be shorter than the HTTP/2 preface for which the listener otherwise waits.
    pub fn establish_mqtt(&mut self, client_id: &str) {
        self.setup = None;
        self.registration.peer.observe_mqtt(client_id);
    }

    fn new(
        stream: ByteStream,
        buffers: Buffers,
        peer: Peer,
        slots: &ConnectionSlots,
    ) -> AcceptedConnection {
        let setup = ConnectionSetup {
            missing: PREFACE_LEN,
            requires_token: slots.slots.requires_token(),
            until: Box::pin(tokio::time::sleep(PREFACE_TIMEOUT)),
        };
        let registration = slots.peers.register(peer);
        AcceptedConnection { stream, buffers, setup: Some(setup), registration }
    }

    /// Records whether a write or a flush has to wait, and returns its outcome.
    fn observe_write<T>(&self, outcome: Poll<T>) -> Poll<T> {
        self.registration.peer.memory().set_write_blocked(outcome.is_pending());
        outcome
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
        let AcceptedConnection { stream, buffers, setup, registration } = &mut *self;
        if let Some(ConnectionSetup { missing: 0, requires_token, .. }) = setup
            && (!*requires_token || registration.peer.is_authenticated())
        {
            *setup = None;
        }
        if setup.as_mut().is_some_and(|setup| setup.until.as_mut().poll(context).is_ready()) {
            return Poll::Ready(Err(ErrorKind::TimedOut.into()));
        }
        if let Some(len) = buffers.on_read(into.remaining(), registration.peer.is_http2()) {
            registration.peer.grow_buffers(len).map_err(|fault| io::Error::other(fault.message))?;
        }
        let before = into.filled().len();
        let read = Pin::new(stream).poll_read(context, into);
        let len = into.filled().len() - before;
        registration.peer.unread().on_received(len);
        if let Some(ConnectionSetup { missing, until, .. }) = setup
            && *missing > 0
        {
            *missing = missing.saturating_sub(len);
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
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.observe_write(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.observe_write(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        self.observe_write(flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slots::Priority;
    use danube_catalog::security::Principal;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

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
        let slots = Connections::new(false, true, BufferMemory::separate(true).pool).clients;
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
                    .authenticate_as(&Arc::default(), &ann(), Priority::Tenant)
                    .expect("no quota");
            }
            let read = read_late(&mut connection).await.map_err(|error| error.kind());
            assert_eq!(read, if is_authenticated { Ok(7) } else { Err(ErrorKind::TimedOut) });
            assert_eq!(connection.registration.peer.is_established(), is_authenticated);
        }
    }
}
