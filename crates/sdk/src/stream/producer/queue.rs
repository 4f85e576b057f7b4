//! The send queue of one producer on one partition: a state machine without I/O or a clock.
//!
//! ```text
//!  put ─▶ [open batch] ─▶ [sealed, not sent] ─▶ [in flight] ─▶ resolved
//!                               ▲                    │
//!                               └────── resend ◀─────┘
//! ```
//!
//! A batch gets its sequence numbers when it is first sent. So that the broker can deduplicate it,
//! a resent batch has the same messages and the same sequence numbers. It is renumbered only if the
//! broker reports that nothing from its first number on is stored.
//!
//! Invariant: sent sequence numbers have no gaps, and each message is resolved (acknowledged or
//! failed) exactly once.

mod rerouting;
mod responses;

use super::batch::{FrameBudget, Resolutions, SealedBatch, buffer};
use super::receipt::{BatchState, Receipt};
use crate::error::{Error, StreamFailure};
use crate::message::PublishOrigin;
use bytes::BytesMut;
use danube_core::prefetch::CacheLines;
use danube_wire::proto::stream::ProducerOpened;
use danube_wire::stream::{Batch, EncodedMessages, Message};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Number of in-flight batches at which a partial batch is held back until a response arrives, so
/// that many small publishes merge into a few large batches.
const SMALL_BATCHES_IN_FLIGHT_MAX: usize = 4;
/// Maximum size in bytes of the protobuf tag and length that precede a message.
const DELIMITER_LEN_MAX: usize = 6;
/// Minimum backoff before resending after a retryable refusal.
const RESEND_BACKOFF_MIN: Duration = Duration::from_millis(5);

/// The batching limits and the publish timeout of a producer.
#[derive(Debug, Clone)]
pub(crate) struct BatchLimits {
    pub(crate) batch_messages_max: u32,
    pub(crate) batch_bytes_max: usize,
    pub(crate) linger: Duration,
    /// Maximum time from the publish call to the broker's response.
    pub(crate) timeout: Duration,
}

/// The flow-control window that the broker grants to a producer.
#[derive(Debug, Clone, Copy)]
struct SendWindow {
    batches: usize,
    bytes: u64,
    message_bytes_max: u64,
}

/// The batch that is currently being filled.
#[derive(Debug)]
struct OpenBatch {
    buffer: BytesMut,
    count: u32,
    state: Arc<BatchState>,
    /// Time at which the first message was added.
    since: Instant,
}

/// The state of resending after the broker rejected a batch with a retryable error. Nothing is sent
/// before `until`. Then a single probe batch is resent, and nothing more until it has its result,
/// so that responses to earlier sends cannot be mistaken for responses to the resend.
#[derive(Debug, Clone)]
struct ResendBackoff {
    until: Instant,
    /// Sequence numbers of the probe: the one batch that is resent first after the backoff. `None`
    /// until it is sent.
    probe: Option<Range<u64>>,
}

impl ResendBackoff {
    /// Returns whether `sequence` belongs to the probe: the one batch that was resent first after
    /// the backoff.
    fn is_probe(&self, sequence: u64) -> bool {
        self.probe.as_ref().is_some_and(|probe| probe.contains(&sequence))
    }
}

/// The action that the send queue's owner must take after a response or a timeout.
#[derive(Debug)]
pub(super) enum QueueAction {
    /// The send queue needs no action from its owner, and the producer stays open.
    Continue,
    /// Reopen the producer, to learn from the broker which messages are stored.
    Reopen(StreamFailure),
    /// The producer has failed permanently.
    Fail(Error),
}

/// Batches a partition's outgoing messages and tracks them until they are acknowledged.
#[derive(Debug)]
pub(super) struct SendQueue {
    /// Description of the producer, for error messages.
    description: String,
    limits: BatchLimits,
    window: SendWindow,
    origin: Arc<PublishOrigin>,
    schema: Option<(u64, u32)>,
    warning: Option<String>,
    /// The batch being filled. It is allocated on the first message, so an idle producer holds no
    /// buffer.
    open: Option<OpenBatch>,
    /// Size in bytes of the previous batch, used to size the next buffer.
    last_len: usize,
    batches: VecDeque<SealedBatch>,
    /// Number of batches at the front of `batches` that are in flight.
    in_flight: usize,
    in_flight_bytes: u64,
    next_sequence: u64,
    /// Encoded size in bytes of all messages that are queued or await the broker's response.
    bytes: u64,
    /// Whether the producer is open on a broker.
    is_attached: bool,
    backoff: Option<ResendBackoff>,
    /// The broker's reason for the last retryable rejection, to include in a timeout error. Cleared
    /// by the next ack.
    refusal: Option<String>,
    fatal_error: Option<Error>,
    rerouting: rerouting::Rerouting,
    resolved: Resolutions,
}

impl SendQueue {
    pub(super) fn new(description: String, topic: Arc<str>, limits: BatchLimits) -> SendQueue {
        let origin = PublishOrigin { topic, producer_id: 0, broker_url: String::new() };
        SendQueue {
            description,
            limits,
            window: SendWindow { batches: 1, bytes: 0, message_bytes_max: u64::MAX },
            origin: Arc::new(origin),
            schema: None,
            warning: None,
            open: None,
            last_len: 0,
            batches: VecDeque::new(),
            in_flight: 0,
            in_flight_bytes: 0,
            next_sequence: 1,
            bytes: 0,
            is_attached: false,
            backoff: None,
            refusal: None,
            fatal_error: None,
            rerouting: rerouting::Rerouting::default(),
            resolved: Resolutions::new(),
        }
    }

    /// Takes the publish results recorded since the last call. The caller must pass them to the
    /// waiting receipts after releasing the queue's lock.
    pub(super) fn resolutions(&mut self) -> Resolutions {
        std::mem::take(&mut self.resolved)
    }

    /// Returns the memory that handling an ack of the oldest batch will touch, so that it can be
    /// prefetched into the CPU cache.
    pub(super) fn cache_lines(&self) -> [CacheLines; 2] {
        [
            CacheLines::counts(&self.origin),
            self.batches.front().map(CacheLines::of).unwrap_or_default(),
        ]
    }

    /// Returns the warning, if any, that the broker sent when the producer was last opened on it.
    pub(super) fn warning(&self) -> Option<&str> {
        self.warning.as_deref()
    }

    /// Returns the schema id and version that the broker assigned.
    pub(super) fn schema(&self) -> Option<(u64, u32)> {
        self.schema
    }

    /// Returns whether a linger time is configured.
    pub(super) fn lingers(&self) -> bool {
        !self.limits.linger.is_zero()
    }

    /// Returns whether [`may_send`](Self::may_send) depends on the current time.
    pub(super) fn waits_for_time(&self) -> bool {
        self.lingers() || self.backoff.is_some()
    }

    /// Returns whether no message is queued or in flight.
    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty() && self.open.is_none()
    }

    /// Returns whether any batch is in flight.
    pub(super) fn has_in_flight(&self) -> bool {
        self.in_flight > 0
    }

    /// Returns whether a full or flushed batch is waiting to be sent.
    pub(super) fn has_sealed(&self) -> bool {
        self.in_flight < self.batches.len()
    }

    /// Adds `message` to the open batch. Returns `None` if the flow-control window is full.
    ///
    /// # Errors
    /// Fails if the message is too large or the producer has failed permanently.
    pub(super) fn put(
        &mut self,
        message: &Message<'_>,
        now: impl FnOnce() -> Instant,
    ) -> Result<Option<Receipt>, Error> {
        if let Some(error) = &self.fatal_error {
            return Err(error.clone());
        }
        let message = Message { schema: message.schema.or(self.schema), ..*message };
        let len = message.encoded_len() as u64;
        if len > self.window.message_bytes_max {
            let mut reason = format!(
                "a message of `{len}` bytes is larger than {}, the broker's size limit; \
                 split it, or publish a reference to it",
                self.window.message_bytes_max
            );
            crate::reason::attach(&mut reason, crate::Reason::MessageTooLarge);
            return Err(Error::refused(danube_core::FaultKind::Invalid, &self.description, reason));
        }
        if self.bytes > 0 && self.bytes + len > self.window.bytes {
            return Ok(None);
        }
        Ok(Some(self.append(&message, len as usize, now)))
    }

    /// Adds `message`, whose encoded size is `len`, to the open batch.
    #[inline]
    fn append(
        &mut self,
        message: &Message<'_>,
        len: usize,
        now: impl FnOnce() -> Instant,
    ) -> Receipt {
        let open = self.open.get_or_insert_with(|| {
            let buffer = buffer(self.last_len.max(len + DELIMITER_LEN_MAX));
            OpenBatch { buffer, count: 0, state: Arc::default(), since: now() }
        });
        let before = open.buffer.len();
        EncodedMessages::put(&mut open.buffer, message);
        self.bytes += (open.buffer.len() - before) as u64;
        let receipt = Receipt::new(Arc::clone(&open.state), open.count);
        open.count += 1;
        if open.count >= self.limits.batch_messages_max
            || open.buffer.len() >= self.limits.batch_bytes_max
        {
            self.seal();
        }
        receipt
    }

    /// Closes the batch being filled so that it is sent without waiting for the linger time.
    /// Returns the states of all batches that the broker has not yet acknowledged or rejected.
    pub(super) fn flush(&mut self) -> Vec<Arc<BatchState>> {
        self.seal();
        let own = self.batches.iter().map(|batch| Arc::clone(&batch.state));
        self.rerouting.unresolved().chain(own).collect()
    }

    fn seal(&mut self) {
        let Some(OpenBatch { buffer, count, state, since }) = self.open.take() else { return };
        state.sealed(count);
        self.last_len = buffer.len().min(self.limits.batch_bytes_max);
        let messages = EncodedMessages::new(buffer.freeze(), count);
        self.batches.push_back(SealedBatch::new(state, messages, since + self.limits.timeout));
    }

    /// Appends the batches that may be sent now to `out`, until the frame's byte `budget` is used
    /// up. Returns whether a batch that was ready to send did not fit.
    pub(super) fn take(
        &mut self,
        producer: u32,
        now: Instant,
        budget: &mut FrameBudget,
        out: &mut Vec<Batch>,
    ) -> bool {
        while self.may_send(now) {
            if budget.is_used_up() {
                return true;
            }
            if self.in_flight == self.batches.len() {
                self.seal();
            }
            let batch = &mut self.batches[self.in_flight];
            if batch.first_sequence == 0 {
                batch.first_sequence = self.next_sequence;
            }
            self.next_sequence = self.next_sequence.max(batch.end_sequence());
            budget.spend(batch.messages.bytes().len());
            if let Some(backoff) = &mut self.backoff {
                backoff.probe = Some(batch.first_sequence..batch.end_sequence());
            }
            out.push(Batch {
                producer,
                first_sequence: batch.first_sequence,
                messages: batch.messages.clone(),
            });
            self.in_flight += 1;
            self.in_flight_bytes += batch.messages.bytes().len() as u64;
        }
        false
    }

    /// Returns whether [`take`](Self::take) would yield a batch.
    pub(super) fn may_send(&self, now: Instant) -> bool {
        let held = self
            .backoff
            .as_ref()
            .is_some_and(|backoff| backoff.probe.is_some() || now < backoff.until);
        if !self.is_attached || held || self.awaits_rerouting() {
            return false;
        }
        let len = match (self.batches.get(self.in_flight), &self.open) {
            (Some(batch), _) => batch.len(),
            (None, Some(open)) if self.is_ready(open, now) => open.buffer.len() as u64,
            (None, _) => return false,
        };
        let fits = self.in_flight_bytes + len <= self.window.bytes;
        self.in_flight == 0 || (self.in_flight < self.window.batches && fits)
    }

    fn is_ready(&self, open: &OpenBatch, now: Instant) -> bool {
        let lingered = self.limits.linger.is_zero() || now >= open.since + self.limits.linger;
        lingered && self.in_flight < SMALL_BATCHES_IN_FLIGHT_MAX
    }

    /// Returns the next time after `now` at which a linger, a resend backoff or a publish timeout
    /// expires.
    pub(super) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let oldest = self.batches.front().map(|batch| batch.deadline);
        let open = self.open.as_ref().map(|open| open.since + self.limits.timeout);
        let linger = self.open.as_ref().map(|open| open.since + self.limits.linger);
        let backoff = self
            .backoff
            .as_ref()
            .filter(|backoff| backoff.probe.is_none())
            .map(|backoff| backoff.until);
        [oldest, open, linger, backoff].into_iter().flatten().filter(|at| *at > now).min()
    }

    /// Handles the broker's confirmation that the producer is open: applies the flow-control window
    /// that it granted, and prepares all unacknowledged batches to be resent.
    pub(super) fn attached(&mut self, opened: &ProducerOpened, broker_url: &str) {
        self.window = SendWindow {
            batches: (opened.window_batches as usize).max(1),
            bytes: opened.window_bytes,
            message_bytes_max: match opened.message_bytes_max {
                0 => u64::MAX,
                max => max,
            },
        };
        self.schema = opened.schema_id.zip(opened.schema_version);
        self.warning.clone_from(&opened.warning);
        self.origin = Arc::new(PublishOrigin {
            topic: Arc::clone(&self.origin.topic),
            producer_id: opened.producer_id,
            broker_url: broker_url.to_owned(),
        });
        self.in_flight = 0;
        self.in_flight_bytes = 0;
        self.backoff = None;
        self.is_attached = true;
        self.rerouting.refused_from = None;
        let last_stored = opened.last_sequence;
        let first_unstored =
            self.batches.iter().position(|b| !(1..=last_stored).contains(&b.first_sequence));
        let renumber_from = first_unstored.unwrap_or(self.batches.len());
        let kept_end = self.batches.iter().take(renumber_from).map(SealedBatch::end_sequence).max();
        self.next_sequence = kept_end.unwrap_or(0).max(last_stored + 1);
        self.renumber(renumber_from, self.next_sequence);
    }

    /// Stops sending after the stream to the broker is lost. Unacknowledged batches are kept, to
    /// be resent once the producer has reconnected.
    pub(super) fn detached(&mut self) {
        self.is_attached = false;
        self.in_flight = 0;
        self.in_flight_bytes = 0;
        self.backoff = None;
    }

    /// Records why the producer could not be opened, to include it in timeout errors.
    pub(super) fn open_failed(&mut self, error: &Error) {
        self.refusal = Some(error.to_string());
    }

    /// Assigns new consecutive sequence numbers, starting at `sequence`, to the batches from index
    /// `from` on that have been sent before.
    fn renumber(&mut self, from: usize, mut sequence: u64) {
        for batch in self.batches.range_mut(from..).take_while(|b| b.first_sequence > 0) {
            batch.first_sequence = sequence;
            sequence = batch.end_sequence();
        }
    }

    fn remove(&mut self, at: usize) -> SealedBatch {
        let batch = self.batches.remove(at).expect("the batch index is in range");
        self.bytes -= batch.len();
        if self.backoff.as_ref().is_some_and(|backoff| backoff.is_probe(batch.first_sequence)) {
            self.backoff = None;
        }
        if at < self.in_flight {
            self.in_flight -= 1;
            self.in_flight_bytes -= batch.len();
        }
        batch
    }

    /// Fails the messages whose publish timeout has expired.
    pub(super) fn expire(&mut self, now: Instant) -> QueueAction {
        // Include the last refusal, so that the caller learns the cause of the timeout.
        let why = self.refusal.as_ref().map(|why| format!(" (last refused: {why})"));
        let why = why.unwrap_or_default();
        let doing =
            format!("publish by {} (the message may or may not be stored){why}", self.description);
        let error = Error::Timeout { doing, after: self.limits.timeout };
        if self.open.as_ref().is_some_and(|open| now >= open.since + self.limits.timeout) {
            self.seal();
        }
        let mut leaves_a_gap = false;
        let mut at = 0;
        while at < self.batches.len() {
            if now < self.batches[at].deadline {
                at += 1;
                continue;
            }
            let is_refused = at >= self.in_flight || self.backoff.is_some();
            let mut batch = self.remove(at);
            batch.fail(&error, &mut self.resolved);
            leaves_a_gap |= is_refused && batch.first_sequence > 0;
        }
        if leaves_a_gap && self.is_attached {
            QueueAction::Reopen(self.sequence_gap_failure())
        } else {
            QueueAction::Continue
        }
    }

    /// Fails all pending messages, and all future ones, with `error`.
    pub(super) fn fail(&mut self, error: Error) {
        self.seal();
        self.is_attached = false;
        while !self.batches.is_empty() {
            let mut batch = self.remove(0);
            batch.fail(&error, &mut self.resolved);
        }
        self.fatal_error.get_or_insert(error);
    }
}

#[cfg(test)]
mod tests;
