//! Simulation of the delivery engine. The real log and the network are not involved.
//!
//! A workload chooses operations from a seed, and the [`Driver`] carries them out in an
//! [`Environment`]. A ledger predicts what the engine must do, and the invariants compare the two
//! at every effect and every step. A [`Mutant`] injects a bug to show that they detect it.

mod buffers;
mod driver;
mod environment;
mod invariants;
mod ledger;
mod logs;
mod mutant;
mod offers;
mod operations;
mod sessions;
mod tasks;
mod workload;

pub use buffers::{BufferBug, run_buffers};
pub use driver::Driver;
pub use environment::{BODY_LEN, Environment, Receipt, Record};
pub use logs::{LogBug, run_logs};
pub use mutant::Mutant;
pub use sessions::{SessionBug, run_sessions};
pub use tasks::{LEASE_MS, RETRY_MS, pull_demand, task_config};

use crate::Failure;

/// Statistics of a history that violated no invariant.
#[derive(Debug, Clone, Copy, Default)]
pub struct Report {
    /// Number of steps that the engine took.
    pub steps: u64,
    /// Number of deliveries, including redeliveries.
    pub deliveries: u64,
    /// Number of simulated broker crashes.
    pub restarts: u64,
    /// Number of messages that the engine asked to read from the log again.
    pub refetched: u64,
}

/// Runs `operations` random operations generated from `seed`, then stops injecting faults and
/// checks that every message gets finished. With a `mutant`, only the invariant that must detect it
/// is checked.
///
/// # Errors
/// Returns a [`Failure`] for the first invariant violation.
pub fn run(seed: u64, operations: u32, mutant: Option<Mutant>) -> Result<Report, Failure> {
    workload::play(seed, operations, mutant)
}
