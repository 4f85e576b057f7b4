//! What a branch shares with the topic that it is made of: the files that have its messages, not their bytes.
//!
//! Law: a branch has what its source had below its end, whatever becomes of the source.

use super::TopicState;
use crate::format::extent::{Batch, Extent};
use crate::format::lineage::Whose;
use danube_core::{SubscriptionId, TopicId};

impl TopicState {
    /// What a branch has that ends at `end`, if this is the state of topic `id`.
    pub(crate) fn branch(&self, id: TopicId, end: u64) -> TopicState {
        let end = end.min(self.committed_end);
        let whose = Whose { topic: id, lineage: self.lineage.clone() };
        let extents = self.extents.iter().filter(|extent| extent.base < end);
        let index = self.index.iter().filter(|batch| batch.first < end);
        let gaps = self.gaps.iter().filter(|(first, _)| *first < end);
        // What was purged of the source is nobody's any more.
        let purged = self.progress.get(&SubscriptionId::PURGED).cloned();
        TopicState {
            committed_end: end,
            written_end: end,
            sealed: self.sealed.min(end),
            time: self.time,
            synced_mode: true,
            extents: extents.map(|extent| extent.below(end)).collect(),
            index: index.map(|batch| batch.below(end)).collect(),
            gaps: gaps.map(|(first, until)| (*first, end.min(*until))).collect(),
            lineage: whose.branch(end),
            progress: purged.map(|tracked| (SubscriptionId::PURGED, tracked)).into_iter().collect(),
            ..TopicState::default()
        }
    }

    /// Begins with `shared`. What a checkpoint has of it already stays as that says.
    pub(crate) fn share(&mut self, shared: TopicState) {
        let TopicState { committed_end, time, mut index, .. } = shared;
        self.recorded = true;
        if committed_end == 0 {
            return;
        }
        if self.lineage.is_empty() {
            (self.extents, self.gaps, self.lineage) = (shared.extents, shared.gaps, shared.lineage);
            self.sealed = shared.sealed;
            self.progress.extend(shared.progress.iter().map(|(id, it)| (*id, it.clone())));
        } else {
            index.retain(|batch| batch.first >= self.sealed);
        }
        self.index = index;
        self.committed_end = committed_end.max(self.committed_end);
        self.written_end = self.committed_end;
        self.time = self.time.max(time);
        self.synced_mode = true;
    }

    /// The first offset that the journal should have and has not.
    pub(crate) fn lacks(&self) -> Option<u64> {
        let begin = if self.extents.is_empty() { self.start() } else { self.sealed };
        let is_gap = |from: u64, to: u64| self.gaps.iter().any(|gap| gap.0 <= from && to <= gap.1);
        let mut next = begin;
        for batch in &self.index {
            if batch.first > next && !is_gap(next, batch.first) {
                return Some(next);
            }
            next = batch.end();
        }
        (next < self.committed_end && !is_gap(next, self.committed_end)).then_some(next)
    }
}

impl Extent {
    /// The part of it that is below `end`, which is above its base. How many bytes that are is known only about.
    pub(crate) fn below(&self, end: u64) -> Extent {
        if self.end <= end {
            return *self;
        }
        let (part, all) = (u128::from(end - self.base), u128::from(self.end - self.base));
        let bytes = (u128::from(self.bytes) * part / all) as u64;
        let records = self.records.min(end - self.base);
        Extent { end, bytes, records, ..*self }
    }
}

impl Batch {
    /// The part of it that is below `end`, which is above its first offset.
    fn below(&self, end: u64) -> Batch {
        let count = u64::from(self.count).min(end - self.first);
        // It was no more than this before.
        Batch { count: count as u32, ..*self }
    }
}
