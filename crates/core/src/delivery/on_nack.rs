//! Handles nacks and other failed deliveries, which lead to a redelivery or to the poison policy.
//!
//! Invariant: each delivery attempt fails at most once, and each failure is journaled with the
//! attempt count.

use super::event::{AttemptId, EventOutcome};
use super::history::Ending;
use super::records::TaskStep;
use super::settlement::RetryDelay;
use super::slot::{SlotId, SlotState};
use super::{AttemptNotice, DeliveryEngine, DeliveryNotice, EngineEffect, ProgressStep};
use crate::ids::{Offset, Tick};
use crate::intent::PoisonPolicy;

/// Maximum length of a recorded failure reason, in bytes. Longer ones are truncated.
pub const REASON_LEN_MAX: usize = 1_024;

impl DeliveryEngine {
    pub(super) fn on_nacked(
        &mut self,
        now: Tick,
        offset: Offset,
        attempt: Option<AttemptId>,
        delay: RetryDelay,
        reason: Option<String>,
        out: &mut Vec<EngineEffect>,
    ) -> EventOutcome {
        let without_effect = attempt.map_or(EventOutcome::Unchanged, |_| EventOutcome::Stale);
        let Some(id) = self.slots.find(offset) else { return without_effect };
        if attempt.is_some_and(|attempt| !self.is_current(id, attempt)) {
            return EventOutcome::Stale;
        }
        match self.slots.get(id).state() {
            SlotState::InFlight { .. } => {}
            // The nack arrived before the `Drained` event for this delivery, or refers to an
            // earlier delivery. Either way, the queued entry must not be sent.
            SlotState::Queued { stream, ticket } => {
                self.cancel_queued(id, out);
                self.start_prefetched_before(now, stream, ticket, out);
                self.start_attempt(now, id, stream, out);
            }
            _ => return without_effect,
        }
        out.push(EngineEffect::Note(DeliveryNotice::Nack(offset)));
        let delay_ms = match delay {
            RetryDelay::AtLeast(requested_ms) => self.redelivery_delay_ms(id, requested_ms),
            RetryDelay::Exactly(delay_ms) => delay_ms,
        };
        let reason = truncate_reason(reason.unwrap_or_default(), self.reason_len_max());
        self.fail(now, id, reason, delay_ms, out);
        self.recall_behind_failure(offset);
        // Journal when an exact delay ends, because it can be too long to start over after each
        // broker restart.
        if matches!(delay, RetryDelay::Exactly(_))
            && self.progress.attempts(offset).is_some_and(|attempts| attempts.delay_ms > 0)
        {
            self.record(
                TaskStep::RetriesAt(offset, self.clock.wall_at(now.after_ms(delay_ms))).into(),
                out,
            );
        }
        EventOutcome::Applied
    }

    /// Leaves the message no redeliveries, if `attempt` is its current delivery.
    pub(super) fn record_rejection(
        &mut self,
        offset: Offset,
        attempt: AttemptId,
        out: &mut Vec<EngineEffect>,
    ) {
        if self.slots.find(offset).is_some_and(|id| self.is_current(id, attempt)) {
            self.record(TaskStep::Rejected(offset).into(), out);
        }
    }

    /// Returns whether a message has no redeliveries left after this many `attempts`.
    pub(super) fn is_exhausted(&self, offset: Offset, attempts: u32) -> bool {
        self.is_last_attempt(offset, attempts)
            || self.progress.tasks().rejected.contains_key(&offset)
    }

    /// Returns the delay before the message's next redelivery, in milliseconds.
    pub(super) fn redelivery_delay_ms(&self, id: SlotId, requested_ms: Option<u64>) -> u64 {
        let slot = self.slots.get(id);
        let attempts = self.counted_attempts(slot.offset, slot.attempts);
        self.policy_of(slot.offset).redelivery_delay_ms(attempts, requested_ms)
    }

    /// Journals a failed delivery attempt, then schedules a redelivery or applies the poison
    /// policy.
    pub(super) fn fail(
        &mut self,
        now: Tick,
        id: SlotId,
        reason: String,
        delay_ms: u64,
        out: &mut Vec<EngineEffect>,
    ) {
        self.note_attempt_end(now, id, |ran_ms| AttemptNotice::Failed { ran_ms }, out);
        self.remember_ended_pull(id, true);
        self.forget_wait(id, out);
        let slot = self.slots.get(id);
        let offset = slot.offset;
        let attempt = slot.attempts;
        let is_exhausted = self.is_exhausted(offset, attempt);
        self.report_ending(
            offset,
            Ending::Failed { attempt, reason: reason.clone(), is_final: is_exhausted },
            out,
        );
        let blocked = is_exhausted && self.config.policy.poison_policy == PoisonPolicy::Block;
        self.record(ProgressStep::Failed { offset, attempt, blocked, reason }, out);
        if is_exhausted {
            out.push(EngineEffect::Note(DeliveryNotice::RetryExhausted(offset)));
            self.apply_poison_policy(now, id, out);
        } else if delay_ms == 0 {
            self.transition(id, SlotState::Ready);
        } else {
            self.record(ProgressStep::Delayed { offset, delay_ms }, out);
            self.delay(id, now.after_ms(delay_ms), out);
        }
    }
}

fn truncate_reason(mut reason: String, len_max: usize) -> String {
    if reason.len() > len_max {
        let end = (0..=len_max).rev().find(|end| reason.is_char_boundary(*end));
        reason.truncate(end.unwrap_or(0));
    }
    reason
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_reason_is_truncated_at_a_character_boundary() {
        assert_eq!(truncate_reason("short".to_owned(), REASON_LEN_MAX), "short");
        assert_eq!(truncate_reason("x".repeat(2_000), REASON_LEN_MAX).len(), REASON_LEN_MAX);
        let truncated = truncate_reason(format!("x{}", "ä".repeat(1_000)), REASON_LEN_MAX);
        assert_eq!((truncated.len(), truncated.chars().last()), (1_023, Some('ä')));
    }
}
