//! Injected bugs, which prove that the invariants detect defects in the engine.
//!
//! A mutant is an injected bug. It alters the engine's inputs, its outputs or what it recovers, and
//! never the reference model.

use super::environment::{Environment, replay};
use crate::rng::Rng;
use danube_core::Offset;
use danube_core::delivery::records::{Lease, Suspicion, TaskStep};
use danube_core::delivery::{
    ConsumerKind, EngineConfig, EngineEffect, EngineEvent, Extension, ProgressStep, Settlement,
};
use danube_core::task::Priority;

/// A simulated bug in the delivery engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutant {
    /// Some acks are reported as applied but never reach the engine.
    LosesAcks,
    /// Some deliveries are made twice.
    RepeatsDeliveries,
    /// Two deliveries of one step are emitted in the wrong order.
    SwapsDeliveries,
    /// Some `Finished` records also cover the following offset.
    FinishesMore,
    /// Some journal records are not written.
    LosesRecords,
    /// Some attempt numbers are one too high.
    CountsTwice,
    /// Changes of the window size are ignored.
    IgnoresWindow,
    /// Acks are accepted even if they name a stale delivery attempt.
    AcceptsStaleAcks,
    /// Some fetches are never made.
    ForgetsFetches,
    /// Timer events never reach the engine.
    ForgetsTimers,
    /// Cached message bodies are never released.
    KeepsBodies,
    /// Prefetched messages are treated as if the application had seen them.
    IgnoresPrefetch,
    /// Delayed messages count towards the window.
    DelaysFillTheWindow,
    /// Nacks, extensions and parks are accepted even if they name a stale attempt.
    AcceptsStaleRequests,
    /// A released delivery counts as a failed attempt.
    CountsReleases,
    /// A restart loses the leases.
    ForgetsLeases,
    /// A restart loses the deadlines of leases.
    ForgetsDeadlines,
    /// A restart loses which messages are finished.
    ForgetsAcks,
    /// A restart loses which task trees are cancelled.
    ForgetsTombstones,
    /// A restart loses the queue's concurrency limit.
    ForgetsLimits,
    /// A restart loses the priorities of tasks.
    ForgetsPriorities,
    /// A restart loses the delivery times of tasks.
    ForgetsDeliveryTimes,
    /// A restart loses the pause.
    ForgetsPause,
    /// A pause leaves messages in the send queues.
    KeepsSendQueues,
    /// A restart loses the expiry times of tasks.
    ForgetsExpiryTimes,
    /// A restart loses which tasks have started.
    ForgetsStarts,
    /// A restart loses how often tasks have failed.
    ForgetsFailures,
    /// A restart loses which leases are on standby, where a worker crash costs no attempt.
    ForgetsStandby,
    /// A restart loses how often the workers of tasks have died.
    ForgetsDeaths,
    /// A lease that was journaled in advance with a publish is kept although no worker receives it.
    KeepsOfferedLeases,
    /// The engine's leases are not journaled.
    SkipsLeaseRecords,
    /// Every consumer counts as an upstream client, so messages that match none are skipped.
    SkipsUnmatched,
    /// A key that is blocked or retried keeps its place in the window and the read-ahead.
    StuckKeysFillTheWindow,
}

impl Mutant {
    /// Every mutant.
    pub const ALL: [Mutant; 33] = [
        Mutant::LosesAcks,
        Mutant::RepeatsDeliveries,
        Mutant::SwapsDeliveries,
        Mutant::FinishesMore,
        Mutant::LosesRecords,
        Mutant::CountsTwice,
        Mutant::IgnoresWindow,
        Mutant::AcceptsStaleAcks,
        Mutant::ForgetsFetches,
        Mutant::ForgetsTimers,
        Mutant::KeepsBodies,
        Mutant::IgnoresPrefetch,
        Mutant::DelaysFillTheWindow,
        Mutant::AcceptsStaleRequests,
        Mutant::CountsReleases,
        Mutant::ForgetsLeases,
        Mutant::ForgetsDeadlines,
        Mutant::ForgetsAcks,
        Mutant::ForgetsTombstones,
        Mutant::ForgetsLimits,
        Mutant::ForgetsPriorities,
        Mutant::ForgetsDeliveryTimes,
        Mutant::ForgetsPause,
        Mutant::KeepsSendQueues,
        Mutant::ForgetsExpiryTimes,
        Mutant::ForgetsStarts,
        Mutant::ForgetsFailures,
        Mutant::ForgetsStandby,
        Mutant::ForgetsDeaths,
        Mutant::KeepsOfferedLeases,
        Mutant::SkipsLeaseRecords,
        Mutant::SkipsUnmatched,
        Mutant::StuckKeysFillTheWindow,
    ];

    /// Returns the name of the invariant that must detect this bug.
    pub fn invariant(self) -> &'static str {
        match self {
            Mutant::LosesAcks | Mutant::ForgetsAcks => "finished messages stay finished",
            Mutant::RepeatsDeliveries | Mutant::ForgetsLeases => "one holder per message",
            Mutant::SwapsDeliveries => "per-key order",
            Mutant::FinishesMore | Mutant::SkipsUnmatched => "no message is lost",
            Mutant::StuckKeysFillTheWindow => "a stuck key stops no other key",
            Mutant::LosesRecords | Mutant::KeepsOfferedLeases => "the cursor never skips",
            Mutant::SkipsLeaseRecords => "a lease is journaled first",
            Mutant::CountsTwice | Mutant::CountsReleases => "attempts rise by one",
            Mutant::IgnoresWindow => "the window is never exceeded",
            Mutant::AcceptsStaleAcks | Mutant::AcceptsStaleRequests => {
                "stale requests are rejected"
            }
            Mutant::ForgetsFetches | Mutant::ForgetsTimers => "liveness",
            Mutant::KeepsBodies => "bodies are cached while needed",
            Mutant::IgnoresPrefetch => "only started attempts fail",
            Mutant::DelaysFillTheWindow => "delayed messages do not block others",
            Mutant::ForgetsDeadlines => "leases are unique and end on time",
            Mutant::ForgetsTombstones => "nothing starts after a cancel",
            Mutant::ForgetsLimits => "concurrency limits hold",
            Mutant::ForgetsPriorities => "higher priority first",
            Mutant::ForgetsDeliveryTimes => "nothing is delivered early",
            Mutant::ForgetsPause | Mutant::KeepsSendQueues => "nothing is delivered while paused",
            Mutant::ForgetsExpiryTimes | Mutant::ForgetsStarts => {
                "a task expires unless it has started"
            }
            Mutant::ForgetsFailures => "only a retry revives a dead task",
            Mutant::ForgetsStandby => "a death on standby costs no attempt",
            Mutant::ForgetsDeaths => "only suspects run alone",
        }
    }

    /// Returns the event to pass to the engine instead of `event`, or `None` to drop it.
    pub(super) fn event(self, mut event: EngineEvent, rng: &mut Rng) -> Option<EngineEvent> {
        match (self, &mut event) {
            (
                Mutant::LosesAcks,
                EngineEvent::Settled { settlement: Settlement::Ack { .. }, .. },
            ) if rng.one_in(4) => None,
            (Mutant::IgnoresWindow, EngineEvent::WindowChanged(_)) => None,
            (
                Mutant::IgnoresPrefetch,
                EngineEvent::Opened { kind: kind @ ConsumerKind::ReadsAhead, .. },
            ) => {
                *kind = ConsumerKind::Unbuffered;
                Some(event)
            }
            (Mutant::SkipsUnmatched, EngineEvent::Opened { kind, .. }) => {
                *kind = ConsumerKind::ReadsAhead;
                Some(event)
            }
            (Mutant::KeepsOfferedLeases, EngineEvent::OfferEnded { .. }) => None,
            (Mutant::ForgetsTimers, EngineEvent::Deadline) => None,
            (Mutant::KeepsSendQueues, EngineEvent::Withdrawn) => None,
            (
                Mutant::AcceptsStaleAcks,
                EngineEvent::Settled { attempt, settlement: Settlement::Ack { .. }, .. },
            )
            | (
                Mutant::AcceptsStaleRequests,
                EngineEvent::Settled {
                    attempt,
                    settlement:
                        Settlement::Nack { .. }
                        | Settlement::Extend(Extension::By(_))
                        | Settlement::Park(_),
                    ..
                },
            ) => {
                *attempt = None;
                Some(event)
            }
            (Mutant::CountsReleases, EngineEvent::Settled { settlement, .. })
                if *settlement == Settlement::Extend(Extension::By(0)) =>
            {
                *settlement = Settlement::nack(None, None);
                Some(event)
            }
            _ => Some(event),
        }
    }

    /// Alters the effects that the engine emitted in one step.
    pub(super) fn effects(self, effects: &mut Vec<EngineEffect>, rng: &mut Rng) {
        match self {
            Mutant::RepeatsDeliveries => {
                let again =
                    effects.iter().rfind(|e| matches!(e, EngineEffect::Deliver { .. })).cloned();
                if rng.one_in(8) {
                    effects.extend(again);
                }
            }
            Mutant::SwapsDeliveries => swap(effects),
            Mutant::FinishesMore => {
                for effect in effects {
                    if let EngineEffect::Record(ProgressStep::Finished { end, .. }) = effect
                        && rng.one_in(8)
                    {
                        *end = Offset(end.0 + 1);
                    }
                }
            }
            Mutant::LosesRecords => {
                effects.retain(|e| !matches!(e, EngineEffect::Record(_)) || !rng.one_in(8));
            }
            Mutant::SkipsLeaseRecords => effects.retain(|effect| {
                !matches!(effect, EngineEffect::Record(ProgressStep::Task(step))
                    if matches!(**step, TaskStep::Leased(..)))
            }),
            Mutant::CountsTwice => {
                for effect in effects {
                    if let EngineEffect::Deliver { attempt, .. } = effect
                        && rng.one_in(8)
                    {
                        *attempt += 1;
                    }
                }
            }
            Mutant::ForgetsFetches => {
                effects.retain(|e| !matches!(e, EngineEffect::Fetch { .. }) || !rng.one_in(4));
            }
            Mutant::KeepsBodies => effects.retain(|e| !matches!(e, EngineEffect::Release { .. })),
            _ => {}
        }
    }

    /// Alters the state from which the engine restarts.
    pub(super) fn restart(self, env: &mut Environment, config: &mut EngineConfig) {
        let tasks = env.log.iter_mut().flatten().map(|record| &mut record.task);
        match self {
            Mutant::ForgetsLeases => {
                env.journal.retain(|step| !matches!(step, ProgressStep::Task(_)));
            }
            Mutant::ForgetsDeadlines => {
                for (offset, lease) in env.progress.tasks().leases.clone() {
                    let expired = Lease { until: lease.since, ..lease };
                    env.journal.push(TaskStep::Leased(offset, expired).into());
                }
            }
            Mutant::ForgetsAcks => {
                env.journal.retain(|step| !matches!(step, ProgressStep::Finished { .. }));
            }
            Mutant::ForgetsTombstones => env.cancelled.clear(),
            Mutant::ForgetsLimits => config.queue = Default::default(),
            Mutant::ForgetsPriorities => tasks.for_each(|task| task.priority = Priority::Normal),
            Mutant::ForgetsDeliveryTimes => tasks.for_each(|task| task.deliver_at = None),
            Mutant::ForgetsPause => config.is_paused = false,
            Mutant::ForgetsExpiryTimes => tasks.for_each(|task| task.expires_at = None),
            Mutant::ForgetsStarts => env.journal.retain(|step| {
                !matches!(step, ProgressStep::Task(step) if matches!(**step, TaskStep::Started(_)))
            }),
            Mutant::ForgetsStandby | Mutant::ForgetsDeaths => {
                for (offset, known) in env.progress.tasks().suspicions.iter() {
                    let left = match self {
                        Mutant::ForgetsStandby => Suspicion { is_standby: false, ..*known },
                        _ => Suspicion { deaths: 0, ..*known },
                    };
                    env.journal.push(TaskStep::Suspected(*offset, left).into());
                }
            }
            Mutant::ForgetsFailures => {
                for (offset, _) in env.progress.failures() {
                    env.journal.push(ProgressStep::Delivered { offset, attempt: 0 });
                }
            }
            _ => {}
        }
        env.progress = replay(&env.journal);
    }
}

fn swap(effects: &mut [EngineEffect]) {
    let mut indexes =
        (0..effects.len()).filter(|n| matches!(effects[*n], EngineEffect::Deliver { .. }));
    if let (Some(first), Some(second)) = (indexes.next(), indexes.next()) {
        effects.swap(first, second);
    }
}
