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
/// block their own key in KeyShared, and everything in an ordered subscription with one message in
/// flight. For tasks, [`makes_progress`] covers this.
pub fn delays_do_not_block(state: &State<'_>, observation: Observation<'_>) -> Verdict {
    let Observation::Stepped { .. } = observation else { return Ok(()) };
    let State { engine, env, ledger } = state;
    let can_deliver = !ledger.config.is_paused
        && !env.streams.is_empty()
        && env.streams.values().all(Stream::has_capacity)
        && !env.is_reading()
        && env.unreadable_until <= env.wall;
    if ledger.has_tasks || !can_deliver || !ledger.out.is_empty() || engine.config().keeps_order() {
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
    let blocked = if ledger.config.kind == SubscriptionType::KeyShared {
        // Messages blocked behind their key can fill the look-ahead buffer, and the consumer that
        // owns a key may be disconnected.
        let others = ledger.unfinished.len() - delayed;
        let lacks_consumer =
            matches!(engine.wait_reason(env.now()), WaitReason::NoConsumerForKey { .. });
        if lacks_consumer || others * 2 > engine.config().lookahead_max as usize {
            return Ok(());
        }
        let mut keys = BTreeSet::new();
        // The engine reports only why its first message is not delivered, so check the next message
        // of every routing key here.
        let is_next_of_served_key = |offset: &&Offset| {
            let key = ledger.message(**offset).key();
            key.is_some_and(|key| keys.insert(key) && !ledger.awaits_consumer(key))
        };
        ledger.unfinished.iter().filter(is_next_of_served_key).find(|offset| !is_delayed(offset))
    } else {
        ledger.unfinished.iter().find(|offset| !is_delayed(offset))
    };
    ensure!(blocked.is_none(), "{blocked:?} is blocked by {delayed} delayed messages");
    Ok(())
}
