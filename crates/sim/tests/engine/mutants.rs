//! Tests of the simulation itself: every injected bug is detected by the intended invariant.

use danube_sim::engine::{Mutant, run};

#[test]
fn every_injected_bug_is_detected() {
    for mutant in Mutant::ALL {
        let failure = (0..2_000).find_map(|seed| run(seed, 200, Some(mutant)).err());
        let detected_by = failure.map(|failure| failure.invariant);
        assert_eq!(detected_by, Some(mutant.invariant()), "{mutant:?}");
    }
}
