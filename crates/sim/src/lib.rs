//! Deterministic simulations, for development only: [`engine`] plays the consumers, workers and
//! crashes around one delivery engine, and [`cluster`] plays brokers, remote storage and an
//! operator. A [`Failure`] names the seed, the step and the violated invariant.
//!
//! Invariant: the same seed produces the same history, step for step.

pub mod cluster;
pub mod engine;
mod rng;

use std::fmt;
#[cfg(test)]
use test_limit as _;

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
