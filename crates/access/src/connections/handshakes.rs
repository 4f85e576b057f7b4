//! Connections to an address that speaks TLS, until it is known what each of them speaks.
//!
//! The first byte tells TLS from plain text. A plain connection is let in as well, so that its caller can
//! be told what to do.
//!
//! Law: nobody waits for another's handshake, and there is an end to how many are under way.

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

/// Most handshakes that are under way at one address. Each costs some kilobytes, and lasts
/// milliseconds with who means it.
const HANDSHAKES_MAX: usize = 4_096;
/// The part of the seats that may be under way.
const PART: usize = 4;
/// Bytes that are read at once. TLS itself takes 4 KiB at a time, which would be a call of the system each.
const READ_LEN: usize = 64 << 10;
/// What TLS begins with: a record of a handshake.
const TLS: u8 = 22;

/// Why one did; the number is its place in [`FAILURES`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Failure {
    /// There were too many, of all or of this network.
    TooMany,
    /// It took too long.
    Timeout,
    /// The client went away.
    Closed,
    /// The client does not accept our certificate.
    Refused,
    /// What came is no TLS that we speak.
    Protocol,
}

/// How many did, by reason.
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

/// Those under way at one address.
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

    /// Begins one, unless there are too many; then the connection is closed.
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

    /// The next that succeeds; `None` if none is under way.
    pub(super) async fn next(&mut self) -> Option<Seated> {
        loop {
            // One that panicked has said so.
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
