//! Applies the poison policy to messages that have exhausted their redeliveries.
//!
//! Invariant: the cursor passes a dead-lettered message only after its copy is durable. A failed
//! copy is retried with exponential backoff.

use super::records::Ending;
use super::slot::{SlotId, State};
use super::{Effect, Note, Step, Subscription};
use crate::ids::{Offset, Tick};
use crate::intent::PoisonPolicy;

/// Initial delay before a failed dead-letter write is retried, in milliseconds. It doubles with
/// each failure.
const DEAD_LETTER_RETRY_MS: u64 = 1_000;
/// Maximum delay before a failed dead-letter write is retried, in milliseconds.
const DEAD_LETTER_RETRY_MS_MAX: u64 = 30_000;

/// The failed attempts to write a message to the dead-letter topic.
#[derive(Debug, Clone, Default)]
pub(super) struct FailedCopy {
    pub tries: u32,
    /// The error of the last attempt.
    pub error: String,
}

impl Subscription {
    /// Dead-letters, blocks or drops a message that has exhausted its redeliveries, according to
    /// the policy.
    pub(super) fn condemn(&mut self, now: Tick, id: SlotId, out: &mut Vec<Effect>) {
        let offset = self.slots.get(id).offset;
        match self.config.policy.poison_policy {
            PoisonPolicy::DeadLetter => {
                self.set_recorded_block(offset, false, out);
                self.failed_copies.remove(&offset);
                self.dead_letter(id, out);
            }
            PoisonPolicy::Block => self.block(now, id, out),
            PoisonPolicy::Drop | PoisonPolicy::None => {
                out.push(Effect::Note(Note::Dropped(offset)));
                // Untrack first, so that no revocation is sent for a delivery that has already
                // ended.
                self.forget(id, out);
                self.end(offset, Ending::Dropped, out);
            }
        }
    }

    fn block(&mut self, now: Tick, id: SlotId, out: &mut Vec<Effect>) {
        let slot = self.slots.get(id);
        let offset = slot.offset;
        if !matches!(slot.state(), State::Blocked { .. }) {
            self.set_recorded_block(offset, true, out);
            self.put(id, State::Blocked { since: now });
            out.push(Effect::Note(Note::Blocked(offset)));
        }
    }

    /// Journals whether a failed message is blocked, if that differs from the recorded state.
    pub(super) fn set_recorded_block(
        &mut self,
        offset: Offset,
        blocked: bool,
        out: &mut Vec<Effect>,
    ) {
        if let Some(attempts) = self.progress.attempts(offset)
            && attempts.blocked != blocked
        {
            let (attempt, reason) = (attempts.count, attempts.reason.clone());
            self.record(Step::Failed { offset, attempt, blocked, reason }, out);
        }
    }

    /// Requests the dead-letter copy of a message, or first a refetch of its body if that is
    /// evicted.
    pub(super) fn dead_letter(&mut self, id: SlotId, out: &mut Vec<Effect>) {
        self.put(id, State::DeadLettering { retry: None });
        let slot = self.slots.get(id);
        if !slot.has_body {
            return self.want_body(id);
        }
        let (offset, attempt) = (slot.offset, slot.attempts);
        let reason = self.progress.attempts(offset).map(|attempts| attempts.reason.clone());
        let reason = reason.filter(|reason| !reason.is_empty());
        out.push(Effect::DeadLetter { offset, attempt, reason });
    }

    pub(super) fn on_dead_lettered(&mut self, offset: Offset, out: &mut Vec<Effect>) {
        let Some(id) = self.slots.find(offset) else { return };
        let slot = self.slots.get(id);
        if matches!(slot.state(), State::DeadLettering { .. }) && !slot.is_wanted {
            out.push(Effect::Note(Note::DeadLetter(offset)));
            self.end(offset, Ending::DeadLettered, out);
        }
    }

    pub(super) fn on_dead_letter_failed(
        &mut self,
        now: Tick,
        offset: Offset,
        error: String,
        out: &mut Vec<Effect>,
    ) {
        let Some(id) = self.slots.find(offset) else { return };
        let slot = self.slots.get(id);
        if slot.state() != (State::DeadLettering { retry: None }) || slot.is_wanted {
            return;
        }
        let attempts = slot.attempts;
        let failed = self.failed_copies.entry(offset).or_default();
        let delay_ms = 1_u64
            .checked_shl(failed.tries)
            .map_or(u64::MAX, |factor| DEAD_LETTER_RETRY_MS.saturating_mul(factor))
            .min(DEAD_LETTER_RETRY_MS_MAX);
        *failed = FailedCopy { tries: failed.tries.saturating_add(1), error };
        self.put(id, State::DeadLettering { retry: Some(now.after_ms(delay_ms)) });
        out.push(Effect::Note(Note::DeadLetterFailed(offset)));
        // The policy may have changed while the copy was being written.
        let policy = &self.config.policy;
        let is_still_wanted =
            policy.is_exhausted(attempts) && policy.poison_policy == PoisonPolicy::DeadLetter;
        if !is_still_wanted {
            self.judge_again(now, id, out);
        }
    }
}
