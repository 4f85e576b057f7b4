//! Measures a part of a topic from the in-memory index, without reading its messages.

use super::TopicLog;
use danube_core::{Offset, WallMs};
use std::ops::Range;

/// Consecutive messages: one batch of the journal, or a gapless part of one sealed segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredSpan {
    pub first: Offset,
    pub end: Offset,
    pub bytes: u64,
    /// When the last message was stored. Unless the span is sealed, so were the others.
    pub last_time: WallMs,
    pub is_sealed: bool,
}

impl TopicLog {
    /// Returns the number of `offsets` that are not in one of the [`gaps`](Self::gaps).
    pub fn count_in(&self, offsets: Range<Offset>) -> u64 {
        self.topic.state.lock().count_in(offsets.start.0, offsets.end.0)
    }

    /// Visits the messages from `from` on, in order. The size of a span that `from` cuts is
    /// prorated. The topic is locked meanwhile, so `visit` must not use the log.
    pub fn for_each_span(&self, from: Offset, mut visit: impl FnMut(StoredSpan)) {
        let state = self.topic.state.lock();
        let extents = state.extents.range(state.extents.partition_point(|it| it.end <= from.0)..);
        let batches = state.index.range(state.index.partition_point(|it| it.end() <= from.0)..);
        let extents = extents.map(|it| (it.base, it.end, it.bytes, it.last_time, true));
        let batches = batches.map(|it| (it.first, it.end(), it.payload_len.into(), it.time, false));
        for (base, end, bytes, time, is_sealed) in extents.chain(batches) {
            let count = u128::from(state.count_in(base, end).max(1));
            let mut first = base.max(from.0);
            let gaps = state.gaps_after(first).take_while(|(gap_first, _)| *gap_first < end);
            for (gap_first, gap_end) in gaps.chain([(end, end)]) {
                if first < gap_first {
                    visit(StoredSpan {
                        first: Offset(first),
                        end: Offset(gap_first),
                        bytes: (u128::from(bytes) * u128::from(gap_first - first) / count) as u64,
                        last_time: WallMs(time),
                        is_sealed,
                    });
                }
                first = gap_end;
            }
        }
    }

    /// Returns the log's [`end`](Self::end) if the last append was fsynced, which makes all earlier
    /// messages durable too.
    pub fn end_if_synced(&self) -> Option<Offset> {
        let state = self.topic.state.lock();
        state.synced_mode.then_some(Offset(state.committed_end))
    }
}
