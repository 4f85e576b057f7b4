//! Retention rules, as pure functions.
//!
//! A message that a subscription has not acknowledged is deleted only if the policy explicitly
//! allows it.

use crate::format::extent::Extent;
use danube_core::delivery::progress::Progress;
use danube_core::{Offset, Retention, WallMs};

/// Maximum number of unacknowledged messages that an extent (one topic's messages in one segment)
/// may hold and still be compacted early to drop its acknowledged ones.
const SPARSE_MAX: u64 = 1024;
/// An extent is compacted early only if its unacknowledged messages number at most its message
/// count divided by this value.
const SPARSE_FRACTION_DIVISOR: u64 = 4;

/// The messages of one topic in one file, which retention keeps or deletes as a whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RetentionSpan {
    /// Offset of the first message.
    pub base: u64,
    pub end: u64,
    pub bytes: u64,
    /// Timestamp of the span's last message, in milliseconds since the Unix epoch.
    pub last_time: u64,
}

impl RetentionSpan {
    pub(super) fn of(extent: &Extent) -> RetentionSpan {
        let Extent { base, end, bytes, last_time, .. } = *extent;
        RetentionSpan { base, end, bytes, last_time }
    }
}

/// The acknowledgement progress of all subscriptions of a topic.
#[derive(Debug, Clone)]
pub(super) struct AckedOffsets {
    subscriptions: Vec<Progress>,
}

impl AckedOffsets {
    pub(super) fn new(subscriptions: Vec<Progress>) -> AckedOffsets {
        AckedOffsets { subscriptions }
    }

    /// Returns the first offset at or after `from` that some subscription has not acknowledged, or
    /// `from` if there is no subscription.
    pub(super) fn next_unfinished(&self, from: u64) -> u64 {
        let unfinished =
            self.subscriptions.iter().map(|progress| progress.first_unfinished(Offset(from)).0);
        unfinished.min().unwrap_or(from)
    }

    /// Returns the lowest cursor of all subscriptions, or `None` if there is no subscription.
    fn first_unfinished(&self) -> Option<u64> {
        self.subscriptions.iter().map(|progress| progress.cursor().0).min()
    }
}

/// Returns the first offset that time-based and size-based retention keep. `extents` must be
/// ordered oldest first; only whole extents are dropped.
pub(super) fn keep_from(
    retention: &Retention,
    extents: &[RetentionSpan],
    acked: &AckedOffsets,
    now: WallMs,
) -> u64 {
    let mut left: u64 = extents.iter().map(|extent| extent.bytes).sum();
    let protected = if retention.past_unfinished { None } else { acked.first_unfinished() };
    let mut from = 0;
    for extent in extents {
        let old = retention.time_ms.is_some_and(|ms| extent.last_time.saturating_add(ms) < now.0);
        let large = retention.bytes.is_some_and(|bytes| left - extent.bytes >= bytes);
        let is_protected = protected.is_some_and(|offset| extent.end > offset);
        if is_protected || !(old || large) {
            break;
        }
        left -= extent.bytes;
        from = extent.end;
    }
    from
}

/// Returns whether `extent` can be dropped because every subscription has acknowledged all of it.
pub(super) fn is_fully_acked(
    retention: &Retention,
    extent: &RetentionSpan,
    acked: &AckedOffsets,
) -> bool {
    retention.drop_finished && acked.next_unfinished(extent.base) >= extent.end
}

/// Returns whether so few of the `records` messages in `extent` are unacknowledged that rewriting
/// it is worthwhile.
pub(super) fn is_sparse(
    retention: &Retention,
    extent: &RetentionSpan,
    records: u64,
    acked: &AckedOffsets,
) -> bool {
    let unacked_max = SPARSE_MAX.min(records / SPARSE_FRACTION_DIVISOR);
    let mut next = extent.base;
    let mut unfinished = 0;
    while retention.drop_finished && unfinished <= unacked_max {
        next = acked.next_unfinished(next);
        if next >= extent.end {
            return true;
        }
        next += 1;
        unfinished += 1;
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;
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
                keep_from(&retention, &extents(), &at(&[]), WallMs(now)),
                from,
                "{retention:?} at {now}"
            );
        }
    }

    #[test]
    fn unacked_messages_stay_unless_the_policy_allows_deletion() {
        let retention = Retention { bytes: Some(0), ..Retention::FOREVER };
        let past = Retention { past_unfinished: true, ..retention };
        for (cursors, from) in [(&[25, 40][..], 20), (&[20], 20), (&[0, 40], 0), (&[99], 40)] {
            assert_eq!(keep_from(&retention, &extents(), &at(cursors), WallMs(0)), from);
            assert_eq!(keep_from(&past, &extents(), &at(cursors), WallMs(0)), 40);
        }
    }

    #[test]
    fn fully_acked_extents_are_dropped_from_the_middle_too() {
        let retention = Retention { drop_finished: true, ..Retention::FOREVER };
        let mut stuck = Progress::at(Offset(7));
        stuck.apply(&ProgressStep::Finished { first: Offset(8), end: Offset(30) });
        let acked = AckedOffsets::new(vec![stuck, Progress::at(Offset(35))]);
        let done = |retention: &Retention, acked: &AckedOffsets| -> Vec<bool> {
            extents().iter().map(|extent| is_fully_acked(retention, extent, acked)).collect()
        };
        assert_eq!(done(&retention, &acked), [false, true, true, false]);
        assert_eq!(done(&Retention::FOREVER, &acked), [false; 4]);
        assert_eq!(done(&retention, &at(&[])), [false; 4], "kept while there is no subscription");
        assert_eq!(acked.next_unfinished(8), 30);
        let sparse = |records, acked: &AckedOffsets| -> Vec<bool> {
            let each = extents().into_iter();
            each.map(|extent| is_sparse(&retention, &extent, records, acked)).collect()
        };
        assert_eq!(sparse(10, &acked), [true, true, true, false]);
        assert_eq!(
            sparse(3, &acked),
            [false, true, true, false],
            "one unacked message of three is not sparse"
        );
        assert_eq!(sparse(10, &at(&[])), [false; 4]);
    }
}
