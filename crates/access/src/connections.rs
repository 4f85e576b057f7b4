//! How many connections there may be, and what becomes of one too many.
//!
//! Files and connections share the descriptors that the system gives a process. A part of them is kept
//! for files, one for probes and the console, and one for administrators where they have an address of
//! their own; the rest is for clients.
//! A connection above its part is closed at once, so that whoever makes it can try again later instead
//! of waiting for nothing, and so is one that does not say in time what it wants, or, where a token is asked
//! for, who it is.
//!
//! Law: no number of clients takes a file from the log, or its answer from a probe. Whoever is not known takes
//! no more than a part of the seats from those who are.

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

/// Fewest descriptors that a broker starts with.
const DESCRIPTORS_MIN: u64 = 256;
/// What counts where the system sets no limit.
const DESCRIPTORS_MAX: u64 = 1 << 20;
/// Fewest descriptors that are kept for files.
const FILES_MIN: u64 = 64;
/// Most connections of administrators, and most for HTTP.
const OPERATORS_MAX: u64 = 1_024;
/// Most connections of other brokers.
const BROKERS_MAX: usize = 256;
/// How long nobody is let in after the system refused to.
const PAUSE: Duration = Duration::from_millis(100);
/// Time after which a silent peer is asked whether it is still there.
const KEEPALIVE: Duration = Duration::from_secs(20);
/// How long it may take until it is known what a connection speaks.
const GREETING_TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes by which that is known: as many as HTTP/2 begins with.
const GREETING_LEN: usize = 24;
/// How long it may take after that until a call brings a good token, where one is asked for.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(30);
/// The part of the seats that connections of one network may have which did not bring one yet.
const PART: usize = 8;

/// Connections of each address: of clients, of administrators, and for HTTP.
#[derive(Debug)]
pub struct Connections(pub [Arc<Seats>; 3]);

/// Those of one address.
#[derive(Debug)]
pub struct Seats {
    name: &'static str,
    max: usize,
    free: Arc<Semaphore>,
    refused: AtomicU64,
    /// Whether a client has to bring a token.
    wants_token: bool,
    /// Connections of a network that may be unknown at a time, and those that are.
    strangers_max: usize,
    strangers: Mutex<HashMap<IpAddr, usize>>,
    failures: Failures,
    /// Who sits there.
    peers: Arc<Peers>,
}

/// How many descriptors this process may have.
fn descriptors() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(DESCRIPTORS_MAX).min(DESCRIPTORS_MAX)
}

/// How many connections each address may have, of so many descriptors.
fn shares(descriptors: u64, has_admin_address: bool) -> [u64; 3] {
    let files = (descriptors / 8).max(FILES_MIN);
    let operators = (descriptors / 16).min(OPERATORS_MAX);
    let admins = if has_admin_address { operators } else { 0 };
    [descriptors.saturating_sub(files + admins + operators), admins, operators]
}

/// Whether a broker can work with what the system gives it.
///
/// # Errors
/// A sentence with what to do.
pub fn check() -> Result<(), String> {
    match descriptors() {
        DESCRIPTORS_MIN.. => Ok(()),
        few => Err(format!(
            "this process may have {few} files and connections open, and needs {DESCRIPTORS_MIN}; \
             raise the limit with `ulimit -n`, or LimitNOFILE of its service"
        )),
    }
}

impl Connections {
    /// As many as the system allows now. `is_secured`: a token is asked for.
    pub fn new(has_admin_address: bool, is_secured: bool) -> Connections {
        let shares = shares(descriptors(), has_admin_address);
        let seats = |at: usize| {
            let max = usize::try_from(shares[at]).unwrap_or(usize::MAX);
            Arc::new(Seats {
                name: ADDRESSES[at],
                max,
                free: Arc::new(Semaphore::new(max)),
                refused: AtomicU64::new(0),
                // People sign in at the last one, which takes as long as it takes.
                wants_token: is_secured && at < 2,
                strangers_max: if is_secured { max / PART } else { max },
                strangers: Mutex::default(),
                failures: Failures::default(),
                peers: Arc::default(),
            })
        };
        Connections([seats(0), seats(1), seats(2)])
    }

    /// Everybody who is connected.
    pub fn peers(&self) -> Vec<Peer> {
        self.0.iter().flat_map(|seats| seats.peers.all()).collect()
    }

    /// By address: those that there are, and how many were refused.
    pub fn counts(&self) -> [(u64, u64); 3] {
        self.0.each_ref().map(|seats| {
            let open = seats.max - seats.free.available_permits();
            (open as u64, seats.refused.load(Relaxed))
        })
    }

    /// Handshakes that came to nothing, over all addresses, in the order of [`FAILURES`].
    pub fn failures(&self) -> [u64; FAILURES.len()] {
        let counts = self.0.each_ref().map(|seats| seats.failures.counts());
        std::array::from_fn(|at| counts.iter().map(|count| count[at]).sum())
    }
}

impl Seats {
    /// Those for other brokers, who have to prove it in time where the cluster is secured.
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
        // Told once: those who are refused come again.
        if seat.is_none() && self.refused.fetch_add(1, Relaxed) == 0 {
            tracing::warn!(
                address = self.name,
                max = self.max,
                "no more connections are taken at this address; raise the limit of open files \
                 (`ulimit -n`, LimitNOFILE) if there are to be more. \
                 danube_connections_refused_total counts them"
            );
        }
        seat
    }

    /// Lets one more of a network in that is not known yet.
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

/// What one party has of addresses: one of IPv4, half the digits of IPv6.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

/// A connection that counts for its network as long as nobody knows who it is.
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

/// A listener that lets in only as many as there are seats.
pub struct Door {
    incoming: TcpIncoming,
    seats: Arc<Seats>,
    /// Where TLS is spoken.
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

    /// All who are let in, one after the other.
    pub fn stream(self) -> impl Stream<Item = io::Result<Seated>> {
        stream::unfold(self, |mut door| async move { Some((Ok(door.next().await), door)) })
    }
}

/// A connection with its seat, of which nobody knows yet what it speaks.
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
                // One that is gone already has no address.
                if let Ok(from) = stream.peer_addr()
                    && let Some(stranger) = seats.greet(from.ip())
                    && let Some(seat) = seats.take()
                {
                    return Arrived { stream, from, stranger, seat };
                }
            }
            // It ended before anybody looked at it.
            Some(Err(error))
                if matches!(
                    error.kind(),
                    ErrorKind::ConnectionAborted | ErrorKind::ConnectionReset
                ) => {}
            // It would say the same again at once, and for as long as it takes.
            Some(Err(error)) => {
                tracing::debug!(address = seats.name, %error, "nobody can be let in");
                tokio::time::sleep(PAUSE).await;
            }
            None => std::future::pending().await,
        }
    }
}

/// What bytes pass: nothing, or TLS.
type Pipe = Either<TcpStream, Box<TlsStream<BufReader<TcpStream>>>>;

/// A connection with its seat, which is free again once it is closed.
pub struct Seated {
    stream: Pipe,
    /// Until it has said what it has to.
    newcomer: Option<Newcomer>,
    present: Present,
    _seat: OwnedSemaphorePermit,
}

/// What a connection has to say, and by when.
struct Newcomer {
    /// Bytes that are to come until it is known what it speaks.
    missing: usize,
    /// Where it has to bring a token as well.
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

    /// Reads once from a connection that had its time.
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
