//! The invariants that the simulation checks, grouped by subject.
//!
//! Each invariant looks at one or more kinds of [`Observation`], and describes any violation.

/// Returns a violation with the given description unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $($detail:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err(format!($($detail)+));
        }
    };
}

mod attempts;
mod control;
mod deliveries;
mod depth;
mod diagnostics;
mod effects;
mod liveness;
mod progress;
mod tasks;

use super::environment::Environment;
use super::ledger::Ledger;
use danube_core::delivery::{DeliveryEngine, EngineEffect, EventOutcome};

/// A point in a simulation run at which the invariants are checked.
#[derive(Debug, Clone, Copy)]
pub(super) enum Observation<'a> {
    /// The engine emitted an effect. The reference model has applied the events of the step, but
    /// not this effect.
    Effect(&'a EngineEffect),
    /// A step has completed. `outcome` is that of its last event.
    Stepped { is_timer: bool, outcome: EventOutcome, effects: &'a [EngineEffect] },
    /// The send queues of a task queue are empty, and no log read is pending.
    Settled,
    /// A consumer's pull request has returned no message, although the disk is not slow.
    PulledNothing { is_reading: bool },
    /// The broker is about to crash.
    Crashing,
    /// The history is over: fault injection has stopped and the backlog has had time to drain.
    Recovered,
}

/// What an invariant may look at.
pub(super) struct State<'a> {
    pub engine: &'a DeliveryEngine,
    pub env: &'a Environment,
    pub ledger: &'a Ledger,
}

type Verdict = Result<(), String>;

/// An invariant's name and the function that checks it.
pub(super) type Invariant = (&'static str, fn(&State<'_>, Observation<'_>) -> Verdict);

/// The invariants that scripted tests check too.
pub(super) const WITHOUT_LEDGER: &[Invariant] = &[
    ("bodies are cached while needed", effects::bodies),
    ("effects can be performed", effects::can_be_performed),
    ("a checkpoint preserves progress", progress::checkpoint),
    ("liveness", liveness::never_stalls),
];

pub(super) const WITH_LEDGER: &[Invariant] = &[
    ("finished messages stay finished", deliveries::not_finished),
    ("one holder per message", deliveries::one_holder),
    ("per-key order", deliveries::order),
    ("the window is never exceeded", deliveries::window),
    ("nothing is delivered early", deliveries::not_early),
    ("no message is lost", progress::no_loss),
    ("the cursor never skips", progress::cursor),
    ("attempts rise by one", attempts::numbers),
    ("only started attempts fail", attempts::failures),
    ("stale requests are rejected", attempts::stale_requests),
    ("nothing starts after a cancel", tasks::cancellation),
    ("nothing is delivered while paused", control::pause),
    ("a task expires unless it has started", control::expiry),
    ("only a retry revives a dead task", control::retry),
    ("a command acts only on its message", control::commands),
    ("concurrency limits hold", tasks::limits),
    ("higher priority first", tasks::priorities),
    ("leases are unique and end on time", tasks::leases),
    ("a lease is journaled first", tasks::journaled),
    ("a death on standby costs no attempt", tasks::standby),
    ("only suspects run alone", tasks::suspects),
    ("plain consumers cause no task state but end reasons", tasks::absent_from_streams),
    ("statistics are true", diagnostics::statistics),
    ("the depth is true", depth::counts),
    ("the wait reason is true", diagnostics::wait_reason),
    ("delayed messages do not block others", liveness::delays_do_not_block),
    ("a stuck key stops no other key", liveness::stuck_keys_do_not_block),
    ("liveness", liveness::makes_progress),
];
