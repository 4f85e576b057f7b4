//! Checks that messages are journaled as finished only for a valid reason, and that a restart
//! rebuilds the engine's progress.

use super::{Observation, State, Verdict};
use crate::engine::environment::replay;
use crate::engine::ledger::Phase;
use danube_core::delivery::records::{EndReason, TaskStep};
use danube_core::delivery::{DeliveryNotice, EngineEffect, ProgressStep};
use danube_core::{Offset, PoisonPolicy, SubscriptionType};
use std::borrow::Cow;

/// A message is finished at most once, and only because it was acknowledged, dead-lettered,
/// cancelled, dropped as poison or as a duplicate, excluded, matched by no key filter of a
/// subscription that has only upstream clients, or missing from the log.
/// An ack of a message that a consumer may have always finishes it.
pub fn no_loss(State { ledger, .. }: &State<'_>, observation: Observation<'_>) -> Verdict {
    let step = &ledger.step;
    match observation {
        Observation::Effect(EngineEffect::Record(ProgressStep::Finished { first, end })) => {
            for offset in (first.0..end.0).map(Offset) {
                ensure!(ledger.unfinished.contains(&offset), "offset {offset} is finished twice");
                let has_reason = step.may_finish.contains(&offset)
                    || ledger.message(offset).is_excluded()
                    || ledger.message(offset).phase == Phase::Cancelled;
                ensure!(has_reason, "offset {offset} is finished without a reason");
            }
        }
        Observation::Effect(EngineEffect::Note(DeliveryNotice::Dropped(offset))) => {
            let policy = &ledger.config.policy;
            let is_poison = ledger.message(*offset).attempts > policy.max_redelivery_count
                && policy.poison_policy == PoisonPolicy::Drop
                && (ledger.revisits_failure(*offset) || step.must_fail.contains(offset))
                && ledger.holder(*offset).is_none();
            ensure!(is_poison, "offset {offset} is dropped without a reason");
        }
        Observation::Effect(EngineEffect::Note(DeliveryNotice::Unmatched(offset))) => {
            let has_filters =
                ledger.config.kind == SubscriptionType::KeyShared && !ledger.config.is_ordered;
            ensure!(has_filters && !ledger.clients.is_empty(), "offset {offset} is skipped");
            let may_skip = ledger.message(*offset).key().is_some_and(|key| ledger.may_skip(key));
            ensure!(may_skip, "offset {offset} is skipped, but may be wanted");
        }
        Observation::Effect(EngineEffect::Record(ProgressStep::Task(record))) => {
            if let TaskStep::Ended(offset, EndReason::Duplicate) = **record {
                let message = ledger.message(offset);
                let has_key = message.task().is_some_and(|task| task.dedup_key.is_some());
                let has_begun = message.attempts > 0 || ledger.holder(offset).is_some();
                ensure!(has_key && !has_begun, "offset {offset} is dropped as a duplicate");
            }
        }
        Observation::Stepped { .. } => {
            let lost = step.must_finish.iter().find(|offset| ledger.unfinished.contains(offset));
            ensure!(lost.is_none(), "the ack of {lost:?} was lost");
        }
        _ => {}
    }
    Ok(())
}

/// The cursor never passes an unfinished message, and the engine's progress equals the journal's.
pub fn cursor(state: &State<'_>, observation: Observation<'_>) -> Verdict {
    let Observation::Stepped { .. } = observation else { return Ok(()) };
    let cursor = state.engine.progress().cursor();
    let skipped = state.ledger.unfinished.first().filter(|first| **first < cursor);
    ensure!(skipped.is_none(), "the cursor is at {cursor}, and {skipped:?} is not finished");
    matches_journal(state)
}

/// At a crash, the journal has all of the engine's progress, and so has a checkpoint of it.
pub fn checkpoint(state: &State<'_>, observation: Observation<'_>) -> Verdict {
    let Observation::Crashing = observation else { return Ok(()) };
    let journaled = &state.env.progress;
    let restored = replay(&journaled.snapshot_steps());
    ensure!(restored == *journaled, "a checkpoint of {journaled:?} gives {restored:?}");
    matches_journal(state)
}

/// Checks that the engine's progress equals the journal's. The only exception is a lease that a
/// publish has journaled in advance.
fn matches_journal(State { engine, env, .. }: &State<'_>) -> Verdict {
    let own = engine.progress();
    let mut journaled = Cow::Borrowed(&env.progress);
    if let Some(offset) = env.offered {
        journaled.to_mut().apply(&ProgressStep::Delivered { offset, attempt: 0 });
    }
    ensure!(*own == *journaled, "the engine has {own:?}, the journal {journaled:?}");
    Ok(())
}
