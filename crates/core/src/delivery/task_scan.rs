//! Scans a subscription's tasks in the order of their offsets, for filtered and paged listings.
//!
//! Invariant: a scan omits no task that matches. It may return others, because a task's message and
//! history also decide its state, so the caller checks each row again.

use super::ended_counts::is_listed;
use super::slot::SlotState;
use super::task_log::{Awaited, SignalNames};
use super::{DeliveryEngine, MissingOffsets, TaskDeliveryStatus, TaskPhase};
use crate::ids::{Offset, Tick};
use crate::task::{StateFilter, TaskState};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

/// Maximum number of tasks that one scan examines, so that a listing does not hold up the topic's
/// deliveries for long.
const EXAMINED_PER_SCAN: usize = 8_192;

/// Selects parked tasks by the input that they wait for: an answer or a signal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InputFilter {
    /// Matches the tasks that wait for an answer or for any signal.
    Any,
    /// Matches the tasks that are parked for an answer, or have an open question.
    Answer,
    Signal(String),
}

/// The part of a listing's filters that a subscription can apply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskFilter {
    pub state: StateFilter,
    pub input: Option<InputFilter>,
    /// Whether finished tasks can match. The scan then runs from the latest task backwards.
    pub includes_finished: bool,
}

/// A request to scan a limited number of one partition's tasks for a listing.
#[derive(Debug, Clone)]
pub struct TaskScan {
    pub filter: TaskFilter,
    /// The offsets that have not been scanned yet.
    pub offsets: Range<Offset>,
    /// The offsets of tasks whose message or history records may still be stored, as ascending and
    /// disjoint ranges.
    pub recorded: Arc<[Range<Offset>]>,
    /// Whether a task that the engine has not read may be in the requested state, because its tree
    /// was cancelled or its expiry time has passed.
    pub includes_unread: bool,
    pub len_max: usize,
}

#[derive(Debug, Default)]
pub struct ScannedTasks {
    pub matches: Vec<Offset>,
    /// The offsets that are left for the next scan.
    pub rest: Range<Offset>,
}

impl InputFilter {
    fn may_match(&self, status: &TaskDeliveryStatus) -> bool {
        let TaskPhase::Parked(park) = &status.phase else { return false };
        if status.saved.hold.is_some() {
            return false;
        }
        match (self, status.log.as_ref().and_then(|log| log.awaited(park))) {
            (InputFilter::Any, None | Some(Awaited::Signal)) => true,
            (InputFilter::Answer, awaited) => park.needs_answer(awaited),
            (InputFilter::Signal(name), Some(Awaited::Signal)) => {
                let signals = SignalNames::parse(&park.reason);
                !signals.is_complete || signals.names.contains(name)
            }
            _ => false,
        }
    }
}

impl TaskScan {
    /// Scans a topic that has no subscription.
    pub fn without_subscription(&self, missing: &MissingOffsets) -> ScannedTasks {
        let may_be_purged = self.filter.state == StateFilter::Only(TaskState::Discarded);
        if !may_be_purged && !self.may_match(&TaskDeliveryStatus::default()) {
            return ScannedTasks::default();
        }
        let status = |offset| missing.unsubscribed_status(offset);
        if self.filter.includes_finished {
            self.select(self.recorded_in(self.offsets.clone()).rev(), status)
        } else {
            self.select(self.recorded_in(missing.unsubscribed_from..self.offsets.end), status)
        }
    }

    fn may_match(&self, status: &TaskDeliveryStatus) -> bool {
        if let Some(input) = &self.filter.input {
            return input.may_match(status);
        }
        let wanted = self.filter.state;
        let is_held = status.saved.hold.is_some();
        match status.phase {
            TaskPhase::Finished(_) if !self.filter.includes_finished => false,
            _ if wanted == StateFilter::Any => true,
            _ if wanted == StateFilter::Held => is_held,
            TaskPhase::Finished(None) => !status.is_acked || wanted.selects(TaskState::Done),
            TaskPhase::Finished(Some(reason)) => {
                wanted.selects(reason.state()) && is_listed(reason, reason.state())
            }
            _ if self.includes_unread => true,
            // A task that is on hold after a code change is listed as parked, even while it is
            // delivered to recheck its code.
            _ if is_held && wanted.selects(TaskState::Parked) => true,
            TaskPhase::Parked(_) => wanted.selects(TaskState::Parked),
            TaskPhase::Running { lease: Some(_), .. } => wanted.selects(TaskState::Running),
            TaskPhase::Blocked | TaskPhase::Exhausted => wanted.selects(TaskState::Blocked),
            TaskPhase::Retrying(_) => wanted.selects(TaskState::Retrying),
            TaskPhase::Running { .. } | TaskPhase::Limited(_) | TaskPhase::Following(_) => {
                wanted.selects(TaskState::Waiting)
            }
            TaskPhase::Waiting => {
                wanted.selects(TaskState::Waiting) || wanted.selects(TaskState::Delayed)
            }
        }
    }

    /// Examines `candidates`, which are in the order of the scan, until a limit is reached.
    fn select(
        &self,
        candidates: impl Iterator<Item = Offset>,
        status: impl Fn(Offset) -> TaskDeliveryStatus,
    ) -> ScannedTasks {
        let mut scanned = ScannedTasks::default();
        for (examined, offset) in candidates.enumerate() {
            if scanned.matches.len() >= self.len_max || examined >= self.examined_max() {
                scanned.rest = if self.filter.includes_finished {
                    self.offsets.start..offset.next()
                } else {
                    offset..self.offsets.end
                };
                break;
            }
            if self.may_match(&status(offset)) {
                scanned.matches.push(offset);
            }
        }
        scanned
    }

    /// Returns how many tasks one scan may examine. A backward scan's limit follows the page size,
    /// because its candidates are collected in advance and most of them match.
    fn examined_max(&self) -> usize {
        if self.filter.includes_finished { 2 * self.len_max } else { EXAMINED_PER_SCAN }
    }

    /// Returns the offsets in `range` that may have a message or a history, and are still to be
    /// scanned.
    fn recorded_in(&self, range: Range<Offset>) -> impl DoubleEndedIterator<Item = Offset> {
        let range = overlap(&range, &self.offsets);
        let later = &self.recorded[self.recorded.partition_point(|run| run.end <= range.start)..];
        let runs = &later[..later.partition_point(|run| run.start < range.end)];
        runs.iter().flat_map(move |run| each(overlap(run, &range)))
    }
}

fn overlap(first: &Range<Offset>, second: &Range<Offset>) -> Range<Offset> {
    first.start.max(second.start)..first.end.min(second.end)
}

fn each(range: Range<Offset>) -> impl DoubleEndedIterator<Item = Offset> {
    (range.start.0..range.end.0).map(Offset)
}

impl DeliveryEngine {
    /// Returns the next tasks that may match the filter of `scan`. `start` is the subscription's
    /// initial offset.
    pub fn scan_tasks(&self, now: Tick, start: Offset, scan: &TaskScan) -> ScannedTasks {
        if scan.offsets.is_empty() {
            return ScannedTasks::default();
        }
        let status = |offset| self.task_status(now, offset);
        if scan.filter.includes_finished {
            return scan.select(self.latest_candidates(start, scan).into_iter().rev(), status);
        }
        let saved = &self.progress.tasks().saved;
        if scan.filter.input == Some(InputFilter::Answer) {
            return scan.select(saved.may_need_answer(scan.offsets.clone()), status);
        }
        let saved = saved.tasks_in(scan.offsets.clone());
        match scan.filter.state {
            _ if scan.filter.input.is_some() => scan.select(saved, status),
            StateFilter::Held | StateFilter::Only(TaskState::Parked) => scan.select(saved, status),
            StateFilter::Only(TaskState::Running | TaskState::Blocked | TaskState::Retrying) => {
                scan.select(self.started_candidates(scan).into_iter(), status)
            }
            _ => scan.select(self.unfinished_candidates(scan), status),
        }
    }

    /// Returns the tasks in the scan's range that are assigned to a consumer, plus a limited number
    /// of tasks with a failed attempt.
    fn started_candidates(&self, scan: &TaskScan) -> BTreeSet<Offset> {
        let is_left = |offset: &Offset| scan.offsets.contains(offset);
        let busy = self.slots.iter().filter(|(_, slot)| slot.state() != SlotState::Ready);
        let busy = busy.map(|(_, slot)| slot.offset).filter(is_left);
        let failed = self.progress.failures().map(|(offset, _)| offset).filter(is_left);
        busy.chain(failed.take(scan.examined_max() + 1)).collect()
    }

    fn unfinished_candidates(&self, scan: &TaskScan) -> impl Iterator<Item = Offset> {
        // Retention can delete the message of a task that is in memory, and that still runs.
        let log_start = scan.recorded.first().map_or(scan.offsets.end, |run| run.start);
        let deleted = scan.offsets.start.max(self.progress.cursor())..log_start;
        let mut in_memory = BTreeSet::new();
        if !deleted.is_empty() {
            let offsets = self.slots.iter().map(|(_, slot)| slot.offset);
            in_memory.extend(offsets.filter(|offset| deleted.contains(offset)));
        }
        let in_log = scan.recorded.iter().flat_map(move |run| {
            let run = overlap(run, &scan.offsets);
            let next = move |offset: &Offset| Some(self.progress.first_unfinished(offset.next()));
            std::iter::successors(Some(self.progress.first_unfinished(run.start)), next)
                .take_while(move |offset| *offset < run.end)
        });
        in_memory.into_iter().chain(in_log)
    }

    /// Returns the newest tasks that may match a backward scan. Each collection that is searched
    /// yields at most `examined_max() + 1` offsets.
    fn latest_candidates(&self, start: Offset, scan: &TaskScan) -> BTreeSet<Offset> {
        let len = scan.examined_max() + 1;
        let latest = |range| scan.recorded_in(range).rev().take(len);
        let wanted = scan.filter.state;
        let progress = &self.progress;
        let start = self.first_covered(start);
        if wanted == StateFilter::Any {
            return latest(scan.offsets.clone()).collect();
        }
        if wanted.selects(TaskState::Done) {
            let ranges = progress.finished_above_cursor().rev().chain([(start, progress.cursor())]);
            return ranges.flat_map(|(first, end)| latest(first..end)).take(len).collect();
        }
        let tasks = progress.tasks();
        // Below `known_from`, the subscription has forgotten how tasks ended, and only the history
        // topic knows.
        let mut found = BTreeSet::from_iter(latest(start..tasks.outcome_scope().known_from));
        if scan.includes_unread {
            found.extend(latest(progress.cursor()..scan.offsets.end));
        }
        if wanted.selects(TaskState::Blocked) {
            let failed = progress.failures().rev().map(|(offset, _)| offset);
            let left = failed.filter(|offset| scan.offsets.contains(offset));
            found.extend(left.take(len));
        }
        for state in TaskState::ALL.into_iter().filter(|state| wanted.selects(*state)) {
            let singles = tasks.end_reasons.range(scan.offsets.clone()).rev();
            let singles = singles.filter(|(_, reason)| is_listed(**reason, state));
            found.extend(singles.map(|(offset, _)| *offset).take(len));
            let runs = tasks.outcomes.ranges().rev().filter(|run| is_listed(run.reason, state));
            let runs = runs.map(|run| overlap(&(run.first..run.end), &scan.offsets));
            found.extend(runs.flat_map(|run| each(run).rev()).take(len));
        }
        found
    }
}
