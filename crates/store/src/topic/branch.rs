//! The in-memory state of a branch, a zero-copy fork that references its source topic's files.
//!
//! Invariant: a branch keeps the messages that its source had below the branch point, whatever
//! happens to the source.

use super::TopicState;
use crate::format::chain::RecordedProgress;
use crate::format::extent::{BatchLocation, Extent};
use crate::format::lineage::TopicAncestry;
use danube_core::delivery::Progress;
use danube_core::{Offset, SubscriptionId, TopicId};

impl TopicState {
    /// Returns the initial state of a new branch (zero-copy fork) that shares this topic's messages
    /// below offset `end`. `id` is this topic's id.
    pub(crate) fn branch(&self, id: TopicId, end: u64) -> TopicState {
        let end = end.min(self.committed_end);
        let shares_journal = self.index.front().is_some_and(|batch| batch.first < end);
        let ancestry = TopicAncestry { topic: id, lineage: self.lineage.clone() };
        let extents = self.extents.iter().filter(|extent| extent.base < end);
        let index = self.index.iter().filter(|batch| batch.first < end);
        let gaps = self.gaps.iter().filter(|(first, _)| *first < end);
        let shared_part = |extent| Extent {
            bytes: self.bytes_within(extent, 0, end),
            ..Extent::below(extent, end)
        };
        // Messages that are purged or expired in the source stay so in the branch. The branch's own
        // messages begin at `end`, so neither must reach further.
        let is_purged = self.progress.contains_key(&SubscriptionId::PURGED);
        let purged = is_purged.then(|| Progress::at(Offset(self.purged().min(end))));
        let unreadable =
            [(SubscriptionId::PURGED, purged), (SubscriptionId::EXPIRED, self.expired_below(end))];
        let unreadable = unreadable.into_iter().filter_map(|(id, progress)| {
            Some((id, RecordedProgress { progress: progress?, anchored: true, chain: None }))
        });
        TopicState {
            committed_end: end,
            written_end: end,
            sealed: if shares_journal || self.damage.is_some() {
                self.sealed.min(end)
            } else {
                end
            },
            time: self.time,
            synced_mode: true,
            extents: extents.map(shared_part).collect(),
            index: index.map(|batch| batch.below(end)).collect(),
            has_setback: self.has_setback,
            gaps: gaps.map(|(first, until)| (*first, end.min(*until))).collect(),
            lineage: ancestry.branch(end),
            progress: unreadable.collect(),
            ..TopicState::default()
        }
    }

    /// Initializes this topic as a branch (zero-copy fork), from the state `shared` that it
    /// inherits from its source topic. Anything already restored from a checkpoint takes
    /// precedence.
    pub(crate) fn init_branch(&mut self, shared: TopicState) {
        let TopicState { committed_end, time, mut index, has_setback, .. } = shared;
        self.recorded = true;
        if committed_end == 0 {
            return;
        }
        if self.lineage.is_empty() {
            self.extents = shared.extents;
            self.gaps = shared.gaps;
            self.lineage = shared.lineage;
            self.sealed = shared.sealed;
            self.progress
                .extend(shared.progress.iter().map(|(id, tracked)| (*id, tracked.clone())));
        } else {
            index.retain(|batch| batch.first >= self.sealed);
        }
        self.index = index;
        self.has_setback = has_setback;
        self.committed_end = committed_end.max(self.committed_end);
        self.written_end = self.committed_end;
        self.time = self.time.max(time);
        self.synced_mode = true;
    }

    /// Returns the first offset that should be in the journal but is missing, if any.
    pub(crate) fn first_missing_offset(&self) -> Option<u64> {
        let begin = if self.extents.is_empty() { self.start() } else { self.sealed };
        let mut next = begin;
        for batch in &self.index {
            if batch.first > next && !self.may_be_gap(next, batch.first) {
                return Some(next);
            }
            next = batch.end();
        }
        (next < self.committed_end && !self.may_be_gap(next, self.committed_end)).then_some(next)
    }
}

impl Extent {
    /// Returns the extent cut off at message offset `end`, which must be above its first offset.
    /// The byte size of the result is an estimate.
    pub(crate) fn below(&self, end: u64) -> Extent {
        if self.end <= end {
            return *self;
        }
        let part = u128::from(end - self.base);
        let all = u128::from(self.end - self.base);
        let bytes = (u128::from(self.bytes) * part / all) as u64;
        let records = self.records.min(end - self.base);
        Extent { end, bytes, records, ..*self }
    }
}

impl BatchLocation {
    /// Returns the part of the batch below offset `end`, which must be above its first offset.
    fn below(&self, end: u64) -> BatchLocation {
        let count = u64::from(self.count).min(end - self.first);
        // The count only shrinks, so it fits.
        BatchLocation { count: count as u32, ..*self }
    }
}
