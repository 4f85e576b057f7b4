//! Compresses sets of deliveries into the offset ranges that the wire protocol uses.

pub(crate) use danube_wire::proto::stream::Range;

/// A list of offset ranges of delivered messages, as sent in an ack. A list with one range does not
/// allocate.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct DeliveryRanges {
    last: Option<Range>,
    others: Vec<Range>,
}

impl DeliveryRanges {
    pub(crate) fn one(range: Range) -> DeliveryRanges {
        DeliveryRanges { last: Some(range), others: Vec::new() }
    }

    /// Appends an offset range. Merges it into the last range if it directly follows that one and
    /// has the same delivery attempt number and epoch.
    pub(crate) fn push(&mut self, range: Range) {
        match &mut self.last {
            Some(last) if is_contiguous(last, &range) => last.count += range.count,
            Some(last) => self.others.push(std::mem::replace(last, range)),
            None => self.last = Some(range),
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Range> {
        self.others.iter().chain(&self.last)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.last.is_none()
    }

    /// Returns the ranges sorted, with adjacent ones merged.
    pub(crate) fn into_sorted(self) -> Vec<Range> {
        let mut ranges = self.others;
        ranges.extend(self.last);
        if ranges.len() < 2 {
            return ranges;
        }
        ranges.sort_unstable_by_key(sort_key);
        let mut merged = DeliveryRanges::default();
        ranges.into_iter().for_each(|range| merged.push(range));
        merged.others.extend(merged.last);
        merged.others
    }
}

impl FromIterator<Range> for DeliveryRanges {
    fn from_iter<I: IntoIterator<Item = Range>>(ranges: I) -> DeliveryRanges {
        let mut merged = DeliveryRanges::default();
        ranges.into_iter().for_each(|range| merged.push(range));
        merged
    }
}

fn sort_key(range: &Range) -> (u32, u32, u64) {
    (range.epoch, range.attempt, range.first)
}

fn end(range: &Range) -> u64 {
    range.first.saturating_add(u64::from(range.count))
}

/// Returns the deliveries of `ranges` that are not in `removed`, which must be
/// [sorted](DeliveryRanges::into_sorted).
pub(crate) fn subtract<'a>(
    ranges: impl IntoIterator<Item = &'a Range>,
    removed: &[Range],
) -> Vec<Range> {
    let mut remaining = Vec::new();
    for range in ranges {
        let part = |first: u64, end: u64| Range { first, count: (end - first) as u32, ..*range };
        let mut first = range.first;
        let before = removed.partition_point(|other| sort_key(other) <= sort_key(range));
        for other in &removed[before.saturating_sub(1)..] {
            if sort_key(other) >= (range.epoch, range.attempt, end(range)) {
                break;
            }
            if first_common(range, other).is_none() {
                continue;
            }
            if other.first > first {
                remaining.push(part(first, other.first));
            }
            first = first.max(end(other));
        }
        if first < end(range) {
            remaining.push(part(first, end(range)));
        }
    }
    remaining
}

/// Returns whether any delivery of `range` is in `ranges`.
pub(crate) fn overlaps(ranges: &[Range], range: &Range) -> bool {
    ranges.iter().any(|other| first_common(other, range).is_some())
}

fn is_contiguous(last: &Range, next: &Range) -> bool {
    last.first + u64::from(last.count) == next.first
        && last.attempt == next.attempt
        && last.epoch == next.epoch
}

/// Returns the first offset that two ranges of deliveries have in common. Returns `None` if they do
/// not overlap, or differ in attempt number or epoch.
pub(crate) fn first_common(one: &Range, other: &Range) -> Option<u64> {
    let first = one.first.max(other.first);
    let is_same = one.attempt == other.attempt && one.epoch == other.epoch;
    (is_same && first < end(one).min(end(other))).then_some(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(first: u64, count: u32, attempt: u32) -> Range {
        Range { first, count, attempt, epoch: 1 }
    }

    #[test]
    fn deliveries_in_any_order_become_few_ranges() {
        let mut ranges = DeliveryRanges::default();
        for offset in [1, 2, 3, 9, 7, 8, 4] {
            ranges.push(range(offset, 1, 1));
        }
        ranges.push(range(5, 1, 2));
        assert_eq!(ranges.iter().count(), 5);
        assert_eq!(ranges.into_sorted(), [range(1, 4, 1), range(7, 3, 1), range(5, 1, 2)]);
    }

    #[test]
    fn subtracting_leaves_the_deliveries_that_are_not_removed() {
        let removed = [range(0, 3, 1), range(4, 1, 1), range(8, 9, 1), range(5, 1, 2)];
        assert_eq!(subtract(&[range(2, 8, 1)], &removed), [range(3, 1, 1), range(5, 3, 1)]);
        assert_eq!(subtract(&[range(9, 2, 1), range(0, 3, 1)], &removed), []);
        assert_eq!(subtract(&[range(4, 3, 2)], &removed), [range(4, 1, 2), range(6, 1, 2)]);
        assert_eq!(subtract(&[range(1, 1, 3)], &[]), [range(1, 1, 3)]);
    }

    #[test]
    fn ranges_overlap_only_within_one_attempt() {
        assert_eq!(first_common(&range(3, 4, 1), &range(5, 9, 1)), Some(5));
        assert_eq!(first_common(&range(3, 2, 1), &range(5, 9, 1)), None);
        assert_eq!(first_common(&range(3, 4, 1), &range(5, 9, 2)), None);
    }
}
