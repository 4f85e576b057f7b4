//! Listeners and their connection limits.
//!
//! The process's file descriptors are divided among files, HTTP (probes and console), the admin
//! listener if there is one, and clients. A connection over its listener's limit is closed at once,
//! so the client can retry. A connection is also closed if it does not send its first bytes, or a
//! required token, in time.
//!
//! Invariant: clients cannot use up the descriptors reserved for the log or for probes, and
//! unauthenticated connections from one network hold only a fraction of the slots.

mod handshakes;

use crate::peer::{Peer, Peers, Present};
use danube_broker_telemetry::metrics::{ADDRESSES, FAILURES};
use futures::{Stream, StreamExt, stream};
use handshakes::{Failure, Failures, Handshakes};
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
const PAUSE: Duration = Duration::from_millis(100);
/// Idle time after which TCP keepalive probes start.
const KEEPALIVE: Duration = Duration::from_secs(20);
/// Timeout for a new connection's TLS handshake, and again for its first `PREFACE_LEN` bytes.
const GREETING_TIMEOUT: Duration = Duration::from_secs(10);
/// Length of the HTTP/2 connection preface in bytes, which is enough to detect the protocol.
const GREETING_LEN: usize = 24;
/// Time that a connection has to present a valid token after its first bytes, if authentication is
/// on.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(30);
/// Unauthenticated connections from one network may hold a listener's slots divided by this number.
const PART: usize = 8;

/// The connection slots of the client, admin and HTTP listeners, in that order.
#[derive(Debug)]
pub struct Connections(pub [Arc<Seats>; 3]);

/// The connection limit and the open connections of one listener.
#[derive(Debug)]
pub struct Seats {
    name: &'static str,
    max: usize,
    free: Arc<Semaphore>,
    refused: AtomicU64,
    /// Whether connections must present a valid token before a timeout.
    wants_token: bool,
    /// Maximum number of unauthenticated connections from one network.
    strangers_max: usize,
    strangers: Mutex<HashMap<IpAddr, usize>>,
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
        few => Err(format!(
            "the open-file limit of this process is {few}, but it needs {DESCRIPTORS_MIN}; \
             raise the limit with `ulimit -n`, or LimitNOFILE of its service"
        )),
    }
}

impl Connections {
    /// Derives the connection limits from the current file descriptor limit. `is_secured` means
    /// that calls need a token.
    pub fn new(has_admin_address: bool, is_secured: bool) -> Connections {
        let shares = shares(descriptors(), has_admin_address);
        let seats = |at: usize| {
            let max = usize::try_from(shares[at]).unwrap_or(usize::MAX);
            Arc::new(Seats {
                name: ADDRESSES[at],
                max,
                free: Arc::new(Semaphore::new(max)),
                refused: AtomicU64::new(0),
                // The HTTP listener has no token timeout: users need time to sign in to the
                // console.
                wants_token: is_secured && at < 2,
                strangers_max: if is_secured { max / PART } else { max },
                strangers: Mutex::default(),
                failures: Failures::default(),
                peers: Arc::default(),
            })
        };
        Connections([seats(0), seats(1), seats(2)])
    }

    /// Returns the open connections of the client, admin and HTTP listeners.
    pub fn peers(&self) -> Vec<Peer> {
        self.0.iter().flat_map(|seats| seats.peers.all()).collect()
    }

    /// Returns the numbers of open and of refused connections for each listener.
    pub fn counts(&self) -> [(u64, u64); 3] {
        self.0.each_ref().map(|seats| {
            let open = seats.max - seats.free.available_permits();
            (open as u64, seats.refused.load(Relaxed))
        })
    }

    /// Returns the failed handshakes of all listeners, counted by reason in the order of
    /// [`FAILURES`].
    pub fn failures(&self) -> [u64; FAILURES.len()] {
        let counts = self.0.each_ref().map(|seats| seats.failures.counts());
        std::array::from_fn(|at| counts.iter().map(|count| count[at]).sum())
    }
}

impl Seats {
    /// Creates the connection slots for other brokers. In a secured cluster, they must authenticate
    /// before a timeout.
    pub fn of_brokers(is_secured: bool) -> Arc<Seats> {
        Arc::new(Seats {
            name: "raft",
            max: BROKERS_MAX,
            free: Arc::new(Semaphore::new(BROKERS_MAX)),
            refused: AtomicU64::new(0),
            wants_token: is_secured,
            strangers_max: if is_secured { BROKERS_MAX / PART } else { BROKERS_MAX },
            strangers: Mutex::default(),
            failures: Failures::default(),
            peers: Arc::default(),
        })
    }

    fn take(&self) -> Option<OwnedSemaphorePermit> {
        let seat = Arc::clone(&self.free).try_acquire_owned().ok();
        // Log only the first refusal, because refused clients keep retrying.
        if seat.is_none() && self.refused.fetch_add(1, Relaxed) == 0 {
            tracing::warn!(
                address = self.name,
                max = self.max,
                "connection limit reached at this address; to accept more, raise the limit \
                 of open files (`ulimit -n`, LimitNOFILE). danube_connections_refused_total \
                 counts refused connections"
            );
        }
        seat
    }

    /// Counts a new unauthenticated connection against its network. Returns `None` if that network
    /// is at its limit.
    fn greet(self: &Arc<Seats>, from: IpAddr) -> Option<Stranger> {
        let network = network(from);
        let mut strangers = self.strangers.lock();
        let count = strangers.entry(network).or_default();
        if *count >= self.strangers_max {
            self.failures.count(Failure::TooMany);
            return None;
        }
        *count += 1;
        Some(Stranger { network, seats: Arc::clone(self) })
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
struct Stranger {
    network: IpAddr,
    seats: Arc<Seats>,
}

impl Drop for Stranger {
    fn drop(&mut self) {
        let mut strangers = self.seats.strangers.lock();
        if let Some(count) = strangers.get_mut(&self.network) {
            *count -= 1;
            if *count == 0 {
                strangers.remove(&self.network);
            }
        }
    }
}

/// A TCP listener that enforces a connection limit and optionally terminates TLS.
pub struct Door {
    incoming: TcpIncoming,
    seats: Arc<Seats>,
    /// Pending TLS handshakes; `None` on a plaintext listener.
    handshakes: Option<Handshakes>,
}

impl Door {
    pub fn new(listener: TcpListener, seats: &Arc<Seats>, tls: Option<Arc<ServerConfig>>) -> Door {
        let incoming = TcpIncoming::from(listener);
        let incoming = incoming.with_nodelay(Some(true)).with_keepalive(Some(KEEPALIVE));
        let handshakes = tls.map(|tls| Handshakes::new(tls, seats));
        Door { incoming, seats: Arc::clone(seats), handshakes }
    }

    async fn next(&mut self) -> Seated {
        let Door { incoming, seats, handshakes } = self;
        let Some(handshakes) = handshakes else {
            let Arrived { stream, from, stranger, seat } = accept(incoming, seats).await;
            return Seated::new(
                Either::Left(stream),
                Peer::new(from, false, Vec::new()),
                stranger,
                seat,
            );
        };
        loop {
            tokio::select! {
                arrived = accept(incoming, seats) => handshakes.begin(arrived),
                Some(seated) = handshakes.next() => return seated,
            }
        }
    }

    /// Converts the listener into a stream of accepted connections.
    pub fn stream(self) -> impl Stream<Item = io::Result<Seated>> {
        stream::unfold(self, |mut door| async move { Some((Ok(door.next().await), door)) })
    }
}

/// An accepted TCP connection that holds a slot, before TLS detection and handshake.
struct Arrived {
    stream: TcpStream,
    from: SocketAddr,
    stranger: Stranger,
    seat: OwnedSemaphorePermit,
}

async fn accept(incoming: &mut TcpIncoming, seats: &Arc<Seats>) -> Arrived {
    loop {
        match incoming.next().await {
            Some(Ok(stream)) => {
                // `peer_addr` fails if the client has already disconnected.
                if let Ok(from) = stream.peer_addr()
                    && let Some(stranger) = seats.greet(from.ip())
                    && let Some(seat) = seats.take()
                {
                    return Arrived { stream, from, stranger, seat };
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
                tracing::debug!(address = seats.name, %error, "cannot accept a connection");
                tokio::time::sleep(PAUSE).await;
            }
            None => std::future::pending().await,
        }
    }
}

/// A plaintext or TLS byte stream.
type Pipe = Either<TcpStream, Box<TlsStream<BufReader<TcpStream>>>>;

/// An accepted connection. Dropping it frees its connection slot.
pub struct Seated {
    stream: Pipe,
    /// Present until the connection has sent its first bytes and, if required, authenticated.
    newcomer: Option<Newcomer>,
    present: Present,
    _seat: OwnedSemaphorePermit,
}

/// What a new connection must still send before its deadline.
struct Newcomer {
    /// Bytes still to be received before the protocol can be detected.
    missing: usize,
    /// Present if the connection must also authenticate.
    stranger: Option<Stranger>,
    until: Pin<Box<Sleep>>,
}

impl Seated {
    fn new(stream: Pipe, peer: Peer, stranger: Stranger, seat: OwnedSemaphorePermit) -> Seated {
        let seats = Arc::clone(&stranger.seats);
        let newcomer = Newcomer {
            missing: GREETING_LEN,
            stranger: Some(stranger).filter(|_| seats.wants_token),
            until: Box::pin(tokio::time::sleep(GREETING_TIMEOUT)),
        };
        Seated { stream, newcomer: Some(newcomer), present: seats.peers.enter(peer), _seat: seat }
    }
}

impl Connected for Seated {
    type ConnectInfo = Peer;

    fn connect_info(&self) -> Peer {
        self.present.peer.clone()
    }
}

impl AsyncRead for Seated {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Seated { stream, newcomer, present, .. } = &mut *self;
        if let Some(Newcomer { missing: 0, stranger, .. }) = newcomer
            && (stranger.is_none() || present.peer.is_known())
        {
            *newcomer = None;
        }
        let Some(Newcomer { missing, until, .. }) = newcomer else {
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

impl AsyncWrite for Seated {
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
    fn files_keep_their_part_of_any_limit() {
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
    fn a_party_is_counted_as_one_whichever_of_its_addresses_it_uses() {
        let of = |text: &str| network(text.parse().expect("an address"));
        assert_eq!(of("2001:db8:1:2::1"), of("2001:db8:1:2:ffff::9"));
        assert_ne!(of("2001:db8:1:2::1"), of("2001:db8:1:3::1"));
        assert_eq!(of("::ffff:10.0.0.1"), of("10.0.0.1"));
        assert_ne!(of("10.0.0.2"), of("10.0.0.1"));
    }

    #[test]
    fn strangers_of_one_network_leave_room_for_another() {
        let Connections([seats, _, http]) = Connections::new(false, true);
        let [one, other] = ["10.0.0.1", "10.0.0.2"].map(|text| text.parse().expect("an address"));
        let mut strangers: Vec<_> = std::iter::from_fn(|| seats.greet(one)).collect();
        assert_eq!(strangers.len(), seats.max / PART);
        assert!(seats.greet(other).is_some());
        strangers.pop();
        assert!(seats.greet(one).is_some(), "one of them is known now");
        assert!(seats.wants_token && !http.wants_token);
        let Connections([open, ..]) = Connections::new(false, false);
        assert_eq!(open.strangers_max, open.max);
    }

    /// Expires the connection's deadline, then reads one byte.
    async fn read_late(seated: &mut Seated) -> io::Result<u8> {
        if let Some(newcomer) = &mut seated.newcomer {
            newcomer.until = Box::pin(tokio::time::sleep(Duration::ZERO));
            newcomer.until.as_mut().await;
        }
        seated.read_u8().await
    }

    #[tokio::test]
    async fn who_is_not_known_in_time_is_cut_off_and_who_is_stays() {
        let Connections([seats, ..]) = Connections::new(false, true);
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let at = listener.local_addr().expect("it is bound");
        let mut door = Door::new(listener, &seats, None);
        for is_known in [false, true] {
            let mut client = TcpStream::connect(at).await.expect("it listens");
            client.write_all(&[7; GREETING_LEN + 1]).await.expect("it reads");
            let mut seated = door.next().await;
            seated.read_exact(&mut [0; GREETING_LEN]).await.expect("it was sent");
            if is_known {
                seated.present.peer.calls_as(&Arc::default(), &ann()).expect("no quota");
            }
            let read = read_late(&mut seated).await.map_err(|error| error.kind());
            assert_eq!(read, if is_known { Ok(7) } else { Err(ErrorKind::TimedOut) });
            assert_eq!(seats.strangers.lock().is_empty(), is_known);
        }
    }
}
