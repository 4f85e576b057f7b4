//! Offset assignment for non-reliable topics.

use danube_core::{Incarnation, Offset};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The in-memory offset counter of a `NonReliable` topic. Offsets never repeat: each broker
/// incarnation has its own range, and the counter survives unloading the topic.
#[derive(Clone)]
pub(crate) struct VolatileOffsets(Arc<AtomicU64>);

impl VolatileOffsets {
    /// Each broker incarnation can assign 2^40 offsets per topic.
    const START_BITS: u32 = 40;

    pub(crate) fn starting(incarnation: Incarnation) -> VolatileOffsets {
        VolatileOffsets(Arc::new(AtomicU64::new(u64::from(incarnation.0) << Self::START_BITS)))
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
