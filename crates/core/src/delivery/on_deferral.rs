//! Tracks a parent's [deferred tasks](super::task_log::Deferral) until the parent ends, and then
//! queues them for publishing as pending spawns.
//!
//! A parent that starts over keeps its deferred tasks. The steps that they clean up after have
//! already run, and the new run may end before it defers them again.

use super::event::EventOutcome;
use super::records::{EndReason, TaskStep};
use super::slot::SlotId;
use super::task_log::{Deferral, DeferralId, Deferrals, LogDraft, LogRewrite, ParentEnd, SpawnId};
use super::{DeliveryEngine, EngineEffect};
use crate::ids::Offset;

impl DeliveryEngine {
    #[inline]
    pub fn deferrals(&self) -> &Deferrals {
        &self.progress.tasks().logs.deferrals
    }

    fn record_deferral(
        &mut self,
        id: DeferralId,
        deferral: Option<Deferral>,
        out: &mut Vec<EngineEffect>,
    ) {
        self.record(TaskStep::deferring(id, deferral).into(), out);
    }

    /// Makes the deferred tasks of the parents in `first..end` due for publishing if the ending
    /// `how` triggers them, and otherwise drops them.
    #[inline]
    pub(super) fn end_deferrals(
        &mut self,
        first: Offset,
        end: Offset,
        how: ParentEnd,
        out: &mut Vec<EngineEffect>,
    ) {
        if self.deferrals().is_empty() {
            return;
        }
        for (id, deferral) in Vec::from_iter(self.deferrals().armed_in(first, end)) {
            // The original of a copied task has the same deferred tasks, for the same live queues.
            let is_left_to_original = id.task < self.config.queue.copies_end && !how.follows_run();
            self.record_deferral(id, deferral.after(how).filter(|_| !is_left_to_original), out);
        }
    }

    /// Returns the armed deferrals that committing `draft` would withdraw.
    pub fn deferrals_withdrawn_by(&self, draft: &LogDraft) -> Vec<DeferralId> {
        if draft.withdrawn().is_empty() {
            return Vec::new();
        }
        let armed = self.deferrals().armed_in(draft.task(), draft.task().next());
        let withdrawn = armed.filter(|(_, one)| draft.withdrawn().contains(&one.terms.digest));
        withdrawn.map(|(id, _)| id).collect()
    }

    /// Drops the deferred tasks that `draft` withdraws. Call it before the draft's own deferrals
    /// are armed, because one of them may be identical.
    pub(super) fn drop_withdrawn_deferrals(
        &mut self,
        draft: &LogDraft,
        out: &mut Vec<EngineEffect>,
    ) {
        for id in self.deferrals_withdrawn_by(draft) {
            self.record_deferral(id, None, out);
        }
    }

    /// Drops the deferred tasks that are left from before a seek or a retry, if the step log
    /// entries just committed in `draft` defer the same tasks again.
    pub(super) fn drop_replaced_deferrals(
        &mut self,
        draft: &LogDraft,
        out: &mut Vec<EngineEffect>,
    ) {
        let task = draft.task();
        for (_, terms) in draft.deferrals() {
            let replaced = self
                .deferrals()
                .armed_in(task, task.next())
                .find(|(_, old)| old.spawn.is_detached && old.terms.digest == terms.digest);
            if let Some((id, _)) = replaced {
                self.record_deferral(id, None, out);
            }
        }
    }

    /// Suspends the compensating (deferred) tasks in `steps` that a retry inherits, if the original
    /// task's failure has already triggered them. Until the retry is delivered, it has done nothing
    /// for them to undo.
    pub(super) fn suspend_deferrals(&self, rewrite: &LogRewrite, steps: &mut [TaskStep]) {
        let is_new_retry = rewrite.is_inherited() && self.lease(rewrite.task()).is_none();
        for step in steps {
            let TaskStep::Deferring(id, Some(deferral)) = step else { continue };
            let on = &mut deferral.terms.on;
            let is_suspended = match self.deferrals().get(*id) {
                Some(known) => known.terms.on.is_suspended(),
                None => is_new_retry && on.contains(ParentEnd::Unacked(EndReason::DeadLettered)),
            };
            on.set_suspended(is_suspended);
        }
    }

    /// Reactivates the deferred tasks that a retry has inherited, now that the retry is being
    /// delivered. Its end can then trigger them again.
    #[inline]
    pub(super) fn resume_deferrals(&mut self, slot: SlotId, out: &mut Vec<EngineEffect>) {
        if self.deferrals().is_empty() {
            return;
        }
        let task = self.slots.get(slot).offset;
        for (id, mut deferral) in Vec::from_iter(self.deferrals().armed_in(task, task.next())) {
            if deferral.terms.on.is_suspended() {
                deferral.terms.on.set_suspended(false);
                self.record_deferral(id, Some(deferral), out);
            }
        }
    }

    /// After a parent's step log was rewritten, marks the deferred tasks that no longer have an
    /// entry in it as detached.
    pub(super) fn detach_cut_deferrals(
        &mut self,
        rewrite: &LogRewrite,
        out: &mut Vec<EngineEffect>,
    ) {
        let task = rewrite.task();
        for (id, deferral) in Vec::from_iter(self.deferrals().armed_in(task, task.next())) {
            if !deferral.spawn.is_detached && !rewrite.has_deferral(id) {
                self.record_deferral(id, Some(deferral.detached()), out);
            }
        }
    }

    /// Returns the journal steps that restore the deferred tasks after a seek, which discards all
    /// step logs.
    pub(super) fn deferral_steps_after_seek(&self) -> impl Iterator<Item = TaskStep> {
        let all = self.deferrals().iter();
        all.map(|(id, deferral)| TaskStep::deferring(id, Some(deferral.detached())))
    }

    pub(super) fn on_deferral_copied(
        &mut self,
        id: DeferralId,
        from: Offset,
        to: Offset,
        out: &mut Vec<EngineEffect>,
    ) -> EventOutcome {
        let is_source = |found: &Deferral| found.spawn.is_detached && found.spawn.record == from;
        let Some(mut deferral) = self.deferrals().get(id).filter(is_source) else {
            return EventOutcome::Unchanged;
        };
        deferral.spawn.record = to;
        self.record_deferral(id, Some(deferral), out);
        EventOutcome::Applied
    }

    pub(super) fn on_deferral_numbered(
        &mut self,
        id: DeferralId,
        spawn: SpawnId,
        out: &mut Vec<EngineEffect>,
    ) {
        if let Some(due) = self.deferrals().get(id).filter(|found| !found.is_armed()) {
            self.record(TaskStep::Spawning(spawn, Some(due.spawn)).into(), out);
            self.record_deferral(id, None, out);
        }
    }
}
