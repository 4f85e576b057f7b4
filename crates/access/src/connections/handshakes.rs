//! Runs the TLS handshakes of a listener concurrently, up to a limit.
//!
//! The first byte distinguishes TLS from plaintext. Plaintext connections are accepted too, so that
//! the client can receive an error that tells it to use TLS.

use super::{Arrived, GREETING_TIMEOUT, Seated, Seats};
use crate::peer::Peer;
use danube_broker_telemetry::metrics::FAILURES;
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
const PART: usize = 4;
/// Size of the socket read buffer in bytes. Unbuffered, TLS would make one system call per 4 KiB.
const READ_LEN: usize = 64 << 10;
/// First byte of a TLS connection: the content type of a handshake record.
const TLS: u8 = 22;

/// The reason for a failed handshake. The discriminant is an index into [`FAILURES`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Failure {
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
pub(super) struct Failures([AtomicU64; FAILURES.len()]);

impl Failures {
    pub(super) fn count(&self, failure: Failure) {
        self.0[failure as usize].fetch_add(1, Relaxed);
    }

    pub(super) fn counts(&self) -> [u64; FAILURES.len()] {
        self.0.each_ref().map(|count| count.load(Relaxed))
    }
}

/// The pending TLS handshakes of one listener.
pub(super) struct Handshakes {
    acceptor: TlsAcceptor,
    seats: Arc<Seats>,
    max: usize,
    under_way: JoinSet<Result<Seated, Failure>>,
}

impl Handshakes {
    pub(super) fn new(tls: Arc<ServerConfig>, seats: &Arc<Seats>) -> Handshakes {
        Handshakes {
            acceptor: tls.into(),
            max: (seats.max / PART).clamp(PART, HANDSHAKES_MAX),
            seats: Arc::clone(seats),
            under_way: JoinSet::new(),
        }
    }

    /// Starts a handshake, or closes the connection if too many are pending.
    pub(super) fn begin(&mut self, arrived: Arrived) {
        if self.under_way.len() >= self.max {
            return self.seats.failures.count(Failure::TooMany);
        }
        let (from, acceptor) = (arrived.from, self.acceptor.clone());
        self.under_way.spawn(async move {
            let greeted = tokio::time::timeout(GREETING_TIMEOUT, greet(acceptor, arrived));
            let greeted = greeted.await.unwrap_or(Err(Failure::Timeout));
            if let Err(failure) = greeted {
                tracing::debug!(%from, reason = FAILURES[failure as usize], "no TLS came about");
            }
            greeted
        });
    }

    /// Waits for the next successful handshake. Returns `None` if none is pending.
    pub(super) async fn next(&mut self) -> Option<Seated> {
        loop {
            // A panicked task was already reported by the panic hook.
            match self.under_way.join_next().await? {
                Ok(Ok(seated)) => return Some(seated),
                Ok(Err(failure)) => self.seats.failures.count(failure),
                Err(_) => {}
            }
        }
    }
}

async fn greet(acceptor: TlsAcceptor, arrived: Arrived) -> Result<Seated, Failure> {
    let Arrived { stream, from, stranger, seat } = arrived;
    let mut first = [0];
    let (pipe, peer) = match stream.peek(&mut first).await {
        Ok(1..) if first[0] != TLS => (Either::Left(stream), Peer::new(from, true, Vec::new())),
        Ok(1..) => {
            let stream = BufReader::with_capacity(READ_LEN, stream);
            let encrypted = acceptor.accept(stream).await.map_err(|error| reason(&error))?;
            let shown = encrypted.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
            (Either::Right(Box::new(encrypted)), Peer::new(from, false, shown))
        }
        _ => return Err(Failure::Closed),
    };
    Ok(Seated::new(pipe, peer, stranger, seat))
}

fn reason(error: &io::Error) -> Failure {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::AlertReceived(_)) => Failure::Refused,
        Some(_) => Failure::Protocol,
        None => Failure::Closed,
    }
}
