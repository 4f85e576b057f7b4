//! Finds the signals that a workflow's repeated waits have taken. The approval of one quote must
//! not approve the next.
//!
//! Invariant: a signal that a kept wait has taken keeps its number.

use super::cut::Cut;
use super::entries::{calls, is_workflow};
use danube_wire::task_log::{StoredStep, kind, tag};
use serde_json::Value;
use std::collections::BTreeMap;

/// The highest numbers among the signals of one name that kept and dropped waits have taken.
#[derive(Default)]
struct Taken {
    kept: u64,
    dropped: u64,
}

pub(super) struct UsedSignals(BTreeMap<String, Taken>);

impl UsedSignals {
    pub(super) fn of(log: &[StoredStep], cut: &Cut) -> UsedSignals {
        let mut by_name: BTreeMap<String, Taken> = BTreeMap::new();
        if !is_workflow(log) {
            return UsedSignals(by_name);
        }
        for (_, wait) in calls(log).filter(|(_, entry)| entry.tag == tag::WAIT) {
            let value: Value = serde_json::from_slice(&wait.value).unwrap_or_default();
            if let Some((name, number)) = value["signal"].as_str().zip(value["number"].as_u64()) {
                let taken = by_name.entry(name.to_owned()).or_default();
                let highest = if cut.drops(wait) { &mut taken.dropped } else { &mut taken.kept };
                *highest = number.max(*highest);
            }
        }
        by_name.retain(|_, taken| taken.kept < taken.dropped);
        UsedSignals(by_name)
    }

    pub(super) fn names(self) -> Vec<String> {
        self.0.into_keys().collect()
    }

    pub(super) fn remove_from(&self, log: &mut Vec<StoredStep>) {
        let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
        let mut numbers_by_id = BTreeMap::new();
        log.retain(|StoredStep { entry, .. }| {
            let is_signal = entry.kind == kind::SIGNAL && entry.tag.is_empty();
            let Some((name, taken)) = self.0.get_key_value(&entry.name).filter(|_| is_signal)
            else {
                return true;
            };
            let count = counts.entry(name).or_default();
            let mut number = *count + 1;
            // The libraries count signals with one id once.
            if !entry.id.is_empty() {
                number = *numbers_by_id.entry((name, entry.id.clone())).or_insert(number);
            }
            *count = number.max(*count);
            number <= taken.kept || taken.dropped < number
        });
    }
}
