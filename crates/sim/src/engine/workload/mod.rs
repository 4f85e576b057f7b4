//! Generates a history, which is one random run. The seed selects plain consumers or a task queue,
//! the subscription's configuration, and each operation.
//!
//! The final recovery phase removes only external obstacles, so it cannot hide an engine stall.

mod streams;
mod tasks;

use super::invariants::Observation;
use super::{Driver, Mutant, Report};
use crate::Failure;
use crate::rng::Rng;
use danube_core::SubscriptionType;
use streams::StreamWorkload;
use tasks::TaskWorkload;

/// One in this many seeds simulates a task queue, which takes several times as many simulation
/// steps per operation.
const TASKS_ONE_IN: u64 = 6;

/// Returns whether the subscription of a history is ordered.
fn is_ordered(seed: u64) -> bool {
    seed % 5 == 4
}

/// Returns whether a history is that of an audit log with default settings.
fn is_audit_log(seed: u64, kind: SubscriptionType) -> bool {
    // A shared subscription of an audit log is an ordered one.
    seed % 5 == 2 && kind != SubscriptionType::Shared
}

/// A pair of a relative frequency and an operation of the workload `W`.
type Weighted<W> = (u64, fn(&mut W));

trait Workload {
    fn driver(&mut self) -> &mut Driver;

    /// Performs one random operation.
    fn operate(&mut self);

    /// Stops injecting faults, and drains the backlog with one well-behaved consumer.
    fn recover(&mut self);
}

pub(super) fn play(seed: u64, operations: u32, mutant: Option<Mutant>) -> Result<Report, Failure> {
    let mut workload: Box<dyn Workload> = if seed.is_multiple_of(TASKS_ONE_IN) {
        Box::new(TaskWorkload::new(seed, mutant))
    } else {
        Box::new(StreamWorkload::new(seed, mutant))
    };
    for _ in 0..operations {
        workload.operate();
        if let Some(failure) = workload.driver().failure.take() {
            return Err(failure);
        }
    }
    workload.recover();
    let driver = workload.driver();
    driver.check(Observation::Recovered);
    driver.failure.take().map_or(Ok(driver.env.report), Err)
}

fn choose<W>(rng: &mut Rng, operations: &[Weighted<W>]) -> fn(&mut W) {
    let mut point = rng.below(operations.iter().map(|(weight, _)| weight).sum());
    for (weight, operation) in operations {
        if point < *weight {
            return *operation;
        }
        point -= weight;
    }
    unreachable!("the point is below the sum of the weights")
}
