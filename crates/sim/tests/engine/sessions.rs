//! Runs the histories of sessions, without bugs and with each planted one.

use danube_sim::engine::{SessionBug, run_sessions};

#[test]
fn fixed_seeds_keep_every_invariant() {
    for seed in 0..200 {
        let report = run_sessions(seed, 900, None).unwrap_or_else(|failure| panic!("{failure}"));
        assert!(report.deliveries >= 5, "the sessions of seed {seed} are stuck");
    }
}

#[test]
fn a_signal_that_is_sent_again_before_its_report_counts_as_a_new_one() {
    run_sessions(7_000_043, 2_000, None).unwrap_or_else(|failure| panic!("{failure}"));
}

#[test]
fn every_planted_bug_is_detected() {
    for (bug, invariant) in SessionBug::ALL {
        let mut failures = (0..200).filter_map(|seed| run_sessions(seed, 600, Some(bug)).err());
        assert!(failures.any(|failure| failure.invariant == invariant), "{bug:?}");
    }
}
