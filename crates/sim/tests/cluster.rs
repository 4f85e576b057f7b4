//! Runs the cluster simulation with fixed seeds, and with each planted bug.
//!
//! A failure prints its trace and its seed, which `examples/cluster.rs` can replay.
//! `DANUBE_TEST_HISTORIES` raises the number of fixed seeds.

use danube_sim::cluster::{Bug, Report, run};

const SEEDS: u64 = 1_000;

#[test]
fn fixed_seeds_keep_every_invariant_and_reach_every_path() {
    let mut total = Report::new();
    let histories = std::env::var("DANUBE_TEST_HISTORIES");
    for seed in 0..histories.map_or(SEEDS, |text| text.parse().expect("a number")) {
        let report = run(seed, None).unwrap_or_else(|failure| panic!("{failure}"));
        report.into_iter().for_each(|(event, count)| *total.entry(event).or_default() += count);
    }
    for event in [
        "acknowledged",
        "cluster superseded",
        "companion joins a failover",
        "companion joins a move",
        "disk repaired",
        "evacuation step",
        "failed over",
        "failover refused",
        "finalized in transit",
        "healthy",
        "log replaced",
        "loss accepted",
        "lost writes reported",
        "moved",
        "object deleted",
        "power lost",
        "remote log put back",
        "republished",
        "reunion",
        "set aside",
        "start refused",
        "start waits",
        "sync failed",
        "tail fetched",
    ] {
        assert!(total.get(event).is_some_and(|count| *count >= 20), "{event}: {total:?}");
    }
    assert!(total["excused"] < total["acknowledged"] / 5, "too little is checked: {total:?}");
}

#[test]
fn the_same_seed_reproduces_the_same_history() {
    assert_eq!(run(7, None).unwrap(), run(7, None).unwrap());
}

#[test]
fn every_planted_bug_is_detected() {
    for bug in Bug::ALL {
        let expected = match bug {
            Bug::AcknowledgesBeforeSync | Bug::ReusesNumbersAfterFailedSync => {
                "an acknowledged message is synced"
            }
            Bug::AdmitsAnyLag => "the upload lag is bounded",
            Bug::ConfirmsOwnSuffix => "a failover duplicates no tier message",
            Bug::HidesFailingUploads => "healthy is true",
            Bug::NeverDetects | Bug::StartsWithoutReplicas => "the cluster recovers",
            Bug::NeverEvacuates => "topics leave a failed broker",
            Bug::ReleasesOnlyQueue => "a group changes owner whole",
            Bug::UploadsSeveralUnsynced => "an intact log is kept",
            _ => "no message is lost silently",
        };
        let detects = |seed| run(seed, Some(bug)).is_err_and(|found| found.invariant == expected);
        let seed = (0..10 * SEEDS).find(|seed| detects(*seed));
        let seed = seed.unwrap_or_else(|| panic!("{bug:?} does not violate `{expected}`"));
        println!("seed {seed} detects {bug:?}");
    }
}
