//! What the engine reports about itself is true.

use super::{Observation, State, Verdict};
use crate::engine::environment::Stream;
use crate::engine::ledger::Stage;
use danube_core::SubscriptionType;
use danube_core::delivery::{DeliveryStats, WaitReason};

/// Checks that the engine's statistics agree with the reference model. Except in a task queue, the
/// engine must also track exactly the messages whose bodies are cached or evicted, and no more than
/// its limits allow.
pub fn statistics(state: &State<'_>, observation: Observation<'_>) -> Verdict {
    let Observation::Stepped { .. } = observation else { return Ok(()) };
    let State { engine, env, ledger } = state;
    let stats = engine.stats(env.now());
    let queued = ledger.out.values().filter(|out| out.stage < Stage::Started).count();
    let expected = DeliveryStats {
        backlog: ledger.unfinished.len() as u64,
        queued: queued as u64,
        in_flight: (ledger.out.len() - queued) as u64,
        ..stats
    };
    ensure!(stats == expected, "{stats:?} instead of {expected:?}");
    if !ledger.has_tasks {
        let fetched = (env.bodies.len() + ledger.evicted.len()) as u64;
        let tracked = window_used(state, &stats) + stats.ready;
        ensure!(tracked == fetched, "{stats:?} with {:?} and {:?}", env.bodies, ledger.evicted);
        let max = engine.config().lookahead_max + engine.config().delayed_max;
        ensure!(fetched <= max.into(), "{fetched} messages are tracked, of at most {max}");
    }
    Ok(())
}

/// Returns the number of messages that occupy the delivery window: those that are queued for
/// sending, in flight, awaiting redelivery, being dead-lettered or blocked.
fn window_used(State { env, ledger, .. }: &State<'_>, stats: &DeliveryStats) -> u64 {
    // `stats.blocked` includes the messages that have not been read since a restart.
    let blocked = env.progress.failures().filter(|(offset, attempts)| {
        attempts.blocked && (env.bodies.contains(offset) || ledger.evicted.contains(offset))
    });
    let waiting = stats.waiting_redelivery + stats.dead_lettering + blocked.count() as u64;
    stats.queued + stats.in_flight + waiting
}

/// Checks the reason that the engine reports for not delivering. It must never be a stall and,
/// except in a task queue, it must match the actual state.
pub fn wait_reason(state: &State<'_>, observation: Observation<'_>) -> Verdict {
    let Observation::Stepped { .. } = observation else { return Ok(()) };
    let State { engine, env, ledger } = state;
    let stats = || engine.stats(env.now());
    let has_timer = engine.next_deadline().is_some();
    let reason = engine.wait_reason(env.now());
    let is_true = match &reason {
        WaitReason::Stalled | WaitReason::Overdue { .. } => false,
        WaitReason::Drained => ledger.unfinished.is_empty(),
        WaitReason::Paused => ledger.config.is_paused,
        WaitReason::NoConsumer => ledger.clients.is_empty(),
        _ if ledger.has_tasks => true,
        WaitReason::KeyLimited { .. }
        | WaitReason::NotDue { .. }
        | WaitReason::DeferredFull
        | WaitReason::AwaitingPartition { .. }
        | WaitReason::StateLimited
        | WaitReason::WaitingInStep { .. }
        | WaitReason::Parked { .. } => false,
        WaitReason::ConsumersFull => match ledger.config.kind {
            SubscriptionType::Shared => !env.streams.values().any(Stream::has_capacity),
            SubscriptionType::KeyShared => !env.streams.values().all(Stream::has_capacity),
            _ => {
                let active = engine.members().active().and_then(|id| env.streams.get(&id));
                !active.is_some_and(Stream::has_capacity)
            }
        },
        WaitReason::WindowFull { max } => window_used(state, &stats()) >= u64::from(*max),
        WaitReason::DelayedFull { max } => {
            let is_per_key = ledger.config.kind == SubscriptionType::KeyShared;
            let blocked_keys = if is_per_key { stats().blocked } else { 0 };
            stats().waiting_redelivery + blocked_keys > u64::from(*max)
        }
        WaitReason::Fetching => env.is_reading(),
        WaitReason::ReadFailing { .. } | WaitReason::RateLimited { .. } => has_timer,
        WaitReason::AwaitingAck { offset, .. } | WaitReason::AwaitingDrain { offset, .. } => {
            ledger.out.contains_key(offset)
        }
        WaitReason::Blocked { offset, .. } | WaitReason::KeyBlocked { offset, .. } => {
            env.progress.attempts(*offset).is_some_and(|attempts| attempts.blocked)
        }
        WaitReason::DeadLettering { offset } => {
            env.dead_letters.contains(offset) || ledger.evicted.contains(offset)
        }
        WaitReason::AwaitingRetry { .. } | WaitReason::DeadLetterFailing { .. } => {
            has_timer || !env.dead_letters.is_empty()
        }
        WaitReason::NoConsumerForKey { key, offset } => {
            ledger.config.kind == SubscriptionType::KeyShared
                && ledger.unfinished.contains(offset)
                && (ledger.awaits_consumer(key) || ledger.config.is_ordered)
        }
    };
    ensure!(is_true, "{reason:?} with {:?}", stats());
    Ok(())
}
