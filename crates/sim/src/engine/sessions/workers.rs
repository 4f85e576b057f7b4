//! Simulates handlers that consume signals, defer tasks, return and continue, and tasks that end
//! without an ack.

use super::History;
use super::steps::{ENTRY_BYTES, Entry, at_any_end, signal_ids, spawn_id};
use crate::engine::tasks::LEASE_MS;
use danube_core::Offset;
use danube_core::delivery::records::{EndReason, TaskStep};
use danube_core::delivery::task_log::{EntryRole, LogHead};
use danube_core::delivery::{AttemptId, EngineEvent, ProgressStep, Settlement};

impl History {
    pub(super) fn pull(&mut self) {
        self.driver.pull(2, LEASE_MS, false);
        for receipt in self.driver.env.received.drain(..) {
            self.tasks[receipt.offset.0 as usize].holder = Some(receipt.attempt);
        }
    }

    fn any_open_task(&mut self) -> Option<Offset> {
        let open = self.open_tasks();
        (!open.is_empty()).then(|| *self.rng.pick(&open))
    }

    pub(super) fn work(&mut self) {
        let Some(task) = self.any_open_task() else { return };
        let Some(holder) = self.task(task).holder else { return };
        let log = self.steps.read(self.head(task));
        let number = 1 + log.iter().filter(|entry| matches!(entry, Entry::Wait { .. })).count();
        let waiting = signal_ids(&log).get(number - 1).copied();
        match self.rng.below(12) {
            0 => {
                let id = self.new_id();
                let event = self.record(task, holder, vec![Entry::Deferral { id }]);
                if self.commit(vec![event]) {
                    self.model.deferrals.insert(id, self.task(task).first);
                }
            }
            1..4 if waiting.is_some() && self.rng.one_in(3) => {
                self.ack(task, holder, vec![Entry::Wait { number }, Entry::Unwait { number }]);
            }
            1..4 => self.ack(task, holder, Vec::new()),
            _ => {
                let Some(signal) = waiting else { return };
                let event = self.record(task, holder, vec![Entry::Wait { number }]);
                if self.commit(vec![event]) {
                    self.note_taken(signal);
                }
            }
        }
    }

    /// Writes a worker's entries to a task's step log, and returns the engine event that commits
    /// them.
    fn record(&mut self, task: Offset, holder: AttemptId, entries: Vec<Entry>) -> EngineEvent {
        let mut draft = self.driver.engine.draft_log(task, Some(holder)).expect("no lease expires");
        let first = self.logs().get(task).map_or(0, |log| log.counts.recorded);
        for (index, entry) in (first..).zip(&entries) {
            let added = match entry {
                Entry::Successor => draft.add_successor(index, ENTRY_BYTES),
                _ => draft.add_step(index, EntryRole::Step, ENTRY_BYTES).map(drop),
            };
            added.expect("the log is short");
            if let Entry::Deferral { id } = *entry {
                draft.add_deferral(spawn_id(id), at_any_end(id));
            }
        }
        self.steps.write(&mut draft, entries);
        EngineEvent::Logged(Box::new(draft))
    }

    fn ack(&mut self, task: Offset, holder: AttemptId, mut entries: Vec<Entry>) {
        let head = self.head(task);
        let continues = self.rng.one_in(2);
        entries.extend(continues.then_some(Entry::Successor));
        let mut events =
            Vec::from_iter((!entries.is_empty()).then(|| self.record(task, holder, entries)));
        events.push(Settlement::ACK.event(task, Some(holder)));
        if self.commit(events) && !continues {
            self.note_end(task, head);
        }
    }

    fn note_end(&mut self, task: Offset, head: Option<LogHead>) {
        self.tasks[task.0 as usize].last_head = head;
        self.model.ended_chains.insert(self.task(task).first);
    }

    pub(super) fn end_without_ack(&mut self) {
        self.see_new_tasks();
        let Some(task) = self.any_open_task() else { return };
        let open =
            Vec::from_iter(self.open_tasks().into_iter().map(|task| (task, self.head(task))));
        let event = match self.rng.below(4) {
            0 => Some(EngineEvent::Cancelled { root: "root".into(), offset: Some(task) }),
            1 => Some(EngineEvent::Purged { to: task.next() }),
            2 => Some(EngineEvent::Seek { to: self.driver.env.tail() }),
            _ => None,
        };
        if let Some(event) = event {
            self.commit(vec![event]);
        } else {
            // Simulate a crash after the task is journaled as dead-lettered, but before the
            // delivery engine is notified.
            let reason = TaskStep::Ended(task, EndReason::DeadLettered).into();
            let finished = ProgressStep::Finished { first: task, end: task.next() };
            self.driver.env.journal.extend([reason, finished]);
            self.crash(0);
        }
        for (task, head) in open {
            if self.driver.env.progress.is_finished(task) {
                self.note_end(task, head);
            }
        }
    }
}
