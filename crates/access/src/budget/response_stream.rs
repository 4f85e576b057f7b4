//! Counts the chunks of a gRPC response stream until the connection has written them.
//!
//! While a caller's share of response memory is used up, deliveries stay with their topics, and the
//! [watchdog](crate::watchdog) gives each stream a deadline for reading its chunks.

use super::CallBudget;
use crate::peer::{Peer, StreamProgress, UnwrittenChunk};
use crate::shares::{Account, Permit};
use axum::body::{Body, HttpBody};
use axum::http::HeaderMap;
use axum::response::Response;
use bytes::Bytes;
use danube_core::{Fault, Reason};
use danube_wire::status::to_status;
use http_body::Frame;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio_util::task::AbortOnDropHandle;

/// The size from which a chunk is charged on its own. Smaller chunks count as part of a stream's
/// buffers, and take no lock unless the socket is blocked.
const COUNTED_LEN_MIN: usize = 16 << 10;
/// The memory overhead of each chunk in the HTTP/2 send queue, in bytes.
const QUEUE_ENTRY_LEN: u64 = 512;
/// The chunk size from which a stream frees its encoding buffer. After a smaller chunk, it keeps
/// the buffer.
const RELEASED_LEN: u64 = 128 << 10;

impl CallBudget {
    /// Charges the chunks of a stream of deliveries. The stream is not polled while its caller's
    /// share of response memory is used up.
    pub(super) fn count_deliveries(&self, response: Response, buffers: Permit) -> Response {
        let account = self.identity.responses.clone();
        let gate = Some(DeliveryGate::new(account.clone()));
        let peer = self.peer.clone();
        response.map(|body| {
            Body::new(ResponseStream { body, account, gate, peer, buffers, progress: None })
        })
    }

    /// Charges a native stream's response chunks to the caller's memory share. The stream is never
    /// paused, because it carries acks. Its handler pauses only deliveries, with a
    /// [`DeliveryGate`].
    pub(super) fn count_native_stream(&self, response: Response, buffers: Permit) -> Response {
        count_chunks(response, self.identity.responses.clone(), self.peer.clone(), buffers)
    }
}

/// Charges the memory of a response's chunks to `account`. If the account is far over its share, a
/// large chunk fails the call.
pub(super) fn count_chunks(
    response: Response,
    account: Account,
    peer: Peer,
    buffers: Permit,
) -> Response {
    response.map(|body| {
        Body::new(ResponseStream { body, account, gate: None, peer, buffers, progress: None })
    })
}

/// Holds back a stream's deliveries while unread responses fill its caller's share of memory.
pub struct DeliveryGate {
    account: Account,
    /// Completes once the caller is below its share of memory again. It is a spawned task, so that
    /// a stream that is not polled cannot block the caller's other requests for memory.
    waiting: Option<AbortOnDropHandle<()>>,
}

impl DeliveryGate {
    pub fn new(account: Account) -> DeliveryGate {
        DeliveryGate { account, waiting: None }
    }

    pub fn poll_open(&mut self, context: &mut Context<'_>) -> Poll<()> {
        while self.account.has_its_share() {
            let waiting = self.waiting.get_or_insert_with(|| {
                let account = self.account.clone();
                AbortOnDropHandle::new(tokio::spawn(async move { drop(account.take(1).await) }))
            });
            // The task fails only if the runtime is shutting down.
            if ready!(Pin::new(waiting).poll(context)).is_err() {
                break;
            }
            self.waiting = None;
        }
        self.waiting = None;
        Poll::Ready(())
    }
}

struct ResponseStream {
    body: Body,
    account: Account,
    gate: Option<DeliveryGate>,
    peer: Peer,
    buffers: Permit,
    /// Tracks whether the client keeps reading the response. Set when the first chunk is charged to
    /// `account`.
    progress: Option<Arc<StreamProgress>>,
}

struct CountedChunk {
    bytes: Bytes,
    _memory: Permit,
    _unwritten: Option<UnwrittenChunk>,
}

impl AsRef<[u8]> for CountedChunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl ResponseStream {
    fn count(&mut self, bytes: Bytes) -> Result<Bytes, Fault> {
        let len = bytes.len() as u64;
        if len < RELEASED_LEN {
            // Charge twice the size, because the encoding buffer doubles when it grows.
            self.buffers.try_grow_to(2 * len.next_power_of_two())?;
        }
        if bytes.len() < COUNTED_LEN_MIN {
            if !self.peer.memory().is_write_blocked() {
                return Ok(bytes);
            }
            // Charge a small chunk to the stream's buffers, because acks must flow even while the
            // share of response memory is used up.
            let memory = self.buffers.account().try_take(len + QUEUE_ENTRY_LEN)?;
            return Ok(Bytes::from_owner(CountedChunk {
                bytes,
                _memory: memory,
                _unwritten: None,
            }));
        }
        // Allow an overdraft, because the chunk's size was not known in advance and its deliveries
        // have already left their queues.
        let memory = match self.gate {
            Some(_) => self.account.overdraw(len),
            None => self.account.try_overdraw(len)?,
        };
        let watch = || self.peer.response_streams().watch(self.account.clone());
        let unwritten = Some(self.progress.get_or_insert_with(watch).add_chunk());
        Ok(Bytes::from_owner(CountedChunk { bytes, _memory: memory, _unwritten: unwritten }))
    }

    /// Drops the rest of the response, and returns the gRPC trailers that report the error. Chunks
    /// hold whole messages, so the client never receives a partial message.
    fn end(&mut self, refusal: &Fault) -> Result<Frame<Bytes>, axum::Error> {
        self.body = Body::empty();
        let fault = Fault::retry(format!("a response was dropped, because {}", refusal.message))
            .because(Reason::ResponseDropped);
        let mut trailers = HeaderMap::new();
        to_status(&fault).add_header(&mut trailers).map_err(axum::Error::new)?;
        Ok(Frame::trailers(trailers))
    }
}

impl HttpBody for ResponseStream {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if let Some(gate) = &mut self.gate {
            ready!(gate.poll_open(context));
        }
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        Poll::Ready(frame.map(|frame| match frame?.into_data() {
            Ok(bytes) => self.count(bytes).map(Frame::data).or_else(|refusal| self.end(&refusal)),
            Err(trailers) => Ok(trailers),
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::Peer;
    use crate::shares::{Holder, Pool, Resource};
    use futures::{FutureExt, StreamExt, stream};

    fn counted(body: Body, account: Account, gate: Option<DeliveryGate>) -> ResponseStream {
        let peer = Peer::new("10.0.0.1:4711".parse().unwrap(), None, false, Vec::new());
        let pool = Pool::new(Resource::ConnectionBytes, 1 << 20);
        let buffers = pool.account(&Holder::Operator).empty_permit();
        ResponseStream { body, account, gate, peer, buffers, progress: None }
    }

    #[test]
    fn a_stream_is_stalled_while_it_is_not_read_and_its_caller_has_its_share() {
        let pool = Pool::new(Resource::ResponseBytes, 4 << 20);
        let account = pool.account(&Holder::Network([10, 0, 0, 1].into()));
        let mut stream = counted(Body::empty(), account.clone(), None);
        let peer = stream.peer.clone();
        let stalls = || [(); 2].map(|()| peer.response_streams().count_stall());
        let [first, second] = [(); 2].map(|()| stream.count(vec![0; 1 << 20].into()).unwrap());
        assert_eq!(stalls(), [0, 0], "a consumer may pause below its share");
        let others = account.overdraw(2 << 20);
        assert_eq!(stalls(), [1, 2]);
        drop(first);
        assert_eq!(stalls(), [1, 2], "reading a chunk is progress");
        drop(others);
        assert_eq!(stalls(), [0, 0]);
        let _others = account.overdraw(3 << 20);
        drop(stream);
        assert_eq!(stalls(), [1, 2], "the last chunk outlives its stream");
        drop(second);
        assert_eq!(stalls(), [0, 0]);
    }

    #[test]
    fn small_chunks_count_while_the_socket_is_blocked() {
        let responses = Pool::new(Resource::ResponseBytes, 1 << 20).account(&Holder::Operator);
        let mut stream = counted(Body::empty(), responses, None);
        let chunk = Bytes::from(vec![0; 8 << 10]);
        let sent: Vec<_> = (0..200).map_while(|_| stream.count(chunk.clone()).ok()).collect();
        assert_eq!((sent.len(), stream.buffers.amount()), (200, 16 << 10));
        stream.peer.memory().set_write_blocked(true);
        let queued: Vec<_> = (0..200).map_while(|_| stream.count(chunk.clone()).ok()).collect();
        assert_eq!(queued.len(), 118);
        let refusal = stream.count(chunk.clone()).unwrap_err();
        assert!(refusal.message.contains("limits.connection_bytes"), "{refusal}");
        drop(queued);
        assert!(stream.count(chunk).is_ok());
    }

    #[tokio::test]
    async fn a_stream_pauses_while_its_unwritten_chunks_fill_the_share() {
        let pool = Pool::new(Resource::ResponseBytes, 4 << 20);
        let account = pool.account(&Holder::Network([10, 0, 0, 1].into()));
        let chunks = stream::repeat_with(|| Ok::<_, axum::Error>(vec![0_u8; 2 << 20]));
        let gate = Some(DeliveryGate::new(account.clone()));
        let counted = counted(Body::from_stream(chunks), account, gate);
        let mut chunks = Body::new(counted).into_data_stream();
        let first = chunks.next().await;
        let _second = chunks.next().await;
        assert_eq!(pool.status().used, 4 << 20);
        assert!(chunks.next().now_or_never().is_none());
        drop(first);
        assert!(chunks.next().await.is_some());
    }

    #[tokio::test]
    async fn a_native_stream_ends_before_its_responses_fill_the_pool() {
        let pool = Pool::new(Resource::ResponseBytes, 1 << 20);
        let account = pool.account(&Holder::Network([10, 0, 0, 1].into()));
        let chunks = stream::repeat_with(|| Ok::<_, axum::Error>(vec![0_u8; 32 << 10]));
        let mut counted = counted(Body::from_stream(chunks), account, None);
        let frames = stream::poll_fn(|context| Pin::new(&mut counted).poll_frame(context));
        let frames: Vec<_> = frames.take(100).map(Result::unwrap).collect().await;
        assert_eq!(pool.status().used, (768 + 64 + 32) << 10);
        let trailers = frames.last().and_then(Frame::trailers_ref).unwrap();
        let status = tonic::Status::from_header_map(trailers).unwrap();
        assert_eq!(status.code(), tonic::Code::Unavailable);
        assert!(status.message().contains("limits.response_bytes"), "{status}");
        assert!(pool.account(&Holder::Network([10, 0, 0, 2].into())).try_take(64 << 10).is_ok());
    }
}
