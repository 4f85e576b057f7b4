//! The engine waits only for external causes, and finishes every message once faults have stopped.

use super::{Observation, State, Verdict};
use crate::engine::environment::Stream;
use danube_core::delivery::{OVERDUE_MS, OverdueOperation, WaitReason};
use danube_core::{ConsumerId, Offset, SubscriptionType};
use std::collections::BTreeSet;

/// Checks that the engine handles every expired timer, and reports a stall only if a log read
/// really is overdue.
pub fn never_stalls(state: &State<'_>, observation: Observation<'_>) -> Verdict {
    let Observation::Stepped { is_timer, .. } = observation else { return Ok(()) };
    let State { engine, env, .. } = state;
    let stall = engine.stall(env.now());
    let is_explained = match stall {
        None => true,
        Some(WaitReason::Overdue { operation: OverdueOperation::Read { .. }, .. }) => {
            let mut reads = env.fetch.iter().chain(&env.refetches);
            reads.any(|read| read.requested_at + OVERDUE_MS < env.wall)
        }
        Some(_) => false,
    };
    ensure!(is_explained, "the engine stalled: {stall:?}");
    if is_timer {
        let is_handled = engine.next_deadline().is_none_or(|at| at > env.now());
        ensure!(is_handled, "an expired timer remains");
    }
    Ok(())
}

/// Checks that no idle worker or pull request goes without a task while one is ready, and that
/// every message is finished by the end of the run.
pub fn makes_progress(state: &State<'_>, observation: Observation<'_>) -> Verdict {
    let State { engine, env, ledger } = state;
    match observation {
        Observation::Settled => {
            let mut workers = ledger.clients.keys().filter(|id| **id != ConsumerId::PULL);
            if let Some(idle) = workers.find(|worker| ledger.wants_task(**worker)) {
                let ready = ledger.ready().next();
                ensure!(ready.is_none(), "{idle} is idle while {ready:?} is ready");
            }
        }
        Observation::PulledNothing { is_reading } => {
            ensure!(!is_reading, "a pull keeps reading the log");
            let ready = ledger.ready().next();
            ensure!(ready.is_none(), "a pull gets nothing while {ready:?} is ready");
        }
        Observation::Recovered => {
            let reason = engine.wait_reason(env.now());
            let is_drained = reason == WaitReason::Drained && ledger.out.is_empty();
            let left = &ledger.unfinished;
            ensure!(is_drained && left.is_empty(), "{left:?} are not finished: {reason}");
        }
        _ => {}
    }
    Ok(())
}

/// Checks that up to `delayed_max` messages can wait for a retry without blocking others. They may
/// block everything in a subscription that keeps order. For KeyShared,
/// [`stuck_keys_do_not_block`] covers this, and for tasks [`makes_progress`].
pub fn delays_do_not_block(state: &State<'_>, observation: Observation<'_>) -> Verdict {
    let State { engine, env, ledger } = state;
    if ledger.config.keeps_order() || !is_idle(state, observation) {
        return Ok(());
    }
    let is_delayed = |offset: &&Offset| {
        env.progress.attempts(**offset).is_some_and(|attempts| attempts.delay_ms > 0)
    };
    let delayed = ledger.unfinished.iter().filter(is_delayed).count();
    let stats = engine.stats(env.now());
    let has_poison = stats.blocked + stats.dead_lettering > 0;
    if has_poison || delayed == 0 || delayed > ledger.config.delayed_max as usize {
        return Ok(());
    }
    let blocked = ledger.unfinished.iter().find(|offset| !is_delayed(offset));
    ensure!(blocked.is_none(), "{blocked:?} is blocked by {delayed} delayed messages");
    Ok(())
}

/// Checks that in KeyShared, up to `delayed_max` keys that are blocked or retried, and any number
/// of keys without a consumer, stop no other key, however many messages they have.
pub fn stuck_keys_do_not_block(state: &State<'_>, observation: Observation<'_>) -> Verdict {
    let State { engine, env, ledger } = state;
    if ledger.config.kind != SubscriptionType::KeyShared || !is_idle(state, observation) {
        return Ok(());
    }
    let has_failed = |offset: &&Offset| {
        env.progress.attempts(**offset).is_some_and(|failed| failed.blocked || failed.delay_ms > 0)
    };
    let failed = ledger.unfinished.iter().filter(has_failed).count();
    if engine.stats(env.now()).dead_lettering > 0 || failed > ledger.config.delayed_max as usize {
        return Ok(());
    }
    let mut keys = BTreeSet::new();
    let is_next_of_served_key = |offset: &&Offset| {
        let message = ledger.message(**offset);
        let key = message.key().filter(|_| !message.is_excluded());
        key.is_some_and(|key| keys.insert(key) && !ledger.awaits_consumer(key))
    };
    let mut heads = ledger.unfinished.iter().filter(is_next_of_served_key);
    let stopped = heads.find(|offset| !has_failed(offset));
    ensure!(stopped.is_none(), "{stopped:?} is stopped: {}", engine.wait_reason(env.now()));
    Ok(())
}

/// Returns whether a step has left plain consumers without any message, although all of them have
/// capacity and the subscription is neither paused, ordered nor waiting for the log.
fn is_idle(State { engine, env, ledger }: &State<'_>, observation: Observation<'_>) -> bool {
    matches!(observation, Observation::Stepped { .. })
        && !ledger.has_tasks
        && !ledger.config.is_paused
        && !engine.config().is_serial()
        && ledger.out.is_empty()
        && !env.streams.is_empty()
        && env.streams.values().all(Stream::has_capacity)
        && !env.is_reading()
        && env.unreadable_until <= env.wall
}
