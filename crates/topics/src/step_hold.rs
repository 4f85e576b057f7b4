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
/// Maximum number of stored retention marks. More can only result from a raised `keep_finished` or
/// a clock that went back.
const MARKS_KEPT: usize = 32;
/// Task logs are copied to the end of their topic once they prevent the deletion of this many times
/// their own size.
const HELD_BACK_FACTOR: u64 = 4;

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
    pub(crate) fn advance(&self, now: Mark, kept_ms: u64) -> Hold {
        let age_ms = |mark: &Mark| now.at.0.saturating_sub(mark.at.0);
        let due = self.marks.iter().filter(|mark| age_ms(mark) >= kept_ms);
        let start = due.map(|mark| mark.floor.min(now.floor)).fold(self.start, Offset::max);
        let mut marks = self.marks.clone();
        marks.retain(|mark| age_ms(mark) < kept_ms && mark.floor <= now.floor);
        let is_new = match marks.last() {
            Some(last) => now.floor > last.floor && age_ms(last) >= kept_ms / MARKS_PER_PERIOD,
            None => now.floor > start,
        };
        if is_new && marks.len() < MARKS_KEPT {
            marks.push(now);
        }
        Hold { start, marks }
    }

    /// Returns when retention must next be evaluated: when a `Mark` (a sample of the lowest needed
    /// offset) becomes `kept_ms` old, or the next sample is due.
    pub(crate) fn next_change(&self, now: WallMs, kept_ms: u64) -> Option<WallMs> {
        let after = |mark: &Mark, age_ms: u64| WallMs(mark.at.0.saturating_add(age_ms));
        let new_mark = self.marks.last().map(|last| after(last, kept_ms / MARKS_PER_PERIOD));
        let releases = self.marks.iter().map(|mark| after(mark, kept_ms));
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

#[cfg(test)]
mod tests {
    use super::*;

    const KEPT_MS: u64 = 800;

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
            hold = hold.advance(mark(now, floor_at(now)), KEPT_MS);
            assert!(hold.start.0 <= floor_at(now.saturating_sub(KEPT_MS)), "at {now}");
            let late = now.saturating_sub(KEPT_MS + KEPT_MS / MARKS_PER_PERIOD + 20);
            assert!(hold.start.0 >= floor_at(late), "at {now}");
            assert!(hold.marks.len() as u64 <= MARKS_PER_PERIOD);
        }
    }

    #[test]
    fn a_clock_that_jumps_ahead_releases_no_unfinished_log() {
        let hold = Hold { start: Offset(0), marks: vec![mark(0, 5), mark(100, 90)] };
        let after = hold.advance(mark(u64::MAX, 40), KEPT_MS);
        assert_eq!(after, Hold { start: Offset(40), marks: Vec::new() });
    }

    #[test]
    fn an_idle_queue_writes_nothing_until_a_mark_is_due() {
        let marked = Hold::default().advance(mark(0, 7), KEPT_MS);
        assert_eq!(marked.changes_since(&Hold::default()).len(), 1);
        assert_eq!(marked.advance(mark(KEPT_MS - 1, 7), KEPT_MS).changes_since(&marked), []);
        assert_eq!(marked.next_change(WallMs(0), KEPT_MS), Some(WallMs(100)));
        assert_eq!(marked.next_change(WallMs(100), KEPT_MS), Some(WallMs(KEPT_MS)));
        let released = marked.advance(mark(KEPT_MS, 7), KEPT_MS);
        assert_eq!(released, Hold { start: Offset(7), marks: Vec::new() });
        assert_eq!(released.advance(mark(9 * KEPT_MS, 7), KEPT_MS), released);
    }

    #[test]
    fn marks_stay_few_when_the_kept_time_keeps_rising() {
        let mut hold = Hold::default();
        for round in 1..50 {
            let now = 1 << round;
            hold = hold.advance(mark(now, round), now);
        }
        assert_eq!(hold.marks.len(), MARKS_KEPT);
    }

    #[test]
    fn logs_are_copied_only_if_that_frees_much_more_than_it_writes() {
        let should_copy = |logs: &[(u64, u64)]| {
            let logs = logs.iter().map(|&(first, bytes)| LogExtent { first: Offset(first), bytes });
            should_copy_forward(logs, Offset(100), |held| (held.end.0 - held.start.0) * 10)
        };
        assert!(!should_copy(&[]));
        assert!(should_copy(&[(0, 250)]));
        assert!(!should_copy(&[(0, 250), (50, 1)]));
        assert!(!should_copy(&[(90, 26)]));
    }
}
