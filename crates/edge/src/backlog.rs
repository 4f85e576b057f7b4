//! Describes a topic's backlog of unforwarded messages, and chooses the messages that the
//! `drop_oldest` policy discards when the backlog is full.

use danube_core::WallMs;
use danube_store::StoredSpan;
use std::collections::BTreeMap;

/// The messages of one topic that have not been forwarded to the cluster yet.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Backlog {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    /// When the backlog's oldest message was stored. If that message is in a sealed segment
    /// (`is_sealed`), the true time may be earlier.
    pub(crate) since: Option<WallMs>,
    /// Whether the backlog's oldest message is in a sealed log segment.
    pub(crate) is_sealed: bool,
}

/// Returns, by topic index, the offset below which messages must be dropped to bring the backlog
/// within `bytes_max`. `spans` are the unforwarded log ranges of all topics. An extra tenth of
/// `bytes_max` is freed, because each drop forces a switch to a new producer name.
pub(crate) fn plan_drop(
    mut spans: Vec<(usize, StoredSpan)>,
    bytes_max: u64,
) -> BTreeMap<usize, u64> {
    let total: u64 = spans.iter().map(|(_, span)| span.bytes).sum();
    let mut excess = if total > bytes_max { total - bytes_max + bytes_max / 10 } else { 0 };
    spans.sort_by_key(|(_, span)| span.last_time);
    let mut cursors = BTreeMap::new();
    for (topic, span) in spans {
        if excess == 0 {
            break;
        }
        let len = span.end.0 - span.first.0;
        let bytes = excess.min(span.bytes);
        let count = (u128::from(len) * u128::from(bytes)).div_ceil(span.bytes.max(1).into());
        cursors.insert(topic, span.first.0 + count as u64);
        excess -= bytes;
    }
    cursors
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_core::Offset;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn the_oldest_messages_are_dropped_and_no_more_than_needed(
            batches in prop::collection::vec((0..3_usize, 1..20_u64), 0..40),
            bytes_max in 1..4_000_u64,
        ) {
            let mut ends = [0; 3];
            let mut spans = Vec::new();
            let mut messages = Vec::new();
            for (time, (topic, count)) in (0..).zip(batches) {
                let first = Offset(ends[topic]);
                let end = Offset(ends[topic] + count);
                let bytes = 10 * count;
                let last_time = WallMs(time);
                spans.push((topic, StoredSpan { first, end, bytes, last_time, is_sealed: false }));
                messages.extend((first.0..end.0).map(|offset| (topic, offset)));
                ends[topic] = end.0;
            }
            spans.sort_by_key(|(topic, _)| *topic);
            let cursors = plan_drop(spans, bytes_max);
            let is_kept = |(topic, offset): &(usize, u64)| cursors.get(topic) <= Some(offset);
            prop_assert!(messages.iter().map(is_kept).is_sorted());
            let total = messages.len() as u64;
            let kept =
                if 10 * total > bytes_max { (bytes_max - bytes_max / 10) / 10 } else { total };
            prop_assert_eq!(messages.into_iter().filter(is_kept).count() as u64, kept);
        }
    }
}
