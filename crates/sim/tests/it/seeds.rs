//! Runs the simulation with fixed seeds and with random ones from proptest.

use proptest::prelude::*;

#[test]
fn fixed_seeds_keep_every_invariant() {
    for seed in 0..150 {
        if let Err(failure) = danube_sim::run(seed, 600, None) {
            panic!("{failure}");
        }
    }
}

#[test]
fn the_same_seed_reproduces_the_same_history() {
    let report = || format!("{:?}", danube_sim::run(7, 600, None));
    assert_eq!(report(), report());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn any_seed_keeps_every_invariant(seed in any::<u64>(), operations in 0_u32..600) {
        let result = danube_sim::run(seed, operations, None);
        prop_assert!(result.is_ok(), "{}", result.err().map(|f| f.to_string()).unwrap_or_default());
    }
}
