//! Runs the histories of task logs, without bugs and with each planted one.

use danube_sim::engine::{LogBug, run_logs};

#[test]
fn fixed_seeds_keep_every_invariant() {
    for seed in 0..200 {
        if let Err(failure) = run_logs(seed, 400, None) {
            panic!("{failure}");
        }
    }
}

#[test]
fn every_planted_bug_is_detected() {
    for bug in LogBug::ALL {
        let mut failures = (0..500).filter_map(|seed| run_logs(seed, 400, Some(bug)).err());
        assert!(failures.any(|failure| failure.invariant == bug.invariant()), "{bug:?}");
    }
}
