//! Records the messages that leave a subscription in bulk and without an ack: by a seek, a purge,
//! their age, key filters or a loss.
//!
//! Invariant: a message's discard reason is journaled before or together with its removal, so a
//! crash never makes a discarded message look acknowledged.

use super::records::{END_REASONS_MAX, ENDED_RANGES_MAX};
use super::records::{EndReason, EndedRange, OutcomeScope, TaskStep};
use super::task_log::ParentEnd;
use super::{DeliveryEngine, EngineEffect, ProgressStep};
use crate::ids::Offset;
use crate::task::DiscardReason;
use std::collections::VecDeque;

/// Which bulk discards of messages, such as purges, a subscription journals in addition to the end
/// reasons of individual messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OutcomeRecords {
    /// Journal only rare bulk discards, such as seeks and purges. This adds no writes to a
    /// streaming topic whose consumers keep up.
    Rare,
    /// Journal every bulk discard, including the messages that key filters skip and the offsets
    /// that were lost.
    All,
}

impl DeliveryEngine {
    /// Sets which bulk discards of messages, such as purges, the subscription journals from now on.
    pub fn set_outcome_records(&mut self, records: OutcomeRecords) {
        self.config.outcome_records = records;
    }

    /// Journals a change of the subscription's [`OutcomeScope`], or its first one.
    pub(super) fn update_scope(
        &mut self,
        out: &mut Vec<EngineEffect>,
        change: impl FnOnce(&mut OutcomeScope),
    ) {
        let tasks = self.progress.tasks();
        let mut scope = tasks.outcome_scope();
        change(&mut scope);
        if tasks.outcomes.scope != Some(scope) {
            self.record(TaskStep::Scoped(scope).into(), out);
        }
    }

    /// Journals why one message ended without an ack. Once the table of these reasons is half full,
    /// also journals an `OutcomeScope`, which makes the subscription keep evicted table entries as
    /// offset ranges.
    pub(super) fn record_end(
        &mut self,
        offset: Offset,
        reason: EndReason,
        out: &mut Vec<EngineEffect>,
    ) {
        if self.progress.tasks().end_reasons.len() >= END_REASONS_MAX / 2 {
            self.update_scope(out, |_| {});
        }
        self.record(TaskStep::Ended(offset, reason).into(), out);
    }

    /// Ends the message at `offset`, because the one at `original` runs instead.
    pub(super) fn finish_duplicate(
        &mut self,
        offset: Offset,
        original: Offset,
        out: &mut Vec<EngineEffect>,
    ) {
        self.record(TaskStep::Duplicated { offset, original }.into(), out);
        self.finish_unacked(offset, EndReason::Duplicate, out);
    }

    /// Journals why the unfinished messages in `first..end` are discarded. The caller must mark
    /// them as finished.
    pub(super) fn record_discarded(
        &mut self,
        first: Offset,
        end: Offset,
        reason: DiscardReason,
        out: &mut Vec<EngineEffect>,
    ) {
        self.end_logs(first, end, ParentEnd::Unacked(reason.into()), out);
        if reason == DiscardReason::Unmatched && self.config.outcome_records == OutcomeRecords::Rare
        {
            return;
        }
        self.report_noted(first, end, reason.into(), out);
        // Journal only the last `ENDED_RANGES_MAX` ranges. More would not be remembered, and might
        // not fit into a journal frame.
        let mut ranges = VecDeque::new();
        let mut forgotten = None;
        let mut first = self.progress.first_unfinished(first);
        while first < end {
            let run_end = self.progress.unfinished_end(first, end);
            ranges.push_back(EndedRange { first, end: run_end, reason: reason.into() });
            if ranges.len() > ENDED_RANGES_MAX {
                forgotten = ranges.pop_front();
            }
            first = self.progress.first_unfinished(run_end);
        }
        if let Some(forgotten) = forgotten {
            self.on_forgotten(forgotten.end, out);
        }
        for range in ranges {
            self.record(TaskStep::EndedRange(range).into(), out);
        }
    }

    /// Journals that the messages in `first..end` are no longer in the log. If a seek has rewound
    /// over some of them, their outcome is recorded as unknown.
    pub(super) fn record_deleted(
        &mut self,
        first: Offset,
        end: Offset,
        out: &mut Vec<EngineEffect>,
    ) {
        self.end_logs(first, end, ParentEnd::Unacked(DiscardReason::Deleted.into()), out);
        let known_from = self.rewound_end.clamp(first, end);
        if first < known_from {
            self.on_forgotten(known_from, out);
        }
        if known_from < end {
            self.record_discarded(known_from, end, DiscardReason::Deleted, out);
        }
    }

    pub(super) fn on_lost(&mut self, first: Offset, end: Offset, out: &mut Vec<EngineEffect>) {
        let range = EndedRange { first, end, reason: DiscardReason::Lost.into() };
        let known = self.progress.tasks().outcomes.range_at(first);
        if self.config.outcome_records == OutcomeRecords::All
            && known.is_none_or(|known| known.end < end)
        {
            self.record(TaskStep::EndedRange(range).into(), out);
        }
    }

    pub(super) fn on_forgotten(&mut self, below: Offset, out: &mut Vec<EngineEffect>) {
        self.update_scope(out, |scope| scope.known_from = scope.known_from.max(below));
    }

    /// Journals a seek to `to`. A seek resets the subscription's progress, so the outcomes of the
    /// messages below `to` are journaled again after it.
    pub(super) fn record_seek(&mut self, to: Offset, out: &mut Vec<EngineEffect>) {
        let cursor = self.progress.cursor();
        let last_finished = self.progress.finished_above_cursor().next_back();
        self.rewound_end = self.rewound_end.max(last_finished.map_or(cursor, |(_, end)| end));
        self.record_discarded(cursor, to, DiscardReason::Skipped, out);
        self.update_scope(out, |scope| {
            scope.known_from = scope.known_from.min(to);
            scope.lowest_seek = Some(scope.lowest_seek.map_or(to, |lowest| lowest.min(to)));
        });
        // The tasks from `to` on start afresh and lose their step logs too, so their unconsumed
        // signals must be reported.
        let skipped = ParentEnd::Unacked(DiscardReason::Skipped.into());
        self.begin_handovers(to, Offset(u64::MAX), skipped, out);
        let mut kept = self.progress.tasks().outcome_steps_below(to);
        kept.extend(self.progress.tasks().logs.handover_steps());
        kept.extend(self.spawn_steps_after_seek(to));
        kept.extend(self.deferral_steps_after_seek());
        self.record(ProgressStep::Moved { cursor: to }, out);
        for step in kept {
            self.record(step.into(), out);
        }
    }
}
