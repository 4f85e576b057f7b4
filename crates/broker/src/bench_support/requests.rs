//! Encodes a benchmark's requests and feeds them to a stream.

use bytes::{Bytes, BytesMut};
use danube_core::WallMs;
use danube_wire::proto::stream as proto;
use danube_wire::stream::{self as wire, Batch, ClientFrame, EncodedMessages, Message};
use futures::Stream;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// Byte credit in each grant; large enough never to limit delivery.
const CREDIT_BYTES: u64 = 1 << 30;
/// Stream-local ID of a stream's only consumer.
pub(super) const CONSUMER: u32 = 1;

/// The workload that a benchmark publishes.
#[derive(Debug, Clone)]
pub struct Load {
    /// Messages per publish frame.
    pub batch: u32,
    /// Payload size in bytes.
    pub len: usize,
    /// Messages per round. Must be a multiple of the batch size and of the 100 messages per ack.
    pub messages: u32,
}

/// The request body of a stream, to which the benchmark pushes encoded frames.
#[derive(Clone, Default)]
pub(super) struct RequestFeed(Arc<Mutex<RequestFeedState>>);

#[derive(Default)]
struct RequestFeedState {
    chunks: VecDeque<Bytes>,
    waker: Option<Waker>,
}

impl RequestFeed {
    pub(super) fn push(&self, chunk: Bytes) {
        let mut state = self.0.lock();
        state.chunks.push_back(chunk);
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl Stream for RequestFeed {
    type Item = Result<Bytes, Infallible>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut state = self.0.lock();
        if let Some(chunk) = state.chunks.pop_front() {
            return Poll::Ready(Some(Ok(chunk)));
        }
        state.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

/// Encodes a client frame in its wire format.
pub(super) fn framed(batches: Vec<Batch>, rest: proto::ClientFrame) -> Bytes {
    wire::encode(&ClientFrame { batches, rest }).expect("the frame is within the size limit")
}

pub(super) fn messages(load: &Load) -> EncodedMessages {
    let payload = vec![b'd'; load.len];
    let publish_time = WallMs(1_700_000_000_000);
    let message = Message { payload: &payload, publish_time, ..Message::default() };
    let mut out = BytesMut::new();
    (0..load.batch).for_each(|_| EncodedMessages::put(&mut out, &message));
    EncodedMessages::new(out.freeze(), load.batch)
}

pub(super) fn credit_for(messages: u32) -> proto::Credit {
    proto::Credit { consumer: CONSUMER, messages, bytes: CREDIT_BYTES }
}
