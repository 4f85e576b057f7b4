//! Remembers why ranges of a subscription's messages ended without an ack, and which messages were
//! duplicates of which. This supplements the per-message reasons, of which only the latest are
//! kept.
//!
//! Invariant: if the subscription has an [`OutcomeScope`], every finished message from the offset
//! `known_from` on either was acknowledged or has a recorded reason for ending without an ack.

use super::{END_REASONS_MAX, EndReason, TaskRecords, TaskStep};
use crate::ids::Offset;
use crate::task::DiscardReason;
use std::collections::BTreeMap;

/// Maximum number of ranges of messages for which a subscription remembers why they ended without
/// an ack. The lowest are forgotten first.
pub(in crate::delivery) const ENDED_RANGES_MAX: usize = 16_384;

/// Consecutive messages that ended without an ack for the same reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EndedRange {
    pub first: Offset,
    /// The offset after the last message.
    pub end: Offset,
    pub reason: EndReason,
}

/// The facts that decide whether a finished message without a recorded end reason was acknowledged,
/// or has an unknown outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct OutcomeScope {
    /// Below this offset, end reasons have been forgotten.
    pub known_from: Offset,
    /// The end offset of the last purge that was recorded as the reason why its messages ended.
    pub purged_to: Offset,
    /// The lowest target of a seek, which may be before the subscription's start.
    pub lowest_seek: Option<Offset>,
    /// Whether the subscription has ever granted a lease.
    pub has_workers: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Outcomes {
    /// The journaled `OutcomeScope`. `None` until it is first needed, and in the progress of an
    /// earlier release.
    pub scope: Option<OutcomeScope>,
    /// Disjoint ranges by their first offset. Adjacent ones have different reasons.
    ranges: BTreeMap<Offset, EndedRange>,
    /// Maps the offset of each recent duplicate to that of its original, which runs instead.
    originals: BTreeMap<Offset, Offset>,
}

impl Outcomes {
    pub(super) const EMPTY: Outcomes =
        Outcomes { scope: None, ranges: BTreeMap::new(), originals: BTreeMap::new() };

    /// Returns the range that contains `offset`.
    pub fn range_at(&self, offset: Offset) -> Option<EndedRange> {
        let (_, range) = self.ranges.range(..=offset).next_back()?;
        (offset < range.end).then_some(*range)
    }

    /// Returns the ranges in offset order.
    pub fn ranges(&self) -> impl DoubleEndedIterator<Item = EndedRange> {
        self.ranges.values().copied()
    }

    /// Returns the message that runs instead of the duplicate at `offset`.
    pub fn original_of(&self, offset: Offset) -> Option<Offset> {
        self.originals.get(&offset).copied()
    }

    pub(super) fn record_count(&self) -> usize {
        self.ranges.len() + self.originals.len()
    }

    pub(super) fn add_original(&mut self, offset: Offset, original: Offset) {
        self.originals.insert(offset, original);
        if self.originals.len() > END_REASONS_MAX {
            self.originals.pop_first();
        }
    }

    /// Adds a range, which replaces the parts of others that it overlaps.
    fn insert(&mut self, new: EndedRange) {
        let candidates = self.ranges.range(..=new.end).rev().map(|(_, range)| *range);
        let touching: Vec<_> = candidates.take_while(|old| new.first <= old.end).collect();
        let mut merged = new;
        for old in touching {
            self.ranges.remove(&old.first);
            if old.reason == new.reason {
                merged.first = merged.first.min(old.first);
                merged.end = merged.end.max(old.end);
                continue;
            }
            if old.first < new.first {
                self.ranges.insert(old.first, EndedRange { end: new.first, ..old });
            }
            if new.end < old.end {
                self.ranges.insert(new.end, EndedRange { first: new.end, ..old });
            }
        }
        self.ranges.insert(merged.first, merged);
    }

    pub(super) fn snapshot_steps(&self) -> impl Iterator<Item = TaskStep> {
        let originals = self
            .originals
            .iter()
            .map(|(&offset, &original)| TaskStep::Duplicated { offset, original });
        let scope = self.scope.map(TaskStep::Scoped);
        scope.into_iter().chain(self.ranges().map(TaskStep::EndedRange)).chain(originals)
    }
}

impl TaskRecords {
    /// Returns why the finished message at `offset` ended without an ack, if that is remembered.
    pub fn end_reason(&self, offset: Offset) -> Option<EndReason> {
        let in_range = || Some(self.outcomes.range_at(offset)?.reason);
        self.end_reasons.get(&offset).copied().or_else(in_range)
    }

    /// Returns the journaled `OutcomeScope`, or derives one from the recorded end reasons.
    pub fn outcome_scope(&self) -> OutcomeScope {
        self.outcomes.scope.unwrap_or_else(|| {
            let is_full = self.end_reasons.len() >= END_REASONS_MAX;
            let lowest = self.end_reasons.keys().next().copied().filter(|_| is_full);
            OutcomeScope { known_from: lowest.unwrap_or_default(), ..OutcomeScope::default() }
        })
    }

    /// Returns whether the finished task at `offset` has no end reason, and none was forgotten.
    pub(in crate::delivery) fn is_acked(&self, offset: Offset) -> bool {
        self.end_reason(offset).is_none() && self.outcome_scope().known_from <= offset
    }

    pub(super) fn add_end_reason(&mut self, offset: Offset, reason: EndReason) {
        self.end_reasons.insert(offset, reason);
        // When the table of reasons is full, move its lowest entry to the offset ranges. Without an
        // `OutcomeScope`, drop the entry instead: the journal of an earlier release has none, and
        // must replay to the state that its writer had.
        if self.end_reasons.len() > END_REASONS_MAX
            && let Some((first, reason)) = self.end_reasons.pop_first()
            && self.outcomes.scope.is_some()
        {
            self.add_ended_range(EndedRange { first, end: first.next(), reason });
        }
    }

    pub(super) fn add_ended_range(&mut self, range: EndedRange) {
        if range.first < range.end {
            self.outcomes.insert(range);
        }
        while self.outcomes.ranges.len() > ENDED_RANGES_MAX
            && let Some((_, lowest)) = self.outcomes.ranges.pop_first()
        {
            let scope = self.outcome_scope();
            let known_from = scope.known_from.max(lowest.end);
            self.outcomes.scope = Some(OutcomeScope { known_from, ..scope });
        }
    }

    /// Returns the journal records that restore the outcomes of the messages below `end`. Ranges of
    /// lost messages are included at any offset, because a seek cannot bring those back.
    pub(in crate::delivery) fn outcome_steps_below(&self, end: Offset) -> Vec<TaskStep> {
        let clip = |step| match step {
            TaskStep::EndedRange(range) if range.reason != DiscardReason::Lost.into() => {
                let clipped = EndedRange { end: range.end.min(end), ..range };
                (range.first < end).then_some(TaskStep::EndedRange(clipped))
            }
            TaskStep::Duplicated { offset, .. } if end <= offset => None,
            step => Some(step),
        };
        let singles = self.end_reasons.range(..end);
        let singles = singles.map(|(offset, reason)| TaskStep::Ended(*offset, *reason));
        self.outcomes.snapshot_steps().filter_map(clip).chain(singles).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn scoped() -> TaskRecords {
        let mut records = TaskRecords::default();
        records.apply(&TaskStep::Scoped(OutcomeScope::default()));
        records
    }

    #[test]
    fn consecutive_reasons_outlast_the_limit() {
        let mut records = scoped();
        for offset in (1..50_000).map(Offset) {
            records.apply(&TaskStep::Ended(offset, EndReason::Cancelled));
        }
        assert_eq!(records.end_reason(Offset(1)), Some(EndReason::Cancelled));
        assert!(records.is_acked(Offset(0)));
    }

    #[test]
    fn a_forgotten_reason_does_not_become_an_ack() {
        for mut records in [scoped(), TaskRecords::default()] {
            for offset in (0..80_000).step_by(2).map(Offset) {
                records.apply(&TaskStep::Ended(offset, EndReason::Dropped));
            }
            assert_eq!(records.end_reason(Offset(2)), None);
            assert!((0..80_000).step_by(2).all(|offset| !records.is_acked(Offset(offset))));
            assert!(records.is_acked(Offset(79_997)));
        }
    }

    proptest! {
        #[test]
        fn ranges_agree_with_a_map_and_with_their_snapshot(
            added in prop::collection::vec((0_u64..40, 0_u64..8, 0_usize..3), 0..30),
        ) {
            let mut records = TaskRecords::default();
            let mut model = BTreeMap::new();
            for (first, len, reason) in added {
                let reason = EndReason::from(DiscardReason::ALL[reason]);
                let range = EndedRange { first: Offset(first), end: Offset(first + len), reason };
                records.apply(&TaskStep::EndedRange(range));
                model.extend((first..first + len).map(|offset| (offset, reason)));
            }
            for offset in 0..50 {
                prop_assert_eq!(records.end_reason(Offset(offset)), model.get(&offset).copied());
            }
            let mut restored = TaskRecords::default();
            records.snapshot_steps().for_each(|step| restored.apply(&step));
            prop_assert_eq!(restored, records);
        }
    }
}
