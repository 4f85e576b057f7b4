//! Tests of the simulation itself: every injected bug is detected by the intended invariant, and
//! every invariant detects at least one bug.

use danube_sim::{Mutant, run};
use std::collections::BTreeSet;

#[test]
fn every_injected_bug_is_detected() {
    for mutant in Mutant::ALL {
        let found: BTreeSet<&str> = (0..40)
            .filter_map(|seed| run(seed, 400, Some(mutant)).err())
            .map(|failure| failure.invariant)
            .collect();
        let expected = match mutant {
            Mutant::LosesAcks => "no redelivery after an ack",
            Mutant::RepeatsDeliveries => "one holder per message",
            Mutant::SwapsDeliveries => "per-key order",
            Mutant::FinishesMore => "no message is lost",
            Mutant::LosesRecords => "the cursor never skips",
            Mutant::CountsTwice => "attempts rise by one",
            Mutant::IgnoresWindow => "the window is never exceeded",
            Mutant::AcceptsStaleAcks => "stale requests are rejected",
            Mutant::ForgetsFetches | Mutant::ForgetsTimers => "liveness",
            Mutant::IgnoresPrefetch => "prefetching is not an attempt",
            Mutant::DelaysFillTheWindow => "delayed messages do not block others",
            Mutant::KeepsBodies => "bodies are cached while needed",
        };
        assert!(found.contains(expected), "{mutant:?} violates {found:?}, expected `{expected}`");
    }
}
