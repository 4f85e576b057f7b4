//! Splits a socket's bytes into packets, and buffers the replies.
//!
//! Invariant: an idle connection has no buffer. A connection buffers more than [`READ_LEN`] bytes
//! of input only after reserving them from the memory share of its principal or client network.

use crate::codec::{self, Extent};
use crate::packet::{Reason, Reply, Version};
use danube_broker_access::connections::AcceptedConnection;
use danube_broker_access::shares::{Account, Permit};
use futures::future::BoxFuture;
use std::future::poll_fn;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, timeout};

const READ_LEN: usize = 8 << 10;
/// The size of the unsent replies, in bytes, at which a connection stops reading.
const OUTPUT_LEN_MAX: usize = 2 << 10;
/// The bytes of memory that are reserved beyond a packet's length, so that the reservation usually
/// also covers the decoded, queued message.
const DECODED_OVERHEAD: usize = 4 << 10;
/// How long a client may take to send the rest of a packet, and to accept more of its replies. It
/// also applies without a keep-alive, so that a stalled client does not hold memory indefinitely.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a closing connection waits for the client to receive the last replies.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

enum Reservation {
    None,
    Waiting(BoxFuture<'static, Permit>),
    Held(Permit),
}

pub(crate) struct Framed<S = AcceptedConnection> {
    pub(crate) stream: S,
    /// The protocol version in which replies are encoded. It is 3.1.1 until CONNECT has been read.
    pub(crate) version: Version,
    input: Vec<u8>,
    consumed: usize,
    /// The length of the incomplete packet in `input`; 0 if unknown.
    expected: usize,
    /// The number of bytes of an oversized packet that are still to be read and discarded.
    to_discard: usize,
    reservation: Reservation,
    read_deadline: Option<Instant>,
    output: Vec<u8>,
    is_flushed: bool,
    write_deadline: Option<Instant>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Framed<S> {
    pub(crate) fn new(stream: S) -> Framed<S> {
        Framed {
            stream,
            version: Version::V3,
            input: Vec::new(),
            consumed: 0,
            expected: 0,
            to_discard: 0,
            reservation: Reservation::None,
            read_deadline: None,
            output: Vec::new(),
            is_flushed: true,
            write_deadline: None,
        }
    }

    /// Returns the next packet if all of it has been read, or the start of a PUBLISH of more than
    /// `len_max` bytes. Call [`release_packet`](Self::release_packet) after decoding it.
    pub(crate) fn next_packet(&mut self, len_max: usize) -> Result<Option<&[u8]>, Reason> {
        let discarded = self.to_discard.min(self.input.len() - self.consumed);
        if discarded > 0 {
            self.to_discard -= discarded;
            self.consumed += discarded;
            // An oversized packet may take any time, as long as it makes progress.
            self.read_deadline = None;
        }
        let rest = &self.input[self.consumed..];
        self.expected = 0;
        let Some(Extent { kept, discarded }) = codec::extent(rest, len_max)? else {
            return Ok(None);
        };
        let Some(packet) = rest.get(..kept) else {
            self.expected = kept;
            return Ok(None);
        };
        self.consumed += kept;
        self.to_discard = discarded;
        self.read_deadline = None;
        Ok(Some(packet))
    }

    /// Frees the buffer of the last packet if that needed a reservation, and returns the
    /// reservation.
    pub(crate) fn release_packet(&mut self) -> Option<Permit> {
        let Reservation::Held(permit) = std::mem::replace(&mut self.reservation, Reservation::None)
        else {
            return None;
        };
        self.drop_consumed();
        Some(permit)
    }

    fn drop_consumed(&mut self) {
        if self.consumed > 0 {
            self.input = self.input[self.consumed..].to_vec();
            self.consumed = 0;
        }
    }

    /// Frees the input buffer and its memory reservation. No packet may be read afterwards.
    pub(crate) fn drop_input(&mut self) {
        self.input = Vec::new();
        self.consumed = 0;
        self.reservation = Reservation::None;
    }

    /// Reads more input from the socket. Call it after [`next_packet`](Self::next_packet) has
    /// returned `None`. Returns `false` at the end of the stream or after an error.
    pub(crate) fn poll_read(&mut self, context: &mut Context<'_>, memory: &Account) -> Poll<bool> {
        self.drop_consumed();
        if self.expected > READ_LEN && matches!(self.reservation, Reservation::None) {
            let memory = memory.clone();
            let bytes = (self.expected + DECODED_OVERHEAD) as u64;
            self.reservation =
                Reservation::Waiting(Box::pin(async move { memory.take(bytes).await }));
            self.read_deadline = None;
        }
        if let Reservation::Waiting(permit) = &mut self.reservation {
            self.reservation = Reservation::Held(ready!(permit.as_mut().poll(context)));
            self.input.reserve_exact(self.expected - self.input.len());
        }
        let is_within_packet = !self.input.is_empty() || self.to_discard > 0;
        let read = self.poll_append(context, self.expected.max(READ_LEN) - self.input.len());
        if is_within_packet {
            self.read_deadline.get_or_insert_with(|| Instant::now() + STALL_TIMEOUT);
        }
        read
    }

    fn poll_append(&mut self, context: &mut Context<'_>, len_max: usize) -> Poll<bool> {
        let mut space = [MaybeUninit::uninit(); READ_LEN];
        let mut buffer = ReadBuf::uninit(&mut space[..len_max.min(READ_LEN)]);
        let result = ready!(Pin::new(&mut self.stream).poll_read(context, &mut buffer));
        self.input.reserve_exact(buffer.filled().len());
        self.input.extend_from_slice(buffer.filled());
        Poll::Ready(result.is_ok() && !buffer.filled().is_empty())
    }

    /// Returns when the connection times out: at `keep_alive`, or earlier if a read or a write has
    /// stalled. The client's silence does not count while the connection waits for memory.
    pub(crate) fn deadline(&self, keep_alive: Option<Instant>) -> Option<Instant> {
        let keep_alive =
            keep_alive.filter(|_| !matches!(self.reservation, Reservation::Waiting(_)));
        [keep_alive, self.read_deadline, self.write_deadline].into_iter().flatten().min()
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
        let unsent = self.output.len();
        let written = self.poll_write(context);
        if written.is_ready() || self.output.len() < unsent {
            self.write_deadline = None;
        }
        if written.is_pending() {
            self.write_deadline.get_or_insert_with(|| Instant::now() + STALL_TIMEOUT);
        }
        written
    }

    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<()> {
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
        self.drop_input();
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

#[cfg(test)]
mod tests {
    use super::*;
    use danube_broker_access::shares::{Holder, Pool, Resource};
    use std::task::Waker;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    const LEN_MAX: usize = 100;

    /// Returns the packets that can be read without waiting.
    fn packets(framed: &mut Framed<DuplexStream>) -> Vec<Vec<u8>> {
        let memory = Pool::new(Resource::MqttPacketBytes, 0).account(&Holder::Operator);
        let mut packets = Vec::new();
        loop {
            if let Some(packet) = framed.next_packet(LEN_MAX).unwrap() {
                packets.push(packet.to_vec());
            } else if framed
                .poll_read(&mut Context::from_waker(Waker::noop()), &memory)
                .is_pending()
            {
                return packets;
            }
        }
    }

    #[tokio::test]
    async fn an_unfinished_packet_has_a_deadline_also_while_it_is_discarded() {
        let (mut client, stream) = duplex(READ_LEN);
        let mut framed = Framed::new(stream);
        client.write_all(b"\x30\x7F\0").await.unwrap();
        assert!(packets(&mut framed).is_empty());
        assert!(framed.deadline(None).is_some());
        client.write_all(b"\x01t").await.unwrap();
        client.write_all(&[0xFF; 120]).await.unwrap();
        assert_eq!(packets(&mut framed), [b"\x30\x7F\0\x01t"]);
        assert!(framed.deadline(None).is_some());
        client.write_all(b"\xFF\xFF\xFF\xFF\xC0\0").await.unwrap();
        assert_eq!(packets(&mut framed), [b"\xC0\0"]);
        assert_eq!(framed.deadline(None), None);
    }

    #[tokio::test]
    async fn an_unread_reply_has_a_deadline() {
        let (mut client, stream) = duplex(1);
        let mut framed = Framed::new(stream);
        framed.send(&Reply::Pong);
        assert!(framed.poll_flush(&mut Context::from_waker(Waker::noop())).is_pending());
        assert!(framed.deadline(None).is_some());
        client.read_u8().await.unwrap();
        poll_fn(|context| framed.poll_flush(context)).await;
        assert_eq!(framed.deadline(None), None);
    }
}
