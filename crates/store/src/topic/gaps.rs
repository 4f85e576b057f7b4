//! The ranges of a topic's offsets that hold no messages, and the counts that must leave them out.
//!
//! A power loss, a failover and a restore each make offsets *jump*. An import also leaves shorter
//! gaps where the other log had deleted messages.
//!
//! Invariant: gaps are ordered and disjoint. A jump in offsets is remembered even when all messages
//! before it are deleted, because a cursor or a count can still begin there.

use super::{TopicState, UNSYNCED_MESSAGES_MAX};
use crate::format::extent::Extent;
use danube_core::{Offset, SubscriptionId};
use std::collections::VecDeque;

/// Maximum number of gaps that are remembered per topic. Those from a power loss, a failover or a
/// restore are forgotten last.
const GAPS_MAX: usize = 1000;
/// The number of offsets that a failover skips.
const FAILOVER_JUMP: u64 = 1 << 32;

fn is_jump((first, end): (u64, u64)) -> bool {
    end - first >= UNSYNCED_MESSAGES_MAX
}

/// Adds the range `first..end` to `gaps`, skipping any overlap. Overlaps occur when recovery
/// replays a gap that is already in the checkpoint.
fn insert(gaps: &mut VecDeque<(u64, u64)>, mut first: u64, end: u64) {
    let mut at = gaps.partition_point(|(_, gap_end)| *gap_end <= first);
    while first < end {
        let (next_first, next_end) = gaps.get(at).copied().unwrap_or((end, end));
        if first < next_first {
            gaps.insert(at, (first, next_first.min(end)));
            at += 1;
        }
        first = next_end;
        at += 1;
    }
    while gaps.len() > GAPS_MAX {
        gaps.remove(gaps.iter().position(|gap| !is_jump(*gap)).unwrap_or(0));
    }
}

/// Orders stored gaps, and removes the repeats that earlier releases have written.
pub(super) fn normalized(stored: Vec<(u64, u64)>) -> VecDeque<(u64, u64)> {
    let mut gaps = VecDeque::with_capacity(stored.len());
    for (first, end) in stored {
        insert(&mut gaps, first, end);
    }
    gaps
}

impl TopicState {
    /// Records that the offsets `first..end` were skipped and hold no messages.
    pub(crate) fn record_gap(&mut self, first: u64, end: u64) {
        insert(&mut self.gaps, first, end);
    }

    /// After an import, copies the source log's gaps that a power loss, a failover or a restore has
    /// caused. Other offsets before the first imported message held deleted messages, and do not
    /// count as gaps.
    pub(super) fn import_gaps(&mut self, source: Vec<(u64, u64)>) {
        let start = self.first_stored();
        let own = std::mem::replace(&mut self.gaps, normalized(source));
        self.gaps.retain(|gap| is_jump(*gap));
        for (first, end) in own {
            self.record_gap(first.max(start), end);
        }
    }

    /// Restores a gap between a subscription's cursor and the first stored message, because earlier
    /// releases forgot such gaps. The subscription began at `start`.
    pub(crate) fn restore_forgotten_jump(&mut self, id: SubscriptionId, start: Offset) {
        let end = self.first_stored();
        let is_far_behind = |cursor: Offset| end.saturating_sub(cursor.0) >= FAILOVER_JUMP;
        let stored = self.progress.get(&id).map_or(start, |tracked| tracked.progress.cursor());
        if !is_far_behind(stored) {
            return;
        }
        let progress = self.subscription(id, start);
        let cursor = progress.cursor();
        if is_far_behind(cursor) {
            let jump_end = progress.unfinished_end(cursor, Offset(end));
            if jump_end.0 - cursor.0 >= FAILOVER_JUMP {
                self.record_gap(cursor.0, jump_end.0);
            }
        }
    }

    /// Iterates over the gaps that end after `offset`.
    pub(crate) fn gaps_after(&self, offset: u64) -> impl Iterator<Item = (u64, u64)> {
        self.gaps.range(self.gaps.partition_point(|(_, end)| *end <= offset)..).copied()
    }

    /// Returns the number of offsets in `from..to` that are in no gap.
    pub(crate) fn count_in(&self, from: u64, to: u64) -> u64 {
        let within = self.gaps_after(from).take_while(|(first, _)| *first < to);
        let skipped = within.map(|(first, end)| to.min(end).saturating_sub(from.max(first)));
        to.saturating_sub(from).saturating_sub(skipped.sum())
    }

    /// Returns whether the offsets `from..to` are in gaps, or may be in forgotten ones.
    pub(super) fn may_be_gap(&self, from: u64, to: u64) -> bool {
        self.gaps.len() >= GAPS_MAX || self.count_in(from, to) == 0
    }

    /// Estimates the size of the messages of `extent` that are in `from..to`.
    pub(crate) fn bytes_within(&self, extent: &Extent, from: u64, to: u64) -> u64 {
        let part = self.count_in(extent.base.max(from), extent.end.min(to));
        let all = self.count_in(extent.base, extent.end).max(1);
        // `part` is at most `all`, so the result fits in a `u64`.
        (u128::from(extent.bytes) * u128::from(part) / u128::from(all)) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_jump_outlasts_any_number_of_short_gaps() {
        let mut state = TopicState::default();
        state.record_gap(1, FAILOVER_JUMP);
        for first in (FAILOVER_JUMP + 1..).step_by(2).take(2 * GAPS_MAX) {
            state.record_gap(first, first + 1);
        }
        assert_eq!(state.gaps.len(), GAPS_MAX);
        assert_eq!(state.count_in(0, FAILOVER_JUMP + 1), 2);
    }

    proptest! {
        #[test]
        fn overlapping_gaps_count_once(
            gaps in prop::collection::vec((0..40_u64, 0..40_u64), 0..8),
            from in 0..40_u64,
            to in 0..40_u64,
        ) {
            let state = TopicState { gaps: normalized(gaps.clone()), ..TopicState::default() };
            let is_used = |at: &u64| !gaps.iter().any(|(first, end)| (*first..*end).contains(at));
            prop_assert_eq!(state.count_in(from, to), (from..to).filter(is_used).count() as u64);
        }
    }
}
