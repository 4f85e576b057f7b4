//! Keeps a task that is too large with its checkpoint and answer from the clients of the compatible
//! API, whose streams it would break.
//!
//! Invariant: no delivery lacks its saved state. The save is refused, or else the attempt fails.

use super::{ReliableSubscription, Turn};
use crate::topic::TopicIdentity;
use crate::topic::reliable::Completion;
use danube_core::delivery::{AttemptId, Settlement};
use danube_core::{ConsumerId, Fault, Offset};
use danube_wire::limit::DELIVERED_LEN_MAX;

/// The largest message with its saved state that a client of the compatible API can receive, in
/// bytes. The rest is for the message's id and the names of its topic and subscription.
pub(super) const COMPATIBLE_LEN_MAX: usize = 4_088 << 10;
const _: () = assert!(COMPATIBLE_LEN_MAX + (8 << 10) == DELIVERED_LEN_MAX);
/// An upper bound on the names and framing of the attributes that a delivery adds, in bytes.
const SAVED_FRAMING_LEN: usize = 128;

impl ReliableSubscription {
    /// Checks that every attached consumer could receive the task at `offset` after `len` bytes
    /// have replaced its checkpoint, or else its answer.
    pub(in crate::topic::reliable) fn check_deliverable(
        &self,
        topic: &TopicIdentity,
        offset: Offset,
        len: usize,
        is_checkpoint: bool,
    ) -> Result<(), Fault> {
        let Some(body) = self.bodies.get(offset) else { return Ok(()) };
        let other_len = match self.engine.progress().tasks().saved.get(&offset) {
            Some(saved) if is_checkpoint => saved.answer.as_ref().map_or(0, |answer| answer.len()),
            Some(saved) => saved.checkpoint.len(),
            None => 0,
        };
        let base64_len = (len.div_ceil(3) + other_len.div_ceil(3)) * 4;
        let total = body.body().len() + base64_len + SAVED_FRAMING_LEN;
        if total <= COMPATIBLE_LEN_MAX || !self.streams.values().any(|queue| queue.is_compatible) {
            return Ok(());
        }
        Err(Fault::invalid(format!(
            "task `{}@{offset}` would have {total} bytes with its checkpoint and answer, and its \
             consumer can receive {COMPATIBLE_LEN_MAX}; store them elsewhere and pass a reference",
            topic.name
        )))
    }

    /// Withholds a delivery that is too large for `consumer`, and has its attempt fail next.
    pub(super) fn withhold_oversized(
        &mut self,
        turn: &Turn<'_>,
        consumer: ConsumerId,
        offset: Offset,
        attempt: u32,
        ticket: u64,
    ) {
        if self.streams.get_mut(&consumer).is_some_and(|queue| queue.stage_cancelled(ticket)) {
            self.filled.push(consumer);
        }
        let epoch = self.engine.lease(offset).map_or(self.engine.epoch(), |lease| lease.epoch);
        let attempt = AttemptId { number: attempt, consumer, epoch };
        turn.completions.send(Completion::Oversized { subscription: self.id, offset, attempt });
    }

    pub(in crate::topic::reliable) fn fail_oversized(
        &mut self,
        turn: &mut Turn<'_>,
        offset: Offset,
        attempt: AttemptId,
    ) {
        let reason = format!(
            "with its checkpoint and answer, the message exceeds the {COMPATIBLE_LEN_MAX} bytes \
             that a client of the compatible API can receive; use Danube's libraries or HTTP"
        );
        self.step(turn, Settlement::nack(None, Some(reason)).event(offset, Some(attempt)));
    }
}
