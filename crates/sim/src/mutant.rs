//! Injected bugs, which prove that the invariants detect defects in the engine.
//!
//! A mutant alters the engine's inputs or outputs. It never modifies the reference model directly.

use crate::rng::Rng;
use danube_core::Offset;
use danube_core::delivery::{EngineEffect, EngineEvent, ProgressStep};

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
}

impl Mutant {
    /// Every mutant.
    pub const ALL: [Mutant; 13] = [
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
    ];

    /// Returns the event to pass to the engine instead of `event`, or `None` to drop it.
    pub(crate) fn event(self, event: EngineEvent, rng: &mut Rng) -> Option<EngineEvent> {
        match (self, event) {
            (Mutant::LosesAcks, EngineEvent::Acked { .. }) if rng.one_in(4) => None,
            (Mutant::IgnoresWindow, EngineEvent::WindowChanged(_)) => None,
            (Mutant::IgnoresPrefetch, EngineEvent::ReadsAhead { .. }) => None,
            (Mutant::ForgetsTimers, EngineEvent::Deadline) => None,
            (Mutant::AcceptsStaleAcks, EngineEvent::Acked { offset, .. }) => {
                Some(EngineEvent::Acked { offset, attempt: None })
            }
            (_, event) => Some(event),
        }
    }

    /// Alters the effects that the engine emitted in one step.
    pub(crate) fn effects(self, effects: &mut Vec<EngineEffect>, rng: &mut Rng) {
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
            Mutant::LosesAcks
            | Mutant::IgnoresWindow
            | Mutant::AcceptsStaleAcks
            | Mutant::ForgetsTimers
            | Mutant::IgnoresPrefetch
            | Mutant::DelaysFillTheWindow => {}
        }
    }
}

fn swap(effects: &mut [EngineEffect]) {
    let mut indexes =
        (0..effects.len()).filter(|n| matches!(effects[*n], EngineEffect::Deliver { .. }));
    if let (Some(first), Some(second)) = (indexes.next(), indexes.next()) {
        effects.swap(first, second);
    }
}
