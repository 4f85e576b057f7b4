//! Applies the poison policy to messages that have exhausted their redeliveries.
//!
//! Invariant: the cursor passes a dead-lettered message only after its copy is durable. A failed
//! copy is retried with exponential backoff.

use super::event::EventOutcome;
use super::records::{EndReason, Suspicion, TaskStep};
use super::slot::{SlotId, SlotState};
use super::{DeliveryEngine, DeliveryNotice, EngineEffect, ProgressStep};
use crate::ids::{Offset, Tick};
use crate::intent::PoisonPolicy;
use crate::policy::SubscriptionType;

/// Initial delay before a failed dead-letter write is retried, in milliseconds. It doubles with
/// each failure.
const DEAD_LETTER_RETRY_MS: u64 = 1_000;
/// Maximum delay before a failed dead-letter write is retried, in milliseconds.
const DEAD_LETTER_RETRY_MS_MAX: u64 = 30_000;

/// The failed attempts to write a message to the dead-letter topic.
#[derive(Debug, Clone, Default)]
pub(super) struct DeadLetterFailure {
    pub tries: u32,
    /// The error message of the last failed write to the dead-letter topic.
    pub error: String,
}

impl DeliveryEngine {
    /// Dead-letters, blocks or drops a message that has exhausted its redeliveries, according to
    /// the policy.
    pub(super) fn apply_poison_policy(
        &mut self,
        now: Tick,
        id: SlotId,
        out: &mut Vec<EngineEffect>,
    ) {
        let offset = self.slots.get(id).offset;
        match self.poison_policy_of(offset) {
            PoisonPolicy::DeadLetter => {
                self.set_recorded_block(offset, false, out);
                self.failed_copies.remove(&offset);
                self.dead_letter(id, out);
            }
            PoisonPolicy::Block => self.block(now, id, out),
            PoisonPolicy::Drop | PoisonPolicy::None => {
                out.push(EngineEffect::Note(DeliveryNotice::Dropped(offset)));
                // Untrack first, so that no revocation is sent for a delivery that has already
                // ended.
                self.untrack(id, out);
                self.finish_unacked(offset, EndReason::Dropped, out);
            }
        }
    }

    fn block(&mut self, now: Tick, id: SlotId, out: &mut Vec<EngineEffect>) {
        let slot = self.slots.get(id);
        let offset = slot.offset;
        if !matches!(slot.state(), SlotState::Blocked { .. }) {
            self.set_recorded_block(offset, true, out);
            self.transition(id, SlotState::Blocked { since: now });
            out.push(EngineEffect::Note(DeliveryNotice::Blocked(offset)));
            self.recall_behind_block();
            // The window does not limit the blocked keys of a `KeyShared` subscription.
            if self.config.kind == SubscriptionType::KeyShared
                && self.slots.get(id).has_body
                && self.bodies.is_tight(&self.config)
            {
                self.evict(id, out);
            }
        }
    }

    pub(super) fn on_unblocked(
        &mut self,
        offset: Offset,
        out: &mut Vec<EngineEffect>,
    ) -> EventOutcome {
        if !self.is_stuck(offset) {
            return EventOutcome::Stale;
        }
        self.forget_dead_letter_request(offset);
        self.record_started(offset, out);
        self.record(ProgressStep::Delivered { offset, attempt: 0 }, out);
        self.set_suspicion(offset, Suspicion::default(), out);
        self.reset_retry_base(offset, out);
        // Attempt numbers repeat, so a late reply to an earlier lease must not match a new one.
        self.lease_epochs.advance();
        if let Some(id) = self.slots.find(offset) {
            self.slots.get_mut(id).attempts = 0;
            self.transition(id, SlotState::Ready);
        } else {
            self.note_ready(offset, self.clock.wall());
        }
        EventOutcome::Applied
    }

    pub(super) fn on_replayed(&mut self, offset: Offset, out: &mut Vec<EngineEffect>) {
        if self.progress.tasks().end_reasons.get(&offset) == Some(&EndReason::DeadLettered) {
            self.record(TaskStep::Ended(offset, EndReason::Replayed).into(), out);
        }
    }

    /// Persists whether a failed message blocks delivery as a poison message, if that has changed.
    pub(super) fn set_recorded_block(
        &mut self,
        offset: Offset,
        blocked: bool,
        out: &mut Vec<EngineEffect>,
    ) {
        if let Some(attempts) = self.progress.attempts(offset)
            && attempts.blocked != blocked
        {
            let attempt = attempts.count;
            let reason = attempts.reason.clone();
            self.record(ProgressStep::Failed { offset, attempt, blocked, reason }, out);
        }
    }

    /// Asks the broker to copy a message to the dead-letter topic. If the message's body was
    /// evicted from memory, reloads it first.
    ///
    /// A task is not dead-lettered until its step log confirms that its spawned children are
    /// published. A retry gets the log as the dead letter records it, and could not learn the ids
    /// of those children later.
    pub(super) fn dead_letter(&mut self, id: SlotId, out: &mut Vec<EngineEffect>) {
        if self.has_unconfirmed_spawns(self.slots.get(id).offset) {
            // Dead-lettering continues when the last spawn is confirmed. Until then, a new failure
            // policy may apply.
            let retry = Some(self.clock.read_at().after_ms(DEAD_LETTER_RETRY_MS_MAX));
            return self.transition(id, SlotState::DeadLettering { retry });
        }
        self.transition(id, SlotState::DeadLettering { retry: None });
        let slot = self.slots.get(id);
        if !slot.has_body {
            return self.request_body(id);
        }
        let offset = slot.offset;
        let attempt = slot.attempts;
        let reason = self.progress.attempts(offset).map(|attempts| attempts.reason.clone());
        let reason = reason.filter(|reason| !reason.is_empty());
        out.push(EngineEffect::DeadLetter { offset, attempt, reason });
    }

    pub(super) fn on_dead_lettered(&mut self, offset: Offset, out: &mut Vec<EngineEffect>) {
        let Some(id) = self.slots.find(offset) else { return };
        let slot = self.slots.get(id);
        if matches!(slot.state(), SlotState::DeadLettering { .. }) && !slot.is_body_requested {
            out.push(EngineEffect::Note(DeliveryNotice::DeadLetter(offset)));
            self.finish_unacked(offset, EndReason::DeadLettered, out);
        }
    }

    pub(super) fn on_dead_letter_failed(
        &mut self,
        now: Tick,
        offset: Offset,
        error: String,
        out: &mut Vec<EngineEffect>,
    ) {
        let Some(id) = self.slots.find(offset) else { return };
        let slot = self.slots.get(id);
        if slot.state() != (SlotState::DeadLettering { retry: None }) || slot.is_body_requested {
            return;
        }
        let attempts = slot.attempts;
        let failed = self.failed_copies.entry(offset).or_default();
        let delay_ms = 1_u64
            .checked_shl(failed.tries)
            .map_or(u64::MAX, |factor| DEAD_LETTER_RETRY_MS.saturating_mul(factor))
            .min(DEAD_LETTER_RETRY_MS_MAX);
        *failed = DeadLetterFailure { tries: failed.tries.saturating_add(1), error };
        self.transition(id, SlotState::DeadLettering { retry: Some(now.after_ms(delay_ms)) });
        out.push(EngineEffect::Note(DeliveryNotice::DeadLetterFailed(offset)));
        // The policy may have changed while the copy was being written.
        let is_still_wanted = self.is_exhausted(offset, attempts)
            && self.poison_policy_of(offset) == PoisonPolicy::DeadLetter;
        if !is_still_wanted {
            self.reapply_policy(now, id, out);
        }
    }
}
