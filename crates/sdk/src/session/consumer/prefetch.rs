//! The prefetch buffer: messages from all topics of a consumer that the application has not taken
//! yet.
//!
//! Its size is bounded by the credit granted to the brokers, and the leases of its messages are
//! extended while they wait.

use super::message::Message;
use super::ranges::{DeliveryRanges, Range, first_common};
use super::session_consumer::DeliveryQueue;
use crate::error::Error;
use danube_wire::proto::stream::Extension;
use danube_wire::stream::{Delivered, Deliveries};
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

/// The lease of a prefetched message is extended once 1/3 of its duration has elapsed, so at least
/// 2/3 of it remains when the application takes the message.
const LEASE_RENEWAL_DIVISOR: u32 = 3;

/// Buffers a consumer's received messages and errors until the application takes them.
#[derive(Debug)]
pub(crate) struct PrefetchBuffer(Mutex<PrefetchState>);

#[derive(Debug, Default)]
struct PrefetchState {
    chunks: VecDeque<DeliveryChunk>,
    errors: VecDeque<Error>,
    /// Number of the consumer's topics that can still deliver messages. At zero, the message stream
    /// ends once the buffer is empty.
    live: usize,
    wakers: SmallVec<[Waker; 1]>,
}

/// Prefetched messages from one topic that arrived in the same frame and are leased for the same
/// time.
#[derive(Debug)]
pub(super) struct DeliveryChunk {
    queue: Arc<DeliveryQueue>,
    epoch: u32,
    /// Lease duration, or zero if the topic does not use acknowledgements.
    lease: Duration,
    extend_at: Instant,
    deliveries: VecDeque<Delivered>,
    freed: FreedCredit,
}

/// The lease extensions that are due for prefetched messages of one topic, with the delivery queue
/// to send them on.
pub(super) type DueExtensions = (Arc<DeliveryQueue>, Vec<Extension>);

/// Flow-control credit, in messages and encoded bytes, that was freed by removing messages from the
/// buffer.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct FreedCredit {
    pub(super) messages: u32,
    pub(super) bytes: u64,
}

impl FreedCredit {
    fn merge(&mut self, other: FreedCredit) {
        self.messages += other.messages;
        self.bytes += other.bytes;
    }

    fn add(&mut self, delivered: &Delivered) {
        self.messages += 1;
        self.bytes += delivered.encoded_len() as u64;
    }
}

impl DeliveryChunk {
    pub(super) fn new(
        queue: Arc<DeliveryQueue>,
        deliveries: Deliveries,
        now: Instant,
    ) -> DeliveryChunk {
        let Deliveries { epoch, lease_ms, messages, .. } = deliveries;
        let lease = Duration::from_millis(lease_ms);
        let extend_at = now + lease / LEASE_RENEWAL_DIVISOR;
        let deliveries = messages.into();
        let freed = FreedCredit::default();
        DeliveryChunk { queue, epoch, lease, extend_at, deliveries, freed }
    }

    /// Returns the time at which the leases of these prefetched messages must be extended, or
    /// `None` if their topic does not use acknowledgements.
    pub(super) fn extend_at(&self) -> Option<Instant> {
        (!self.lease.is_zero()).then_some(self.extend_at)
    }

    fn range(&self, delivered: &Delivered) -> Range {
        let first = delivered.offset.0;
        let attempt = delivered.attempt;
        Range { first, count: 1, attempt, epoch: self.epoch }
    }

    fn take(&mut self) -> Option<Message> {
        let delivered = self.deliveries.pop_front()?;
        self.freed.add(&delivered);
        Some(Message {
            queue: Arc::clone(&self.queue),
            epoch: self.epoch,
            is_leased: !self.lease.is_zero(),
            offset: delivered.offset.0,
            attempt: delivered.attempt,
            record: delivered.record,
        })
    }
}

impl PrefetchBuffer {
    /// Creates an empty prefetch buffer for a consumer of `live` topics.
    pub(super) fn new(live: usize) -> PrefetchBuffer {
        PrefetchBuffer(Mutex::new(PrefetchState { live, ..PrefetchState::default() }))
    }

    /// Polls for the next message. Yields `None` once the buffer is empty and all topics have
    /// ended.
    pub(crate) fn poll_next(
        &self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Message, Error>>> {
        let mut state = self.0.lock();
        if let Some(taken) = state.take() {
            drop(state);
            return Poll::Ready(Some(taken.map(TakenMessage::return_credit)));
        }
        if state.live == 0 {
            return Poll::Ready(None);
        }
        if !state.wakers.iter().any(|waker| waker.will_wake(context.waker())) {
            state.wakers.push(context.waker().clone());
        }
        Poll::Pending
    }

    /// Moves buffered messages to `into` until it holds `max`, without waiting.
    pub(crate) fn take_ready(&self, max: usize, into: &mut Vec<Message>) {
        while into.len() < max {
            let mut state = self.0.lock();
            // Leave any error for the next `poll_next`.
            let Some(chunk) = state.chunks.front() else { return };
            let available = chunk.deliveries.len() + state.chunks.len() - 1;
            let Some(Ok(taken)) = state.take() else { return };
            drop(state);
            into.reserve(available.min(max - into.len()));
            into.push(taken.return_credit());
        }
    }

    pub(super) fn push(&self, chunk: DeliveryChunk) {
        self.change(|state| state.chunks.push_back(chunk));
    }

    /// Records that one of the consumer's topics will deliver no more messages, and queues `error`,
    /// if any, for the application.
    pub(super) fn end_topic(&self, error: Option<Error>) {
        self.change(|state| {
            state.live -= 1;
            state.errors.extend(error);
        });
    }

    /// Counts one more topic that can deliver messages.
    pub(super) fn add_topic(&self) {
        self.0.lock().live += 1;
    }

    fn change(&self, change: impl FnOnce(&mut PrefetchState)) {
        let mut state = self.0.lock();
        change(&mut state);
        let wakers = std::mem::take(&mut state.wakers);
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Discards the buffered messages whose delivery queue has ended according to `has_ended`, for
    /// example after a disconnect. The broker redelivers them. Returns the flow-control credit that
    /// this frees.
    pub(super) fn discard(&self, has_ended: impl Fn(&DeliveryQueue) -> bool) -> FreedCredit {
        let mut credit = FreedCredit::default();
        self.0.lock().chunks.retain(|chunk| {
            let is_ended = has_ended(&chunk.queue);
            if is_ended {
                credit.merge(chunk.freed);
                chunk.deliveries.iter().for_each(|delivered| credit.add(delivered));
            }
            !is_ended
        });
        credit
    }

    /// Discards the buffered messages whose leases the broker reported as lost. Returns the
    /// flow-control credit that this frees.
    pub(super) fn discard_stale(&self, queue: &Arc<DeliveryQueue>, stale: &[Range]) -> FreedCredit {
        let mut credit = FreedCredit::default();
        let mut state = self.0.lock();
        for chunk in state.chunks.iter_mut().filter(|chunk| Arc::ptr_eq(&chunk.queue, queue)) {
            let mut deliveries = std::mem::take(&mut chunk.deliveries);
            deliveries.retain(|delivered| {
                let range = chunk.range(delivered);
                let is_stale = stale.iter().any(|stale| first_common(stale, &range).is_some());
                if is_stale {
                    credit.add(delivered);
                }
                !is_stale
            });
            chunk.deliveries = deliveries;
        }
        credit
    }

    /// Returns the lease extensions to send now for buffered messages, grouped by delivery queue,
    /// and the time at which the next extension is due.
    pub(super) fn due_extensions(&self, now: Instant) -> (Vec<DueExtensions>, Option<Instant>) {
        let mut due = Vec::new();
        let mut next = None;
        let mut state = self.0.lock();
        for chunk in &mut state.chunks {
            if chunk.lease.is_zero() || chunk.deliveries.is_empty() {
                continue;
            }
            if chunk.extend_at <= now {
                chunk.extend_at = now + chunk.lease / LEASE_RENEWAL_DIVISOR;
                let mut ranges = DeliveryRanges::default();
                chunk.deliveries.iter().for_each(|d| ranges.push(chunk.range(d)));
                let by_ms = u64::try_from(chunk.lease.as_millis()).unwrap_or(u64::MAX);
                let ranges = ranges.into_sorted().into_iter();
                let extensions = ranges.map(|range| Extension { range: Some(range), by_ms });
                due.push((Arc::clone(&chunk.queue), extensions.collect()));
            }
            next = Some(next.map_or(chunk.extend_at, |next: Instant| next.min(chunk.extend_at)));
        }
        (due, next)
    }
}

/// A message removed from the prefetch buffer, and the flow-control credit to grant the broker once
/// the buffer's lock is released.
struct TakenMessage {
    message: Message,
    credit: Option<FreedCredit>,
}

impl TakenMessage {
    fn return_credit(self) -> Message {
        if let Some(credit) = self.credit {
            self.message.queue.return_credit(credit);
        }
        self.message
    }
}

impl PrefetchState {
    fn take(&mut self) -> Option<Result<TakenMessage, Error>> {
        while let Some(chunk) = self.chunks.front_mut() {
            let message = chunk.take();
            let is_empty = chunk.deliveries.is_empty();
            // Return credit in bulk, because each return takes the session consumer's lock.
            let is_due = is_empty || chunk.queue.should_send_credit(chunk.freed);
            let credit = is_due.then(|| std::mem::take(&mut chunk.freed));
            if is_empty {
                let chunk = self.chunks.pop_front();
                if let (None, Some(chunk), Some(credit)) = (&message, chunk, credit) {
                    // The chunk's last deliveries were discarded as stale; return the credit it
                    // still holds.
                    chunk.queue.return_credit(credit);
                }
            }
            if let Some(message) = message {
                return Some(Ok(TakenMessage { message, credit }));
            }
        }
        self.errors.pop_front().map(Err)
    }
}
