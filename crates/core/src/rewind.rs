//! Decides whether a subscription still gets the copy of a replayed dead letter after a seek.
//!
//! A copy is no part of the topic's history, so a seek does not bring back one that is finished.
//! Any other copy stays, unless a seek delivers its original again. A seek that jumps over a copy
//! does not finish it, so a seek back finds it again.
//!
//! Invariant: forgetting a range can repeat a copy, but never skips one.

use crate::delivery::records::{DedupEntry, TaskStep};
use crate::delivery::{Progress, ProgressRecord};
use crate::ids::{Offset, SubscriptionId, WallMs};
use crate::receipts::StoredEntries;
use crate::task::KeyHash;
use std::ops::Range;

/// Maximum number of ranges of each kind that a subscription remembers of its seeks.
pub const REWIND_RANGES_MAX: usize = 1_024;

/// The kinds of a rewind's entries in [`SubscriptionId::SEEKS`].
const LAST_SEEK: u32 = 1;
const PASSED: u32 = 2;
const REPEATED: u32 = 3;

/// Messages that a seek has made the subscription read again.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Repeat {
    originals: Range<Offset>,
    /// The end of the log at that seek. Later copies belong to later failures.
    copies_end: Offset,
}

impl Repeat {
    fn replaces(&self, copy: Offset, original: Offset) -> bool {
        original < copy && copy < self.copies_end && self.originals.contains(&original)
    }
}

/// What one subscription had read before its seeks, and what they have made it read again.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rewind {
    /// The offsets that were read and finished before the last seek, as ascending, separate ranges.
    passed: Vec<Range<Offset>>,
    /// What was read again and finished between earlier seeks.
    repeated: Vec<Repeat>,
    /// What the last seek reads again.
    last_seek: Repeat,
}

impl Rewind {
    /// Notes a seek from `progress` to the offset `to`, in a log that ends at `end`.
    pub fn on_seek(&mut self, progress: &Progress, to: Offset, end: Offset) {
        let next = Repeat { originals: to..end, copies_end: end };
        let Repeat { originals, copies_end } = std::mem::replace(&mut self.last_seek, next);
        // What lies before the previous seek's target counts as finished, but was not read.
        let finished = [(originals.start, progress.cursor())].into_iter();
        for (first, end) in finished.chain(progress.finished_above_cursor()) {
            if first < end {
                self.passed.push(first..end);
            }
            if first < end.min(copies_end) {
                self.repeated.push(Repeat { originals: first..end, copies_end });
            }
        }
        self.passed.sort_unstable_by_key(|range| range.start);
        self.passed.dedup_by(|later, earlier| {
            let touches = later.start <= earlier.end;
            if touches {
                earlier.end = earlier.end.max(later.end);
            }
            touches
        });
        self.passed.truncate(REWIND_RANGES_MAX);
        let mut repeated = std::mem::take(&mut self.repeated);
        repeated.retain(|repeat| !self.has_passed(repeat.originals.start..repeat.copies_end));
        repeated.drain(..repeated.len().saturating_sub(REWIND_RANGES_MAX));
        self.repeated = repeated;
    }

    fn has_passed(&self, offsets: Range<Offset>) -> bool {
        let after = self.passed.partition_point(|range| range.start <= offsets.start);
        self.passed[..after].last().is_some_and(|range| offsets.end <= range.end)
    }

    /// Returns whether the subscription skips the copy at the offset `copy`. `original` is the
    /// offset of the message that failed first, if it is in the same log.
    pub fn skips(&self, copy: Offset, original: Option<Offset>) -> bool {
        let is_repeated = |original| {
            let mut repeats = self.repeated.iter().chain([&self.last_seek]);
            repeats.any(|repeat| repeat.replaces(copy, original))
        };
        self.has_passed(copy..copy.next()) || original.is_some_and(is_repeated)
    }

    /// Reads a subscription's rewind from the entries of [`SubscriptionId::SEEKS`].
    pub fn load(stored: &StoredEntries, subscription: SubscriptionId) -> Option<Rewind> {
        let of_kind = |kind| {
            let entries = (0..).map_while(move |index| stored.get(&key(kind, index, subscription)));
            entries.map(|entry| Repeat {
                originals: entry.offset..entry.after.unwrap_or_default(),
                copies_end: Offset(entry.until.0),
            })
        };
        Some(Rewind {
            last_seek: of_kind(LAST_SEEK).next()?,
            passed: of_kind(PASSED).map(|stored| stored.originals).collect(),
            repeated: of_kind(REPEATED).collect(),
        })
    }

    /// Returns the journal records that store the rewind. Write them after those of
    /// [`seek_records`](crate::receipts::seek_records), which remove all earlier entries.
    pub fn records(&self, subscription: SubscriptionId) -> Vec<ProgressRecord> {
        let record = |kind, index, range: &Range<Offset>, copies_end: Offset| {
            let until = WallMs(copies_end.0);
            let entry = DedupEntry { offset: range.start, after: Some(range.end), until };
            let step = TaskStep::Dedup(key(kind, index, subscription), Some(entry)).into();
            ProgressRecord { subscription: SubscriptionId::SEEKS, step }
        };
        let last = &self.last_seek;
        let mut records = vec![record(LAST_SEEK, 0, &last.originals, last.copies_end)];
        for (index, range) in (0..).zip(&self.passed) {
            records.push(record(PASSED, index, range, Offset(0)));
        }
        for (index, repeat) in (0..).zip(&self.repeated) {
            records.push(record(REPEATED, index, &repeat.originals, repeat.copies_end));
        }
        records
    }
}

fn key(kind: u32, index: u32, subscription: SubscriptionId) -> KeyHash {
    let key = u128::from(kind) << 64 | u128::from(index) << 32 | u128::from(subscription.0);
    KeyHash(key.to_be_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::delivery::ProgressStep;

    const ORIGINAL: Option<Offset> = Some(Offset(5));
    const COPY: Offset = Offset(10);

    /// Returns the rewind after `seeks`, each from a cursor to a target, in a log that ends at 12.
    fn after(seeks: &[(u64, u64)]) -> Rewind {
        let mut rewind = Rewind::default();
        for (cursor, to) in seeks {
            rewind.on_seek(&Progress::at(Offset(*cursor)), Offset(*to), Offset(12));
        }
        rewind
    }

    #[test]
    fn a_copy_is_delivered_only_if_it_is_unfinished_and_its_original_is_not_repeated() {
        for (seeks, is_skipped) in [
            (&[][..], false),
            (&[(12, 0)], true),
            (&[(12, 7)], true),
            (&[(12, 0), (2, 7)], true),
            (&[(10, 5)], true),
            (&[(10, 6)], false),
            (&[(10, 0), (2, 7)], false),
            // The original was delivered again between the seeks.
            (&[(10, 0), (6, 7)], true),
            (&[(10, 0), (6, 7), (8, 9)], true),
            // The second seek undoes the first.
            (&[(8, 12), (12, 8)], false),
        ] {
            assert_eq!(after(seeks).skips(COPY, ORIGINAL), is_skipped, "{seeks:?}");
        }
        assert!(!after(&[(10, 0)]).skips(COPY, None));
        assert!(!after(&[(12, 0)]).skips(Offset(12), ORIGINAL), "replayed after the seek");
    }

    #[test]
    fn a_copy_that_was_finished_ahead_of_the_cursor_does_not_come_back() {
        let mut progress = Progress::at(Offset(8));
        progress.apply(&ProgressStep::Finished { first: COPY, end: COPY.next() });
        let mut rewind = Rewind::default();
        rewind.on_seek(&progress, Offset(7), Offset(12));
        assert!(rewind.skips(COPY, ORIGINAL));
        assert!(!rewind.skips(Offset(9), ORIGINAL) && !rewind.skips(Offset(11), ORIGINAL));
    }

    #[test]
    fn repeated_passes_take_no_more_room() {
        assert_eq!(after(&[(12, 0); 9]), after(&[(12, 0)]));
    }

    #[test]
    fn a_rewind_is_stored_for_one_subscription() {
        let rewind = after(&[(1, 3), (6, 7), (8, 2)]);
        let mut stored = Progress::default();
        for record in rewind.records(SubscriptionId(7)) {
            stored.apply(&record.step);
        }
        assert_eq!(Rewind::load(&stored.tasks().keys, SubscriptionId(7)), Some(rewind));
        assert_eq!(Rewind::load(&stored.tasks().keys, SubscriptionId(8)), None);
    }
}
