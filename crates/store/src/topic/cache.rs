//! The tail cache: one memory budget with FIFO eviction for the recent batches of all topics. The
//! batches live in their topics; the writer thread owns the eviction order.
//!
//! Invariant: a topic's cached batches are always its most recent ones, without a gap.

use crate::format::batch::RecordBatch;
use crate::topic::{CachedBatch, Topic};
use danube_core::prefetch::CacheLines;
use std::collections::VecDeque;
use std::sync::Arc;

/// Estimated memory overhead per cached batch, in bytes.
const BATCH_OVERHEAD: usize = 224;

/// Tracks the eviction order and total size of the cached batches.
#[derive(Debug)]
pub(crate) struct TailCache {
    order: VecDeque<(Arc<Topic>, usize)>,
    bytes: usize,
    bytes_max: usize,
}

impl TailCache {
    pub(crate) fn new(bytes_max: usize) -> TailCache {
        TailCache { order: VecDeque::new(), bytes: 0, bytes_max }
    }

    /// Returns the memory currently used by cached batches, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the memory that caching `batch` takes, in bytes.
    pub(crate) fn cost(batch: &RecordBatch) -> usize {
        batch.byte_len() + batch.index_bytes() + BATCH_OVERHEAD
    }

    /// Accounts for a new cached batch of `topic`, and evicts the oldest batches until the cache
    /// fits its budget.
    pub(crate) fn record_insert(&mut self, topic: &Arc<Topic>, cost: usize) {
        self.order.push_back((Arc::clone(topic), cost));
        self.bytes += cost;
        while self.bytes > self.bytes_max {
            let Some((topic, cost)) = self.order.pop_front() else { break };
            self.bytes -= cost;
            self.prefetch();
            let evicted: Option<CachedBatch> = topic.state.lock().evict_cached();
            drop(evicted);
        }
        if self.order.is_empty() {
            self.order.shrink_to_fit();
        }
    }

    /// Prefetches into the CPU cache the memory that the next evictions will access. The topic, its
    /// cache entry and the batch are dependent loads, so each is fetched a different number of
    /// evictions ahead.
    fn prefetch(&self) {
        let topic = |at: usize| self.order.get(at).map(|(topic, _)| topic);
        let oldest = |at, lines: fn(&CachedBatch) -> CacheLines| {
            topic(at)?.state.lock().cached.front().map(lines)
        };
        let ahead = [
            topic(6).map(CacheLines::shared),
            oldest(3, CacheLines::of),
            oldest(1, |cached| cached.batch.lines()),
        ];
        ahead.into_iter().flatten().for_each(CacheLines::prefetch);
    }
}
