//! Finds the signals that a finished task has not *taken* (consumed by one of its waits), and
//! decides where they go.
//!
//! Invariant: each signal, except a duplicate or the answer to a question, is consumed by its task,
//! passed on to the session's next task or reported as unconsumed.

use crate::delivery::task_log::{HandoverKind, is_answer};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of consumed signals whose ids a task passes on to the session's next task, for
/// deduplication.
pub const RECENT_SIGNALS_MAX: usize = 1_000;

/// A signal in a step log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SentSignal {
    pub position: u32,
    pub name: String,
    /// A hash of the signal's name and id, if it has an id.
    pub id: Option<u64>,
    /// Whether the signal came with a message from which to start a new task (signal with start),
    /// and has not started one yet.
    pub can_start: bool,
}

/// Where the signals go that a finished task has not taken. Both lists are in the order of the log.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct SignalFates<'a> {
    /// The signals for the session's next task. If the finished task has succeeded, the first of
    /// them starts that next task.
    pub passed_on: Vec<&'a SentSignal>,
    pub untaken: Vec<&'a SentSignal>,
}

/// The signals in one task's step log, and which of them the task has consumed.
#[derive(Debug, Clone, Default)]
pub struct SignalLedger {
    signals: Vec<SentSignal>,
    /// For each signal name, the indexes in `signals` of the signals with that name.
    by_name: BTreeMap<String, Vec<usize>>,
    ids: BTreeSet<u64>,
    /// For each completed wait for a signal, its name and the index of the signal that it consumed,
    /// in step log order.
    waits: Vec<(String, usize)>,
    inherited_ids: Vec<u64>,
}

impl SignalLedger {
    /// Sets the ids of the signals that earlier tasks have taken, oldest first.
    pub fn inherit(&mut self, ids: Vec<u64>) {
        self.inherited_ids = ids;
    }

    /// Adds the step log's next signal. A signal that repeats an earlier id is ignored, and does
    /// not count among those of its name.
    pub fn add(&mut self, signal: SentSignal) {
        if signal.id.is_none_or(|id| self.ids.insert(id)) {
            self.by_name.entry(signal.name.clone()).or_default().push(self.signals.len());
            self.signals.push(signal);
        }
    }

    /// Records that the step `wait` has consumed the `number`th signal called `name`, counted from
    /// 1.
    pub fn take(&mut self, wait: &str, name: &str, number: usize) {
        let found = self.by_name.get(name).and_then(|all| all.get(number.checked_sub(1)?));
        self.waits.extend(found.map(|index| (wait.to_owned(), *index)));
    }

    /// Marks the signal that `wait` has consumed as unconsumed again, because it has not reached
    /// the task's handler.
    pub fn give_back(&mut self, wait: &str) {
        self.waits.retain(|(name, _)| name != wait);
    }

    /// Returns the signal ids that the session's next task must treat as duplicates, oldest first.
    /// Unconsumed signals are left out, so that their senders can send them again.
    pub fn recent_ids(&self) -> Vec<u64> {
        let mut ids = self.inherited_ids.clone();
        ids.extend(self.waits.iter().filter_map(|(_, index)| self.signals[*index].id));
        ids.split_off(ids.len().saturating_sub(RECENT_SIGNALS_MAX))
    }

    pub fn fates(&self, kind: HandoverKind) -> SignalFates<'_> {
        let taken: BTreeSet<usize> = self.waits.iter().map(|(_, index)| *index).collect();
        let left = self.signals.iter().enumerate().filter(|(index, _)| !taken.contains(index));
        // No other task can ask the question that an answer belongs to.
        let left = left.map(|(_, signal)| signal).filter(|signal| !is_answer(&signal.name));
        let (passed_on, untaken) = left.partition(|signal| match kind {
            HandoverKind::Continued => true,
            HandoverKind::Succeeded => signal.can_start,
            HandoverKind::Unacked => false,
        });
        SignalFates { passed_on, untaken }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn positions(signals: &[&SentSignal]) -> Vec<u32> {
        signals.iter().map(|signal| signal.position).collect()
    }

    #[test]
    fn each_signal_that_is_left_is_passed_on_or_reported_once() {
        let mut ledger = SignalLedger::default();
        ledger.inherit((100..100 + RECENT_SIGNALS_MAX as u64).collect());
        for (position, id) in (1..).zip([7, 7, 8, 9, 10]) {
            let can_start = id != 9;
            ledger.add(SentSignal { position, name: "m".to_owned(), id: Some(id), can_start });
        }
        let answer = "x-danube-ask-1".to_owned();
        ledger.add(SentSignal { position: 6, name: answer, id: None, can_start: false });
        ledger.take("first", "m", 1);
        ledger.take("loser", "m", 2);
        ledger.take("mistaken", "m", 0);
        ledger.give_back("loser");
        for (kind, passed_on, untaken) in [
            (HandoverKind::Continued, vec![3, 4, 5], vec![]),
            (HandoverKind::Succeeded, vec![3, 5], vec![4]),
            (HandoverKind::Unacked, vec![], vec![3, 4, 5]),
        ] {
            let fates = ledger.fates(kind);
            assert_eq!(positions(&fates.passed_on), passed_on);
            assert_eq!(positions(&fates.untaken), untaken);
        }
        let recent = ledger.recent_ids();
        assert_eq!((recent.len(), recent[0], recent.last()), (RECENT_SIGNALS_MAX, 101, Some(&7)));
    }
}
