//! Runs simulated histories with fixed seeds, and checks that the simulator detects planted bugs.

use crate::settings;
use crate::sim::history::{self, Counts, Outcome};
use crate::sim::planted_bugs::PlantedBug;

/// Number of histories, unless `DANUBE_TEST_HISTORIES` is set. Fewer may not reach every path.
const HISTORIES: u64 = 400;
/// Each planted bug must be detected within this many histories.
const PLANTED_BUG_HISTORIES: u64 = 4000;

fn explain(seed: u64, outcome: &Outcome) -> String {
    let event_log = history::run(seed, None, true).event_log;
    let tail = event_log.len().saturating_sub(60);
    format!("seed {seed}: {:?}\n{}", outcome.violation, event_log[tail..].join("\n"))
}

#[test]
fn nothing_acknowledged_is_lost_in_any_history() {
    let mut counts = Counts::default();
    let histories = settings::histories(HISTORIES);
    for seed in 0..histories {
        let outcome = history::run(seed, None, false);
        assert!(outcome.violation.is_none(), "{}", explain(seed, &outcome));
        counts.add(&outcome.counts);
    }
    let happened = [
        counts.kills,
        counts.power_losses,
        counts.during_recovery,
        counts.refused,
        counts.flips,
        counts.direct,
        counts.prepared,
        counts.acknowledged,
        // Sealing, compaction, recompaction, deletion and background threads were all exercised.
        counts.sealed,
        counts.compacted,
        counts.merged,
        counts.chained,
        counts.released,
        counts.background,
        counts.erased,
        counts.erasures_cut,
    ];
    if histories >= HISTORIES {
        assert!(happened.iter().all(|count| *count > 0), "{counts:?}");
    }
}

#[test]
fn a_seed_replays_exactly() {
    let mut exact = 0;
    let histories = settings::histories(60);
    for seed in 0..histories {
        let once = history::run(seed, None, true);
        let again = history::run(seed, None, true);
        if once.counts.background == 0 {
            exact += 1;
            assert_eq!(once.event_log, again.event_log, "seed {seed}");
            assert_eq!(once.trace.digest, again.trace.digest, "seed {seed}");
        }
    }
    assert!(exact > histories / 2, "only {exact} histories ran without background threads");
}

/// Returns the seed to try first for `bug`. It only saves time: if it no longer detects the bug,
/// the test searches for another seed and prints it.
fn likely_seed(bug: PlantedBug) -> u64 {
    match bug {
        PlantedBug::ProgressBeforeSync => 172,
        PlantedBug::RetriedSync => 1730,
        _ => 0,
    }
}

#[test]
fn every_planted_bug_is_found() {
    for bug in PlantedBug::ALL {
        let fails = |seed: &u64| history::run(*seed, Some(bug), false).violation.is_some();
        let first = likely_seed(bug);
        let found = (first..PLANTED_BUG_HISTORIES).chain(0..first).find(fails);
        let Some(seed) = found else {
            panic!("{bug:?} is detected in none of {PLANTED_BUG_HISTORIES} histories")
        };
        println!("{bug:?} is detected with seed {seed}");
    }
}
