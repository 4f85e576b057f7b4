//! Decides which records of a steps or output topic have expired, and when the others must be
//! checked again. A log that erases cannot wait for the purge of [`crate::step_hold`].
//!
//! Invariant: a [`Schedule`] only says when to read a record. Each record is judged by a new lookup
//! of its task.

use danube_core::clock::Horizon;
use danube_core::delivery::task_log::{LogHead, LogKind};
use danube_core::{Offset, WallMs};
use std::collections::BTreeMap;
use std::ops::Range;

/// Maximum number of runs in a schedule. Beyond it, neighbours are joined, and read together.
const RUNS_MAX: usize = 16_384;
/// Maximum number of tasks whose heads are collected at a time.
const HEADS_MAX: usize = 16_384;

/// For how long a queue keeps one kind of log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Periods {
    pub(crate) kind: LogKind,
    /// The queue's `keep_finished`.
    pub(crate) finished_ms: u64,
    /// The queue's `keep_output`. For steps, this is unlimited.
    pub(crate) output_ms: u64,
}

/// What decides about a record, besides its task's state.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OldRecord {
    pub(crate) offset: Offset,
    pub(crate) task: Offset,
    pub(crate) at: WallMs,
    pub(crate) begins_log: bool,
    pub(crate) is_workflow_output: bool,
}

/// What refers to the records of a task, in all subscriptions.
#[derive(Debug, Clone, Default)]
pub(crate) struct TaskUses {
    pub(crate) is_unfinished: bool,
    /// The first records of its step logs, where it is unfinished.
    pub(crate) log_starts: Vec<Offset>,
    /// Whether it has a pending spawn, deferral, cancellation or handover.
    pub(crate) has_pending_work: bool,
    /// The time of its last event, unless that has expired.
    pub(crate) last_event: Option<WallMs>,
}

impl TaskUses {
    /// Returns whether only step logs refer to the task, and `record` is in none of them. They
    /// must begin before `old_end`, because a reader may still follow a log that was just replaced.
    fn has_dropped(&self, record: &OldRecord, old_end: Offset) -> bool {
        let lacks = |start: &Offset| {
            *start < old_end
                && (record.offset < *start || (record.begins_log && record.offset != *start))
        };
        !self.has_pending_work
            && self.last_event.is_none()
            && !self.log_starts.is_empty()
            && self.log_starts.iter().all(lacks)
    }
}

impl Periods {
    /// Returns the age below which no record has expired.
    pub(crate) fn shortest_ms(self) -> u64 {
        self.finished_ms.min(self.output_ms)
    }

    /// Returns the earliest time at which `record` can expire, or `None` if it has. The records
    /// below `old_end` were stored [long enough](Self::shortest_ms) ago.
    pub(crate) fn kept_until(
        self,
        record: &OldRecord,
        uses: &TaskUses,
        old_end: Offset,
        horizon: &Horizon,
    ) -> Option<WallMs> {
        let after = |since: WallMs, ms: u64| WallMs(since.0.saturating_add(ms));
        if record.at >= horizon.expired_before(self.shortest_ms()) {
            return Some(after(record.at, self.shortest_ms()));
        }
        let earliest_end = if uses.is_unfinished { Some(horizon.now()) } else { uses.last_event };
        let with_task = earliest_end.map(|end| after(end, self.finished_ms));
        match self.kind {
            LogKind::Steps if uses.has_dropped(record, old_end) => None,
            LogKind::Steps => with_task.or(uses.has_pending_work.then_some(horizon.now())),
            LogKind::Output => {
                let since = if record.is_workflow_output { earliest_end? } else { record.at };
                let is_kept = since >= horizon.expired_before(self.output_ms);
                is_kept.then_some(with_task?.min(after(since, self.output_ms)))
            }
        }
    }
}

/// Records of which none can expire before `due`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Run {
    offsets: Range<Offset>,
    due: WallMs,
}

/// When to read the old records of a topic. It is not stored: a new one reads all of them once.
#[derive(Debug, Default)]
pub(crate) struct Schedule {
    /// In ascending order. They cover all readable records below `end`.
    runs: Vec<Run>,
    end: Offset,
}

impl Schedule {
    /// Makes the records that have become old due, and forgets those that are gone.
    pub(crate) fn cover(&mut self, old: Range<Offset>) {
        self.runs.retain(|run| run.offsets.end > old.start);
        let offsets = self.end.max(old.start)..old.end;
        if !offsets.is_empty() {
            self.end = old.end;
            self.runs.push(Run { offsets, due: WallMs(0) });
            self.join();
        }
    }

    /// Makes the records due at once that would be due by `until`.
    pub(crate) fn bring_forward(&mut self, until: WallMs) {
        self.runs.iter_mut().filter(|run| run.due <= until).for_each(|run| run.due = WallMs(0));
    }

    pub(crate) fn next_due(&self) -> Option<WallMs> {
        self.runs.iter().map(|run| run.due).min()
    }

    /// Returns the offsets below `end` that are due at `now`, in ascending order.
    pub(crate) fn due(&self, now: WallMs, end: Offset) -> Vec<Range<Offset>> {
        let due = self.runs.iter().filter(|run| run.due <= now && run.offsets.start < end);
        due.map(|run| run.offsets.start..run.offsets.end.min(end)).collect()
    }

    /// Notes that the records below `end` that were [due](Self::due) at `now` are checked, and when
    /// each of those that were `kept` is due again.
    pub(crate) fn finish(&mut self, now: WallMs, end: Offset, kept: &BTreeMap<Offset, WallMs>) {
        for run in self.runs.iter_mut().filter(|run| run.due <= now) {
            run.offsets.start = run.offsets.start.max(end);
        }
        self.runs.retain(|run| !run.offsets.is_empty());
        self.runs.extend(kept.iter().map(|(at, due)| Run { offsets: *at..at.next(), due: *due }));
        self.runs.sort_by_key(|run| run.offsets.start);
        self.join();
    }

    fn join(&mut self) {
        self.runs.dedup_by(|later, earlier| {
            let is_same = later.due == earlier.due;
            if is_same {
                earlier.offsets.end = later.offsets.end;
            }
            is_same
        });
        while self.runs.len() > RUNS_MAX {
            let joined = self.runs.chunks(2).filter_map(|pair| {
                let first = pair.first()?;
                let last = pair.last()?;
                let offsets = first.offsets.start..last.offsets.end;
                Some(Run { offsets, due: first.due.min(last.due) })
            });
            self.runs = joined.collect();
        }
    }
}

/// The heads of all step logs of a range of tasks. The range shrinks to limit their number.
pub(crate) struct Heads {
    pub(crate) tasks: Range<Offset>,
    pub(crate) by_task: BTreeMap<Offset, Vec<LogHead>>,
}

impl Heads {
    pub(crate) fn add(&mut self, task: Offset, head: Option<LogHead>) {
        let Some(head) = head.filter(|_| self.tasks.contains(&task)) else { return };
        let heads = self.by_task.entry(task).or_default();
        if !heads.contains(&head) {
            heads.push(head);
        }
        if self.by_task.len() > HEADS_MAX
            && let Some((last, _)) = self.by_task.pop_last()
        {
            self.tasks.end = last;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEPS: Periods = Periods { kind: LogKind::Steps, finished_ms: 100, output_ms: u64::MAX };
    const RECORD: OldRecord = OldRecord {
        offset: Offset(5),
        task: Offset(0),
        at: WallMs(10),
        begins_log: false,
        is_workflow_output: false,
    };

    fn kept_until(periods: Periods, record: OldRecord, uses: &TaskUses) -> Option<u64> {
        periods.kept_until(&record, uses, Offset(8), &Horizon::at(WallMs(1_000))).map(|at| at.0)
    }

    fn unfinished(starts: &[u64]) -> TaskUses {
        let log_starts = starts.iter().copied().map(Offset).collect();
        TaskUses { is_unfinished: true, log_starts, ..TaskUses::default() }
    }

    fn ended(at: u64) -> TaskUses {
        TaskUses { last_event: Some(WallMs(at)), ..TaskUses::default() }
    }

    #[test]
    fn a_step_is_kept_while_anything_refers_to_its_task() {
        let pending = TaskUses { has_pending_work: true, ..TaskUses::default() };
        let uses = [unfinished(&[5]), ended(950), pending, TaskUses::default()];
        let found = uses.map(|uses| kept_until(STEPS, RECORD, &uses));
        assert_eq!(found, [Some(1_100), Some(1_050), Some(1_000), None]);
        let young = OldRecord { at: WallMs(990), ..RECORD };
        assert_eq!(kept_until(STEPS, young, &TaskUses::default()), Some(1_090));
    }

    #[test]
    fn an_earlier_copy_expires_once_the_logs_that_replace_it_are_old() {
        let is_kept = |uses: TaskUses| kept_until(STEPS, RECORD, &uses).is_some();
        assert!(!is_kept(unfinished(&[6])));
        assert!(is_kept(unfinished(&[8])));
        assert!(is_kept(unfinished(&[6, 2])));
        assert!(is_kept(TaskUses { has_pending_work: true, ..unfinished(&[6]) }));
        assert!(is_kept(TaskUses { last_event: Some(WallMs(950)), ..unfinished(&[6]) }));
        let first = OldRecord { begins_log: true, ..RECORD };
        assert_eq!(kept_until(STEPS, first, &unfinished(&[2])), None);
        assert_eq!(kept_until(STEPS, first, &unfinished(&[2, 5])), Some(1_100));
    }

    #[test]
    fn output_expires_by_the_earlier_of_its_two_periods() {
        let check = |output_ms, is_workflow_output| {
            let periods = Periods { kind: LogKind::Output, output_ms, ..STEPS };
            let record = OldRecord { is_workflow_output, ..RECORD };
            [unfinished(&[]), ended(950), TaskUses::default()]
                .map(|uses| kept_until(periods, record, &uses))
        };
        assert_eq!(check(20, true), [Some(1_020), None, None]);
        assert_eq!(check(20, false), [None; 3]);
        assert_eq!(check(1_060, true), [Some(1_100), Some(1_050), None]);
        assert_eq!(check(1_060, false), [Some(1_070), Some(1_050), None]);
    }

    #[test]
    fn a_kept_record_is_not_read_again_before_it_is_due() {
        let mut schedule = Schedule::default();
        schedule.cover(Offset(0)..Offset(10));
        let kept = [(1, 50), (3, 50), (4, 90)].map(|(at, due)| (Offset(at), WallMs(due)));
        schedule.finish(WallMs(20), Offset(7), &kept.into());
        let due = |now| schedule.due(WallMs(now), Offset(9));
        assert_eq!(due(49), [Offset(7)..Offset(9)]);
        assert_eq!(due(50), [Offset(1)..Offset(4), Offset(7)..Offset(9)]);
        schedule.finish(WallMs(20), Offset(10), &BTreeMap::new());
        schedule.cover(Offset(4)..Offset(10));
        assert_eq!(schedule.next_due(), Some(WallMs(90)));
    }

    #[test]
    fn a_full_schedule_makes_no_record_late() {
        let end = Offset(3 * RUNS_MAX as u64);
        let kept = (0..end.0).map(|at| (Offset(at), WallMs(1 + at * 7 % 1_000))).collect();
        let mut schedule = Schedule::default();
        schedule.cover(Offset(0)..end);
        schedule.finish(WallMs(0), end, &kept);
        assert!(schedule.runs.len() <= RUNS_MAX);
        let covered = schedule
            .runs
            .iter()
            .flat_map(|run| kept.range(run.offsets.clone()).filter(|(_, due)| run.due <= **due));
        assert_eq!(covered.count(), kept.len());
    }

    #[test]
    fn too_many_heads_leave_the_last_tasks_for_later() {
        let mut heads = Heads { tasks: Offset(1)..Offset(u64::MAX), by_task: BTreeMap::new() };
        for task in (0..HEADS_MAX as u64 + 9).rev() {
            heads.add(Offset(task), Some(LogHead { last: Offset(task), len: 1 }));
        }
        assert_eq!(heads.tasks, Offset(1)..Offset(HEADS_MAX as u64 + 1));
        assert_eq!(heads.by_task.len(), HEADS_MAX);
    }
}
