//! The durable state of a subscription, from which delivery resumes after a restart.
//!
//! The delivery engine emits [`ProgressRecord`]s, and the log folds them into one [`Progress`] per
//! subscription. Non-reliable topics record no progress.
//!
//! Invariant: applying records is deterministic, and applying the same record twice in a row is
//! idempotent.

mod failures;

pub use failures::FailureTotals;

use super::records::{SHORT_RECORD_BYTES, TaskRecords, TaskStep};
use crate::chunk_map::ChunkMap;
use crate::ids::{Offset, SubscriptionId};
use crate::lazy_box::LazyBox;
use crate::policy::RetryPolicy;
use failures::Failures;
use std::ops::Range;

/// A journal record of one change to a subscription's durable state, such as an ack or a failed
/// delivery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProgressRecord {
    pub subscription: SubscriptionId,
    pub step: ProgressStep,
}

/// A change to a subscription's durable delivery state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProgressStep {
    /// The messages at `first..end` will not be delivered again: they were acknowledged,
    /// dead-lettered, dropped or skipped.
    Finished {
        /// The first offset of the settled range.
        first: Offset,
        /// The offset after the last one of the settled range.
        end: Offset,
    },
    /// A delivery attempt of a message failed.
    Failed {
        offset: Offset,
        /// Number of delivery attempts so far, including the failed one.
        attempt: u32,
        /// Whether the message is now poison and blocks delivery.
        blocked: bool,
        /// The reason given by the consumer, or one that begins with `ack timeout` or
        /// `consumer gone`.
        reason: String,
    },
    /// A delivery attempt started, which ends any redelivery delay. The attempt counts even if the
    /// broker crashes before its outcome is known. An `attempt` of 0 clears the message's failures.
    Delivered {
        offset: Offset,
        /// Number of delivery attempts so far, including this one.
        attempt: u32,
    },
    /// A failed message is waiting for its redelivery.
    Delayed {
        offset: Offset,
        /// The redelivery delay in milliseconds. After a broker restart, the full delay starts
        /// again, unless [`TaskStep::RetriesAt`] follows.
        delay_ms: u64,
    },
    /// A seek moved the cursor. No message below it will be delivered, every message from it on
    /// will be, and all attempt counts are reset.
    Moved {
        /// The offset from which delivery restarts.
        cursor: Offset,
    },
    /// A change to task state, such as a lease or checkpoint. A lease ends with the next `Failed`
    /// or `Delivered` record of its message.
    Task(Box<TaskStep>),
}

impl From<TaskStep> for ProgressStep {
    fn from(step: TaskStep) -> ProgressStep {
        ProgressStep::Task(Box::new(step))
    }
}

/// The persisted delivery history of a message that is still pending.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Attempts {
    /// Number of delivery attempts so far.
    pub count: u32,
    /// Whether the message is poison and blocks delivery.
    pub blocked: bool,
    /// The reason why the last delivery failed.
    pub reason: String,
    /// The pending redelivery delay in milliseconds, or 0 once the redelivery has started.
    pub delay_ms: u64,
}

/// The durable state of a subscription: its cursor, the ranges beyond the cursor that were
/// acknowledged out of order, failed attempts and task state.
///
/// A clone shares the large tables with its original, so it is cheap at any size.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Progress {
    /// The offset of the oldest pending message. All earlier ones are acknowledged or otherwise
    /// settled.
    cursor: Offset,
    /// Offset ranges beyond the cursor that were settled out of order, mapping each start to its
    /// exclusive end. Adjacent ranges are merged.
    finished: ChunkMap<Offset, Offset>,
    /// Total number of messages beyond the cursor that were settled out of order.
    finished_len: u64,
    /// The delivery history of pending messages that have failed or were redelivered, by offset.
    attempts: LazyBox<Failures>,
    tasks: LazyBox<TaskRecords>,
}

// The engine and the log each keep one per subscription.
const _: () = assert!(size_of::<Progress>() <= 72);

impl Progress {
    /// Creates the durable state of a new subscription that starts at the offset `cursor`.
    pub fn at(cursor: Offset) -> Progress {
        Progress { cursor, ..Progress::default() }
    }

    /// Returns the subscription's cursor: the lowest offset that is not yet acknowledged or
    /// otherwise settled.
    pub fn cursor(&self) -> Offset {
        self.cursor
    }

    /// Returns whether the message at `offset` will not be delivered again, because it was
    /// acknowledged, dead-lettered, dropped or skipped.
    pub fn is_finished(&self, offset: Offset) -> bool {
        offset < self.cursor || self.finished.floor(&offset).is_some_and(|(_, end)| offset < *end)
    }

    /// Returns the first offset at or after `offset` that is not yet acknowledged or otherwise
    /// settled.
    pub fn first_unfinished(&self, offset: Offset) -> Offset {
        let offset = offset.max(self.cursor);
        match self.finished.floor(&offset) {
            // Adjacent ranges are merged, so the offset after a range is unfinished.
            Some((_, end)) if offset < *end => *end,
            _ => offset,
        }
    }

    /// Returns the first offset in `offset..end` at which a range of settled messages starts, or
    /// `end` if there is none.
    pub fn unfinished_end(&self, offset: Offset, end: Offset) -> Offset {
        self.finished.range(offset..end).next().map_or(end, |(first, _)| *first)
    }

    /// Returns the persisted delivery history of the pending message at `offset`, if it has any.
    pub fn attempts(&self, offset: Offset) -> Option<&Attempts> {
        self.attempts.by_offset().get(&offset)
    }

    /// Returns the subscription's task state: leases, checkpoints and deduplication keys.
    pub fn tasks(&self) -> &TaskRecords {
        &self.tasks
    }

    /// Iterates over the pending messages that have a persisted delivery history, in offset order.
    pub fn failures(&self) -> impl DoubleEndedIterator<Item = (Offset, &Attempts)> {
        self.attempts.by_offset().iter().map(|(offset, attempts)| (*offset, attempts))
    }

    pub fn failure_totals(&self) -> FailureTotals {
        self.attempts.totals()
    }

    /// Returns the unfinished tasks in `range` that have failed attempts, logs or saved state: the
    /// first `len_max` of each of these three groups. A task can be in several groups.
    pub fn interrupted_in(
        &self,
        range: Range<Offset>,
        len_max: usize,
    ) -> impl Iterator<Item = Offset> {
        let failed = self.attempts.by_offset().range(range.clone()).map(|(offset, _)| *offset);
        let logged = self.tasks.logs.tasks_in(range.start, range.end);
        let saved = self.tasks.saved.tasks_in(range);
        failed.take(len_max).chain(logged.take(len_max)).chain(saved.take(len_max))
    }

    /// Iterates over the offset ranges beyond the cursor that were settled out of order, each as
    /// start and exclusive end.
    pub fn finished_above_cursor(&self) -> impl DoubleEndedIterator<Item = (Offset, Offset)> {
        self.finished.iter().map(|(first, end)| (*first, *end))
    }

    /// Returns the number of ranges in [`finished_above_cursor`](Self::finished_above_cursor).
    pub fn finished_range_count(&self) -> usize {
        self.finished.len()
    }

    /// Returns the finished ranges [above the cursor](Self::finished_above_cursor) that start at
    /// `offset` or later.
    pub(super) fn finished_from(&self, offset: Offset) -> impl Iterator<Item = (Offset, Offset)> {
        self.finished.range(offset..).map(|(first, end)| (*first, *end))
    }

    /// Returns the number of messages between the cursor and `tail` that are not yet acknowledged
    /// or otherwise settled.
    pub fn backlog(&self, tail: Offset) -> u64 {
        tail.0.saturating_sub(self.cursor.0).saturating_sub(self.finished_len)
    }

    /// Returns the number of settled offsets, including all below the cursor.
    pub fn finished_count(&self) -> u64 {
        self.cursor.0.saturating_add(self.finished_len)
    }

    /// Returns a snapshot of the subscription's durable state as a list of journal changes, which
    /// overwrite any earlier state. Write them when it is uncertain which earlier records reached
    /// the disk.
    pub fn snapshot_steps(&self) -> Vec<ProgressStep> {
        self.steps().collect()
    }

    /// Yields the [snapshot](Self::snapshot_steps) one step at a time.
    pub fn steps(&self) -> impl Iterator<Item = ProgressStep> {
        let finished =
            self.finished_above_cursor().map(|(first, end)| ProgressStep::Finished { first, end });
        let failures = self.failures().flat_map(|(offset, attempts)| {
            let Attempts { count: attempt, blocked, reason, delay_ms } = attempts.clone();
            let delayed = (delay_ms > 0).then_some(ProgressStep::Delayed { offset, delay_ms });
            [ProgressStep::Failed { offset, attempt, blocked, reason }].into_iter().chain(delayed)
        });
        std::iter::once(ProgressStep::Moved { cursor: self.cursor })
            .chain(finished)
            .chain(failures)
            .chain(self.tasks.snapshot_steps().map(ProgressStep::from))
    }

    /// Estimates the journal size of the [snapshot](Self::snapshot_steps), without visiting it.
    pub fn stored_bytes(&self) -> usize {
        let failures = self.failure_totals();
        let records = 1 + self.finished.len() + failures.messages + failures.delayed;
        records * SHORT_RECORD_BYTES + failures.reason_bytes + self.tasks.stored_bytes()
    }

    /// Applies one journal record to the subscription's durable state.
    pub fn apply(&mut self, step: &ProgressStep) {
        if let ProgressStep::Failed { offset, .. } | ProgressStep::Delivered { offset, .. } = step
            && let Some(tasks) = self.tasks.allocated_mut()
        {
            tasks.end_lease(*offset);
        }
        match step {
            ProgressStep::Finished { first, end } => self.finish(*first, *end),
            ProgressStep::Failed { offset, attempt, blocked, reason } => {
                if !self.is_finished(*offset) {
                    let attempts = Attempts {
                        count: *attempt,
                        blocked: *blocked,
                        reason: reason.clone(),
                        delay_ms: 0,
                    };
                    self.attempts.set(*offset, attempts);
                }
            }
            ProgressStep::Delivered { offset, attempt: 0 } => {
                if let Some(failures) = self.attempts.allocated_mut() {
                    failures.remove(*offset);
                }
                if let Some(tasks) = self.tasks.allocated_mut() {
                    tasks.rejected.remove(offset);
                    tasks.set_declared_retry(*offset, RetryPolicy::default());
                }
            }
            ProgressStep::Delivered { offset, attempt } => {
                if !self.is_finished(*offset) {
                    let before = self.attempts(*offset).cloned().unwrap_or_default();
                    let attempts =
                        Attempts { count: *attempt, blocked: false, delay_ms: 0, ..before };
                    self.attempts.set(*offset, attempts);
                }
            }
            ProgressStep::Delayed { offset, delay_ms } => {
                if let Some(before) = self.attempts(*offset).cloned() {
                    self.attempts.set(*offset, Attempts { delay_ms: *delay_ms, ..before });
                }
            }
            ProgressStep::Moved { cursor } => *self = Progress::at(*cursor),
            ProgressStep::Task(step) => match **step {
                TaskStep::Leased(offset, _)
                | TaskStep::Saved(offset, _)
                | TaskStep::Noted(offset, _)
                | TaskStep::Started(offset)
                | TaskStep::Suspected(offset, _)
                | TaskStep::RetriesAt(offset, _)
                | TaskStep::Declared(offset, _)
                | TaskStep::Logged(offset, _)
                | TaskStep::Rejected(offset)
                    if self.is_finished(offset) => {}
                TaskStep::Deferring(id, Some(ref deferral))
                    if deferral.is_armed() && self.is_finished(id.task) => {}
                _ => self.tasks.apply(step),
            },
        }
    }

    fn finish(&mut self, first: Offset, end: Offset) {
        let first = first.max(self.cursor);
        if first >= end {
            return;
        }
        if let Some(failures) = self.attempts.allocated_mut() {
            failures.finish(first, end);
        }
        if let Some(tasks) = self.tasks.allocated_mut() {
            tasks.finish(first, end);
        }
        if self.finished.is_empty() && first == self.cursor {
            // Most messages are finished in order.
            self.cursor = end;
            return;
        }
        let (first, end) = self.merge_ranges(first, end);
        if first <= self.cursor {
            self.cursor = end;
        } else {
            self.finished_len += end.0 - first.0;
            self.finished.insert(first, end);
        }
    }

    /// Removes all settled offset ranges that overlap or touch `first..end`, and returns the single
    /// range that covers them and `first..end`.
    fn merge_ranges(&mut self, mut first: Offset, mut end: Offset) -> (Offset, Offset) {
        while let Some(&(left, right)) = self.finished.floor(&end) {
            if right < first {
                break;
            }
            self.finished_len -= right.0 - left.0;
            first = first.min(left);
            end = end.max(right);
            self.finished.remove(&left);
        }
        (first, end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    fn finished(first: u64, end: u64) -> ProgressStep {
        ProgressStep::Finished { first: Offset(first), end: Offset(end) }
    }

    #[test]
    fn the_cursor_moves_over_a_hole_once_it_is_filled() {
        let mut progress = Progress::at(Offset(10));
        progress.apply(&finished(11, 12));
        progress.apply(&finished(13, 15));
        assert_eq!(progress.cursor(), Offset(10));
        assert_eq!(progress.backlog(Offset(20)), 7);
        progress.apply(&finished(12, 13));
        assert_eq!(progress.finished_above_cursor().count(), 1, "adjacent ranges are merged");
        progress.apply(&finished(10, 11));
        assert_eq!((progress.cursor(), progress.backlog(Offset(20))), (Offset(15), 5));
    }

    #[test]
    fn finishing_clears_attempts_and_a_seek_resets_all_state() {
        let failed = |offset, attempt| ProgressStep::Failed {
            offset: Offset(offset),
            attempt,
            blocked: false,
            reason: "no".into(),
        };
        let mut progress = Progress::at(Offset(0));
        progress.apply(&failed(3, 1));
        progress.apply(&failed(3, 2));
        assert_eq!(progress.attempts(Offset(3)).map(|a| a.count), Some(2));
        progress.apply(&finished(3, 4));
        assert_eq!(progress.attempts(Offset(3)), None);
        progress.apply(&failed(3, 9));
        assert_eq!(progress.attempts(Offset(3)), None, "a finished message cannot fail");
        progress.apply(&ProgressStep::Moved { cursor: Offset(2) });
        assert_eq!(progress, Progress::at(Offset(2)));
    }

    #[test]
    fn a_delivery_updates_the_attempt_count_and_clears_the_delay() {
        let offset = Offset(3);
        let failed =
            ProgressStep::Failed { offset, attempt: 1, blocked: false, reason: "no".into() };
        let delayed = ProgressStep::Delayed { offset, delay_ms: 500 };
        let mut progress = Progress::at(Offset(0));
        progress.apply(&delayed);
        assert_eq!(progress.attempts(offset), None, "only a failed message can be delayed");
        progress.apply(&failed);
        progress.apply(&delayed);
        assert_eq!(progress.attempts(offset).map(|a| a.delay_ms), Some(500));
        assert_eq!(progress.snapshot_steps()[1..], [failed, delayed]);
        progress.apply(&ProgressStep::Delivered { offset, attempt: 2 });
        let attempts = progress.attempts(offset).cloned().unwrap_or_default();
        assert_eq!((attempts.count, attempts.delay_ms, &*attempts.reason), (2, 0, "no"));
        progress.apply(&ProgressStep::Delivered { offset, attempt: 0 });
        assert_eq!(progress, Progress::at(Offset(0)));
        progress.apply(&finished(3, 4));
        progress.apply(&ProgressStep::Delivered { offset, attempt: 1 });
        assert_eq!(progress.attempts(offset), None, "a finished message is not delivered");
    }

    proptest! {
        #[test]
        fn agrees_with_a_set_of_offsets(
            steps in prop::collection::vec((0_u64..60, 0_u64..8), 0..40),
        ) {
            let mut progress = Progress::at(Offset(5));
            let mut model: BTreeSet<u64> = (0..5).collect();
            for (first, count) in steps {
                let step = finished(first, first + count);
                progress.apply(&step);
                let once = progress.clone();
                progress.apply(&step);
                prop_assert_eq!(&once, &progress, "applying a step twice is idempotent");
                model.extend(first..first + count);
            }
            for offset in 0..80 {
                prop_assert_eq!(progress.is_finished(Offset(offset)), model.contains(&offset));
            }
            let open = (0..80).filter(|offset| !model.contains(offset)).count() as u64;
            prop_assert_eq!(progress.backlog(Offset(80)), open);
            prop_assert!(!progress.is_finished(progress.cursor()));
            for offset in 0..80 {
                let first = (offset..).find(|o| !model.contains(o)).map(Offset);
                prop_assert_eq!(Some(progress.first_unfinished(Offset(offset))), first);
            }
            let mut restored = Progress::at(Offset(77));
            for step in progress.snapshot_steps() {
                restored.apply(&step);
            }
            prop_assert_eq!(restored, progress);
        }
    }
}
