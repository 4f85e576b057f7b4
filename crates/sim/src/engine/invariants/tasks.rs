//! The guarantees of a task queue.

use super::{Observation, State, Verdict};
use crate::engine::environment::Receipt;
use crate::engine::ledger::{Message, Phase, end_reasons};
use danube_core::ConsumerId;
use danube_core::delivery::EngineEffect::{DeadLetter, Deliver, LeaseIsDurable, Record, Revoke};
use danube_core::delivery::ProgressStep;
use danube_core::delivery::records::TaskStep;

/// A cancelled task is not delivered, and the worker that runs it is notified.
pub fn cancellation(State { ledger, .. }: &State<'_>, observation: Observation<'_>) -> Verdict {
    match observation {
        Observation::Effect(Deliver { offset, .. }) => {
            let is_cancelled = ledger.message(*offset).phase == Phase::Cancelled;
            ensure!(!is_cancelled, "offset {offset} was cancelled");
        }
        Observation::Stepped { effects, .. } => {
            for &Receipt { offset, attempt } in &ledger.step.must_revoke {
                let is_revoked = effects.contains(&Revoke { offset, attempt });
                ensure!(is_revoked, "{attempt:?} of offset {offset} is not revoked");
            }
        }
        _ => {}
    }
    Ok(())
}

/// Checks that a delivery keeps within the concurrency limits of its routing or fairness key, its
/// deduplication key, and its worker or pull request.
pub fn limits(State { ledger, .. }: &State<'_>, observation: Observation<'_>) -> Verdict {
    let Observation::Effect(Deliver { consumer, offset, .. }) = observation else { return Ok(()) };
    let message = ledger.message(*offset);
    ensure!(ledger.is_below_key_limit(message), "the key of offset {offset} is at its limit");
    ensure!(!ledger.has_tasks || ledger.wants_task(*consumer), "{consumer} is at its limit");
    let job = |message: &Message| message.task().and_then(|task| task.dedup_key);
    let is_running = job(message).is_some() && ledger.running().any(|run| job(run) == job(message));
    ensure!(!is_running, "a task with the deduplication key of offset {offset} is running");
    Ok(())
}

/// No task is delivered while one with a higher priority is ready.
pub fn priorities(State { ledger, .. }: &State<'_>, observation: Observation<'_>) -> Verdict {
    if let Observation::Effect(Deliver { offset, .. }) = observation
        && let Some(task) = ledger.message(*offset).task().filter(|_| ledger.has_tasks)
    {
        let higher = ledger.ready().find(|other| other.priority < task.priority);
        ensure!(higher.is_none(), "offset {offset} overtakes {higher:?}");
    }
    Ok(())
}

/// Checks that no two leases have the same ID, and that a lease granted to a pull request ends
/// exactly at its deadline.
pub fn leases(State { ledger, env, engine }: &State<'_>, observation: Observation<'_>) -> Verdict {
    match observation {
        Observation::Effect(&Deliver { consumer, offset, attempt, .. }) => {
            let receipt = Receipt { offset, attempt: env.attempt_id(consumer, offset, attempt) };
            ensure!(!ledger.leases.contains(&receipt), "{receipt:?} is granted again");
        }
        Observation::Stepped { .. } => {
            let pulled = ledger.out.iter().filter(|(_, out)| out.by.consumer == ConsumerId::PULL);
            let expected: Vec<_> = pulled.map(|(offset, _)| offset).collect();
            let leases = engine.progress().tasks().leases.iter();
            let pulled = leases.filter(|(_, lease)| lease.consumer == ConsumerId::PULL);
            let found: Vec<_> = pulled.map(|(offset, _)| offset).collect();
            ensure!(found == expected, "pulls hold {found:?} instead of {expected:?}");
        }
        _ => {}
    }
    Ok(())
}

/// A task is delivered only under a journaled lease. The delivery needs no write of its own only if
/// the publish has journaled that lease in advance.
pub fn journaled(State { ledger, env, .. }: &State<'_>, observation: Observation<'_>) -> Verdict {
    match observation {
        Observation::Effect(&Deliver { consumer, offset, attempt, .. }) if ledger.has_tasks => {
            let lease = env.progress.tasks().leases.get(&offset);
            let holder = lease.map(|lease| (lease.consumer, lease.attempt));
            ensure!(holder == Some((consumer, attempt)), "offset {offset} has {lease:?}");
        }
        Observation::Effect(&LeaseIsDurable { offset, .. }) => {
            ensure!(env.offered == Some(offset), "offset {offset} has no offered lease");
        }
        _ => {}
    }
    Ok(())
}

/// A task neither fails nor becomes a dead letter if its worker dies while its lease is on standby,
/// which means that the task was only waiting.
pub fn standby(State { ledger, .. }: &State<'_>, observation: Observation<'_>) -> Verdict {
    if let Observation::Effect(
        effect @ (DeadLetter { offset, .. } | Record(ProgressStep::Failed { offset, .. })),
    ) = observation
    {
        ensure!(!ledger.step.must_survive.contains(offset), "{effect:?}");
    }
    Ok(())
}

/// A delivery says whether it is the last attempt. It runs alone exactly if its task is suspected
/// of crashing workers and its consumer isolates such tasks.
pub fn suspects(State { ledger, engine, .. }: &State<'_>, observation: Observation<'_>) -> Verdict {
    if let Observation::Effect(&Deliver { consumer, offset, attempt, .. }) = observation {
        let found = engine.attempt_terms(offset, attempt);
        let expected = ledger.terms(offset, consumer);
        ensure!(found == expected, "offset {offset} has {found:?} instead of {expected:?}");
    }
    Ok(())
}

/// Checks that the engine revokes deliveries and journals task records only in a task queue. Any
/// other subscription journals only the true reasons why messages ended without an ack.
pub fn absent_from_streams(
    State { ledger, .. }: &State<'_>,
    observation: Observation<'_>,
) -> Verdict {
    if ledger.has_tasks {
        return Ok(());
    }
    let Observation::Effect(effect) = observation else { return Ok(()) };
    let expected = &ledger.step;
    let is_allowed = match effect {
        Revoke { offset, .. } => expected.skipped == Some(*offset),
        Record(ProgressStep::Task(step)) => match **step {
            TaskStep::Ended(..) | TaskStep::EndedRange(_) => {
                end_reasons(step).iter().all(|end| expected.may_end.contains(end))
            }
            // This counts the starts of a last attempt that may have been interrupted before.
            TaskStep::Suspected(_, suspicion) => suspicion.deaths == 0,
            TaskStep::Scoped(scope) => {
                !scope.has_workers && (expected.has_seek || !expected.may_end.is_empty())
            }
            _ => false,
        },
        _ => true,
    };
    ensure!(is_allowed, "{effect:?}");
    Ok(())
}
