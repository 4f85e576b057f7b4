//! Decides what becomes of a failed task's waiting signals when its retry takes the name back from
//! a later task. Their senders may have sent them again, to that task.

use super::cut::listed;
use crate::session_log::LogSummary;
use danube_core::delivery::task_log::HandoverKind;
use danube_core::task::TaskId;
use danube_wire::proto::task::StepEntry;
use danube_wire::session::signal_hash;
use danube_wire::task_log::{StoredStep, kind};
use std::collections::BTreeSet;

/// The finished task from which a retry takes its name back.
#[derive(Debug)]
pub(crate) struct LaterTask {
    pub(crate) id: TaskId,
    /// The hashed ids of the last signals that it and its predecessors have taken.
    pub(crate) taken: BTreeSet<u64>,
}

/// The signals that the failed task has not taken.
struct Waiting<'a> {
    /// Those that the later task has taken, and that the retry drops.
    repeats: Vec<&'a StepEntry>,
    /// The number of the others.
    kept: usize,
}

fn is_signal(entry: &StepEntry) -> bool {
    entry.kind == kind::SIGNAL && entry.tag.is_empty()
}

impl LaterTask {
    fn waiting<'a>(&self, log: &'a [StoredStep]) -> Waiting<'a> {
        let mut summary = LogSummary::default();
        for (position, step) in (0..).zip(log) {
            summary.add(position, step.clone());
        }
        let untaken = summary.signals.fates(HandoverKind::Unacked).untaken;
        let positions: BTreeSet<usize> = untaken.iter().map(|one| one.position as usize).collect();
        let ids: BTreeSet<u64> = untaken.iter().filter_map(|signal| signal.id).collect();
        // A wait records its signal by number, so no signal before a taken one of its name may go.
        let mut taken_later = BTreeSet::new();
        let mut repeats = Vec::new();
        let entries = log.iter().map(|step| &step.entry).enumerate();
        for (position, entry) in entries.rev().filter(|(_, entry)| is_signal(entry)) {
            let id = signal_hash(entry);
            if positions.contains(&position) {
                let is_repeat = id.is_some_and(|id| self.taken.contains(&id));
                if is_repeat && !taken_later.contains(&entry.name) {
                    repeats.push(entry);
                }
            } else if id.is_none_or(|id| !ids.contains(&id)) {
                taken_later.insert(&entry.name);
            }
        }
        repeats.reverse();
        Waiting { kept: untaken.len() - repeats.len(), repeats }
    }

    /// Removes the waiting signals that the later task has taken from the failed task's `log`.
    pub(super) fn remove_repeats(&self, log: &mut Vec<StoredStep>) {
        let repeats = self.waiting(log).repeats;
        let ids: BTreeSet<u64> = repeats.into_iter().filter_map(signal_hash).collect();
        log.retain(|StoredStep { entry, .. }| {
            !(is_signal(entry) && signal_hash(entry).is_some_and(|id| ids.contains(&id)))
        });
    }

    pub(super) fn warnings(&self, log: &[StoredStep]) -> Vec<String> {
        let Waiting { repeats, kept } = self.waiting(log);
        let later = &self.id;
        let mut warnings =
            vec![format!("the signals of the later task `{later}` do not move to the retry")];
        if !repeats.is_empty() {
            let ids = Vec::from_iter(repeats.iter().map(|signal| signal.id.clone()));
            warnings.push(format!(
                "drops the waiting signals whose ids `{later}` has taken: {}",
                listed(&ids)
            ));
        }
        if kept > 0 {
            let signals = if kept == 1 { "signal" } else { "signals" };
            warnings.push(format!(
                "keeps {kept} waiting {signals}, although `{later}` may have handled repeats"
            ));
        }
        warnings
    }
}
