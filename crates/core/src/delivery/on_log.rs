//! Commits entries to the [logs](super::task_log) of tasks, and begins and ends the waits for them.
//!
//! Invariant: only the holder of a task's current lease commits a step or output. A task that waits
//! for a step log entry resumes when a matching entry is committed. It resumes at once if the log
//! already has a match that its worker has not seen.

use super::dispatcher::Dispatcher;
use super::event::{AttemptId, EventOutcome};
use super::notes::{self, NoteKind, TaskNote};
use super::records::TaskStep;
use super::slot::{SlotId, SlotState};
use super::task_log::{
    CancelledLog, LogDraft, LogRewrite, LogWait, OutputCopy, PendingSpawn, SpawnId, StepWait,
    TaskLog,
};
use super::{DeliveryEngine, EngineEffect};
use crate::ids::Offset;
use std::sync::Arc;

/// Why nothing can be appended to a task's logs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoDraft {
    /// The task has not been published.
    Unknown,
    Finished,
    /// The task is being copied to its dead-letter topic, and the copy records where its step log
    /// ends.
    DeadLettering,
    /// The delivery that wants to append has ended.
    Stale,
    /// The client that wants to append is a plain consumer, which holds no lease.
    NoLease,
}

impl DeliveryEngine {
    /// Returns the state of an unfinished task's step log and output, if it has either or has
    /// waited for a step log entry.
    #[inline]
    pub fn task_log(&self, task: Offset) -> Option<TaskLog> {
        self.progress.tasks().logs.get(task)
    }

    /// Begins an append to a task's step log and output. `author` is the delivery that appends, or
    /// `None` for a client or the broker.
    ///
    /// # Errors
    /// The reason why that is not possible now.
    pub fn draft_log(&self, task: Offset, author: Option<AttemptId>) -> Result<LogDraft, NoDraft> {
        self.check_author(task, author)?;
        Ok(LogDraft::new(task, self.task_log(task).as_ref(), author))
    }

    /// Begins the append that records in a parent's step log that the children of `spawn` are
    /// published. Returns `None` if the parent has finished, or a seek or retry has ended that log.
    ///
    /// Unlike other appends, this is allowed for a task that is about to be dead-lettered, because
    /// dead-lettering waits until its children are confirmed as published.
    pub fn draft_confirmation(&self, spawn: &PendingSpawn) -> Option<LogDraft> {
        let has_ended = spawn.is_detached || self.progress.is_finished(spawn.task);
        (!has_ended).then(|| LogDraft::new(spawn.task, self.task_log(spawn.task).as_ref(), None))
    }

    fn check_author(&self, task: Offset, author: Option<AttemptId>) -> Result<(), NoDraft> {
        let slot = self.slots.find(task);
        let state = slot.map(|id| self.slots.get(id).state());
        match author {
            Some(author) if !slot.is_some_and(|id| self.is_current(id, author)) => {
                Err(NoDraft::Stale)
            }
            Some(_) if self.lease(task).is_none() => Err(NoDraft::NoLease),
            Some(_) => Ok(()),
            None if self.progress.is_finished(task) => Err(NoDraft::Finished),
            None if self.tail <= task => Err(NoDraft::Unknown),
            None if matches!(state, Some(SlotState::DeadLettering { .. })) => {
                Err(NoDraft::DeadLettering)
            }
            None => Ok(()),
        }
    }

    pub(super) fn on_logged(
        &mut self,
        draft: &LogDraft,
        out: &mut Vec<EngineEffect>,
    ) -> EventOutcome {
        let task = draft.task();
        let has_failed = match self.check_author(task, draft.author()) {
            Ok(()) => false,
            Err(NoDraft::DeadLettering) if draft.confirmed_spawn().is_some() => true,
            Err(_) => return EventOutcome::Stale,
        };
        let Some(steps) = draft.commit(self.task_log(task).as_ref()) else {
            return EventOutcome::Unchanged;
        };
        self.drop_withdrawn_deferrals(draft, out);
        steps.into_iter().for_each(|step| self.record(step.into(), out));
        self.drop_replaced_deferrals(draft, out);
        if has_failed && let Some(id) = self.slots.find(task) {
            self.dead_letter(id, out);
        }
        let is_reached = |log: TaskLog| log.wait.is_some_and(|wait| wait.is_reached(&log.counts));
        if draft.has_signal() || self.task_log(task).is_some_and(is_reached) {
            self.end_wait(task, Arc::clone(&draft.principal), Arc::clone(&draft.detail), out);
        }
        if draft.ends_hold() {
            self.end_hold(task, Arc::clone(&draft.principal), Arc::clone(&draft.detail), out);
        }
        EventOutcome::Applied
    }

    pub(super) fn on_log_rewritten(
        &mut self,
        rewrite: &LogRewrite,
        out: &mut Vec<EngineEffect>,
    ) -> EventOutcome {
        let task = rewrite.task();
        match self.check_author(task, None) {
            Ok(()) => {}
            // A dead letter records where its task's step log ends, but is not written until the
            // task's children are confirmed as published. Until then, the step log may still be
            // replaced by an exact copy.
            Err(NoDraft::DeadLettering)
                if self.has_unconfirmed_spawns(task) && !rewrite.changes_entries() => {}
            Err(_) => return EventOutcome::Stale,
        }
        // Entries must not be removed while the task is leased, because its worker relies on those
        // that it has read.
        let is_in_use = rewrite.is_cut() && self.lease(task).is_some();
        let Some(mut steps) = rewrite.commit(self.task_log(task).as_ref()).filter(|_| !is_in_use)
        else {
            return EventOutcome::Unchanged;
        };
        self.suspend_deferrals(rewrite, &mut steps);
        if rewrite.is_cut() {
            let spawns = self.progress.tasks().logs.spawns();
            let cut = spawns.filter(|(id, spawn)| spawn.task == task && !rewrite.has_pending(*id));
            steps.extend(cut.map(|(id, spawn)| {
                TaskStep::Spawning(id, Some(PendingSpawn { is_detached: true, ..*spawn }))
            }));
        }
        steps.into_iter().for_each(|step| self.record(step.into(), out));
        self.detach_cut_deferrals(rewrite, out);
        if rewrite.changes_entries() {
            self.end_wait(task, Arc::default(), Arc::default(), out);
        }
        EventOutcome::Applied
    }

    pub(super) fn on_output_copied(
        &mut self,
        copy: &OutputCopy,
        out: &mut Vec<EngineEffect>,
    ) -> EventOutcome {
        let Some(current) = self.task_log(copy.task()) else { return EventOutcome::Stale };
        let Some(log) = copy.commit(&current) else { return EventOutcome::Unchanged };
        self.record_log(copy.task(), log, out);
        EventOutcome::Applied
    }

    pub(super) fn has_unconfirmed_spawns(&self, task: Offset) -> bool {
        self.task_log(task).is_some_and(|log| log.counts.unconfirmed > 0)
    }

    pub(super) fn on_spawn_copied(
        &mut self,
        id: SpawnId,
        from: Offset,
        to: Offset,
        out: &mut Vec<EngineEffect>,
    ) -> EventOutcome {
        let logs = &self.progress.tasks().logs;
        let found = logs.spawn(id).filter(|spawn| spawn.record == from && logs.is_orphaned(spawn));
        let Some(&spawn) = found else { return EventOutcome::Unchanged };
        self.record(TaskStep::Spawning(id, Some(PendingSpawn { record: to, ..spawn })).into(), out);
        EventOutcome::Applied
    }

    pub(super) fn record_log(&mut self, task: Offset, log: TaskLog, out: &mut Vec<EngineEffect>) {
        self.record(TaskStep::Logged(task, Box::new(log)).into(), out);
    }

    /// Returns whether the task is parked to wait for a time or for new entries in its step log,
    /// such as a signal.
    pub fn is_waiting(&self, task: Offset) -> bool {
        self.task_log(task).is_some_and(|log| log.wait.is_some())
            && self.progress.tasks().parked(task).is_some()
    }

    /// Journals what a task that is being parked waits for. Returns whether the step log already
    /// satisfies that wait.
    pub(super) fn set_wait(
        &mut self,
        task: Offset,
        wait: Option<StepWait>,
        out: &mut Vec<EngineEffect>,
    ) -> bool {
        let before = self.task_log(task).unwrap_or_default();
        let stored = wait.map(|wait| match wait.outcomes {
            0 => LogWait { outcomes: 0 },
            outcomes => LogWait { outcomes: outcomes.saturating_add(wait.outcomes_seen) },
        });
        if stored != before.wait {
            self.record_log(task, TaskLog { wait: stored, ..before }, out);
        }
        wait.is_some_and(|wait| wait.seen < before.counts.last_signal)
            || stored.is_some_and(|stored| stored.is_reached(&before.counts))
    }

    /// Resumes a task that is parked to wait for a step log entry, and records who or what has
    /// woken it.
    fn end_wait(
        &mut self,
        task: Offset,
        principal: Arc<str>,
        detail: Arc<str>,
        out: &mut Vec<EngineEffect>,
    ) {
        // A task whose wait has already timed out needs no wake-up. It resumes when its message is
        // read again.
        if !self.is_waiting(task) || self.parked(task).is_none() {
            return;
        }
        // Record no wake-up event for a task that is on hold after a code change. It stays on hold,
        // and is only delivered sooner so that a worker can check the code again.
        if self.hold(task).is_none() {
            self.note_end_of_wait(task, principal, detail, out);
        }
        self.unpark(task, None, out);
    }

    pub(super) fn note_end_of_wait(
        &mut self,
        task: Offset,
        principal: Arc<str>,
        detail: Arc<str>,
        out: &mut Vec<EngineEffect>,
    ) {
        if self.progress.tasks().notes.has(task) {
            let kind = NoteKind::Answered;
            let note =
                TaskNote { kind, at: self.clock.wall(), principal, detail, ..TaskNote::default() };
            let mut all = self.notes(task);
            notes::append(&mut all, note);
            self.on_noted(task, &all, 0, out);
        }
    }

    /// Tells the dispatcher whether a task resumes an attempt after a wait. Such a task has already
    /// been charged to its rate limit.
    #[inline]
    pub(super) fn mark_continuation(&mut self, id: SlotId) {
        if let Dispatcher::Fair(dispatcher) = &mut self.dispatcher
            && let Some(log) = self.progress.tasks().logs.get(self.slots.get(id).offset)
        {
            dispatcher.set_continuation(&mut self.slots, id, log.wait.is_some());
        }
    }

    /// After a failed attempt, forgets what the task was waiting for, and releases it if it was on
    /// hold after a code change.
    pub(super) fn forget_wait(&mut self, id: SlotId, out: &mut Vec<EngineEffect>) {
        let task = self.slots.get(id).offset;
        if self.task_log(task).is_some() {
            self.end_hold(task, Arc::default(), Arc::default(), out);
            self.set_wait(task, None, out);
            self.mark_continuation(id);
        }
    }

    /// Returns how many of a task's `attempts` count against its failure policy: those since the
    /// last one that recorded a step, including that one.
    #[inline]
    pub(super) fn counted_attempts(&self, task: Offset, attempts: u32) -> u32 {
        if attempts <= 1 {
            return attempts;
        }
        attempts.saturating_sub(self.task_log(task).map_or(0, |log| log.retry_base))
    }

    /// Forgets which of a task's attempts were exempt from its retry limit. Call it when the task's
    /// attempt counter is reset.
    pub(super) fn reset_retry_base(&mut self, task: Offset, out: &mut Vec<EngineEffect>) {
        if let Some(log) = self.task_log(task).filter(|log| log.retry_base > 0) {
            self.record_log(task, TaskLog { retry_base: 0, ..log }, out);
        }
    }

    /// Drops the pending spawns of a task that is being cancelled, and keeps its log until the
    /// cancellation has been passed on to the children that may be published already.
    pub(super) fn cancel_children(&mut self, task: Offset, out: &mut Vec<EngineEffect>) {
        let Some(log) = self.task_log(task) else { return };
        if let Some(chain) = log.steps.filter(|_| log.counts.open_children() > 0) {
            let cancelled = CancelledLog { oldest: chain.oldest, head: chain.head() };
            self.record(TaskStep::Cancelling(task, Some(cancelled)).into(), out);
        }
        if log.counts.unconfirmed == 0 {
            return;
        }
        let spawns = self.progress.tasks().logs.spawns();
        let own = spawns.filter(|(_, spawn)| spawn.task == task && !spawn.is_detached);
        for id in own.map(|(id, _)| id).collect::<Vec<_>>() {
            self.record(TaskStep::Spawning(id, None).into(), out);
        }
    }

    /// Returns the progress records that preserve pending spawns and cancellations of child tasks
    /// across a seek to `to`. An unfinished task that the seek restarts loses its spawns, because
    /// it will repeat them.
    pub(super) fn spawn_steps_after_seek(&self, to: Offset) -> impl Iterator<Item = TaskStep> {
        let is_kept = move |spawn: &PendingSpawn| {
            spawn.is_detached || spawn.task < to || self.progress.is_finished(spawn.task)
        };
        let kept = self.progress.tasks().logs.spawns().filter(move |(_, spawn)| is_kept(spawn));
        let spawns = kept.map(|(id, spawn)| {
            TaskStep::Spawning(id, Some(PendingSpawn { is_detached: true, ..*spawn }))
        });
        spawns.chain(self.progress.tasks().logs.cancellation_steps())
    }
}
