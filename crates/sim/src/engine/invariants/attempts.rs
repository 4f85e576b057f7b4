//! Invariants on how attempts are counted, when they fail, and who may ack or nack them.

use super::{Observation, State, Verdict};
use crate::engine::ledger::Stage;
use danube_core::delivery::ProgressStep::{Delivered, Failed};
use danube_core::delivery::{EngineEffect, EventOutcome};

/// The attempt number in an effect agrees with the reference model's count, and with the journal's.
pub fn numbers(State { ledger, env, .. }: &State<'_>, observation: Observation<'_>) -> Verdict {
    let Observation::Effect(effect) = observation else { return Ok(()) };
    let (EngineEffect::Deliver { offset, attempt, .. }
    | EngineEffect::DeadLetter { offset, attempt, .. }
    | EngineEffect::Record(Failed { offset, attempt, .. } | Delivered { offset, attempt })) =
        *effect
    else {
        return Ok(());
    };
    if offset == env.tail() {
        // This offset is past the last message. The only valid effect for it cancels a lease that
        // was prepared in advance for a publish that then failed.
        ensure!(*effect == EngineEffect::Record(Delivered { offset, attempt: 0 }), "{effect:?}");
        return Ok(());
    }
    let counted = ledger.message(offset).attempts;
    let journaled = env.progress.attempts(offset).map_or(0, |attempts| attempts.count);
    let is_right = match effect {
        EngineEffect::Deliver { .. } => attempt == counted + 1 && attempt == journaled + 1,
        EngineEffect::DeadLetter { .. } => attempt == counted && attempt == journaled,
        EngineEffect::Record(Failed { .. }) => {
            attempt == counted && (attempt == journaled || attempt == journaled + 1)
        }
        _ if ledger.step.released_early == Some(offset) => {
            attempt == counted || attempt == counted + 1
        }
        // A last attempt is journaled only by its failure, unless it is interrupted too often.
        _ if ledger.config.policy.is_exhausted(counted) => {
            attempt == counted || attempt + 1 == counted
        }
        _ => attempt == counted,
    };
    ensure!(is_right, "{effect:?} after {counted} attempts, of which {journaled} are journaled");
    Ok(())
}

/// An attempt fails exactly when it is nacked, times out or loses its consumer. A message that only
/// waited in a send queue or a prefetch buffer is not charged a failure.
pub fn failures(state: &State<'_>, observation: Observation<'_>) -> Verdict {
    let State { ledger, env, engine } = state;
    match observation {
        Observation::Effect(EngineEffect::Record(step @ Failed { offset, blocked, .. })) => {
            // A `Failed` record need not mean a new failure. It may only change the `blocked` flag
            // of a message that failed earlier.
            let is_relabelled = ledger.revisits_failure(*offset)
                && ledger.holder(*offset).is_none()
                && env.progress.attempts(*offset).is_some_and(|known| known.blocked != *blocked);
            ensure!(ledger.unfinished.contains(offset), "{step:?} for a finished message");
            ensure!(ledger.step.must_fail.contains(offset) || is_relabelled, "{step:?}");
        }
        Observation::Stepped { effects, .. } => {
            for expected in &ledger.step.must_fail {
                let has_failed = effects.iter().any(|effect| {
                    matches!(effect, EngineEffect::Record(Failed { offset, .. })
                        if offset == expected)
                });
                ensure!(has_failed, "offset {expected} did not fail");
            }
            let timer = engine.next_deadline().map_or(u64::MAX, |at| env.started + at.0);
            let mut started = ledger.out.iter().filter(|(_, out)| out.stage >= Stage::Started);
            let unwatched = started.find(|(_, out)| out.until < timer);
            ensure!(unwatched.is_none(), "the next timer, at {timer}, misses {unwatched:?}");
        }
        _ => {}
    }
    Ok(())
}

/// A request that names an attempt is accepted exactly while that attempt is in flight. Otherwise
/// the outcome is `Stale`, and nothing changes.
pub fn stale_requests(State { ledger, .. }: &State<'_>, observation: Observation<'_>) -> Verdict {
    let Observation::Stepped { outcome, effects, .. } = observation else { return Ok(()) };
    let Some(is_current) = ledger.step.is_current else { return Ok(()) };
    let is_accepted = outcome != EventOutcome::Stale;
    ensure!(is_accepted == is_current, "{outcome:?}, and the attempt is current: {is_current}");
    let change = effects
        .iter()
        .find(|effect| matches!(effect, EngineEffect::Record(_) | EngineEffect::Deliver { .. }));
    ensure!(is_accepted || change.is_none(), "a stale request leads to {change:?}");
    Ok(())
}
