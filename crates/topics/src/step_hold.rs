//! Decides how much of a queue's steps or output topic may be deleted, and which task logs to copy
//! to the end of that topic so that more can be.
//!
//! The *floor* is the lowest offset that an unfinished task or a pending spawn needs. A *mark* is a
//! timestamped sample of the floor. Records below a mark belong to tasks that had finished by then,
//! so they may be deleted once the mark is older than the retention period of finished tasks.
//!
//! Invariant: a record that an unfinished task or a pending spawn needs is never released for
//! deletion, even if the clock or the stored retention state is wrong.

use danube_core::delivery::records::{DedupEntry, TaskStep};
use danube_core::delivery::{ProgressRecord, ProgressStep};
use danube_core::task::KeyHash;
use danube_core::{Offset, SubscriptionId, WallMs};
use std::ops::Range;

/// How often the lowest needed offset is recorded as a `Mark` within one retention period of
/// finished tasks.
pub(crate) const MARKS_PER_PERIOD: u64 = 8;
/// The same while the log erases. It also limits how often a task log is copied in one period,
/// because each copy stays on the disk for a whole period.
const ERASING_MARKS_PER_PERIOD: u64 = 16;
/// While the log erases, a queue gets this many turns within that setting.
const TURNS_PER_ERASE_AFTER: u64 = 32;
/// The longest interval between the sweeps of a queue that needs them, in seconds.
const TURN_SECONDS_MAX: u64 = 60;
/// Maximum number of stored retention marks. More can only result from a raised `keep_finished` or
/// a clock that went back.
const MARKS_KEPT: usize = 32;
/// Task logs are copied to the end of their topic once they prevent the deletion of this many times
/// their own size.
const HELD_BACK_FACTOR: u64 = 4;

/// How closely the deletion of a queue's records follows their expiry.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pace {
    /// The retention period.
    pub(crate) kept_ms: u64,
    /// The log's setting, if it erases expired data.
    pub(crate) erase_after_ms: Option<u64>,
}

impl Pace {
    fn mark_interval_ms(self) -> u64 {
        let erases = self.erase_after_ms.is_some();
        self.kept_ms / if erases { ERASING_MARKS_PER_PERIOD } else { MARKS_PER_PERIOD }
    }

    /// Returns the interval between the queue's turns in a sweep, in seconds.
    pub(crate) fn turn_seconds(self) -> u64 {
        let erasing_ms = self.erase_after_ms.map_or(u64::MAX, |ms| ms / TURNS_PER_ERASE_AFTER);
        ((self.kept_ms / MARKS_PER_PERIOD).min(erasing_ms) / 1_000).clamp(1, TURN_SECONDS_MAX)
    }

    /// Returns the age from which the log of an unfinished task may be copied.
    ///
    /// A log that erases cannot wait until the records behind it have expired. The task might end
    /// just before that, and the log of a finished task cannot be moved.
    pub(crate) fn copy_age_ms(self) -> u64 {
        let erasing_ms = |ms: u64| ms.max(self.kept_ms) / ERASING_MARKS_PER_PERIOD;
        self.erase_after_ms.map_or(self.kept_ms, erasing_ms)
    }
}

/// A timestamped sample of the lowest offset that any unfinished task or pending spawn needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Mark {
    pub(crate) at: WallMs,
    pub(crate) floor: Offset,
}

impl Mark {
    pub(crate) fn of(entry: &DedupEntry) -> Mark {
        Mark { at: entry.until, floor: entry.offset }
    }

    fn to_progress(self, is_kept: bool) -> ProgressRecord {
        let key = KeyHash(u128::from(self.floor.0).to_be_bytes());
        let entry = DedupEntry { offset: self.floor, after: None, until: self.at };
        let step = TaskStep::Dedup(key, is_kept.then_some(entry)).into();
        ProgressRecord { subscription: SubscriptionId::STEP_HOLD, step }
    }
}

/// What a steps or output topic has stored about its retention.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Hold {
    /// All lower offsets have been released for deletion.
    pub(crate) start: Offset,
    /// The retention marks, in ascending order of their offsets.
    pub(crate) marks: Vec<Mark>,
}

impl Hold {
    /// Returns the next retention state. `now` has the current time and the lowest offset that is
    /// still needed.
    pub(crate) fn advance(&self, now: Mark, pace: Pace) -> Hold {
        let kept_ms = pace.kept_ms;
        let age_ms = |mark: &Mark| now.at.0.saturating_sub(mark.at.0);
        let due = self.marks.iter().filter(|mark| age_ms(mark) >= kept_ms);
        let start = due.map(|mark| mark.floor.min(now.floor)).fold(self.start, Offset::max);
        let mut marks = self.marks.clone();
        marks.retain(|mark| age_ms(mark) < kept_ms && mark.floor <= now.floor);
        let is_new = match marks.last() {
            Some(last) => now.floor > last.floor && age_ms(last) >= pace.mark_interval_ms(),
            None => now.floor > start,
        };
        if is_new && marks.len() < MARKS_KEPT {
            marks.push(now);
        }
        Hold { start, marks }
    }

    /// Returns when retention must next be evaluated: when a `Mark` (a sample of the lowest needed
    /// offset) reaches the retention period, or the next sample is due.
    pub(crate) fn next_change(&self, now: WallMs, pace: Pace) -> Option<WallMs> {
        let after = |mark: &Mark, age_ms: u64| WallMs(mark.at.0.saturating_add(age_ms));
        let new_mark = self.marks.last().map(|last| after(last, pace.mark_interval_ms()));
        let releases = self.marks.iter().map(|mark| after(mark, pace.kept_ms));
        releases.chain(new_mark.filter(|at| *at > now)).min()
    }

    /// Returns the progress records that turn the stored retention state `before` into this one.
    pub(crate) fn changes_since(&self, before: &Hold) -> Vec<ProgressRecord> {
        let removed = before.marks.iter().filter(|mark| !self.marks.contains(mark));
        let added = self.marks.iter().filter(|mark| !before.marks.contains(mark));
        let released = (self.start > before.start).then_some(ProgressRecord {
            subscription: SubscriptionId::PURGED,
            step: ProgressStep::Moved { cursor: self.start },
        });
        removed
            .map(|mark| mark.to_progress(false))
            .chain(added.map(|mark| mark.to_progress(true)))
            .chain(released)
            .collect()
    }
}

/// The first offset and the stored size of an unfinished task's step log or output.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LogExtent {
    pub(crate) first: Offset,
    pub(crate) records: u64,
    pub(crate) bytes: u64,
}

/// Returns whether to copy the `old` task logs to the end of their topic, so that older records can
/// be deleted. These logs begin before `old_end`, the offset below which the retention period has
/// passed.
///
/// A task log is copied at most once per retention period, and only if that frees several times its
/// size.
pub(crate) fn should_copy_forward(
    old: impl Iterator<Item = LogExtent>,
    old_end: Offset,
    bytes_in: impl FnOnce(Range<Offset>) -> u64,
) -> bool {
    let mut floor = old_end;
    let mut bytes = 0;
    for log in old {
        floor = floor.min(log.first);
        bytes += log.bytes;
    }
    floor < old_end && bytes_in(floor..old_end) / HELD_BACK_FACTOR >= bytes
}

/// Returns whether any record that none of the `needed` logs has lies behind the first of them.
/// `count_from` counts the topic's records from an offset on.
pub(crate) fn holds_back_any(needed: &[LogExtent], count_from: impl FnOnce(Offset) -> u64) -> bool {
    let first = needed.iter().map(|log| log.first).min();
    first.is_some_and(|first| count_from(first) > needed.iter().map(|log| log.records).sum())
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEPT_MS: u64 = 800;
    const PACE: Pace = Pace { kept_ms: KEPT_MS, erase_after_ms: None };

    fn mark(at: u64, floor: u64) -> Mark {
        Mark { at: WallMs(at), floor: Offset(floor) }
    }

    #[test]
    fn a_log_lasts_for_the_kept_time_after_its_end_and_little_longer() {
        // One record is written each millisecond. Task N begins at N * 10, and runs for a while.
        let end_of = |task: u64| task * 10 + task * 7919 % 2_000;
        let floor_at = |now: u64| {
            (0..=now / 10).find(|task| end_of(*task) > now).map_or(now, |task| task * 10)
        };
        let mut hold = Hold::default();
        for now in (0..6_000).step_by(20) {
            hold = hold.advance(mark(now, floor_at(now)), PACE);
            assert!(hold.start.0 <= floor_at(now.saturating_sub(KEPT_MS)), "at {now}");
            let late = now.saturating_sub(KEPT_MS + KEPT_MS / MARKS_PER_PERIOD + 20);
            assert!(hold.start.0 >= floor_at(late), "at {now}");
            assert!(hold.marks.len() as u64 <= MARKS_PER_PERIOD);
        }
    }

    #[test]
    fn erasing_takes_more_marks_but_stays_below_their_limit() {
        let pace = Pace { erase_after_ms: Some(1), ..PACE };
        let mut hold = Hold::default();
        for now in 1..4_000 {
            hold = hold.advance(mark(now, now), pace);
            assert!(hold.start.0 <= now.saturating_sub(KEPT_MS), "at {now}");
            assert!(hold.start.0 >= now.saturating_sub(KEPT_MS + KEPT_MS / 16), "at {now}");
        }
        assert_eq!(hold.marks.len(), 16);
    }

    #[test]
    fn a_clock_that_jumps_ahead_releases_no_unfinished_log() {
        let hold = Hold { start: Offset(0), marks: vec![mark(0, 5), mark(100, 90)] };
        let after = hold.advance(mark(u64::MAX, 40), PACE);
        assert_eq!(after, Hold { start: Offset(40), marks: Vec::new() });
    }

    #[test]
    fn an_idle_queue_writes_nothing_until_a_mark_is_due() {
        let marked = Hold::default().advance(mark(0, 7), PACE);
        assert_eq!(marked.changes_since(&Hold::default()).len(), 1);
        assert_eq!(marked.advance(mark(KEPT_MS - 1, 7), PACE).changes_since(&marked), []);
        assert_eq!(marked.next_change(WallMs(0), PACE), Some(WallMs(100)));
        assert_eq!(marked.next_change(WallMs(100), PACE), Some(WallMs(KEPT_MS)));
        let released = marked.advance(mark(KEPT_MS, 7), PACE);
        assert_eq!(released, Hold { start: Offset(7), marks: Vec::new() });
        assert_eq!(released.advance(mark(9 * KEPT_MS, 7), PACE), released);
    }

    #[test]
    fn marks_stay_few_when_the_kept_time_keeps_rising() {
        let mut hold = Hold::default();
        for round in 1..50 {
            let now = 1 << round;
            hold = hold.advance(mark(now, round), Pace { kept_ms: now, ..PACE });
        }
        assert_eq!(hold.marks.len(), MARKS_KEPT);
    }

    #[test]
    fn logs_are_copied_only_if_that_frees_much_more_than_it_writes() {
        let should_copy = |logs: &[(u64, u64)]| {
            let extent = |&(first, bytes)| LogExtent { first: Offset(first), records: 1, bytes };
            let logs = logs.iter().map(extent);
            should_copy_forward(logs, Offset(100), |held| (held.end.0 - held.start.0) * 10)
        };
        assert!(!should_copy(&[]));
        assert!(should_copy(&[(0, 250)]));
        assert!(!should_copy(&[(0, 250), (50, 1)]));
        assert!(!should_copy(&[(90, 26)]));
    }
}
