//! Begins and ends [handovers](super::task_log::Handover), which deal with a finished task's
//! successor and unconsumed signals. Also gives new tasks their initial step logs.
//!
//! Invariant: when a task that has received signals ends, the same journal frame records the
//! handover that will pass on or report the unconsumed ones.

use super::event::EventOutcome;
use super::records::TaskStep;
use super::task_log::{DeferralId, FirstLog, Handover, HandoverKind, LogHead, ParentEnd, TaskLog};
use super::{DeliveryEngine, EngineEffect};
use crate::ids::Offset;
use crate::task::DiscardReason;

impl DeliveryEngine {
    /// Journals the follow-up work for the tasks in `first..end` as they end: passing on their
    /// signals, and publishing their successors and deferred tasks. Repeated calls for a task have
    /// no effect.
    pub(super) fn end_logs(
        &mut self,
        first: Offset,
        end: Offset,
        how: ParentEnd,
        out: &mut Vec<EngineEffect>,
    ) {
        self.begin_handovers(first, end, how, out);
        self.end_deferrals(first, end, how, out);
    }

    /// Returns the journal steps for handovers and deferred tasks that a purge up to `to` would
    /// cause, each with its task's offset.
    pub fn left_by_purge(&self, to: Offset) -> impl Iterator<Item = (Offset, TaskStep)> {
        let first = self.progress.cursor();
        let how = ParentEnd::Unacked(DiscardReason::Purged.into());
        let handovers = self.progress.tasks().logs.missing_handovers(first, to, how).into_iter();
        let deferrals = self
            .deferrals()
            .armed_in(first, to)
            .map(move |(id, deferral)| (id.task, TaskStep::deferring(id, deferral.after(how))));
        handovers
            .map(|(task, handover)| (task, TaskStep::HandingOver(task, Some(handover))))
            .chain(deferrals)
    }

    pub(super) fn begin_handovers(
        &mut self,
        first: Offset,
        end: Offset,
        how: ParentEnd,
        out: &mut Vec<EngineEffect>,
    ) {
        for (task, handover) in self.progress.tasks().logs.missing_handovers(first, end, how) {
            self.record(TaskStep::HandingOver(task, Some(handover)).into(), out);
            if handover.kind == HandoverKind::Continued {
                // Drop the task's deferred tasks. They pass to its successor with that task's
                // initial step log.
                for (id, _) in Vec::from_iter(self.deferrals().armed_in(task, task.next())) {
                    self.record(TaskStep::deferring(id, None).into(), out);
                }
            }
        }
    }

    pub(super) fn on_handed_over(
        &mut self,
        task: Offset,
        head: LogHead,
        out: &mut Vec<EngineEffect>,
    ) -> EventOutcome {
        if self.progress.tasks().logs.handover(task).is_none_or(|pending| pending.head != head) {
            return EventOutcome::Unchanged;
        }
        self.record(TaskStep::HandingOver(task, None).into(), out);
        EventOutcome::Applied
    }

    pub(super) fn on_first_log(
        &mut self,
        task: Offset,
        first: FirstLog,
        out: &mut Vec<EngineEffect>,
    ) {
        if let Some(predecessor) = first.predecessor {
            let pending = self.progress.tasks().logs.handover(predecessor.task);
            if let Some(pending) = pending.filter(|pending| pending.next.is_none()) {
                let published = Handover { next: Some(task), ..pending };
                self.record(TaskStep::HandingOver(predecessor.task, Some(published)).into(), out);
            } else if self.progress.is_finished(task) {
                // This is a repeated notification of the task's initial step log. Ignore it only
                // for a finished task. An unfinished task may still lack its step log, if the
                // earlier write of that log failed.
                return;
            }
        }
        if self.task_log(task).is_some() {
            return;
        }
        // A purge or a cancellation can end a task that the subscription has never seen.
        let end = self.progress.is_finished(task).then(|| self.end_of_unseen(task));
        self.on_log_inherited(task, first.log, out);
        for (entry, mut deferral) in first.deferrals {
            deferral.spawn.task = task;
            let deferral = end.map_or(Some(deferral), |end| deferral.after(end));
            self.record(TaskStep::deferring(DeferralId { task, entry }, deferral).into(), out);
        }
    }

    /// Gives a task a step log that was written outside this subscription, for example before the
    /// subscription existed.
    pub(super) fn on_log_inherited(
        &mut self,
        task: Offset,
        log: TaskLog,
        out: &mut Vec<EngineEffect>,
    ) {
        if !self.progress.is_finished(task) {
            if self.task_log(task).is_none() {
                self.record_log(task, log, out);
            }
        } else if self.progress.tasks().logs.handover(task).is_none()
            && let Some(handover) = log.handover(self.end_of_unseen(task))
        {
            self.record(TaskStep::HandingOver(task, Some(handover)).into(), out);
        }
    }

    fn end_of_unseen(&self, task: Offset) -> ParentEnd {
        let reason = self.progress.tasks().end_reason(task);
        ParentEnd::Unacked(reason.unwrap_or(DiscardReason::NotSubscribed.into()))
    }
}
