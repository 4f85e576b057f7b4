//! Runs the simulation with fixed seeds and with random ones from proptest.

use danube_sim::engine::run;
use proptest::prelude::*;

#[test]
fn fixed_seeds_keep_every_invariant() {
    for seed in 0..150 {
        if let Err(failure) = run(seed, 600, None) {
            panic!("{failure}");
        }
    }
}

#[test]
fn the_same_seed_reproduces_the_same_history() {
    for seed in 6..8 {
        let report = || format!("{:?}", run(seed, 600, None));
        assert_eq!(report(), report());
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 1_600,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn any_seed_keeps_every_invariant(seed in any::<u64>(), operations in 0_u32..250) {
        if let Err(failure) = run(seed, operations, None) {
            prop_assert!(false, "{failure}");
        }
    }
}
