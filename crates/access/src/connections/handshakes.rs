//! Runs the TLS handshakes of a listener concurrently, with a share for each network.
//!
//! The first byte distinguishes TLS from plaintext. Plaintext connections are accepted too, so that
//! the client can receive an error that tells it to use TLS.

use super::buffers::Buffers;
use super::{AcceptedConnection, ConnectionSlots, PREFACE_TIMEOUT, PendingConnection};
use crate::peer::Peer;
use crate::shares::{Holder, Pool};
use danube_broker_telemetry::metrics::HANDSHAKE_FAILURE_LABELS;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use tokio::io::BufReader;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::{self, ServerConfig};
use tokio_util::either::Either;

/// Maximum number of concurrent TLS handshakes per listener. Each takes a few kilobytes and
/// normally lasts milliseconds.
const HANDSHAKES_MAX: u64 = 5_500;
/// Size of the socket read buffer in bytes. Unbuffered, TLS would make one system call per 4 KiB.
const READ_LEN: usize = 64 << 10;
/// First byte of a TLS connection: the content type of a handshake record.
const TLS: u8 = 22;

/// The reason for a failed handshake. The discriminant is an index into
/// [`HANDSHAKE_FAILURE_LABELS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HandshakeFailure {
    /// The client's network had used up its share of the handshakes or of the new connections.
    TooMany,
    /// The handshake timed out.
    Timeout,
    /// The client closed the connection.
    Closed,
    /// The client sent a TLS alert, usually because it rejects the broker's certificate.
    Refused,
    /// The client sent invalid or unsupported TLS.
    Protocol,
}

/// Counts of failed handshakes by reason.
#[derive(Debug, Default)]
pub(super) struct Failures([AtomicU64; HANDSHAKE_FAILURE_LABELS.len()]);

impl Failures {
    pub(super) fn count(&self, failure: HandshakeFailure) {
        self.0[failure as usize].fetch_add(1, Relaxed);
    }

    pub(super) fn counts(&self) -> [u64; HANDSHAKE_FAILURE_LABELS.len()] {
        self.0.each_ref().map(|count| count.load(Relaxed))
    }
}

/// The pending TLS handshakes of one listener.
pub(super) struct Handshakes {
    acceptor: TlsAcceptor,
    slots: Arc<ConnectionSlots>,
    in_progress: Pool,
    pub(super) read_len: usize,
    pending: JoinSet<Result<AcceptedConnection, HandshakeFailure>>,
}

/// The listener's settings and limits that one TLS handshake needs.
struct Handshake {
    acceptor: TlsAcceptor,
    slots: Arc<ConnectionSlots>,
    in_progress: Pool,
    read_len: usize,
}

impl Handshakes {
    pub(super) fn new(tls: Arc<ServerConfig>, slots: &Arc<ConnectionSlots>) -> Handshakes {
        Handshakes {
            acceptor: tls.into(),
            slots: Arc::clone(slots),
            in_progress: Pool::of_connections(HANDSHAKES_MAX),
            read_len: READ_LEN,
            pending: JoinSet::new(),
        }
    }

    pub(super) fn begin(&mut self, connection: PendingConnection) {
        let from = connection.from;
        let slot = Arc::clone(connection.socket.slot());
        let handshake = Handshake {
            acceptor: self.acceptor.clone(),
            slots: Arc::clone(&self.slots),
            in_progress: self.in_progress.clone(),
            read_len: self.read_len,
        };
        self.pending.spawn(async move {
            let failure = match timeout(PREFACE_TIMEOUT, handshake.run(connection)).await {
                Ok(Ok(connection)) => return Ok(connection),
                _ if slot.is_evicted() => HandshakeFailure::TooMany,
                Ok(Err(failure)) => failure,
                Err(_) => HandshakeFailure::Timeout,
            };
            let reason = HANDSHAKE_FAILURE_LABELS[failure as usize];
            tracing::debug!(%from, reason, "TLS handshake failed");
            Err(failure)
        });
    }

    /// Waits for the next successful handshake. Returns `None` if none is pending.
    pub(super) async fn next(&mut self) -> Option<AcceptedConnection> {
        loop {
            // A panicked task was already reported by the panic hook.
            match self.pending.join_next().await? {
                Ok(Ok(connection)) => return Some(connection),
                Ok(Err(failure)) => self.slots.failures.count(failure),
                Err(_) => {}
            }
        }
    }
}

impl Handshake {
    async fn run(
        self,
        connection: PendingConnection,
    ) -> Result<AcceptedConnection, HandshakeFailure> {
        let first = connection.socket.peek_byte().await;
        if first.ok().flatten().ok_or(HandshakeFailure::Closed)? != TLS {
            return Ok(connection.into_plaintext(&self.slots, true));
        }
        let PendingConnection { socket, from } = connection;
        let account = self.in_progress.account(&Holder::admitted(None, Some(from.ip())));
        let _in_progress = account.take_if_free(1).ok_or(HandshakeFailure::TooMany)?;
        let slot = Arc::clone(socket.slot());
        let stream = BufReader::with_capacity(self.read_len, socket);
        let encrypted = self.acceptor.accept(stream).await.map_err(|error| reason(&error))?;
        let certificates = encrypted.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        let peer = Peer::new(from, Some(slot), false, certificates);
        let stream = Either::Right(Box::new(encrypted));
        Ok(AcceptedConnection::new(stream, Buffers::encrypted(self.read_len), peer, &self.slots))
    }
}

fn reason(error: &io::Error) -> HandshakeFailure {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::AlertReceived(_)) => HandshakeFailure::Refused,
        Some(_) => HandshakeFailure::Protocol,
        None => HandshakeFailure::Closed,
    }
}
