//! Runs many histories of the power-loss simulation on all cores and prints a report.
//!
//! `cargo run --release -p danube-store --example power_loss -- --histories 100000 --seed 1`
//! prints the failing seeds. `--trace SEED` prints the event log of one history, and `--bug N`
//! plants bug number N of `PlantedBug::ALL`.
//!
//! A printed seed reproduces its history on any machine, unless it uses background threads.

#[path = "../tests/it/sim/mod.rs"]
mod sim;

use sim::history::{self, Counts};
use sim::planted_bugs::PlantedBug;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

/// Maximum number of failing seeds to print.
const PRINTED_FAILURES_MAX: usize = 20;

fn main() -> ExitCode {
    let mut histories = 10_000;
    let mut first = 1;
    let mut trace_seed = None;
    let mut bug = None;
    let mut arguments = std::env::args().skip(1);
    while let Some(flag) = arguments.next() {
        let value = arguments.next().and_then(|text| text.parse::<u64>().ok());
        match (flag.as_str(), value) {
            ("--histories", Some(value)) => histories = value,
            ("--seed", Some(value)) => first = value,
            ("--trace", Some(value)) => trace_seed = Some(value),
            ("--bug", Some(value)) if value < PlantedBug::ALL.len() as u64 => {
                bug = Some(PlantedBug::ALL[value as usize]);
            }
            _ => {
                eprintln!(
                    "usage: power_loss [--histories COUNT] [--seed FIRST] [--trace SEED] [--bug N]"
                );
                return ExitCode::from(2);
            }
        }
    }
    match trace_seed {
        Some(seed) => print_history(seed, bug),
        None => run(first, histories, bug),
    }
}

fn print_history(seed: u64, bug: Option<PlantedBug>) -> ExitCode {
    let outcome = history::run(seed, bug, true);
    outcome.event_log.iter().for_each(|line| println!("{line}"));
    match outcome.violation {
        Some(violation) => {
            println!("seed {seed} failed: {violation}");
            ExitCode::from(1)
        }
        None => ExitCode::SUCCESS,
    }
}

fn run(first: u64, histories: u64, bug: Option<PlantedBug>) -> ExitCode {
    let next = AtomicU64::new(first);
    let total = Mutex::new((Counts::default(), 0_u64, Vec::new()));
    let workers = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..workers {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= first + histories {
                        return;
                    }
                    let outcome = history::run(seed, bug, false);
                    let mut total = total.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
                    total.0.add(&outcome.counts);
                    total.1 += outcome.trace.operations;
                    if let Some(violation) = outcome.violation {
                        total.2.push((seed, violation));
                    }
                    let done = seed + 1 - first;
                    if done.is_multiple_of(5000) {
                        eprintln!("{done} histories, {} failed", total.2.len());
                    }
                }
            });
        }
    });
    let (counts, operations, mut failures) =
        total.into_inner().unwrap_or_else(|poisoned| poisoned.into_inner());
    println!(
        "{histories} histories from seed {first}: {} processes, {} kills, {} power losses, {} \
         crashes during recovery, {} bits flipped, {} direct writes, {} spare files, {} \
         acknowledged, {} rejected, {operations} operations; {} histories failed",
        counts.processes,
        counts.kills,
        counts.power_losses,
        counts.during_recovery,
        counts.flips,
        counts.direct,
        counts.prepared,
        counts.acknowledged,
        counts.refused,
        failures.len(),
    );
    println!(
        "{} histories used background threads; {} files were sealed, {} compacted, {} \
         deleted, {} passes saw files that were compacted twice",
        counts.background, counts.sealed, counts.compacted, counts.released, counts.merged,
    );
    failures.sort();
    for (seed, violation) in failures.iter().take(PRINTED_FAILURES_MAX) {
        println!("seed {seed}: {violation}");
    }
    ExitCode::from(u8::from(!failures.is_empty()))
}
