//! Runs a fixed number of simulated histories, and checks that the simulator detects planted bugs.

use crate::sim::history::{self, Counts, Outcome};
use crate::sim::planted_bugs::PlantedBug;

/// Number of histories in a normal test run.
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
    for seed in 0..HISTORIES {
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
    ];
    assert!(happened.iter().all(|count| *count > 0), "{counts:?}");
}

#[test]
fn a_seed_replays_exactly() {
    let mut exact = 0;
    for seed in 0..60 {
        let once = history::run(seed, None, true);
        let again = history::run(seed, None, true);
        if once.counts.background == 0 {
            exact += 1;
            assert_eq!(once.event_log, again.event_log, "seed {seed}");
            assert_eq!(once.trace.digest, again.trace.digest, "seed {seed}");
        }
    }
    assert!(exact > 30, "only {exact} histories ran without background threads");
}

#[test]
fn every_planted_bug_is_found() {
    for bug in PlantedBug::ALL {
        let fails = |seed: &u64| history::run(*seed, Some(bug), false).violation.is_some();
        let found = (0..PLANTED_BUG_HISTORIES).find(fails);
        let Some(seed) = found else {
            panic!("{bug:?} is detected in none of {PLANTED_BUG_HISTORIES} histories")
        };
        println!("{bug:?} is first detected with seed {seed}");
    }
}
