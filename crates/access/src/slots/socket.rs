//! A TCP connection that another task can close, and that closes itself when its client stops
//! reading.

use super::Slot;
use parking_lot::Mutex;
use rustix::io::Errno;
use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep};

/// How long a client may accept no byte of the data that waits for it.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a blocked write is tried again. The kernel reports a socket as writable only once a
/// third of its buffer is free, which takes a slow reader longer than `WRITE_TIMEOUT`.
const WRITE_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How much the kernel buffers for an event stream whose client does not read, in bytes.
#[cfg(target_os = "linux")]
const UNSENT_LEN: u32 = 128 << 10;

/// A TCP stream whose descriptor is freed by `close`, even if its task never polls it again.
pub(super) struct SharedStream(Mutex<Option<OpenStream>>);

struct OpenStream {
    stream: TcpStream,
    reader: Option<Waker>,
    /// The waker of a blocked write, if there is one.
    writer: Option<Waker>,
}

impl SharedStream {
    pub(super) fn new(stream: TcpStream) -> SharedStream {
        SharedStream(Mutex::new(Some(OpenStream { stream, reader: None, writer: None })))
    }

    pub(super) fn close(&self) {
        let Some(OpenStream { stream, reader, writer }) = self.0.lock().take() else { return };
        if writer.is_some() {
            // Zero linger makes the kernel drop the unread data. An error is ignored, because
            // closing works without it.
            let _ = stream.set_zero_linger();
        }
        drop(stream);
        reader.into_iter().chain(writer).for_each(Waker::wake);
    }

    /// Lets the kernel hold little data that it cannot send yet. Data in flight is
    /// not limited. Other systems than Linux keep their whole send buffer.
    pub(super) fn limit_unsent(&self) {
        #[cfg(target_os = "linux")]
        if let Some(OpenStream { stream, .. }) = &*self.0.lock() {
            // An error is ignored, because the connection works without the limit.
            let _ = socket2::SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_LEN);
        }
    }

    fn poll_reading<T>(
        &self,
        context: &mut Context<'_>,
        read: impl FnOnce(&mut TcpStream, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let mut open = self.0.lock();
        let open = open.as_mut().ok_or_else(closed)?;
        let result = read(&mut open.stream, context);
        if result.is_pending() {
            remember(&mut open.reader, context);
        }
        result
    }

    fn poll_writing<T>(
        &self,
        context: &mut Context<'_>,
        write: impl FnOnce(&mut TcpStream, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let mut open = self.0.lock();
        let open = open.as_mut().ok_or_else(closed)?;
        let result = write(&mut open.stream, context);
        if result.is_pending() {
            remember(&mut open.writer, context);
        } else {
            open.writer = None;
        }
        result
    }
}

fn remember(waker: &mut Option<Waker>, context: &Context<'_>) {
    if !waker.as_ref().is_some_and(|waker| waker.will_wake(context.waker())) {
        *waker = Some(context.waker().clone());
    }
}

fn closed() -> io::Error {
    io::Error::new(ErrorKind::ConnectionAborted, "the broker has closed the connection")
}

/// The byte stream of a [`Slot`]. Dropping it closes the connection and frees the slot.
pub(crate) struct Socket {
    slot: Arc<Slot>,
    blocked: Option<BlockedWrite>,
}

/// The state of a socket that the kernel does not report as writable.
struct BlockedWrite {
    retry: Pin<Box<Sleep>>,
    /// When the socket's send buffer was found full, or `None` while retried writes succeed.
    full_since: Option<Instant>,
}

impl BlockedWrite {
    fn new() -> BlockedWrite {
        let retry = Box::pin(tokio::time::sleep(WRITE_RETRY_INTERVAL));
        BlockedWrite { retry, full_since: Some(Instant::now()) }
    }

    fn poll_retry(
        &mut self,
        context: &mut Context<'_>,
        stream: &TcpStream,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.retry.as_mut().poll(context));
            match rustix::io::writev(stream, slices) {
                // The retry timer stays expired, so that the next writes fill the rest of the send
                // buffer at once.
                Ok(len) => {
                    self.full_since = None;
                    return Poll::Ready(Ok(len));
                }
                Err(Errno::AGAIN | Errno::INTR) => {}
                Err(errno) => return Poll::Ready(Err(errno.into())),
            }
            let now = Instant::now();
            if now - *self.full_since.get_or_insert(now) >= WRITE_TIMEOUT {
                // Makes the kernel drop the unread data when the connection is closed.
                let _ = stream.set_zero_linger();
                return Poll::Ready(Err(ErrorKind::TimedOut.into()));
            }
            self.retry.as_mut().reset(now + WRITE_RETRY_INTERVAL);
        }
    }
}

impl Socket {
    pub(super) fn new(slot: Arc<Slot>) -> Socket {
        Socket { slot, blocked: None }
    }

    pub(crate) fn slot(&self) -> &Arc<Slot> {
        &self.slot
    }

    /// Waits for the next byte, and leaves it unread. Returns `None` at the end of the stream.
    pub(crate) async fn peek_byte(&self) -> io::Result<Option<u8>> {
        let mut byte = [0];
        let peeking = std::future::poll_fn(|context| {
            self.slot.stream.poll_reading(context, |stream, context| {
                stream.poll_peek(context, &mut ReadBuf::new(&mut byte))
            })
        });
        let len = peeking.await?;
        Ok((len > 0).then_some(byte[0]))
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.slot.close();
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.slot
            .stream
            .poll_reading(context, |stream, context| Pin::new(stream).poll_read(context, into))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Socket { slot, blocked } = &mut *self;
        slot.stream.poll_writing(context, |stream, context| {
            let written = match slices {
                [bytes] => Pin::new(&mut *stream).poll_write(context, bytes),
                _ => Pin::new(&mut *stream).poll_write_vectored(context, slices),
            };
            if written.is_ready() {
                *blocked = None;
                return written;
            }
            blocked.get_or_insert_with(BlockedWrite::new).poll_retry(context, stream, slices)
        })
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.slot
            .stream
            .poll_writing(context, |stream, context| Pin::new(stream).poll_shutdown(context))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::connect;
    use super::super::{BufferMemory, Slots};
    use super::*;
    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    static CHUNK: [u8; 1 << 16] = [0; 1 << 16];

    /// Writes until the socket blocks, then lets `WRITE_TIMEOUT` seem to have passed.
    async fn block_until_the_deadline(socket: &mut Socket) {
        while let Some(written) = socket.write(&CHUNK).now_or_never() {
            written.unwrap();
        }
        let blocked = socket.blocked.as_mut().unwrap();
        blocked.full_since = Some(Instant::now() - WRITE_TIMEOUT);
        blocked.retry.as_mut().reset(Instant::now());
        blocked.retry.as_mut().await;
    }

    /// Waits until the kernel takes a byte. It frees the send buffer some time after a read.
    async fn until_room(socket: &Socket) {
        let has_room = || {
            let open = socket.slot.stream.0.lock();
            rustix::io::write(&open.as_ref().unwrap().stream, &[0]).is_ok()
        };
        let waiting = async {
            while !has_room() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), waiting).await.expect("the buffer drains");
    }

    #[tokio::test]
    async fn a_write_times_out_only_if_the_client_reads_nothing() {
        let slots = Slots::new("test", 16, false, None, BufferMemory::separate(false));
        let (mut socket, mut client) = connect(&slots).await;
        socket.write_all(&CHUNK).await.unwrap();
        block_until_the_deadline(&mut socket).await;
        // Less than the third of the send buffer that would make the socket writable.
        client.read_exact(&mut vec![0; 256 << 10]).await.unwrap();
        until_room(&socket).await;
        socket.write_all(&[0]).await.unwrap();
        let error = loop {
            block_until_the_deadline(&mut socket).await;
            if let Err(error) = socket.write(&CHUNK).await {
                break error;
            }
        };
        assert_eq!(error.kind(), ErrorKind::TimedOut);
    }
}
