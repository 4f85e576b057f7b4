//! Measures a part of a topic from the in-memory index, without reading its messages.

use super::TopicLog;
use crate::topic::TopicState;
use danube_core::{Offset, WallMs};
use std::ops::Range;

/// Consecutive messages: one batch of the journal, or a topic's part of one sealed segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredSpan {
    pub first: Offset,
    pub end: Offset,
    pub bytes: u64,
    /// When the last message was stored. Unless the span is sealed, so were the others.
    pub last_time: WallMs,
    pub is_sealed: bool,
}

fn count_in(state: &TopicState, from: u64, to: u64) -> u64 {
    let within = |(first, end): &(u64, u64)| to.min(*end).saturating_sub(from.max(*first));
    to.saturating_sub(from).saturating_sub(state.gaps.iter().map(within).sum())
}

impl TopicLog {
    /// Returns the number of `offsets` that are not in one of the [`gaps`](Self::gaps).
    pub fn count_in(&self, offsets: Range<Offset>) -> u64 {
        count_in(&self.topic.state.lock(), offsets.start.0, offsets.end.0)
    }

    /// Visits the messages from `from` on, in order. The size of a span that `from` cuts is
    /// prorated. The topic is locked meanwhile, so `visit` must not use the log.
    pub fn for_each_span(&self, from: Offset, mut visit: impl FnMut(StoredSpan)) {
        let state = self.topic.state.lock();
        let extents = state.extents.range(state.extents.partition_point(|it| it.end <= from.0)..);
        let batches = state.index.range(state.index.partition_point(|it| it.end() <= from.0)..);
        let extents = extents.map(|it| (it.base, it.end, it.bytes, it.last_time, true));
        let batches = batches.map(|it| (it.first, it.end(), it.payload_len.into(), it.time, false));
        for (first, end, mut bytes, time, is_sealed) in extents.chain(batches) {
            if first < from.0 {
                let [part, all] = [from.0, first].map(|at| u128::from(count_in(&state, at, end)));
                bytes = (u128::from(bytes) * part / all.max(1)) as u64;
            }
            let first = from.max(Offset(first));
            let end = Offset(end);
            visit(StoredSpan { first, end, bytes, last_time: WallMs(time), is_sealed });
        }
    }

    /// Returns the [`end`](Self::end) if the last append waited for an fsync, which covers all
    /// before.
    pub fn end_if_synced(&self) -> Option<Offset> {
        let state = self.topic.state.lock();
        state.synced_mode.then_some(Offset(state.committed_end))
    }
}
