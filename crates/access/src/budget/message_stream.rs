//! Charges each partly received message of a gRPC stream to the client's memory budget, until the
//! service has handled that message.
//!
//! If no memory is free, the stream waits instead of failing. It reserves a message's full length
//! at once, so streams cannot deadlock on partial reservations. A chunk that contains only complete
//! messages needs no lock or timer.
//!
//! While a stream waits for memory, its unread data takes up to one stream window of the
//! connection's flow-control window, which the other streams need to finish their messages. Only a
//! few streams may therefore wait for long.

use super::request::{
    BODY_TIMEOUT, GRPC_PREFIX_LEN, PROGRESS_LEN, grpc_message_len, stalled_message,
};
use super::{CallBudget, Charge};
use crate::peer::{Peer, WatchedBody};
use crate::shares::{Account, Permit};
use axum::body::HttpBody;
use bytes::Bytes;
use danube_core::Fault;
use http_body::Frame;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, Sleep};
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

/// How long a stream may wait for memory if its connection already has the maximum number of
/// streams that wait without a deadline.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of received but unhandled body chunks for which a stream reserves memory.
const QUEUED_CHUNKS: u64 = 4;
/// The minimum and maximum size that is charged for one queued chunk. A service counts larger
/// messages itself.
const SMALL_CHUNK_LEN: u64 = 2 << 10;
const LARGE_CHUNK_LEN: u64 = 64 << 10;

/// Follows the boundaries of the messages in a stream of bytes.
#[derive(Default)]
pub(super) struct Framing {
    prefix: [u8; GRPC_PREFIX_LEN],
    /// How much of the current message has arrived, including its prefix.
    received: usize,
}

impl Framing {
    /// Returns the length of the incomplete message, once its prefix has arrived.
    pub(super) fn incomplete_len(&self) -> Option<usize> {
        grpc_message_len(&self.prefix[..self.received.min(GRPC_PREFIX_LEN)])
    }

    /// Advances over the next `bytes` of the stream, and returns whether a gRPC message ends in
    /// them.
    pub(super) fn advance(&mut self, mut bytes: &[u8]) -> bool {
        let mut has_completed = false;
        while !bytes.is_empty() {
            let missing = self.incomplete_len().unwrap_or(GRPC_PREFIX_LEN) - self.received;
            let (part, rest) = bytes.split_at(missing.min(bytes.len()));
            if self.received < GRPC_PREFIX_LEN {
                self.prefix[self.received..][..part.len()].copy_from_slice(part);
            }
            self.received += part.len();
            bytes = rest;
            if self.incomplete_len() == Some(self.received) {
                self.received = 0;
                has_completed = true;
            }
        }
        has_completed
    }
}

/// The state of the memory reservation for a partly received message.
enum Memory {
    None,
    /// The stream waits for memory. A spawned task does the waiting, so that a stream that is not
    /// polled cannot block the caller's other requests for memory.
    Awaited(AbortOnDropHandle<Result<Permit, Fault>>),
    Held {
        _charge: Charge,
    },
}

async fn wait_for_memory(peer: Peer, account: Account, len: usize) -> Result<Permit, Fault> {
    let place = peer.memory().begin_long_wait();
    if place.is_some() {
        Ok(account.take(len as u64).await)
    } else {
        account.take_within(len as u64, MEMORY_TIMEOUT).await
    }
}

/// The request body of a client-streaming call.
pub(super) struct MessageStream {
    body: WatchedBody,
    budget: CallBudget,
    framing: Framing,
    /// The memory for chunks that await their handler, sized by the largest chunk so far.
    buffers: Permit,
    memory: Memory,
    /// Whether the message for which `memory` was reserved has arrived in full.
    is_complete: bool,
    /// The timer that detects a stalled client. It is reset only when it expires.
    timer: Option<Pin<Box<Sleep>>>,
    /// The bytes received since the stall timer was set. A completed message counts as
    /// `PROGRESS_LEN`.
    progress: usize,
}

impl MessageStream {
    /// Wraps the request `body`. The memory for its queued chunks is taken from the reservation
    /// `buffers`.
    pub(super) fn new(
        body: WatchedBody,
        budget: CallBudget,
        buffers: &mut Permit,
    ) -> MessageStream {
        let framing = Framing::default();
        MessageStream {
            body,
            budget,
            framing,
            buffers: buffers.split_off(QUEUED_CHUNKS * SMALL_CHUNK_LEN),
            memory: Memory::None,
            is_complete: false,
            timer: None,
            progress: 0,
        }
    }

    fn poll_memory(&mut self, context: &mut Context<'_>, len: usize) -> Poll<Result<(), Status>> {
        if matches!(self.memory, Memory::None) {
            let account = &self.budget.identity.requests;
            let charge = self.budget.take_allowance(len);
            self.memory =
                match charge.or_else(|| account.take_if_free(len as u64).map(Charge::Pool)) {
                    Some(charge) => Memory::Held { _charge: charge },
                    None => {
                        let peer = self.budget.peer.clone();
                        let waiting = tokio::spawn(wait_for_memory(peer, account.clone(), len));
                        Memory::Awaited(AbortOnDropHandle::new(waiting))
                    }
                };
        }
        if let Memory::Awaited(waiting) = &mut self.memory {
            let Poll::Ready(permit) = Pin::new(waiting).poll(context) else {
                return self.body.poll_refusal(context).map(Err);
            };
            self.memory = Memory::None;
            let permit = permit.map_err(|_| Status::unavailable("the broker is stopping"))?;
            let permit = permit.map_err(|fault| Status::unavailable(fault.message))?;
            self.memory = Memory::Held { _charge: Charge::Pool(permit) };
            self.timer = None;
        }
        Poll::Ready(Ok(()))
    }

    /// Returns `Ready` if the client has stalled: it has sent fewer than `PROGRESS_LEN` bytes
    /// within `BODY_TIMEOUT`.
    fn poll_stalled(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(BODY_TIMEOUT)));
        loop {
            ready!(timer.as_mut().poll(context));
            if std::mem::take(&mut self.progress) < PROGRESS_LEN {
                return Poll::Ready(());
            }
            timer.as_mut().reset(Instant::now() + BODY_TIMEOUT);
        }
    }
}

impl HttpBody for MessageStream {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if std::mem::take(&mut self.is_complete) {
            self.memory = Memory::None;
        }
        let incomplete_len = self.framing.incomplete_len();
        if let Some(len) = incomplete_len {
            ready!(self.poll_memory(context, len))?;
        }
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) else {
            if incomplete_len.is_none() {
                return Poll::Pending;
            }
            ready!(self.poll_stalled(context));
            return Poll::Ready(Some(Err(Status::unavailable(stalled_message()))));
        };
        if let Some(Ok(frame)) = &frame
            && let Some(bytes) = frame.data_ref()
        {
            let chunk_len = (bytes.len() as u64).min(LARGE_CHUNK_LEN).next_power_of_two();
            let grown = self.buffers.try_grow_to(QUEUED_CHUNKS * chunk_len);
            grown.map_err(|fault| Status::unavailable(fault.message))?;
            self.progress = self.progress.saturating_add(bytes.len());
            if self.framing.advance(bytes) {
                self.is_complete = true;
                self.progress = PROGRESS_LEN;
            }
        }
        Poll::Ready(frame)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shares::{Holder, Pool, Resource};
    use futures::FutureExt as _;
    use proptest::prelude::*;

    #[tokio::test]
    async fn only_two_streams_of_a_connection_wait_for_long() {
        let peer = Peer::new("10.0.0.7:4711".parse().unwrap(), None, false, Vec::new());
        let account = Pool::new(Resource::RequestBytes, 100).account(&Holder::Operator);
        let all = account.try_take(100).unwrap();
        let wait = || Box::pin(wait_for_memory(peer.clone(), account.clone(), 10));
        let mut patient = [wait(), wait()];
        assert!(patient.iter_mut().all(|waiting| waiting.now_or_never().is_none()));
        let refusal = wait().await.unwrap_err();
        assert!(refusal.message.contains("limits.request_bytes"), "{refusal}");
        assert!(patient.iter_mut().all(|waiting| waiting.now_or_never().is_none()));
        drop(all);
        for waiting in patient {
            assert!(waiting.await.is_ok());
        }
        assert!(peer.memory().begin_long_wait().is_some());
    }

    proptest! {
        #[test]
        fn boundaries_do_not_depend_on_the_chunks(
            lens in prop::collection::vec(0..20_usize, 1..8),
            chunk_len in 1..30_usize,
        ) {
            let mut stream = Vec::new();
            let mut messages = Vec::new();
            for len in lens {
                let start = stream.len();
                stream.push(0);
                stream.extend((len as u32).to_be_bytes());
                stream.resize(stream.len() + len, 0xff);
                messages.push(start..stream.len());
            }
            let mut framing = Framing::default();
            let mut at = 0;
            for chunk in stream.chunks(chunk_len) {
                let ends = at + 1..=at + chunk.len();
                at += chunk.len();
                let completes = messages.iter().any(|message| ends.contains(&message.end));
                prop_assert_eq!(framing.advance(chunk), completes);
                let incomplete = messages
                    .iter()
                    .find(|message| (message.start + GRPC_PREFIX_LEN..message.end).contains(&at));
                prop_assert_eq!(framing.incomplete_len(), incomplete.map(ExactSizeIterator::len));
            }
        }
    }
}
