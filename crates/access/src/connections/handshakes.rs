//! Runs the TLS handshakes of a listener concurrently, up to a limit.
//!
//! The first byte distinguishes TLS from plaintext. Plaintext connections are accepted too, so that
//! the client can receive an error that tells it to use TLS.

use super::{AcceptedConnection, ConnectionSlots, PREFACE_TIMEOUT, PendingConnection};
use crate::peer::Peer;
use danube_broker_telemetry::metrics::HANDSHAKE_FAILURE_LABELS;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use tokio::io::BufReader;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::{self, ServerConfig};
use tokio_util::either::Either;

/// Maximum number of concurrent TLS handshakes per listener. Each takes a few kilobytes and
/// normally lasts milliseconds.
const HANDSHAKES_MAX: usize = 4_096;
/// Concurrent TLS handshakes are limited to a listener's connection slots divided by this number.
const HANDSHAKE_DIVISOR: usize = 4;
/// Size of the socket read buffer in bytes. Unbuffered, TLS would make one system call per 4 KiB.
const READ_LEN: usize = 64 << 10;
/// First byte of a TLS connection: the content type of a handshake record.
const TLS: u8 = 22;

/// The reason for a failed handshake. The discriminant is an index into
/// [`HANDSHAKE_FAILURE_LABELS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HandshakeFailure {
    /// Too many handshakes were pending on the listener or from the client's network.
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
    max: usize,
    pub(super) read_len: usize,
    pending: JoinSet<Result<AcceptedConnection, HandshakeFailure>>,
}

impl Handshakes {
    pub(super) fn new(tls: Arc<ServerConfig>, slots: &Arc<ConnectionSlots>) -> Handshakes {
        Handshakes {
            acceptor: tls.into(),
            max: (slots.max / HANDSHAKE_DIVISOR).clamp(HANDSHAKE_DIVISOR, HANDSHAKES_MAX),
            slots: Arc::clone(slots),
            read_len: READ_LEN,
            pending: JoinSet::new(),
        }
    }

    /// Starts a handshake, or closes the connection if too many are pending.
    pub(super) fn begin(&mut self, connection: PendingConnection) {
        if self.pending.len() >= self.max {
            return self.slots.failures.count(HandshakeFailure::TooMany);
        }
        let from = connection.from;
        let acceptor = self.acceptor.clone();
        let read_len = self.read_len;
        self.pending.spawn(async move {
            let result =
                tokio::time::timeout(PREFACE_TIMEOUT, handshake(acceptor, connection, read_len));
            let result = result.await.unwrap_or(Err(HandshakeFailure::Timeout));
            if let Err(failure) = result {
                tracing::debug!(
                    %from,
                    reason = HANDSHAKE_FAILURE_LABELS[failure as usize],
                    "TLS handshake failed"
                );
            }
            result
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

async fn handshake(
    acceptor: TlsAcceptor,
    connection: PendingConnection,
    read_len: usize,
) -> Result<AcceptedConnection, HandshakeFailure> {
    let PendingConnection { stream, from, unauthenticated, slot } = connection;
    let mut first = [0];
    let (pipe, peer) = match stream.peek(&mut first).await {
        Ok(1..) if first[0] != TLS => (Either::Left(stream), Peer::new(from, true, Vec::new())),
        Ok(1..) => {
            let stream = BufReader::with_capacity(read_len, stream);
            let encrypted = acceptor.accept(stream).await.map_err(|error| reason(&error))?;
            let certificates =
                encrypted.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
            (Either::Right(Box::new(encrypted)), Peer::new(from, false, certificates))
        }
        _ => return Err(HandshakeFailure::Closed),
    };
    Ok(AcceptedConnection::new(pipe, peer, unauthenticated, slot))
}

fn reason(error: &io::Error) -> HandshakeFailure {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::AlertReceived(_)) => HandshakeFailure::Refused,
        Some(_) => HandshakeFailure::Protocol,
        None => HandshakeFailure::Closed,
    }
}
