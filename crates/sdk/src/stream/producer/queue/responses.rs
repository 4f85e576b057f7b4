//! Applies the broker's acks and refusals to the send queue.
//!
//! Invariant: after a retryable rejection, only one batch is resent until that batch has its
//! result, so a response to an earlier send cannot be mistaken for a response to the resend.

use super::{QueueAction, RESEND_BACKOFF_MIN, ResendBackoff, SendQueue};
use crate::error::{Error, StreamFailure};
use crate::stream::producer::batch::SealedBatch;
use crate::stream::producer::receipt::PublishOutcome;
use danube_core::{FaultKind, Reason};
use danube_wire::proto::stream::{PublishAck, PublishRefusal, Refusal};
use std::sync::Arc;
use std::time::{Duration, Instant};

impl SendQueue {
    /// Handles a publish ack: records the offsets of the acknowledged messages as their results.
    pub(in crate::stream::producer) fn acked(&mut self, ack: &PublishAck) {
        let origin = Arc::clone(&self.origin);
        self.refusal = None;
        self.resolve(ack.first_sequence, ack.count, |sequence| {
            let offset = ack.first_offset + (sequence - ack.first_sequence);
            PublishOutcome::Stored(Arc::clone(&origin), offset)
        });
    }

    /// Handles the broker's rejection of a publish. Depending on the reason, fails the rejected
    /// messages, schedules a resend, or tells the caller to reopen or fail the producer.
    pub(in crate::stream::producer) fn refused(
        &mut self,
        refusal: PublishRefusal,
        now: Instant,
    ) -> QueueAction {
        let after = Duration::from_millis(refusal.retry_after_ms).max(RESEND_BACKOFF_MIN);
        match refusal.refusal() {
            Refusal::Invalid => {
                let kind = FaultKind::Invalid;
                let error = Error::refused(kind, &self.description, refusal.reason);
                self.resolve(refusal.first_sequence, refusal.count, |_| {
                    PublishOutcome::Failed(Box::new(error.clone()))
                });
                QueueAction::Continue
            }
            Refusal::Retry if refusal.reason_code == Reason::PartitionsAdded.code() => {
                self.rerouting.on_refused(refusal.first_sequence);
                self.refusal = Some(refusal.reason);
                QueueAction::Continue
            }
            Refusal::Retry | Refusal::Overloaded => {
                self.refusal = Some(refusal.reason);
                self.rewind(refusal.first_sequence, now + after)
            }
            Refusal::OutOfOrder => self.out_of_order(refusal, now + after),
            kind => {
                let ms = refusal.retry_after_ms;
                match StreamFailure::from_refusal(&self.description, kind, refusal.reason, ms) {
                    StreamFailure::Fatal(error) => QueueAction::Fail(error),
                    transient => QueueAction::Reopen(transient),
                }
            }
        }
    }

    /// Handles the broker's report of a gap in the sequence numbers. If a resend is already
    /// scheduled, the report is a consequence of the earlier rejection and is ignored. Otherwise
    /// the queue resends from its oldest batch, or reopens the producer if that cannot close the
    /// gap.
    fn out_of_order(&mut self, refusal: PublishRefusal, until: Instant) -> QueueAction {
        let first = self.batches.front().map_or(0, |batch| batch.first_sequence);
        match &self.backoff {
            Some(backoff) if !backoff.is_probe(refusal.first_sequence) => QueueAction::Continue,
            None if first < refusal.first_sequence && first > 0 => self.rewind(first, until),
            _ => QueueAction::Reopen(StreamFailure::from_refusal(
                &self.description,
                Refusal::OutOfOrder,
                refusal.reason,
                refusal.retry_after_ms,
            )),
        }
    }

    /// Schedules all messages from `sequence` on, which the broker has not stored, to be resent at
    /// `until`.
    fn rewind(&mut self, sequence: u64, until: Instant) -> QueueAction {
        match &mut self.backoff {
            // This responds to a batch that was sent before the refusal that started the backoff.
            Some(backoff) if backoff.probe.is_some() && !backoff.is_probe(sequence) => {
                return QueueAction::Continue;
            }
            Some(backoff) if backoff.probe.is_none() => {
                backoff.until = backoff.until.max(until);
                return QueueAction::Continue;
            }
            _ => {}
        }
        let sent = self.batches.range(..self.in_flight);
        let at = sent.take_while(|batch| batch.end_sequence() <= sequence).count();
        if at == self.in_flight || self.batches[at].first_sequence > sequence {
            return QueueAction::Reopen(self.sequence_gap_failure());
        }
        if let Some(rest) = self.batches[at].split_off_unresolved(sequence) {
            self.batches.insert(at + 1, rest);
            self.in_flight += 1;
            self.remove(at);
        }
        self.next_sequence = self.batches[at].first_sequence;
        self.renumber(at, self.next_sequence);
        self.in_flight = at;
        self.in_flight_bytes = self.batches.range(..at).map(SealedBatch::len).sum();
        self.backoff = Some(ResendBackoff { until, probe: None });
        QueueAction::Continue
    }

    /// Returns the transient error that makes the producer reopen after a batch timed out and left
    /// a gap in the sequence numbers. The gap cannot be filled with other messages while responses
    /// to the old ones may still arrive.
    pub(super) fn sequence_gap_failure(&self) -> StreamFailure {
        let doing = format!("resending messages of {}", self.description);
        let why = Error::Timeout { doing, after: self.limits.timeout };
        StreamFailure::Transient { why, after: Duration::ZERO }
    }

    /// Records `outcome` as the publish result of the `count` in-flight messages from sequence
    /// number `first` on, and removes the batches that are then complete.
    fn resolve(&mut self, first: u64, count: u32, outcome: impl Fn(u64) -> PublishOutcome) {
        let end = first + u64::from(count);
        let mut at = 0;
        while at < self.in_flight {
            let batch = &mut self.batches[at];
            if batch.first_sequence >= end {
                break;
            }
            if batch.end_sequence() <= first {
                at += 1;
                continue;
            }
            batch.resolve(first..end, &outcome, &mut self.resolved);
            if !batch.is_resolved() {
                at += 1;
                continue;
            }
            self.remove(at);
        }
    }
}
