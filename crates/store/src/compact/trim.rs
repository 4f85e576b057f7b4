//! Retention rules, as pure functions.
//!
//! A message that a subscription has not acknowledged is deleted only if the policy explicitly
//! allows it.

use crate::format::extent::Extent;
use danube_core::clock::Horizon;
use danube_core::delivery::progress::Progress;
use danube_core::{Offset, Retention};
use std::cell::OnceCell;
use std::ops::Range;

/// An extent (one topic's messages in one segment) is compacted early if at most one in this many
/// of its messages is unacknowledged.
const SPARSE_FRACTION_DIVISOR: u64 = 4;

/// The messages of one topic in one file, which retention keeps or deletes as a whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RetentionSpan {
    /// Offset of the first message.
    pub base: u64,
    pub end: u64,
    pub bytes: u64,
    /// The latest timestamp of the span's messages, in milliseconds since the Unix epoch.
    pub last_time: u64,
}

impl RetentionSpan {
    pub(super) fn of(extent: &Extent) -> RetentionSpan {
        let Extent { base, end, bytes, last_time, .. } = *extent;
        RetentionSpan { base, end, bytes, last_time }
    }
}

/// The offsets that every subscription of a topic has acknowledged.
#[derive(Debug, Clone)]
pub(super) struct AckedOffsets {
    subscriptions: Vec<Progress>,
    /// The acknowledged ranges, in order and not adjacent. There can be millions, so the list is
    /// built only when a count needs it.
    ranges: OnceCell<Vec<Range<u64>>>,
}

impl AckedOffsets {
    pub(super) fn new(subscriptions: Vec<Progress>) -> AckedOffsets {
        AckedOffsets { subscriptions, ranges: OnceCell::new() }
    }

    pub(super) fn ranges_read(&self) -> usize {
        self.ranges
            .get()
            .map_or(0, |_| self.subscriptions.iter().map(Progress::finished_range_count).sum())
    }

    /// Returns the ranges that end after `offset`.
    fn after(&self, offset: u64) -> &[Range<u64>] {
        let ranges = self.ranges.get_or_init(|| {
            let each = self.subscriptions.iter().map(|progress| {
                let above = progress.finished_above_cursor().map(|(first, end)| first.0..end.0);
                std::iter::once(0..progress.cursor().0).chain(above).collect::<Vec<_>>()
            });
            each.reduce(|left, right| intersect(&left, &right)).unwrap_or_default()
        });
        &ranges[ranges.partition_point(|range| range.end <= offset)..]
    }

    /// Returns the first offset at or after `from` that some subscription has not acknowledged, or
    /// `from` if there is no subscription.
    pub(super) fn next_unfinished(&self, from: u64) -> u64 {
        let each = self.subscriptions.iter().map(|it| it.first_unfinished(Offset(from)).0);
        each.min().unwrap_or(from)
    }

    /// Returns the first offset in `from..end` that every subscription has acknowledged, or `end`.
    pub(super) fn next_finished(&self, mut from: u64, end: u64) -> u64 {
        while from < end {
            let each = self.subscriptions.iter().map(|progress| next_finished(progress, from, end));
            match each.max() {
                None => break,
                Some(latest) if latest == from => return from,
                Some(latest) => from = latest,
            }
        }
        end
    }

    /// Returns the lowest cursor of all subscriptions, or `None` if there is no subscription.
    pub(super) fn first_unfinished(&self) -> Option<u64> {
        self.subscriptions.iter().map(|progress| progress.cursor().0).min()
    }

    /// Returns how many offsets of `span` some subscription has not acknowledged.
    pub(super) fn unfinished_in(&self, span: &RetentionSpan) -> u64 {
        let within = self.after(span.base).iter().take_while(|range| range.start < span.end);
        let finished: u64 =
            within.map(|range| range.end.min(span.end) - range.start.max(span.base)).sum();
        span.end - span.base - finished
    }
}

/// Returns the first offset in `from..end` that `progress` has finished, or `end`.
pub(super) fn next_finished(progress: &Progress, from: u64, end: u64) -> u64 {
    if from >= end {
        end
    } else if progress.is_finished(Offset(from)) {
        from
    } else {
        progress.unfinished_end(Offset(from), Offset(end)).0
    }
}

/// Returns the offsets that two ordered lists of ranges have in common.
fn intersect(mut left: &[Range<u64>], mut right: &[Range<u64>]) -> Vec<Range<u64>> {
    let mut common = Vec::new();
    while let (Some(one), Some(other)) = (left.first(), right.first()) {
        let overlap = one.start.max(other.start)..one.end.min(other.end);
        if !overlap.is_empty() {
            common.push(overlap);
        }
        if one.end <= other.end {
            left = &left[1..];
        } else {
            right = &right[1..];
        }
    }
    common
}

/// The offsets below which a retention policy may delete a topic's messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct RetentionCut {
    /// All lower offsets may be deleted.
    pub keep_from: u64,
    /// Lower offsets may be deleted if every subscription has acknowledged them.
    pub keep_finished_from: u64,
}

/// Applies `retention` to `extents`, which must be ordered oldest first. The limits on age and size
/// cut between whole extents.
pub(super) fn cut(
    retention: &Retention,
    extents: &[RetentionSpan],
    acked: &AckedOffsets,
    horizon: &Horizon,
) -> RetentionCut {
    let mut left: u64 = extents.iter().map(|extent| extent.bytes).sum();
    let protected = if retention.past_unfinished { None } else { acked.first_unfinished() };
    let expired_before = retention.time_ms.map_or(0, |ms| horizon.expired_before(ms).0);
    let mut cut = RetentionCut::default();
    for extent in extents {
        let old = extent.last_time < expired_before;
        let large = retention.bytes.is_some_and(|bytes| left - extent.bytes >= bytes);
        let is_protected = protected.is_some_and(|offset| extent.end > offset);
        if !(old || large) || (is_protected && retention.is_contiguous) {
            break;
        }
        left -= extent.bytes;
        cut.keep_finished_from = extent.end;
        if !is_protected {
            cut.keep_from = extent.end;
        }
    }
    if retention.drop_finished {
        cut.keep_finished_from = u64::MAX;
    }
    cut
}

/// Returns how many of the `records` messages in `extent` are unacknowledged, if they are so few
/// that rewriting it without the others is worthwhile.
pub(super) fn count_if_sparse(
    extent: &RetentionSpan,
    records: u64,
    acked: &AckedOffsets,
) -> Option<u64> {
    let unfinished = acked.unfinished_in(extent);
    (unfinished <= records / SPARSE_FRACTION_DIVISOR).then_some(unfinished)
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_core::WallMs;
    use danube_core::delivery::progress::ProgressStep;

    fn extents() -> Vec<RetentionSpan> {
        let extent =
            |base, last_time| RetentionSpan { base, end: base + 10, bytes: 100, last_time };
        vec![extent(0, 1_000), extent(10, 2_000), extent(20, 3_000), extent(30, 4_000)]
    }

    fn at(cursors: &[u64]) -> AckedOffsets {
        AckedOffsets::new(cursors.iter().map(|cursor| Progress::at(Offset(*cursor))).collect())
    }

    #[test]
    fn age_and_size_limits_drop_whole_extents_oldest_first() {
        let time = |ms| Retention { time_ms: Some(ms), ..Retention::FOREVER };
        let bytes = |bytes| Retention { bytes: Some(bytes), ..Retention::FOREVER };
        let both = Retention { time_ms: Some(2_500), bytes: Some(150), ..Retention::FOREVER };
        let table = [
            (Retention::FOREVER, 9_000, 0),
            (time(8_000), 9_000, 0),
            (time(7_999), 9_000, 10),
            (time(5_500), 9_000, 30),
            (time(0), 9_000, 40),
            (time(0), 0, 0),
            (bytes(400), 0, 0),
            (bytes(300), 0, 10),
            (bytes(299), 0, 10),
            (bytes(0), 0, 40),
            (both, 4_000, 20),
        ];
        for (retention, now, from) in table {
            assert_eq!(
                cut(&retention, &extents(), &at(&[]), &Horizon::at(WallMs(now))).keep_from,
                from,
                "{retention:?} at {now}"
            );
        }
    }

    #[test]
    fn unacked_messages_stay_unless_the_policy_allows_deletion() {
        let retention = Retention { bytes: Some(0), ..Retention::FOREVER };
        let past = Retention { past_unfinished: true, ..retention };
        let contiguous = Retention { is_contiguous: true, ..retention };
        for (cursors, from) in [(&[25, 40][..], 20), (&[20], 20), (&[0, 40], 0), (&[99], 40)] {
            let cut = |retention| cut(retention, &extents(), &at(cursors), &Horizon::at(WallMs(0)));
            assert_eq!(cut(&retention), RetentionCut { keep_from: from, keep_finished_from: 40 });
            assert_eq!(
                cut(&contiguous),
                RetentionCut { keep_from: from, keep_finished_from: from }
            );
            assert_eq!(cut(&past).keep_from, 40);
        }
    }

    #[test]
    fn a_message_is_finished_once_every_subscription_has_acknowledged_it() {
        let progress = |cursor, first, end| {
            let mut progress = Progress::at(Offset(cursor));
            progress.apply(&ProgressStep::Finished { first: Offset(first), end: Offset(end) });
            progress
        };
        let acked = AckedOffsets::new(vec![progress(7, 8, 36), progress(30, 35, 39)]);
        assert_eq!([0, 7, 8, 30, 35].map(|from| acked.next_unfinished(from)), [7, 7, 30, 30, 36]);
        let sparse = |records, acked: &AckedOffsets| -> Vec<Option<u64>> {
            extents().iter().map(|extent| count_if_sparse(extent, records, acked)).collect()
        };
        assert_eq!(sparse(10, &acked), [Some(1), Some(0), Some(0), None]);
        assert_eq!(sparse(3, &acked)[0], None, "one unacked message of three is not sparse");
        assert_eq!(sparse(10, &at(&[])), [None; 4], "kept while there is no subscription");
    }

    #[test]
    fn an_extent_with_thousands_of_unfinished_messages_can_be_sparse() {
        let mut progress = Progress::at(Offset(0));
        for first in (1..100_000).step_by(10) {
            progress
                .apply(&ProgressStep::Finished { first: Offset(first), end: Offset(first + 9) });
        }
        let extent = RetentionSpan { base: 0, end: 100_000, bytes: 1 << 26, last_time: 0 };
        let acked = AckedOffsets::new(vec![progress]);
        assert_eq!(count_if_sparse(&extent, 100_000, &acked), Some(10_000));
    }
}
