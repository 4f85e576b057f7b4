//! Runs the histories of applications with buffers, without bugs and with each planted one.

use danube_sim::engine::{BufferBug, run_buffers};

#[test]
fn fixed_seeds_keep_every_invariant() {
    for seed in 0..500 {
        if let Err(failure) = run_buffers(seed, 300, None) {
            panic!("{failure}");
        }
    }
}

#[test]
fn every_planted_bug_is_detected() {
    for (bug, invariant) in [
        (BufferBug::CountsWhenSent, "only the culprit is blamed"),
        (BufferBug::SkipsConfirmation, "every message ends"),
    ] {
        let mut failures = (0..500).filter_map(|seed| run_buffers(seed, 300, Some(bug)).err());
        assert!(failures.any(|failure| failure.invariant == invariant), "{bug:?}");
    }
}
