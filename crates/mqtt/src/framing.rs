//! Splits a socket's bytes into packets, and buffers the replies.
//!
//! Invariant: an idle connection has no buffer. A connection buffers more than [`READ_LEN`] bytes
//! of input only after reserving them from a memory budget that all connections share.

use crate::codec;
use crate::packet::{Reason, Reply, Version};
use danube_broker_access::connections::AcceptedConnection;
use futures::future::BoxFuture;
use std::future::poll_fn;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

const READ_LEN: usize = 8 << 10;
/// The size of the unsent replies, in bytes, at which a connection stops reading.
const OUTPUT_LEN_MAX: usize = 2 << 10;
/// Timeout for receiving a large packet, so that a stalled client does not hold its memory
/// reservation indefinitely.
const LARGE_PACKET_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a closing connection waits for the client to receive the last replies.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

enum Reservation {
    None,
    Waiting(BoxFuture<'static, Result<OwnedSemaphorePermit, AcquireError>>),
    Held { _permit: OwnedSemaphorePermit, until: Instant },
}

pub(crate) struct Framed {
    pub(crate) stream: AcceptedConnection,
    /// The protocol version in which replies are encoded. It is 3.1.1 until CONNECT has been read.
    pub(crate) version: Version,
    input: Vec<u8>,
    consumed: usize,
    /// The length of the incomplete packet in `input`; 0 if unknown.
    expected: usize,
    reservation: Reservation,
    output: Vec<u8>,
    is_flushed: bool,
}

impl Framed {
    pub(crate) fn new(stream: AcceptedConnection) -> Framed {
        Framed {
            stream,
            version: Version::V3,
            input: Vec::new(),
            consumed: 0,
            expected: 0,
            reservation: Reservation::None,
            output: Vec::new(),
            is_flushed: true,
        }
    }

    /// Returns the next packet if all of it has been read.
    pub(crate) fn next_packet(&mut self, len_max: usize) -> Result<Option<&[u8]>, Reason> {
        let rest = &self.input[self.consumed..];
        let len = codec::packet_len(rest, len_max)?;
        let packet = len.and_then(|len| rest.get(..len));
        self.consumed += packet.map_or(0, <[u8]>::len);
        self.expected = len.filter(|_| packet.is_none()).unwrap_or(0);
        Ok(packet)
    }

    /// Reads more input from the socket. Call it after [`next_packet`](Self::next_packet) has
    /// returned `None`. Returns `false` at the end of the stream or after an error.
    pub(crate) fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        budget: &Arc<Semaphore>,
    ) -> Poll<bool> {
        if self.consumed > 0 {
            self.input = self.input[self.consumed..].to_vec();
            self.consumed = 0;
            self.reservation = Reservation::None;
        }
        if self.expected > READ_LEN && matches!(self.reservation, Reservation::None) {
            let permit = Arc::clone(budget).acquire_many_owned(self.expected as u32);
            self.reservation = Reservation::Waiting(Box::pin(permit));
        }
        if let Reservation::Waiting(permit) = &mut self.reservation {
            let Ok(permit) = ready!(permit.as_mut().poll(context)) else {
                return Poll::Ready(false);
            };
            let until = Instant::now() + LARGE_PACKET_TIMEOUT;
            self.reservation = Reservation::Held { _permit: permit, until };
            self.input.reserve_exact(self.expected - self.input.len());
        }
        self.poll_append(context, self.expected.max(READ_LEN) - self.input.len())
    }

    fn poll_append(&mut self, context: &mut Context<'_>, len_max: usize) -> Poll<bool> {
        let mut space = [MaybeUninit::uninit(); READ_LEN];
        let mut buffer = ReadBuf::uninit(&mut space[..len_max.min(READ_LEN)]);
        let result = ready!(Pin::new(&mut self.stream).poll_read(context, &mut buffer));
        self.input.reserve_exact(buffer.filled().len());
        self.input.extend_from_slice(buffer.filled());
        Poll::Ready(result.is_ok() && !buffer.filled().is_empty())
    }

    /// Returns when the connection times out: the earlier of the keep-alive deadline and the
    /// deadline for receiving a large packet. A connection that waits for the memory budget has no
    /// timeout.
    pub(crate) fn deadline(&self, keep_alive: Option<Instant>) -> Option<Instant> {
        match self.reservation {
            Reservation::None => keep_alive,
            Reservation::Waiting(_) => None,
            Reservation::Held { until, .. } => Some(keep_alive.map_or(until, |at| at.min(until))),
        }
    }

    pub(crate) fn send(&mut self, reply: &Reply) {
        codec::encode(reply, self.version, &mut self.output);
        self.is_flushed = false;
    }

    pub(crate) fn is_congested(&self) -> bool {
        self.output.len() >= OUTPUT_LEN_MAX
    }

    /// Writes the buffered replies to the socket. A write error discards them and is not reported,
    /// because the packets that the client has already sent can still be read.
    pub(crate) fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<()> {
        while !self.output.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, &self.output)) {
                Ok(len @ 1..) => self.output = self.output[len..].to_vec(),
                _ => self.output = Vec::new(),
            }
        }
        if !self.is_flushed {
            let _ = ready!(Pin::new(&mut self.stream).poll_flush(context));
            self.is_flushed = true;
        }
        Poll::Ready(())
    }

    /// Sends the last replies, and drains the input before closing. Closing a socket with unread
    /// input resets the connection, and the client could then lose those replies.
    pub(crate) async fn close(mut self) {
        self.input = Vec::new();
        self.reservation = Reservation::None;
        let closing = async {
            poll_fn(|context| self.poll_flush(context)).await;
            let _ = poll_fn(|context| Pin::new(&mut self.stream).poll_shutdown(context)).await;
            while poll_fn(|context| self.poll_append(context, READ_LEN)).await {
                self.input.clear();
            }
        };
        let _ = timeout(CLOSE_TIMEOUT, closing).await;
    }
}
