//! A deterministic simulation of three real stores that pass a few topics among them.
//!
//! It calls the stores as brokers do, and compares each topic at its owner with a plain map.
//! `docs/design/simulation.md` lists the operations.
//!
//! | module | responsibility |
//! |---|---|
//! | `node` | one store and its simulated disk |
//! | `model` | what a topic must contain |
//! | `history` | the choice of operations, crashes and checks |
//! | `writes`, `transfers`, `batches`, `races` | the operations |
//! | `damage` | the damage with which a history may end |
//! | `directed` | short scripts for cases that the simulation has found |

mod batches;
mod damage;
mod directed;
mod history;
mod model;
mod node;
mod races;
mod transfers;
mod writes;

use crate::settings;
use std::collections::BTreeMap;

/// Number of histories, unless `DANUBE_TEST_HISTORIES` is set.
const HISTORIES: u64 = 100;
/// The run stops after this many failed histories.
const FAILURES_MAX: usize = 10;
/// What a run of [`HISTORIES`] must have done at least once.
const EVENTS: &[&str] = &[
    "append",
    "settle",
    "purge",
    "branch",
    "delete",
    "export a part",
    "move",
    "fail over",
    "adopt",
    "adopt in a move",
    "move together",
    "refuse one of a batch",
    "abandon",
    "return",
    "discard",
    "compacted",
    "progress file",
    "restart",
    "crash within an operation",
    "lose unsynced writes",
    "during maintenance",
    "during an import",
    "while writes fail",
    "cut the journal",
    "lose both checkpoints",
];

#[test]
fn every_topic_matches_its_model_in_any_history() {
    let first = settings::first_seed();
    let histories = settings::histories(HISTORIES);
    let mut counts = BTreeMap::<&str, u64>::new();
    let mut failures = Vec::new();
    for seed in (0..histories).map(|index| first.wrapping_add(index)) {
        let outcome = history::run(seed);
        for event in &outcome.events {
            *counts.entry(event.kind).or_default() += 1;
        }
        let Some(violation) = outcome.violation else { continue };
        if failures.is_empty() {
            outcome.events.iter().for_each(|event| println!("{}: {}", event.kind, event.detail));
        }
        failures.push(format!("seed {seed}: {violation}"));
        if failures.len() == FAILURES_MAX {
            break;
        }
    }
    assert!(
        failures.is_empty(),
        "{}\nrepeat one with DANUBE_TEST_SEED=SEED DANUBE_TEST_HISTORIES=1",
        failures.join("\n")
    );
    println!("{histories} histories from seed {first}: {counts:?}");
    if histories >= HISTORIES {
        for kind in EVENTS {
            assert!(counts.contains_key(kind), "no history had the event `{kind}`");
        }
    }
}

#[test]
fn a_seed_replays_exactly() {
    for seed in 0..20 {
        assert_eq!(history::run(seed), history::run(seed), "seed {seed}");
    }
}
