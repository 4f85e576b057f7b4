//! Runs random simulations (histories) of a cluster and its operator, and reports those that
//! violate an invariant.
//!
//! `cargo run --release -p danube-sim --example cluster -- [SEED [HISTORIES [BUG]]]`; without
//! HISTORIES it runs until it is stopped. With 1 for HISTORIES, a failure is printed with its
//! trace.

use danube_sim::cluster::{Bug, Report, run};
use std::process::ExitCode;

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let numbers: Vec<u64> =
        words.iter().take(2).map(|word| word.parse().expect("a number")).collect();
    let named = |name: &String| Bug::ALL.into_iter().find(|bug| format!("{bug:?}") == *name);
    let bug = words.get(2).map(|name| named(name).expect("the name of a planted bug"));
    let first = numbers.first().copied().unwrap_or(1);
    let histories = numbers.get(1).copied().unwrap_or(u64::MAX);
    let mut total = Report::new();
    let mut failures = 0;
    for seed in first..first.saturating_add(histories) {
        match run(seed, bug) {
            Ok(report) => {
                report
                    .into_iter()
                    .for_each(|(event, count)| *total.entry(event).or_default() += count);
            }
            Err(mut failure) => {
                if histories > 1 {
                    failure.trace.clear();
                }
                eprintln!("{failure}");
                failures += 1;
            }
        }
        let done = seed - first + 1;
        if done.is_multiple_of(10_000) || (done == histories && done > 1) {
            println!("{done} histories, {failures} failed: {total:?}");
        }
    }
    if failures == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
