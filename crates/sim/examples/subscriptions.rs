//! Runs random histories against the delivery engine until one violates an invariant.
//!
//! `cargo run --release -p danube-sim --example subscriptions -- [SEED [HISTORIES [OPERATIONS]]]`;
//! without HISTORIES it runs until it is stopped. A failure prints its seed. To reproduce it, pass
//! that seed, 1 for HISTORIES and the same OPERATIONS.

use danube_sim::engine::{run, run_buffers, run_logs, run_sessions};
use std::process::ExitCode;
use std::time::Instant;

fn main() -> ExitCode {
    let numbers: Vec<u64> =
        std::env::args().skip(1).map(|word| word.parse().expect("a number")).collect();
    let first = numbers.first().copied().unwrap_or(1);
    let histories = numbers.get(1).copied().unwrap_or(u64::MAX);
    let operations = numbers.get(2).map_or(2_000, |n| *n as u32);
    let started = Instant::now();
    let mut steps = 0;
    let mut deliveries = 0;
    let mut restarts = 0;
    let mut refetched = 0;
    for seed in first..first.saturating_add(histories) {
        let of_tasks =
            run_logs(seed, operations, None).and_then(|_| run_sessions(seed, operations, None));
        let of_buffers = of_tasks.and_then(|_| run_buffers(seed, operations, None));
        match of_buffers.and_then(|_| run(seed, operations, None)) {
            Ok(report) => {
                steps += report.steps;
                deliveries += report.deliveries;
                restarts += report.restarts;
                refetched += report.refetched;
            }
            Err(failure) => {
                eprintln!("{failure}");
                return ExitCode::FAILURE;
            }
        }
        if (seed - first + 1).is_multiple_of(1_000) || seed - first + 1 == histories {
            let minutes = started.elapsed().as_secs_f64() / 60.0;
            println!(
                "{} histories, {steps} steps ({:.1} million a minute), {deliveries} deliveries, \
                 {restarts} restarts, {refetched} refetched",
                seed - first + 1,
                steps as f64 / minutes / 1e6
            );
        }
    }
    ExitCode::SUCCESS
}
