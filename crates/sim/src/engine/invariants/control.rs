//! What an operator or a submitter controls: pauses, expiry times, manual retries and skips.

use super::{Observation, State, Verdict};
use crate::engine::ledger::{NOT_STARTED, Phase};
use danube_core::delivery::EngineEffect::{DeadLetter, Deliver, Record};
use danube_core::delivery::ProgressStep;
use danube_core::delivery::records::{EndReason, TaskStep};
use danube_core::task::DiscardReason;
use danube_core::{PoisonPolicy, SubscriptionType};

/// A paused subscription dispatches nothing, and has nothing left in its send queues.
pub fn pause(State { ledger, env, .. }: &State<'_>, observation: Observation<'_>) -> Verdict {
    if !ledger.config.is_paused {
        return Ok(());
    }
    match observation {
        Observation::Effect(effect @ Deliver { .. }) => return Err(format!("{effect:?}")),
        Observation::Stepped { .. } => {
            let mut entries = env.streams.values().flat_map(|stream| &stream.queue);
            let unsent = entries.find_map(|entry| entry.receipt);
            ensure!(unsent.is_none(), "{unsent:?} can still be sent");
        }
        _ => {}
    }
    Ok(())
}

/// A task that has not started by its expiry time is never delivered, and no other is discarded. A
/// Shared subscription discards it on time, with or without a consumer, unless it is ordered and so
/// reads only a little ahead.
pub fn expiry(State { ledger, .. }: &State<'_>, observation: Observation<'_>) -> Verdict {
    match observation {
        Observation::Effect(Deliver { offset, .. }) => {
            ensure!(!ledger.has_expired(*offset), "offset {offset} is delivered too late");
        }
        Observation::Effect(Record(ProgressStep::Task(step))) => {
            if let TaskStep::Ended(offset, NOT_STARTED) = **step {
                let message = ledger.message(offset);
                ensure!(ledger.has_expired(offset), "offset {offset} is discarded: {message:?}");
            }
        }
        Observation::Settled
            if ledger.config.kind == SubscriptionType::Shared && !ledger.config.is_ordered =>
        {
            let left = ledger.unfinished.iter().find(|offset| {
                ledger.has_expired(**offset) && ledger.message(**offset).phase != Phase::Cancelled
            });
            ensure!(left.is_none(), "{left:?} has expired, and is not discarded");
        }
        _ => {}
    }
    Ok(())
}

/// Checks that a message without attempts left is not delivered, and that a message is marked as
/// replayed only after it was dead-lettered.
pub fn retry(State { ledger, env, .. }: &State<'_>, observation: Observation<'_>) -> Verdict {
    match observation {
        Observation::Effect(Deliver { offset, .. }) => {
            ensure!(!ledger.is_exhausted(*offset), "offset {offset} has no attempts left");
        }
        Observation::Effect(Record(ProgressStep::Task(step))) => {
            if let TaskStep::Ended(offset, EndReason::Replayed) = **step {
                let before = env.progress.tasks().end_reasons.get(&offset);
                let is_dead = before == Some(&EndReason::DeadLettered);
                ensure!(is_dead, "offset {offset} is replayed after {before:?}");
            }
        }
        _ => {}
    }
    Ok(())
}

/// Skipping or dead-lettering a message on request ends no other message in that way, and changes
/// no policy. The other invariants check that it repeats no finished message.
pub fn commands(State { ledger, engine, .. }: &State<'_>, observation: Observation<'_>) -> Verdict {
    match observation {
        Observation::Effect(Record(ProgressStep::Task(step))) if !ledger.step.has_seek => {
            if let TaskStep::Ended(offset, EndReason::Discarded(DiscardReason::Skipped)) = **step {
                ensure!(ledger.step.skipped == Some(offset), "offset {offset} is skipped unasked");
            }
        }
        // With plain consumers the policy changes, and an earlier one may have begun the copy.
        Observation::Effect(DeadLetter { offset, .. }) if ledger.has_tasks => {
            let is_wanted = ledger.config.policy.poison_policy == PoisonPolicy::DeadLetter
                || ledger.requested_dead_letters.contains(offset);
            ensure!(is_wanted, "offset {offset} is dead-lettered unasked");
        }
        Observation::Stepped { .. } => {
            let policy = &engine.config().policy;
            ensure!(*policy == ledger.config.policy, "the policy has become {policy:?}");
        }
        _ => {}
    }
    Ok(())
}
