//! The batches of a topic that may not be in remote storage yet. The first offset among them is the
//! topic's high-water mark.

use std::collections::VecDeque;

/// Messages from offset `first` on, which are replicated with the frame `lsn`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PendingBatch {
    pub lsn: u64,
    pub first: u64,
}

/// A topic's batches that may not be uploaded yet, in journal order. Each has a deferred
/// acknowledgement, which bounds their number.
#[derive(Debug, Default)]
pub(crate) struct Unreplicated(VecDeque<PendingBatch>);

impl Unreplicated {
    pub(crate) fn push(&mut self, batch: PendingBatch, stored_below: u64) {
        self.first(stored_below);
        self.0.push_back(batch);
    }

    /// Forgets the batches below the frame `stored_below`, and returns the next one.
    pub(crate) fn first(&mut self, stored_below: u64) -> Option<PendingBatch> {
        while self.0.pop_front_if(|batch| batch.lsn < stored_below).is_some() {}
        self.0.front().copied()
    }
}
