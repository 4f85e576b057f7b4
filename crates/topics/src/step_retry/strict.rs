//! Finds the arguments with which each strict step has used its idempotency key.
//!
//! Invariant: a retry keeps their fingerprint until the step gets a new key, so that a worker can
//! hold a call with other arguments. A provider would answer that call with the earlier result.

use danube_wire::proto::task::StepEntry;
use danube_wire::task_log::{StoredStep, tag};
use serde_json::Value;
use std::collections::BTreeMap;

/// The value of the `again` entry that only says that a step's key was used. Unlike a start, it
/// does not require the retry to reach that step.
pub(super) const USED_KEY: &[u8] = br#"{"used_key":true}"#;

/// What a step log says about one strict step.
pub(super) struct StrictStep<'a> {
    /// `None` if an earlier retry has kept only [`USED_KEY`].
    pub(super) first_start: Option<&'a StepEntry>,
    /// The fingerprint with which it was last started.
    pub(super) fingerprint: &'a str,
}

fn has_flag(entry: &StepEntry, flag: &str) -> bool {
    tag::of(entry) == tag::AGAIN
        && serde_json::from_slice::<Value>(&entry.value).is_ok_and(|value| value[flag] == true)
}

/// Returns whether the entry is the start of a strict step, or has the value [`USED_KEY`].
pub(super) fn marks_used_key(entry: &StepEntry) -> bool {
    has_flag(entry, "start") || has_flag(entry, "used_key")
}

/// Returns the strict steps that have begun, by name.
pub(super) fn strict_steps(log: &[StoredStep]) -> BTreeMap<&str, StrictStep<'_>> {
    let mut steps = BTreeMap::new();
    for entry in log.iter().map(|step| &step.entry).filter(|entry| marks_used_key(entry)) {
        let earlier: Option<StrictStep<'_>> = steps.remove(entry.name.as_str());
        let start = has_flag(entry, "start").then_some(entry);
        let first_start = earlier.and_then(|step| step.first_start).or(start);
        let step = StrictStep { first_start, fingerprint: &entry.fingerprint };
        steps.insert(entry.name.as_str(), step);
    }
    steps
}
