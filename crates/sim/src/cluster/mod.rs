//! Deterministic simulation of a cluster and its operator.
//!
//! The brokers run the real state machines of `danube-protocol`, the real catalog, and the real
//! upload tracker and fencer. Modelled are Raft (as one committed history per cluster), the disk,
//! the object store and the code that carries out effects. There is no write buffer, no segment
//! adoption and no consumer. In a third of the histories the object store stands for replicas,
//! which get a chunk during its local sync. Only those have power losses and failed syncs.
//!
//! A history has two phases. In the first, producers publish while the operator breaks things. In
//! the second, all faults end, and the operator follows the advice of the errors that remain. The
//! cluster must then become healthy and hold every acknowledged message that no rule excuses.

mod broker;
mod bug;
mod consensus;
mod damage;
mod disk;
mod groups;
mod healing;
mod health;
mod ledger;
mod machines;
mod operator;
mod remote;
mod scheduler;
mod workload;
mod world;

pub use bug::Bug;

use crate::Failure;
use std::collections::BTreeMap;
use world::World;

/// How often each notable event happened in a history.
pub type Report = BTreeMap<&'static str, u64>;

/// Runs the history of `seed`.
///
/// # Errors
/// Returns a [`Failure`] for the first invariant violation. Its `step` is the simulated time in
/// milliseconds.
pub fn run(seed: u64, bug: Option<Bug>) -> Result<Report, Failure> {
    // The first run skips the cost of describing events.
    play(seed, bug, false).or_else(|_| play(seed, bug, true))
}

fn play(seed: u64, bug: Option<Bug>, is_traced: bool) -> Result<Report, Failure> {
    let world = World::new(seed, bug, is_traced);
    world.spawn(consensus::heartbeats(world.clone()));
    world.spawn(operator::run(world.clone()));
    world.run()
}
