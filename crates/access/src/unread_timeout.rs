//! Closes an HTTP/2 connection when its client leaves any one response unread for too long.
//!
//! The timeout is `dispatch.unread_timeout_ms`. Unlike the deadlines of the
//! [watchdog](crate::watchdog), it also disconnects proxies, and consumers that have only paused
//! reading. On HTTP/1, the socket's own deadline covers a client that does not read.

use crate::peer::Peer;
use axum::Router;
use axum::body::{Body, HttpBody};
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// A client that reads this much of a response has made progress.
const PIECE_LEN: usize = 64 << 10;

/// Gives each response of `router` a deadline, unless it goes to another broker.
pub fn close_unread_after(router: Router, unread_timeout: Duration) -> Router {
    router.layer(from_fn_with_state(unread_timeout, handle))
}

async fn handle(State(unread_timeout): State<Duration>, request: Request, next: Next) -> Response {
    let peer = request.extensions().get::<Peer>().cloned();
    let response = next.run(request).await;
    let Some(peer) = peer.filter(|peer| peer.is_http2() && !peer.is_broker()) else {
        return response;
    };
    let (unwritten, watched) = watch::channel(0);
    tokio::spawn(async move {
        if stalls(watched, unread_timeout).await {
            // An error status for the client would queue behind the unread data, so the reason is
            // only logged.
            tracing::warn!(
                from = %peer.address(),
                principal = peer.principal(),
                "closing a connection with a response that was not read for {} ms; let the client \
                 read, or raise dispatch.unread_timeout_ms",
                unread_timeout.as_millis()
            );
            peer.close();
        }
    });
    response.map(|body| Body::new(TimedBody { body, rest: Bytes::new(), unwritten }))
}

/// Returns true once a response has had unwritten chunks and no progress for `unread_timeout`, and
/// false once it has been written or dropped.
async fn stalls(mut unwritten: watch::Receiver<usize>, unread_timeout: Duration) -> bool {
    while unwritten.wait_for(|chunks| *chunks > 0).await.is_ok() {
        if timeout(unread_timeout, unwritten.changed()).await.is_err() {
            return true;
        }
    }
    false
}

/// Hands a response to its connection in pieces. The connection asks for the next piece only when
/// it can send more, which shows that the client is reading.
struct TimedBody {
    body: Body,
    /// What is left of the latest chunk.
    rest: Bytes,
    /// The number of chunks that are not completely written. Each notification is progress.
    unwritten: watch::Sender<usize>,
}

/// The owner of a chunk's bytes, which lives until the connection has written all of its pieces.
struct UnwrittenChunk {
    bytes: Bytes,
    unwritten: watch::Sender<usize>,
}

impl AsRef<[u8]> for UnwrittenChunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for UnwrittenChunk {
    fn drop(&mut self) {
        self.unwritten.send_modify(|chunks| *chunks -= 1);
    }
}

impl HttpBody for TimedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let TimedBody { body, rest, unwritten } = &mut *self;
        if rest.is_empty() {
            let bytes = match ready!(Pin::new(body).poll_frame(context)) {
                Some(Ok(frame)) if frame.is_data() => frame.into_data().unwrap_or_default(),
                other => return Poll::Ready(other),
            };
            unwritten.send_modify(|chunks| *chunks += 1);
            *rest = Bytes::from_owner(UnwrittenChunk { bytes, unwritten: unwritten.clone() });
        } else {
            unwritten.send_modify(|_| ());
        }
        // Take the last piece whole, because splitting would leave an empty slice that keeps the
        // chunk alive.
        let is_last = rest.len() <= PIECE_LEN;
        let piece = if is_last { std::mem::take(rest) } else { rest.split_to(PIECE_LEN) };
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        match self.body.size_hint().exact() {
            Some(len) => SizeHint::with_exact(len + self.rest.len() as u64),
            None => SizeHint::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::body::BodyDataStream;
    use futures::{StreamExt, stream};
    use tokio::task::JoinHandle;
    use tokio::time::sleep;

    const TIMEOUT: Duration = Duration::from_secs(10);

    /// Returns a response that has a chunk of `len` bytes and stays open, and whether it stalls.
    fn response(len: usize) -> (BodyDataStream, JoinHandle<bool>) {
        let chunks = stream::iter([Ok::<_, axum::Error>(vec![0_u8; len])]).chain(stream::pending());
        let (unwritten, watched) = watch::channel(0);
        let timed = TimedBody { body: Body::from_stream(chunks), rest: Bytes::new(), unwritten };
        (Body::new(timed).into_data_stream(), tokio::spawn(stalls(watched, TIMEOUT)))
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_reader_and_an_idle_stream_do_not_stall() {
        let (mut pieces, stalled) = response(5 * PIECE_LEN);
        for _ in 0..5 {
            let piece = pieces.next().await.unwrap().unwrap();
            assert_eq!(piece.len(), PIECE_LEN);
            sleep(TIMEOUT * 9 / 10).await;
        }
        sleep(100 * TIMEOUT).await;
        drop(pieces);
        assert!(!stalled.await.unwrap());
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_stalls_whether_the_connection_has_taken_its_data_or_not() {
        let (mut pieces, stalled) = response(1);
        let _queued = pieces.next().await;
        drop(pieces);
        assert!(stalled.await.unwrap());
        let (mut pieces, stalled) = response(PIECE_LEN + 1);
        drop(pieces.next().await);
        assert!(stalled.await.unwrap());
    }
}
