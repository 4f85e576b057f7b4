//! Decides which messages expire, as pure functions. These are the [retention
//! rules](crate::compact::trim), applied to single batches instead of whole extents.

use crate::compact::trim::AckedOffsets;
use crate::format::extent::{Extent, IndexEntry};
use crate::topic::TopicState;
use danube_core::delivery::Progress;
use danube_core::{Offset, Retention};
use std::collections::BTreeSet;
use std::ops::Range;

/// Where a topic's size limit falls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SizeLimit {
    /// The messages from this offset on fill the limit, or are all that the topic has.
    At(u64),
    /// The first `excess` bytes of this extent exceed the limit.
    Within { extent: Extent, excess: u64 },
}

/// Finds the newest messages that together have `bytes`.
pub(super) fn size_limit(state: &TopicState, bytes: u64) -> SizeLimit {
    let mut kept = 0;
    let mut from = state.committed_end;
    for batch in state.index.iter().rev() {
        if kept >= bytes {
            return SizeLimit::At(from);
        }
        kept += u64::from(batch.payload_len);
        from = batch.first;
    }
    for extent in state.extents.iter().rev() {
        if kept >= bytes {
            break;
        }
        kept += extent.bytes;
        from = extent.base;
        if kept > bytes {
            return SizeLimit::Within { extent: *extent, excess: kept - bytes };
        }
    }
    SizeLimit::At(from)
}

/// Returns an offset below which an extent with this `index` has at most `bytes`. An entry can
/// include frames of other topics, so the result may be lower than necessary.
pub(super) fn offset_after(index: &[IndexEntry], bytes: u64) -> Option<u64> {
    let mut before = 0;
    let within = index.iter().take_while(|entry| {
        let fits = before <= bytes;
        before += entry.to - entry.from;
        fits
    });
    within.last().map(|entry| entry.first)
}

/// Returns the first `count_max` ranges that expire now, given that the `past` offsets are readable
/// or `expired`, and past a limit of `retention`.
pub(super) fn newly_expired(
    retention: &Retention,
    past: Range<u64>,
    acked: &AckedOffsets,
    expired: &Progress,
    count_max: usize,
) -> Vec<Range<u64>> {
    let protected = acked.first_unfinished().filter(|_| !retention.past_unfinished);
    let prefix_end = protected.map_or(past.end, |offset| offset.min(past.end));
    let mut ranges = Vec::new();
    if prefix_end > past.start {
        ranges.push(0..prefix_end);
    }
    let mut from = prefix_end.max(past.start);
    while !retention.is_contiguous && from < past.end && ranges.len() < count_max {
        let first = acked.next_finished(expired.first_unfinished(Offset(from)).0, past.end);
        from = first;
        if first < past.end && !expired.is_finished(Offset(first)) {
            from = acked.next_unfinished(first).min(past.end);
            ranges.push(first..from);
        }
    }
    ranges
}

/// Removes the `spared` offsets from `ranges`, and then the parts that are already `expired`.
pub(super) fn sparing(
    ranges: Vec<Range<u64>>,
    spared: &BTreeSet<Offset>,
    expired: &Progress,
) -> Vec<Range<u64>> {
    let mut parts = Vec::with_capacity(ranges.len());
    for range in ranges {
        let mut first = range.start;
        let within = spared.range(Offset(range.start)..Offset(range.end));
        for end in within.map(|offset| offset.0).chain([range.end]) {
            if expired.first_unfinished(Offset(first)).0 < end {
                parts.push(first..end);
            }
            first = end.saturating_add(1);
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_core::delivery::ProgressStep;
    use proptest::prelude::*;

    fn progress(finished: &[bool]) -> Progress {
        let mut progress = Progress::default();
        for (offset, _) in (0..).zip(finished).filter(|(_, is_finished)| **is_finished) {
            let first = Offset(offset);
            progress.apply(&ProgressStep::Finished { first, end: first.next() });
        }
        progress
    }

    #[test]
    fn a_spared_offset_splits_its_range_and_no_part_is_recorded_twice() {
        let spared = [2, 5].map(Offset).into();
        let parts = |expired: &[bool]| sparing(vec![0..4, 5..7], &spared, &progress(expired));
        assert_eq!(parts(&[]), [0..2, 3..4, 6..7]);
        assert_eq!(parts(&[true, true, false, true, false, false, true]), []);
    }

    fn offsets() -> impl Strategy<Value = Vec<bool>> {
        prop::collection::vec(prop::bool::weighted(0.7), 12)
    }

    proptest! {
        #[test]
        fn exactly_the_finished_messages_past_the_limit_expire(
            subscriptions in prop::collection::vec(offsets(), 0..3),
            before in offsets(),
            limit in 0_u64..=12,
            is_contiguous in any::<bool>(),
        ) {
            let acked = AckedOffsets::new(subscriptions.iter().map(|it| progress(it)).collect());
            let mut expired = progress(&before);
            let retention = Retention { is_contiguous, ..Retention::FOREVER };
            let past = expired.cursor().0..limit;
            for range in newly_expired(&retention, past, &acked, &expired, usize::MAX) {
                let first = Offset(range.start);
                expired.apply(&ProgressStep::Finished { first, end: Offset(range.end) });
            }
            let is_finished = |at: usize| subscriptions.iter().all(|finished| finished[at]);
            for (at, had_expired) in before.into_iter().enumerate() {
                let may_go = is_finished(at) && (!is_contiguous || (0..at).all(is_finished));
                let wanted = had_expired || (may_go && (at as u64) < limit);
                prop_assert_eq!(expired.is_finished(Offset(at as u64)), wanted, "offset {}", at);
            }
            let past = expired.cursor().0..limit;
            prop_assert!(newly_expired(&retention, past, &acked, &expired, usize::MAX).is_empty());
        }
    }

    #[test]
    fn an_extent_is_cut_only_between_its_index_entries() {
        let entry = |first, from| IndexEntry { first, time: 0, from, to: from + 100 };
        let index = [entry(5, 64), entry(9, 1_000), entry(20, 5_000)];
        let cuts = [0, 99, 100, 200, 900].map(|bytes| offset_after(&index, bytes));
        assert_eq!(cuts, [5, 5, 9, 20, 20].map(Some));
    }
}
