//! Atomic metric values, and snapshots of them.
//!
//! Each topic or subscription gets one block of values when it is loaded, so an update needs no
//! lock, lookup or allocation. Only a value with a single writer may use
//! [`MetricCell::add_single_writer`]; all others must use [`MetricCell::add`].

use danube_core::lazy_box::SharedDefault;
use danube_core::prefetch::CacheLines;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// The atomic value of one counter, gauge or histogram bucket.
#[derive(Debug, Default)]
pub(super) struct MetricCell(AtomicU64);

impl MetricCell {
    /// Adds `count` atomically; safe with concurrent writers.
    pub(super) fn add(&self, count: u64) {
        self.0.fetch_add(count, Relaxed);
    }

    /// Adds `count` with a plain load and store, at half the cost of an atomic add. The caller must
    /// be the only writer.
    pub(super) fn add_single_writer(&self, count: u64) {
        self.0.store(self.0.load(Relaxed).wrapping_add(count), Relaxed);
    }

    pub(super) fn set(&self, value: u64) {
        self.0.store(value, Relaxed);
    }

    pub(super) fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// The bucket bounds and export unit of a histogram.
#[derive(Debug)]
pub(super) struct HistogramBuckets {
    /// Inclusive upper bounds in the recorded unit. Larger values go into an extra overflow bucket.
    pub(super) bounds: &'static [u64],
    /// Recorded units per exported unit, such as 1000 for microseconds exported as milliseconds.
    pub(super) units_per_exported: f64,
}

impl HistogramBuckets {
    /// Returns the number of cells in the histogram: one per bound, the overflow bucket and the
    /// sum.
    fn len(&self) -> usize {
        self.bounds.len() + 2
    }
}

/// The layout of a metric block: gauges first, then counters, then histograms.
#[derive(Debug)]
pub(super) struct MetricBlockLayout {
    pub(super) gauges: usize,
    pub(super) counters: usize,
    pub(super) histograms: &'static [&'static HistogramBuckets],
}

/// The metric values of one topic or subscription, stored contiguously to reduce cache misses.
/// Clones share the same values.
#[derive(Debug, Clone)]
pub(super) struct MetricBlock {
    layout: &'static MetricBlockLayout,
    cells: Arc<[MetricCell]>,
}

impl MetricBlock {
    /// Returns the cache lines that hold the histograms and the counters from index `first` on.
    pub(super) fn cache_lines(&self, first: usize) -> CacheLines {
        CacheLines::of(&self.cells[self.layout.gauges + first..])
    }

    pub(super) fn new(layout: &'static MetricBlockLayout) -> MetricBlock {
        let buckets: usize = layout.histograms.iter().map(|buckets| buckets.len()).sum();
        let len = layout.gauges + layout.counters + buckets;
        MetricBlock { layout, cells: (0..len).map(|_| MetricCell::default()).collect() }
    }

    pub(super) fn ptr_eq(&self, other: &MetricBlock) -> bool {
        Arc::ptr_eq(&self.cells, &other.cells)
    }

    pub(super) fn gauges(&self) -> &[MetricCell] {
        &self.cells[..self.layout.gauges]
    }

    pub(super) fn counters(&self) -> &[MetricCell] {
        &self.cells[self.layout.gauges..][..self.layout.counters]
    }

    fn histogram(&self, index: usize) -> &[MetricCell] {
        let MetricBlockLayout { gauges, counters, histograms } = self.layout;
        let before: usize = histograms[..index].iter().map(|buckets| buckets.len()).sum();
        &self.cells[gauges + counters + before..][..histograms[index].len()]
    }

    /// Records `times` observations of `value` in a histogram. `add` selects the atomic or the
    /// single-writer increment.
    pub(super) fn observe(&self, index: usize, value: u64, times: u64, add: fn(&MetricCell, u64)) {
        let bounds = self.layout.histograms[index].bounds;
        let cells = self.histogram(index);
        add(&cells[bounds.partition_point(|bound| *bound < value)], times);
        add(&cells[bounds.len() + 1], value.saturating_mul(times));
    }

    /// Returns a snapshot of the counters and histograms.
    pub(super) fn snapshot(&self) -> CounterSnapshot {
        let read = |cells: &[MetricCell]| cells.iter().map(MetricCell::get).collect();
        let histograms = (0..self.layout.histograms.len()).map(|index| read(self.histogram(index)));
        CounterSnapshot { counters: read(self.counters()), histograms: histograms.collect() }
    }
}

/// A snapshot of counters and histograms. Snapshots can be added and subtracted.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct CounterSnapshot {
    pub(super) counters: Vec<u64>,
    /// For each histogram, the bucket counts followed by the sum.
    pub(super) histograms: Vec<Vec<u64>>,
}

impl SharedDefault for CounterSnapshot {
    fn shared_default() -> &'static CounterSnapshot {
        static EMPTY: CounterSnapshot =
            CounterSnapshot { counters: Vec::new(), histograms: Vec::new() };
        &EMPTY
    }
}

impl CounterSnapshot {
    /// Adds `other` element by element, growing this snapshot if `other` has more values.
    pub(super) fn add(&mut self, other: &CounterSnapshot) {
        add(&mut self.counters, &other.counters);
        self.histograms.resize_with(self.histograms.len().max(other.histograms.len()), Vec::new);
        for (left, right) in self.histograms.iter_mut().zip(&other.histograms) {
            add(left, right);
        }
    }

    /// Returns this snapshot minus `other`, saturating at zero.
    pub(super) fn subtract(&self, other: &CounterSnapshot) -> CounterSnapshot {
        let empty = Vec::new();
        let histograms = self.histograms.iter().enumerate();
        CounterSnapshot {
            counters: subtract(&self.counters, &other.counters),
            histograms: histograms
                .map(|(index, left)| subtract(left, other.histograms.get(index).unwrap_or(&empty)))
                .collect(),
        }
    }
}

fn add(left: &mut Vec<u64>, right: &[u64]) {
    left.resize(left.len().max(right.len()), 0);
    for (left, right) in left.iter_mut().zip(right) {
        *left = left.wrapping_add(*right);
    }
}

fn subtract(left: &[u64], right: &[u64]) -> Vec<u64> {
    let right = right.iter().chain(std::iter::repeat(&0));
    left.iter().zip(right).map(|(left, right)| left.saturating_sub(*right)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    static BUCKETS: HistogramBuckets =
        HistogramBuckets { bounds: &[10, 100], units_per_exported: 1.0 };

    #[test]
    fn snapshots_add_and_subtract() {
        static LAYOUT: MetricBlockLayout =
            MetricBlockLayout { gauges: 1, counters: 2, histograms: &[&BUCKETS] };
        let block = MetricBlock::new(&LAYOUT);
        block.gauges()[0].set(9);
        block.counters()[0].add(3);
        block.counters()[1].add_single_writer(4);
        block.observe(0, 10, 1, MetricCell::add);
        block.observe(0, 11, 2, MetricCell::add);
        block.observe(0, 1_000, 1, MetricCell::add_single_writer);
        let before = block.snapshot();
        assert_eq!(before.counters, [3, 4]);
        assert_eq!(before.histograms, [[1, 2, 1, 1_032]]);
        block.counters()[0].add(1);
        let after = block.snapshot();
        assert_eq!(after.subtract(&before).counters, [1, 0]);
        assert_eq!(after.subtract(&CounterSnapshot::default()), after);
        let mut sum = CounterSnapshot::default();
        sum.add(&before);
        sum.add(&after.subtract(&before));
        assert_eq!(sum, after);
    }
}
