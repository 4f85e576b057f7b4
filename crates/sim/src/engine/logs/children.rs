//! Cancels tasks, and simulates how the broker supervises the children of finished tasks.

use super::appends::StoredRecord;
use super::bug::{CANCELLATIONS, LogBug, SPAWNS};
use super::model::{Entry, Pending};
use super::{History, Verdict, check};
use danube_core::Offset;
use danube_core::delivery::task_log::{EntryRole, LogKind, SpawnId};
use danube_core::delivery::{EngineEvent, EventOutcome};

impl History {
    pub(super) fn cancel(&mut self, offset: Offset) {
        let task = &mut self.tasks[offset.0 as usize];
        if !task.is_finished {
            self.pending.retain(|_, spawn| spawn.task != offset || spawn.is_detached);
            self.cancelling.extend((task.open_children() > 0).then_some(offset));
        }
        task.is_finished = true;
        task.holder = None;
        let cancel = EngineEvent::Cancelled { root: "root".into(), offset: Some(offset) };
        let forget = (self.bug == Some(LogBug::CancellationIsForgotten))
            .then_some(EngineEvent::CancellationPassedOn { offset });
        self.driver.send([cancel].into_iter().chain(forget));
    }

    /// Simulates the supervisor of child tasks: passes on one cancellation, and copies one pending
    /// spawn's record to the end of the steps topic. The engine must accept the copy only if the
    /// parent has finished or its step log no longer has the spawn. Such a spawn may then be
    /// completed.
    pub(super) fn supervise(&mut self) -> Verdict {
        if let Some(offset) = self.cancelling.pop_first() {
            self.driver.send([EngineEvent::CancellationPassedOn { offset }]);
        }
        let spawns = Vec::from_iter(self.driver.env.progress.tasks().logs.spawns());
        if spawns.is_empty() {
            return Ok(());
        }
        let (id, &spawn) = *self.rng.pick(&spawns);
        let entries = Vec::from_iter(self.spawn_entry(id, spawn.record));
        let topic = &mut self.topics[LogKind::Steps as usize];
        let to = Offset(topic.len() as u64);
        topic.push(StoredRecord { previous: None, entries });
        let outcome = self.driver.send([EngineEvent::SpawnCopied { id, from: spawn.record, to }]);
        let is_orphan = spawn.is_detached || self.task(spawn.task).is_finished;
        check(is_orphan == (outcome == EventOutcome::Applied), SPAWNS, || {
            format!("the copy of {spawn:?} was {outcome:?}")
        })?;
        if is_orphan && self.rng.one_in(2) {
            self.pending.remove(&id);
            self.driver.send([EngineEvent::SpawnEnded(id)]);
        }
        Ok(())
    }

    fn spawn_entry(&self, wanted: SpawnId, record: Offset) -> Option<Entry> {
        let entries = &self.topics[LogKind::Steps as usize][record.0 as usize].entries;
        let is_wanted =
            |entry: &&Entry| matches!(entry.role, EntryRole::Spawn { id, .. } if id == wanted);
        entries.iter().find(is_wanted).copied()
    }

    /// Compares the journaled spawns and cancellations with the model.
    pub(super) fn check_children(&self) -> Verdict {
        let journaled = &self.driver.env.progress.tasks().logs;
        let spawns = journaled.spawns().map(|(id, spawn)| {
            let pending =
                Pending { task: spawn.task, index: spawn.index, is_detached: spawn.is_detached };
            (id, self.spawn_entry(id, spawn.record).map(|_| pending))
        });
        let expected = self.pending.iter().map(|(id, pending)| (*id, Some(*pending)));
        check(spawns.eq(expected), SPAWNS, || {
            format!("{:?} should be pending in {journaled:?}", self.pending)
        })?;
        let cancelled = journaled.cancellations().map(|(task, log)| {
            (task, self.leads_to(LogKind::Steps, Some(log.head), &self.task(task).logs[0]))
        });
        check(cancelled.eq(self.cancelling.iter().map(|task| (*task, true))), CANCELLATIONS, || {
            format!("{:?} should be cancelling in {journaled:?}", self.cancelling)
        })
    }
}
