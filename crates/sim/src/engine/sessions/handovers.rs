//! Simulates handovers, in which a finished task passes its signals on to its session's next task.
//! As in the broker, a background job may publish that task, the engine adopts its initial step
//! log, and the unconsumed signals are then reported.

use super::steps::{Entry, SIGNAL_NAME};
use super::{History, SessionBug};
use danube_core::delivery::EngineEvent;
use danube_core::delivery::task_log::{Handover, HandoverKind, Predecessor};
use danube_core::session::{SentSignal, SignalLedger};
use danube_core::{Offset, SubscriptionId};

impl History {
    pub(super) fn ledger_of(&self, log: &[Entry]) -> SignalLedger {
        let mut ledger = SignalLedger::default();
        for (position, entry) in (1..).zip(log) {
            match *entry {
                Entry::Origin { ref recent_ids } => ledger.inherit(recent_ids.clone()),
                Entry::Signal { id, can_start } => {
                    let name = SIGNAL_NAME.to_owned();
                    ledger.add(SentSignal { position, name, id: Some(id), can_start });
                }
                Entry::Wait { number } => ledger.take(&number.to_string(), SIGNAL_NAME, number),
                Entry::Unwait { number } if !self.has(SessionBug::UnwaitIsIgnored) => {
                    ledger.give_back(&number.to_string());
                }
                Entry::Unwait { .. } | Entry::Deferral { .. } | Entry::Successor => {}
            }
        }
        ledger
    }

    pub(super) fn advance_handover(&mut self) {
        let pending = Vec::from_iter(self.logs().handovers());
        if pending.is_empty() {
            return;
        }
        let (task, handover) = *self.rng.pick(&pending);
        // The background job that passes a finished task's signals on can fail after it has
        // published the next task, and then runs again.
        let Some(untaken) = self.job_results.remove(&task).filter(|_| !self.rng.one_in(6)) else {
            return self.run_job(task, handover);
        };
        if self.end_handover(task, handover) {
            self.note_reported(task, untaken);
        }
    }

    /// Returns the finished tasks that have not passed `signal` on to their published successor,
    /// and have yet to report it as unconsumed.
    pub(super) fn handovers_that_left_behind(&self, signal: u64) -> Vec<Offset> {
        let published = self.logs().handovers().filter(|(_, handover)| handover.next.is_some());
        let with_signal = published.filter(|(_, handover)| {
            let ledger = self.ledger_of(&self.steps.read(Some(handover.head)));
            ledger.fates(handover.kind).untaken.iter().any(|one| one.id == Some(signal))
        });
        with_signal.map(|(task, _)| task).collect()
    }

    fn run_job(&mut self, task: Offset, handover: Handover) {
        let old = self.steps.read(Some(handover.head));
        let ledger = self.ledger_of(&old);
        let mut fates = ledger.fates(handover.kind);
        self.job_results.insert(task, fates.untaken.iter().filter_map(|one| one.id).collect());
        let predecessor = Some(Predecessor { subscription: SubscriptionId(1), task });
        let has_published = handover.next.is_some()
            || self.first_logs.values().any(|first| first.predecessor == predecessor);
        if has_published && !self.has(SessionBug::HandoverPublishesAgain) {
            return;
        }
        if self.has(SessionBug::SignalsAreReversed) {
            fates.passed_on.reverse();
        }
        let mut signals = Vec::from_iter(
            fates.passed_on.iter().map(|one| old[one.position as usize - 1].clone()),
        );
        let mut log = vec![Entry::Origin { recent_ids: ledger.recent_ids() }];
        let is_continued = handover.kind == HandoverKind::Continued;
        if !is_continued {
            let Some(Entry::Signal { id, can_start }) = signals.first_mut() else { return };
            *can_start = self.has(SessionBug::SignalStartsAgain);
            self.note_start(*id);
        } else if !self.has(SessionBug::DeferralsStayBehind) {
            log.extend(old.into_iter().filter(|entry| matches!(entry, Entry::Deferral { .. })));
        }
        log.extend(signals);
        let ended = self.task(task);
        let request = self.names[ended.name].and_then(|entry| entry.request);
        let next = self.publish(ended.name, request, log, predecessor);
        if is_continued {
            next.first = ended.first;
        }
    }

    /// Ends the handover of a finished task's signals, and returns whether that end is durable.
    fn end_handover(&mut self, task: Offset, handover: Handover) -> bool {
        let end = EngineEvent::HandedOver { offset: task, head: handover.head };
        if !self.rng.one_in(8) {
            self.see_new_tasks();
            return self.commit(vec![end]);
        }
        // Simulate a failed journal write of the next task's step log, a successful write of the
        // handover's end, and a crash before the failed write is retried.
        let before = self.driver.env.journal.len();
        self.driver.send(self.adoptions());
        let failed = before..self.driver.env.journal.len();
        self.driver.send([end]);
        self.driver.env.journal.drain(failed);
        self.crash(0);
        true
    }
}
