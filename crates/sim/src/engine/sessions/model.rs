//! The reference model of workflow sessions. It tracks which signals were sent and consumed, and
//! checks the journaled state against that.

use super::History;
use super::bug::{DEFERRALS, KEPT, NAMES, ONCE, ORDER, STARTS};
use super::steps::signal_ids;
use danube_core::Offset;
use danube_core::delivery::EngineEvent;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(super) struct Model {
    /// The sender of each signal, by its id. Ids rise with time.
    pub senders: BTreeMap<u64, usize>,
    /// The stored signals that have been neither consumed by a handler nor reported as unconsumed.
    owed: BTreeSet<u64>,
    taken: BTreeSet<u64>,
    /// The signals that were resent before their first copy was reported as unconsumed, each with
    /// the finished task that must still report that copy.
    resent: BTreeSet<(Offset, u64)>,
    /// For each sender, the id of its last signal that a handler has consumed.
    last_taken: BTreeMap<usize, u64>,
    starters: BTreeSet<u64>,
    /// Maps each unpublished deferred task to the chain of continued tasks that deferred it. A
    /// chain is identified by the offset of its first task.
    pub deferrals: BTreeMap<u64, Offset>,
    pub ended_chains: BTreeSet<Offset>,
}

impl History {
    fn check(&mut self, holds: bool, invariant: &'static str, detail: impl FnOnce() -> String) {
        if !holds && self.driver.failure.is_none() {
            self.driver.fail(invariant, detail());
        }
    }

    pub(super) fn note_stored(&mut self, signal: u64) {
        for task in self.handovers_that_left_behind(signal) {
            if self.model.resent.insert((task, signal)) {
                self.note_untaken(signal);
            }
        }
        if !self.model.taken.contains(&signal) {
            self.model.owed.insert(signal);
        }
    }

    pub(super) fn note_start(&mut self, signal: u64) {
        let is_first = self.model.starters.insert(signal);
        self.check(is_first, STARTS, || format!("signal {signal} has started another"));
    }

    pub(super) fn note_taken(&mut self, signal: u64) {
        self.model.owed.remove(&signal);
        let is_new = self.model.taken.insert(signal);
        self.check(is_new, ONCE, || format!("signal {signal} was taken again"));
        let last = self.model.last_taken.insert(self.model.senders[&signal], signal);
        self.check(last < Some(signal), ORDER, || format!("signal {signal} follows {last:?}"));
    }

    /// Records the signals that were reported as unconsumed after `task` finished.
    pub(super) fn note_reported(&mut self, task: Offset, signals: Vec<u64>) {
        for signal in signals {
            if !self.model.resent.remove(&(task, signal)) {
                self.note_untaken(signal);
            }
        }
    }

    /// Records that a signal was left unconsumed. If its sender resends it, it counts as a new
    /// signal.
    fn note_untaken(&mut self, signal: u64) {
        self.model.starters.remove(&signal);
        let was_owed = self.model.owed.remove(&signal);
        self.check(was_owed, ONCE, || format!("signal {signal} was taken or reported before"));
    }

    pub(super) fn check_names(&mut self) {
        let open = self.open_tasks();
        let names = BTreeSet::from_iter(open.iter().map(|task| self.task(*task).name));
        self.check(names.len() == open.len(), NAMES, || format!("{open:?} have {names:?}"));
    }

    pub(super) fn check_signals(&mut self) {
        let unfinished = self.logs().iter().map(|(_, log)| log.heads().steps);
        let handovers = self.logs().handovers().map(|(_, handover)| Some(handover.head));
        let unadopted = self.first_logs.values().map(|first| first.log.heads().steps);
        let heads = unfinished.chain(handovers).chain(unadopted);
        let kept = heads.flat_map(|head| signal_ids(&self.steps.read(head))).collect();
        let lost = Vec::from_iter(self.model.owed.difference(&kept).copied());
        self.check(lost.is_empty(), KEPT, || format!("the signals {lost:?} are gone"));
        let mut resent = self.model.resent.iter().copied();
        let unreported = resent.find(|(task, _)| self.logs().handover(*task).is_none());
        self.check(unreported.is_none(), KEPT, || format!("{unreported:?} was not reported"));
    }

    /// Publishes the deferred tasks that are due, which must be exactly those whose chain of
    /// continuations has ended.
    pub(super) fn fire_deferrals(&mut self) {
        for (id, _) in Vec::from_iter(self.logs().deferrals.due()) {
            let chain = self.model.deferrals.remove(&id.entry.first_sequence);
            let has_ended = chain.is_some_and(|chain| self.model.ended_chains.contains(&chain));
            self.check(has_ended, DEFERRALS, || format!("{id:?} of {chain:?} is due"));
            let numbered = EngineEvent::DeferralNumbered { id, spawn: id.entry };
            self.driver.send([numbered, EngineEvent::SpawnEnded(id.entry)]);
        }
        let mut chains = self.model.deferrals.values().copied();
        let missed = chains.find(|chain| self.model.ended_chains.contains(chain));
        self.check(missed.is_none(), DEFERRALS, || format!("one of {missed:?} is not due"));
    }
}
