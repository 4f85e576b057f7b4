//! Offset assignment for non-reliable topics.

use danube_catalog::Catalog;
use danube_core::{Incarnation, Offset};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The in-memory offset counter of a `NonReliable` topic. Offsets never repeat: each broker
/// incarnation has its own range, and the counter survives unloading the topic.
#[derive(Clone)]
pub(crate) struct VolatileOffsets(Arc<AtomicU64>);

impl VolatileOffsets {
    /// Each broker incarnation can assign 2^40 offsets per topic, or at least half as many after a
    /// restore.
    const START_BITS: u32 = 40;

    pub(crate) fn starting(incarnation: Incarnation, view: &Catalog) -> VolatileOffsets {
        let first = u64::from(incarnation.0) << Self::START_BITS | view.volatile_offset_shift();
        VolatileOffsets(Arc::new(AtomicU64::new(first)))
    }

    pub(super) fn next(&self) -> Offset {
        Offset(self.0.load(Ordering::Relaxed))
    }

    /// Reserves `count` offsets starting at [`next`](Self::next). Only the topic's actor may call
    /// this.
    pub(super) fn take(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }
}
