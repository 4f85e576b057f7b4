//! Offset assignment for non-reliable topics.

use danube_catalog::Catalog;
use danube_core::{Epoch, Incarnation, Offset};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The in-memory offset counter of a `NonReliable` topic. Offsets only increase: each start of a
/// broker and each change of owner leads to a higher range, and the counter survives unloading.
#[derive(Clone)]
pub(crate) struct VolatileOffsets {
    epoch: Epoch,
    next: Arc<AtomicU64>,
}

impl VolatileOffsets {
    /// Each broker start or change of owner begins a new range of 2^40 offsets. After a restore, at
    /// least half of a range is usable.
    const START_BITS: u32 = 40;

    pub(crate) fn starting(started: Incarnation, epoch: Epoch, view: &Catalog) -> VolatileOffsets {
        let starts = u64::from(started.max(view.incarnation()).0);
        let moves = u64::from(epoch.0.saturating_sub(1));
        let first = (starts + moves) << Self::START_BITS | view.volatile_offset_shift();
        VolatileOffsets { epoch, next: Arc::new(AtomicU64::new(first)) }
    }

    /// Returns the ownership epoch in which the counter began.
    pub(crate) fn epoch(&self) -> Epoch {
        self.epoch
    }

    pub(super) fn next(&self) -> Offset {
        Offset(self.next.load(Ordering::Relaxed))
    }

    /// Reserves `count` offsets starting at [`next`](Self::next). Only the topic's actor may call
    /// this.
    pub(super) fn take(&self, count: u64) {
        self.next.fetch_add(count, Ordering::Relaxed);
    }
}
