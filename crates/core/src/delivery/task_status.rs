//! Read-only queries for the status of individual tasks.
//!
//! Information that is only in the message itself, such as its delivery time, is not included.

use super::DeliveryEngine;
use super::dispatcher::Dispatcher;
use super::fair::KeyLimit;
use super::notes::TaskNote;
use super::records::{EndReason, ParkState, SavedTaskState};
use super::slot::SlotState;
use super::task_log::TaskLog;
use super::true_status::RunnerRank;
use crate::ids::{ConsumerId, Offset, Tick, WallMs};
use crate::task::TaskState;
use std::ops::Range;

/// The status of a task in one subscription.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TaskDeliveryStatus {
    pub phase: TaskPhase,
    /// Number of delivery attempts counted so far.
    pub attempts: u32,
    /// The reason why the last delivery failed, if any did.
    pub failure: Option<String>,
    /// The task's checkpoint, status text and park state.
    pub saved: SavedTaskState,
    /// Who has parked, answered or unblocked an unfinished task. The last entry may be a park's
    /// timeout that is still to come.
    pub notes: Vec<TaskNote>,
    /// The state of an unfinished task's step log and output.
    pub log: Option<Box<TaskLog>>,
    /// Whether the task is known to have been acked.
    pub is_acked: bool,
    /// The task that runs instead of this duplicate.
    pub duplicate_of: Option<Offset>,
    /// How likely this subscription is to be the one that runs the task. Set only by
    /// [`DeliveryEngine::true_status`].
    pub rank: RunnerRank,
    /// The time of this status, set only if the task has neither started nor been read from the
    /// log. If its expiry time is earlier, the task will be discarded when it is read.
    pub unread_at: Option<WallMs>,
}

/// The lifecycle phase of a task in one subscription.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum TaskPhase {
    /// The task has not been dispatched yet, because its delivery time has not come or other tasks
    /// are ahead of it.
    #[default]
    Waiting,
    /// The task's fairness key has reached its concurrency or rate limit.
    Limited(KeyLimit),
    /// The task waits for the earlier task at this offset, which has the same deduplication key.
    Following(Offset),
    /// The task has been dispatched to a consumer.
    Running {
        consumer: ConsumerId,
        /// The start and expiry of the lease, once the delivery attempt has started.
        lease: Option<(WallMs, WallMs)>,
    },
    /// The task failed and will be redelivered at this time.
    Retrying(WallMs),
    /// The task is suspended until it is resumed.
    Parked(ParkState),
    /// The task has exhausted its redeliveries, and is blocked or being dead-lettered.
    Blocked,
    /// The task has exhausted its redeliveries, but the broker restarted or the topic moved before
    /// the poison policy was applied. The policy is applied once the task is read again.
    Exhausted,
    /// The task has ended, for the given reason. `None` means that it was acknowledged, or that the
    /// reason is no longer on record.
    Finished(Option<EndReason>),
}

impl DeliveryEngine {
    /// Returns the status of the task at `offset`.
    pub fn task_status(&self, now: Tick, offset: Offset) -> TaskDeliveryStatus {
        let failed = self.progress.attempts(offset);
        let slot = self.slots.find(offset).filter(|_| !self.awaits_credit(offset));
        let holder = slot.and_then(|id| self.holder(id));
        TaskDeliveryStatus {
            phase: self.phase(now, offset),
            unread_at: self.unread_at(offset),
            attempts: holder
                .map(|entry| entry.number)
                .or(failed.map(|attempts| attempts.count))
                .unwrap_or(0),
            failure: failed.map(|entry| entry.reason.clone()).filter(|reason| !reason.is_empty()),
            is_acked: self.progress.is_finished(offset) && self.progress.tasks().is_acked(offset),
            duplicate_of: self.progress.tasks().outcomes.original_of(offset),
            rank: RunnerRank::default(),
            notes: self.notes(offset),
            log: self.task_log(offset).map(Box::new),
            saved: self.progress.tasks().saved.get(&offset).unwrap_or_default(),
        }
    }

    /// Returns whether a task is blocked or [exhausted](TaskPhase::Exhausted).
    pub(super) fn is_stuck(&self, offset: Offset) -> bool {
        self.progress.attempts(offset).is_some_and(|attempts| {
            let is_unread = !self.members.any_open()
                && self.slots.find(offset).is_none()
                && self.progress.tasks().parked(offset).is_none();
            attempts.blocked || (is_unread && self.is_exhausted(offset, attempts.count))
        })
    }

    /// Returns when the retry is due for a failed task that is read back from the log. If no due
    /// time was journaled, the full delay counts from the engine's start.
    pub(super) fn restored_retry_at(&self, now: Tick, offset: Offset, delay_ms: u64) -> Tick {
        let started_at = self.clock.started_at().unwrap_or(now);
        let left_ms = match self.progress.tasks().due_times.get(&offset) {
            Some(at) if delay_ms > 0 => at.0.saturating_sub(self.clock.wall_at(started_at).0),
            _ => delay_ms,
        };
        started_at.after_ms(left_ms)
    }

    fn phase(&self, now: Tick, offset: Offset) -> TaskPhase {
        if self.progress.is_finished(offset) {
            return TaskPhase::Finished(self.progress.tasks().end_reason(offset));
        }
        if let Some(parked) = self.parked(offset) {
            return TaskPhase::Parked(parked.clone());
        }
        if self.progress.attempts(offset).is_some_and(|entry| entry.blocked) {
            return TaskPhase::Blocked;
        }
        if self.is_stuck(offset) {
            return TaskPhase::Exhausted;
        }
        let Some(id) = self.slots.find(offset) else {
            let delay_ms = self.progress.attempts(offset).map_or(0, |attempts| attempts.delay_ms);
            let retry_at = self.restored_retry_at(now, offset, delay_ms);
            if now < retry_at {
                return TaskPhase::Retrying(self.clock.wall_at(retry_at));
            }
            let predecessor =
                self.deferred.followers.iter().find(|(_, follower)| **follower == offset);
            return predecessor
                .map_or(TaskPhase::Waiting, |(predecessor, _)| TaskPhase::Following(*predecessor));
        };
        if self.awaits_credit(offset) {
            return TaskPhase::Waiting;
        }
        let slot = self.slots.get(id);
        let until = slot.state().timer().map(|until| self.clock.wall_at(until.max(now)));
        if let Some(holder) = self.holder(id) {
            let lease =
                until.map(|until| (WallMs(until.0.saturating_sub(slot.held_ms.into())), until));
            return TaskPhase::Running { consumer: holder.consumer, lease };
        }
        match (slot.state(), &self.dispatcher) {
            _ if self.order.waits.is_delayed(offset) => TaskPhase::Waiting,
            (SlotState::Delayed { .. }, _) => TaskPhase::Retrying(until.unwrap_or_default()),
            (SlotState::Ready, Dispatcher::Fair(dispatcher)) => {
                dispatcher.limit_of(&self.slots, id).map_or(TaskPhase::Waiting, TaskPhase::Limited)
            }
            (SlotState::Ready, _) => TaskPhase::Waiting,
            _ => TaskPhase::Blocked,
        }
    }

    /// Returns the offsets of the latest `len_max` tasks in `state`, which is `blocked` or a
    /// finished state. Offsets below `start` and those in gaps of the log are not tasks of this
    /// subscription. A replayed task is left out, because its copy has taken its place. So are
    /// lost offsets, most of which never were tasks.
    pub fn latest_in(
        &self,
        state: TaskState,
        start: Offset,
        gaps: &[Range<Offset>],
        len_max: usize,
    ) -> Vec<Offset> {
        let progress = &self.progress;
        let reasons = &self.progress.tasks().end_reasons;
        if state == TaskState::Blocked {
            let blocked = progress.failures().rev().filter(|(offset, _)| self.is_stuck(*offset));
            return blocked.map(|(offset, _)| offset).take(len_max).collect();
        }
        let outcomes = &progress.tasks().outcomes;
        if state != TaskState::Done {
            let is_listed = |reason: &EndReason| super::ended_counts::is_listed(*reason, state);
            let singles = reasons.iter().rev().filter(|(_, reason)| is_listed(reason));
            let mut latest: Vec<_> = singles.map(|(offset, _)| *offset).take(len_max).collect();
            let ranges = outcomes.ranges().rev().filter(|range| is_listed(&range.reason));
            let in_ranges = ranges.flat_map(|range| (range.first.0..range.end.0).rev());
            latest.extend(in_ranges.map(Offset).take(len_max));
            latest.sort_unstable_by_key(|offset| std::cmp::Reverse(*offset));
            latest.truncate(len_max);
            return latest;
        }
        let start_of_hole = |offset: Offset| {
            let gap = gaps.iter().find(|gap| gap.contains(&offset)).map(|gap| gap.start);
            gap.or_else(|| Some(outcomes.range_at(offset)?.first))
        };
        let before = |end: &Offset| {
            let mut offset = Offset(end.0.checked_sub(1)?);
            while let Some(first) = start_of_hole(offset) {
                offset = Offset(first.0.checked_sub(1)?);
            }
            Some(offset)
        };
        let ranges = progress.finished_above_cursor().rev().chain([(start, progress.cursor())]);
        let finished = ranges.flat_map(|(first, end)| {
            std::iter::successors(before(&end), before).take_while(move |offset| first <= *offset)
        });
        finished.filter(|offset| !reasons.contains_key(offset)).take(len_max).collect()
    }

    /// Returns the offsets of a sample of the tasks that have not ended: up to `len_max` each of
    /// the running, parked, failed and oldest ones, and of those that need an answer. An offset may
    /// occur more than once.
    pub fn unfinished(&self, len_max: usize) -> impl Iterator<Item = Offset> {
        let counts = self.slots.counts();
        let out = self
            .slots
            .iter()
            .filter(|(_, slot)| slot.state().is_out())
            .map(|(_, slot)| slot.offset);
        let parked = self
            .progress
            .tasks()
            .saved
            .tasks_in(..)
            .filter(|offset| self.parked(*offset).is_some());
        let asking = self.progress.tasks().saved.may_need_answer(..);
        let asking = asking.filter(|offset| self.needs_answer(*offset));
        let failed = self.progress.failures().map(|(offset, _)| offset);
        let next = |offset: &Offset| Some(self.progress.first_unfinished(offset.next()));
        let oldest = std::iter::successors(Some(self.progress.cursor()), next)
            .take_while(|offset| *offset < self.tail);
        let out = out.take(len_max.min((counts.queued + counts.in_flight) as usize));
        let is_out =
            |offset| self.slots.find(offset).is_some_and(|id| self.slots.get(id).state().is_out());
        let oldest =
            oldest.filter(move |offset| !is_out(*offset) && self.parked(*offset).is_none());
        out.chain(asking.take(len_max))
            .chain(parked.take(len_max))
            .chain(failed.take(len_max))
            .chain(oldest.take(len_max))
    }

    fn needs_answer(&self, offset: Offset) -> bool {
        self.parked(offset).is_some_and(|park| {
            park.needs_answer(self.task_log(offset).and_then(|log| log.awaited(park)))
        })
    }
}
