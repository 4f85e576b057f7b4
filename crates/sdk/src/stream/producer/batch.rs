//! Sealed publish batches (those that accept no more messages), their buffers, and tracking of
//! which of their messages the broker has acknowledged or rejected.
//!
//! Invariant: each message gets exactly one publish result, even if the broker responds to it
//! several times.

use super::receipt::{BatchState, PublishOutcome};
use crate::error::Error;
use bytes::{Bytes, BytesMut};
use danube_wire::stream::EncodedMessages;
use smallvec::SmallVec;
use std::cell::RefCell;
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

/// Target size of the encoded messages in one frame; a larger batch is sent in a frame of its own.
///
/// The broker processes only complete frames, so one large frame with all pending messages would
/// stop client, broker and disk from working in parallel. The value is just below 64 KiB, the
/// amount that the TLS layer writes and the broker reads in one system call.
const FRAME_LEN_MAX: usize = 60 * 1024;

/// The buffer of a publish batch of up to this many bytes is carved from a shared thread-local
/// block instead of being allocated separately.
const SMALL_LEN_MAX: usize = 2 * 1024;
/// Size in bytes of the thread-local block from which the buffers of small batches are carved. A
/// block is freed when the last batch in it is dropped.
const BLOCK_LEN: usize = 32 * 1024;

/// Allocates a buffer for a batch of about `len` bytes. Small buffers come from a thread-local
/// block: with many topics every message is its own batch, allocated on one thread and freed on
/// another, which is slow with system allocators.
pub(super) fn buffer(len: usize) -> BytesMut {
    thread_local!(static BLOCK: RefCell<BytesMut> = RefCell::default());
    if len > SMALL_LEN_MAX {
        return BytesMut::with_capacity(len);
    }
    BLOCK.with_borrow_mut(|block| {
        if block.capacity() < len {
            *block = BytesMut::with_capacity(BLOCK_LEN);
        }
        let rest = block.split_off(len);
        std::mem::replace(block, rest)
    })
}

/// The number of message bytes that still fit into the frame being assembled.
#[derive(Debug)]
pub(crate) struct FrameBudget(usize);

impl FrameBudget {
    /// Returns the byte budget of an empty outgoing frame: the whole target frame size.
    pub(crate) fn full() -> FrameBudget {
        FrameBudget(FRAME_LEN_MAX)
    }

    pub(crate) fn is_used_up(&self) -> bool {
        self.0 == 0
    }

    pub(crate) fn spend(&mut self, len: usize) {
        self.0 = self.0.saturating_sub(len);
    }
}

/// The publish result for a range of messages in a batch, which has yet to be passed to the futures
/// that wait for it.
#[derive(Debug)]
pub(super) struct Resolution {
    pub(super) state: Arc<BatchState>,
    pub(super) messages: Range<u32>,
    pub(super) outcome: PublishOutcome,
}

/// A list of publish results to pass to waiting futures. One result is stored without allocating,
/// because a response usually covers one batch.
pub(super) type Resolutions = SmallVec<Resolution, 1>;

impl Resolution {
    /// Passes the publish result to the receipts of these messages and wakes the tasks that await
    /// them.
    pub(super) fn deliver(self) {
        self.state.resolve(self.messages, self.outcome);
    }
}

/// A publish batch that accepts no more messages, and in which some messages still await the
/// broker's response.
#[derive(Debug)]
pub(super) struct SealedBatch {
    pub(super) state: Arc<BatchState>,
    pub(super) messages: EncodedMessages,
    pub(super) deadline: Instant,
    /// Sequence number of the first message, or 0 until the batch is sent.
    pub(super) first_sequence: u64,
    /// Index of this batch's first message within the original batch that `state` tracks. It is
    /// nonzero only if this batch was split off for a partial resend.
    base: u32,
    /// Indexes of the messages that have no response yet, in order.
    unresolved: UnresolvedMessages,
}

/// The messages of a batch that have no response yet. `All` avoids an allocation in the common case
/// of one response per batch.
#[derive(Debug)]
enum UnresolvedMessages {
    All,
    Some(Vec<Range<u32>>),
}

impl SealedBatch {
    pub(super) fn new(
        state: Arc<BatchState>,
        messages: EncodedMessages,
        deadline: Instant,
    ) -> SealedBatch {
        SealedBatch {
            state,
            messages,
            deadline,
            first_sequence: 0,
            base: 0,
            unresolved: UnresolvedMessages::All,
        }
    }

    /// Returns the encoded size in bytes.
    pub(super) fn len(&self) -> u64 {
        self.messages.bytes().len() as u64
    }

    /// Returns the sequence number that follows the last message.
    pub(super) fn end_sequence(&self) -> u64 {
        self.first_sequence + u64::from(self.messages.count())
    }

    pub(super) fn is_resolved(&self) -> bool {
        matches!(&self.unresolved, UnresolvedMessages::Some(ranges) if ranges.is_empty())
    }

    /// Returns the messages that have no result yet, each with its index in [`state`](Self::state).
    pub(super) fn unresolved_messages(&self) -> impl Iterator<Item = (u32, Bytes)> {
        let is_unresolved = |index: &u32| match &self.unresolved {
            UnresolvedMessages::All => true,
            UnresolvedMessages::Some(ranges) => ranges.iter().any(|range| range.contains(index)),
        };
        (0_u32..)
            .zip(self.messages.ranges())
            .filter(move |(index, _)| is_unresolved(index))
            .map(|(index, range)| (self.base + index, self.messages.bytes().slice(range)))
    }

    /// Records `outcome` as the publish result of the messages with these sequence numbers, except
    /// those that already have a result. Appends the new results to `resolved`.
    pub(super) fn resolve(
        &mut self,
        sequences: Range<u64>,
        outcome: &impl Fn(u64) -> PublishOutcome,
        resolved: &mut Resolutions,
    ) {
        let index = |sequence: u64| {
            let within = sequence.saturating_sub(self.first_sequence);
            u32::try_from(within).unwrap_or(u32::MAX).min(self.messages.count())
        };
        let covered = index(sequences.start)..index(sequences.end);
        let mut rest = Vec::new();
        let all = 0..self.messages.count();
        let before = match &self.unresolved {
            UnresolvedMessages::All => std::slice::from_ref(&all),
            UnresolvedMessages::Some(ranges) => ranges.as_slice(),
        };
        for range in before {
            let overlap = range.start.max(covered.start)..range.end.min(covered.end);
            if overlap.is_empty() {
                rest.push(range.clone());
                continue;
            }
            let outcome = outcome(self.first_sequence + u64::from(overlap.start));
            resolved.push(self.resolution(&overlap, outcome));
            let outside = [range.start..overlap.start, overlap.end..range.end];
            rest.extend(outside.into_iter().filter(|part| !part.is_empty()));
        }
        self.unresolved = UnresolvedMessages::Some(rest);
    }

    /// Records `error` as the publish result of every message in the batch that has no result yet.
    pub(super) fn fail(&mut self, error: &Error, resolved: &mut Resolutions) {
        let all = self.first_sequence..self.end_sequence();
        self.resolve(all, &|_| PublishOutcome::Failed(Box::new(error.clone())), resolved);
    }

    fn resolution(&self, messages: &Range<u32>, outcome: PublishOutcome) -> Resolution {
        Resolution {
            state: Arc::clone(&self.state),
            messages: self.base + messages.start..self.base + messages.end,
            outcome,
        }
    }

    /// Splits off the messages from sequence number `sequence` on as a new batch, so that only they
    /// are resent. Returns `None` if `sequence` is not after the first message and within the
    /// batch, or if an earlier message still awaits its response; the whole batch must then be
    /// resent.
    pub(super) fn split_off_unresolved(&mut self, sequence: u64) -> Option<SealedBatch> {
        let at = u32::try_from(sequence.checked_sub(self.first_sequence)?).ok()?;
        if at == 0 || at >= self.messages.count() {
            return None;
        }
        let UnresolvedMessages::Some(ranges) = &self.unresolved else { return None };
        if ranges.iter().any(|range| range.start < at) {
            return None;
        }
        let unresolved = ranges.iter().map(|range| range.start - at..range.end - at).collect();
        let (front, back) = split(&self.messages, at);
        let rest = SealedBatch {
            state: Arc::clone(&self.state),
            messages: back,
            deadline: self.deadline,
            first_sequence: sequence,
            base: self.base + at,
            unresolved: UnresolvedMessages::Some(unresolved),
        };
        self.messages = front;
        self.unresolved = UnresolvedMessages::Some(Vec::new());
        Some(rest)
    }
}

/// Splits encoded messages after the first `at`, without copying.
fn split(messages: &EncodedMessages, at: u32) -> (EncodedMessages, EncodedMessages) {
    let bytes = messages.bytes();
    let boundary = messages.ranges().take(at as usize).last().map_or(0, |range| range.end);
    let rest = messages.count() - at;
    (
        EncodedMessages::new(bytes.slice(..boundary), at),
        EncodedMessages::new(bytes.slice(boundary..), rest),
    )
}
