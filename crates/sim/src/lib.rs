//! Deterministic simulation of the delivery engine, for development only. Consumer activity,
//! crashes, clock jumps and policy changes are all generated from one seed.
//!
//! [`run`] executes one history and checks the [`invariants`] at every step. A [`Failure`] names
//! the seed, the step and the violated invariant. A [`Mutant`] injects a bug to show that the
//! checks detect it. The real log and the network are not involved. The module [`cluster`]
//! simulates brokers, remote storage and an operator in the same way.
//!
//! Invariant: the same seed produces the same history, step for step.

pub mod cluster;
pub mod invariants;
mod model;
mod mutant;
mod prefetch;
mod rng;
mod workload;
mod world;

pub use model::{InFlightDelivery, Model, Observation};
pub use mutant::Mutant;
pub use prefetch::PrefetchModel;

use std::fmt;
use workload::Workload;

/// Statistics of a history that violated no invariant.
#[derive(Debug, Clone, Copy, Default)]
pub struct Report {
    /// Number of events that the engine processed.
    pub steps: u64,
    /// Number of deliveries, including redeliveries.
    pub deliveries: u64,
    /// Number of simulated broker crashes.
    pub restarts: u64,
    /// Number of messages that the engine asked to read from the log again.
    pub refetched: u64,
}

/// An invariant violation, with the details needed to reproduce it.
#[derive(Debug, Clone)]
pub struct Failure {
    /// The seed that reproduces the violation.
    pub seed: u64,
    /// Number of engine steps up to the violation.
    pub step: u64,
    /// Name of the violated invariant.
    pub invariant: &'static str,
    /// Description of the violation.
    pub detail: String,
    /// The most recent events before the violation, oldest first.
    pub trace: Vec<String>,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for line in &self.trace {
            writeln!(f, "  {line}")?;
        }
        write!(
            f,
            "seed {} violates `{}` at step {}: {}",
            self.seed, self.invariant, self.step, self.detail
        )
    }
}

/// Runs `operations` random operations generated from `seed`, then stops injecting faults and
/// checks that every message gets finished.
///
/// # Errors
/// Returns a [`Failure`] for the first invariant violation.
pub fn run(seed: u64, operations: u32, mutant: Option<Mutant>) -> Result<Report, Failure> {
    Workload::new(seed, mutant).play(operations)
}
