//! A sparse index of a queue's history log: which tasks each run of records may concern.
//!
//! Tasks end roughly in the order of their offsets, so a few ranges describe a run well.
//!
//! Invariant: a summary can include tasks that its records do not have, but never omits one.

use crate::ids::Offset;
use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

/// Maximum number of ranges in one summary.
const RANGES_MAX: usize = 8;
/// Maximum number of summaries of one log. Beyond it, the oldest are forgotten.
const SUMMARIES_MAX: usize = 1 << 20;

/// What a search must know about consecutive records without reading them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunSummary {
    /// The records' offsets in the history log.
    pub records: Range<u64>,
    /// The offsets of their tasks in the queue.
    pub tasks: Vec<RangeInclusive<u64>>,
    /// The queue's end offset when the first record was written.
    pub queue_end: u64,
    /// The time of the oldest record, in Unix milliseconds.
    pub oldest: u64,
}

/// Returns a few ranges that cover `offsets`, and leave out the widest gaps between them.
pub fn cover(mut offsets: Vec<u64>) -> Vec<RangeInclusive<u64>> {
    offsets.sort_unstable();
    let mut gaps: Vec<_> = offsets.windows(2).map(|pair| pair[1] - pair[0]).collect();
    gaps.sort_unstable();
    let bridged = gaps.iter().rev().nth(RANGES_MAX - 1).map_or(1, |gap| *gap.max(&1));
    offsets
        .chunk_by(|low, high| high - low <= bridged)
        .map(|run| run[0]..=run[run.len() - 1])
        .collect()
}

/// Returns the offsets of all `ranges` as ascending and disjoint ranges.
pub fn union(mut ranges: Vec<RangeInclusive<u64>>) -> Vec<Range<Offset>> {
    ranges.sort_unstable_by_key(|range| *range.start());
    let mut merged: Vec<Range<Offset>> = Vec::new();
    for range in ranges {
        let range = Offset(*range.start())..Offset(range.end().saturating_add(1));
        match merged.last_mut() {
            Some(last) if range.start <= last.end => last.end = last.end.max(range.end),
            _ => merged.push(range),
        }
    }
    merged
}

/// The summaries of the parts of a log that have been read, by their end offset.
#[derive(Debug, Default)]
pub struct HistoryIndex(BTreeMap<u64, RunSummary>);

impl HistoryIndex {
    pub fn insert(&mut self, summary: RunSummary) {
        self.0.insert(summary.records.end, summary);
        if self.0.len() > SUMMARIES_MAX {
            self.0.pop_first();
        }
    }

    pub fn ending_at(&self, end: u64) -> Option<&RunSummary> {
        self.0.get(&end)
    }

    /// Returns the end of the last summary that ends inside `records`, or else their start.
    pub fn first_unknown(&self, records: &Range<u64>) -> u64 {
        self.0.range(records.clone()).next_back().map_or(records.start, |(end, _)| *end)
    }

    /// Forgets the records that retention has deleted.
    pub fn forget_below(&mut self, start: u64) {
        while let Some(first) = self.0.first_entry().filter(|first| *first.key() <= start) {
            first.remove();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_straggler_does_not_widen_the_range_of_the_others() {
        assert_eq!(cover((9_000..9_200).chain([7, 7]).collect()), [7..=7, 9_000..=9_199]);
    }

    #[test]
    fn a_union_joins_ranges_that_touch() {
        let joined = union(vec![9..=9, 2..=3, 0..=5, 6..=7]);
        assert_eq!(joined, [Offset(0)..Offset(8), Offset(9)..Offset(10)]);
    }

    proptest! {
        #[test]
        fn few_ranges_cover_every_offset(offsets in prop::collection::vec(0..500_u64, 0..60)) {
            let ranges = cover(offsets.clone());
            prop_assert!(ranges.len() <= RANGES_MAX);
            prop_assert!(offsets.iter().all(|at| ranges.iter().any(|range| range.contains(at))));
        }
    }
}
