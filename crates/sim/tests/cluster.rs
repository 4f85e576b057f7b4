//! Runs the cluster simulation with fixed seeds, and with each planted bug.
//!
//! A failure prints its trace and its seed, which `examples/cluster.rs` can replay.
//! `DANUBE_TEST_HISTORIES` raises the number of fixed seeds.

use danube_sim::cluster::{Bug, Report, run};
use test_limit as _;

const SEEDS: u64 = 400;
/// On average, each path must be reached once in this many histories.
const HISTORIES_PER_PATH: u64 = 50;
/// Each planted bug must be detected within this many histories.
const PLANTED_BUG_HISTORIES: u64 = 10_000;

#[test]
fn fixed_seeds_keep_every_invariant_and_reach_every_path() {
    let mut total = Report::new();
    let histories = std::env::var("DANUBE_TEST_HISTORIES")
        .map_or(SEEDS, |text| text.parse().expect("a number"));
    for seed in 0..histories {
        let report = run(seed, None).unwrap_or_else(|failure| panic!("{failure}"));
        report.into_iter().for_each(|(event, count)| *total.entry(event).or_default() += count);
    }
    let count_min = histories / HISTORIES_PER_PATH;
    for event in [
        "acknowledged",
        "cluster superseded",
        "companion joins a failover",
        "companion joins a move",
        "disk repaired",
        "evacuation step",
        "failed over",
        "failover refused",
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
        assert!(total.get(event).is_some_and(|count| *count >= count_min), "{event}: {total:?}");
    }
    assert!(total["excused"] < total["acknowledged"] / 5, "too little is checked: {total:?}");
}

#[test]
fn the_same_seed_reproduces_the_same_history() {
    assert_eq!(run(7, None).unwrap(), run(7, None).unwrap());
}

/// Returns the seed to try first for `bug`. It only saves time: if it no longer detects the bug,
/// the test searches for another seed and prints it.
fn likely_seed(bug: Bug) -> u64 {
    match bug {
        Bug::RegistersBeforeBeginning => 51,
        Bug::NeverRegisters => 75,
        Bug::KeepsLostTopics => 28,
        Bug::SkipsFence => 35,
        Bug::ClaimsAnyAttempt => 109,
        Bug::ClaimsBeforeUpload => 62,
        Bug::IgnoresDamage => 236,
        Bug::ReleasesAnyMove => 1522,
        Bug::StopsOnlyQueue => 46,
        Bug::IgnoresLastWriter => 80,
        Bug::DropsTierSuffix => 40,
        Bug::ConfirmsOwnSuffix => 27,
        Bug::IgnoresUploadedEnd => 43,
        Bug::TrustsOwnView => 332,
        Bug::UploadsSeveralUnsynced => 51,
        Bug::StartsWithoutReplicas => 27,
        _ => 0,
    }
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
        let first = likely_seed(bug);
        let seed = (first..PLANTED_BUG_HISTORIES).chain(0..first).find(|seed| detects(*seed));
        let seed = seed.unwrap_or_else(|| panic!("{bug:?} does not violate `{expected}`"));
        println!("seed {seed} detects {bug:?}");
    }
}
