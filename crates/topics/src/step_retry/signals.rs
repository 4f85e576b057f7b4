//! Finds the signals consumed by the waits that a workflow's retry runs again, so that the retry
//! does not reuse them. For example, the approval of one price quote must not approve the next.
//!
//! Invariant: a signal consumed by a wait that the retry keeps retains its ordinal number among the
//! signals of its name.

use super::cut::Cut;
use super::entries::{calls, has_own_index, is_workflow};
use crate::session_log::LogSummary;
use danube_core::delivery::task_log::{HandoverKind, is_answer};
use danube_wire::task_log::{StoredStep, kind, tag};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// How far a task's waits have consumed the signals of one name, which are numbered in order.
/// `kept` is the highest number among the waits that a retry keeps, and `dropped` among those that
/// it discards.
#[derive(Default)]
struct Taken {
    kept: u64,
    dropped: u64,
}

pub(super) struct UsedSignals(BTreeMap<String, Taken>);

/// Returns the names of the signals that count as a session's input. A signal counts if it was sent
/// with a request to start the task, before the task's first step, or more than once. A retry keeps
/// these signals, or its steps would process later ones under the same idempotency keys.
fn input_names<'a>(log: &'a [StoredStep], cut: &Cut) -> BTreeSet<&'a str> {
    let mut names = BTreeSet::new();
    let mut last_ids = BTreeMap::new();
    let mut has_recorded = false;
    for StoredStep { entry, start, .. } in log.iter().filter(|_| cut.is_in_session) {
        has_recorded |= has_own_index(entry) && entry.attempt > 0;
        if entry.kind != kind::SIGNAL || entry.tag == tag::ACCEPT {
            continue;
        }
        let last_id = last_ids.insert(&entry.name, &entry.id);
        let is_another = last_id.is_some_and(|id| id.is_empty() || *id != entry.id);
        if start.is_some() || !has_recorded || is_another {
            names.insert(entry.name.as_str());
        }
    }
    names
}

/// Returns the names of the signals that the failed task has consumed, and that its retry consumes
/// again.
pub(super) fn repeated_names(log: &[StoredStep], cut: &Cut) -> Vec<String> {
    let input = input_names(log, cut);
    let used = UsedSignals::with_input(log, cut).0.into_keys();
    used.filter(|name| input.contains(name.as_str())).collect()
}

impl UsedSignals {
    pub(super) fn of(log: &[StoredStep], cut: &Cut) -> UsedSignals {
        let input = input_names(log, cut);
        let mut used = UsedSignals::with_input(log, cut);
        used.0.retain(|name, _| !input.contains(name.as_str()));
        used
    }

    fn with_input(log: &[StoredStep], cut: &Cut) -> UsedSignals {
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
            // The client libraries count signals that have the same id as one signal.
            if !entry.id.is_empty() {
                number = *numbers_by_id.entry((name, entry.id.clone())).or_insert(number);
            }
            *count = number.max(*count);
            number <= taken.kept || taken.dropped < number
        });
    }
}

/// Returns for each step log entry whether it is a signal that a retry with `--from-start`
/// discards. A session's task keeps its unconsumed signals, and those that are its
/// [input](input_names).
pub(super) fn forgotten_from_start(log: &[StoredStep], cut: &Cut) -> Vec<bool> {
    let mut kept = BTreeSet::new();
    if cut.is_in_session {
        let mut summary = LogSummary::default();
        let input = input_names(log, cut);
        for (position, step) in (1..).zip(log) {
            summary.add(position, step.clone());
            if input.contains(step.entry.name.as_str()) {
                kept.insert(position);
            }
        }
        let untaken = summary.signals.fates(HandoverKind::Unacked).untaken;
        kept.extend(untaken.iter().map(|signal| signal.position));
    }
    (1..)
        .zip(log)
        .map(|(position, step)| step.entry.kind == kind::SIGNAL && !kept.contains(&position))
        .collect()
}

/// Returns the names of the signals that the failed task had and its retry lacks.
/// Answers are left out, because a question that is asked again has a new signal.
pub(super) fn missing_names(log: &[StoredStep], cut: &Cut) -> Vec<String> {
    let mut names = dropped_names(log, cut);
    names.retain(|name| !is_answer(name));
    names
}

fn dropped_names(log: &[StoredStep], cut: &Cut) -> Vec<String> {
    if !cut.from_start {
        return UsedSignals::of(log, cut).0.into_keys().collect();
    }
    let all = log.iter().map(|step| &step.entry).zip(forgotten_from_start(log, cut));
    let missing = all.filter(|(entry, is_forgotten)| *is_forgotten && entry.tag.is_empty());
    BTreeSet::from_iter(missing.map(|(entry, _)| entry.name.clone())).into_iter().collect()
}
