//! Finds the arguments with which each strict step has used its idempotency key.
//!
//! Invariant: a retry keeps their fingerprint until the step gets a new key, so that a worker can
//! hold a call with other arguments. A provider would answer that call with the earlier result.

use danube_wire::proto::task::StepEntry;
use danube_wire::task_log::{StoredStep, tag};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// What a step log says about one strict step.
pub(super) struct StrictStep<'a> {
    /// `None` if an earlier retry has kept only a used key.
    pub(super) first_start: Option<&'a StepEntry>,
    /// Its last start or used key.
    last: &'a StepEntry,
}

impl StrictStep<'_> {
    /// Returns the fingerprint with which it was last started.
    pub(super) fn fingerprint(&self) -> String {
        self.last.fingerprint.clone()
    }

    /// Returns the value of a *used key*: the `again` entry that only says that the step's key was
    /// used. Unlike a start, it does not require the retry to reach the step. It keeps the start's
    /// other fields, by which a worker tells apart calls with one fingerprint.
    pub(super) fn used_key(&self) -> Vec<u8> {
        let source = &self.first_start.unwrap_or(self.last).value;
        let mut fields: Map<String, Value> = serde_json::from_slice(source).unwrap_or_default();
        fields.retain(|name, _| name != "tag" && name != "start");
        fields.insert("used_key".to_owned(), Value::Bool(true));
        Value::Object(fields).to_string().into_bytes()
    }
}

fn has_flag(entry: &StepEntry, flag: &str) -> bool {
    tag::of(entry) == tag::AGAIN
        && serde_json::from_slice::<Value>(&entry.value).is_ok_and(|value| value[flag] == true)
}

/// Returns whether the entry is the start of a strict step, or a used key.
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
        steps.insert(entry.name.as_str(), StrictStep { first_start, last: entry });
    }
    steps
}
