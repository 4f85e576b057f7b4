//! Atomic metric values, and snapshots of them.
//!
//! Each topic or subscription gets one block of values when it is loaded, so an update needs no
//! lock, lookup or allocation. Only a value with a single writer may use
//! [`MetricCell::add_single_writer`]; all others must use [`MetricCell::add`].

use danube_core::prefetch::Lines;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// The atomic value of one counter, gauge or histogram bucket.
#[derive(Debug, Default)]
pub(super) struct Number(AtomicU64);

impl Number {
    /// Adds `count` atomically; safe with concurrent writers.
    pub(super) fn add(&self, count: u64) {
        self.0.fetch_add(count, Relaxed);
    }

    /// Adds `count` with a plain load and store, at half the cost of an atomic add. The caller must
    /// be the only writer.
    pub(super) fn add_alone(&self, count: u64) {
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
pub(super) struct Classes {
    /// Inclusive upper bounds in the recorded unit. Larger values go into an extra overflow bucket.
    pub(super) bounds: &'static [u64],
    /// Recorded units per exported unit, such as 1000 for microseconds exported as milliseconds.
    pub(super) per_shown: f64,
}

impl Classes {
    /// Returns the number of cells in the histogram: one per bound, the overflow bucket and the
    /// sum.
    fn len(&self) -> usize {
        self.bounds.len() + 2
    }
}

/// The layout of a metric block: gauges first, then counters, then histograms.
#[derive(Debug)]
pub(super) struct Layout {
    pub(super) gauges: usize,
    pub(super) counters: usize,
    pub(super) histograms: &'static [&'static Classes],
}

/// The metric values of one topic or subscription, stored contiguously to reduce cache misses.
/// Clones share the same values.
#[derive(Debug, Clone)]
pub(super) struct Block {
    layout: &'static Layout,
    numbers: Arc<[Number]>,
}

impl Block {
    pub(super) fn new(layout: &'static Layout) -> Block {
        let classes: usize = layout.histograms.iter().map(|classes| classes.len()).sum();
        let len = layout.gauges + layout.counters + classes;
        Block { layout, numbers: (0..len).map(|_| Number::default()).collect() }
    }

    pub(super) fn is(&self, other: &Block) -> bool {
        Arc::ptr_eq(&self.numbers, &other.numbers)
    }

    pub(super) fn gauges(&self) -> &[Number] {
        &self.numbers[..self.layout.gauges]
    }

    pub(super) fn counters(&self) -> &[Number] {
        &self.numbers[self.layout.gauges..][..self.layout.counters]
    }

    fn histogram(&self, place: usize) -> &[Number] {
        let Layout { gauges, counters, histograms } = self.layout;
        let before: usize = histograms[..place].iter().map(|classes| classes.len()).sum();
        &self.numbers[gauges + counters + before..][..histograms[place].len()]
    }

    /// Returns the cache lines that hold the histograms and the counters from index `first` on.
    pub(super) fn lines(&self, first: usize) -> Lines {
        Lines::of(&self.numbers[self.layout.gauges + first..])
    }

    /// Records `times` observations of `value` in a histogram. `add` selects the atomic or the
    /// single-writer increment.
    pub(super) fn observe(&self, place: usize, value: u64, times: u64, add: fn(&Number, u64)) {
        let (bounds, numbers) = (self.layout.histograms[place].bounds, self.histogram(place));
        add(&numbers[bounds.partition_point(|bound| *bound < value)], times);
        add(&numbers[bounds.len() + 1], value.saturating_mul(times));
    }

    /// Returns a snapshot of the counters and histograms.
    pub(super) fn counted(&self) -> Counted {
        let read = |numbers: &[Number]| numbers.iter().map(Number::get).collect();
        let histograms = (0..self.layout.histograms.len()).map(|place| read(self.histogram(place)));
        Counted { counters: read(self.counters()), histograms: histograms.collect() }
    }
}

/// A snapshot of counters and histograms. Snapshots can be added and subtracted.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Counted {
    pub(super) counters: Vec<u64>,
    /// For each histogram, the bucket counts followed by the sum.
    pub(super) histograms: Vec<Vec<u64>>,
}

impl Counted {
    /// Adds `other` element by element, growing this snapshot if `other` has more values.
    pub(super) fn add(&mut self, other: &Counted) {
        add(&mut self.counters, &other.counters);
        self.histograms.resize_with(self.histograms.len().max(other.histograms.len()), Vec::new);
        for (mine, theirs) in self.histograms.iter_mut().zip(&other.histograms) {
            add(mine, theirs);
        }
    }

    /// Returns this snapshot minus `other`, saturating at zero.
    pub(super) fn without(&self, other: &Counted) -> Counted {
        let empty = Vec::new();
        let histograms = self.histograms.iter().enumerate();
        Counted {
            counters: without(&self.counters, &other.counters),
            histograms: histograms
                .map(|(index, mine)| without(mine, other.histograms.get(index).unwrap_or(&empty)))
                .collect(),
        }
    }
}

fn add(mine: &mut Vec<u64>, theirs: &[u64]) {
    mine.resize(mine.len().max(theirs.len()), 0);
    for (mine, theirs) in mine.iter_mut().zip(theirs) {
        *mine = mine.wrapping_add(*theirs);
    }
}

fn without(mine: &[u64], theirs: &[u64]) -> Vec<u64> {
    let theirs = theirs.iter().chain(std::iter::repeat(&0));
    mine.iter().zip(theirs).map(|(mine, theirs)| mine.saturating_sub(*theirs)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    static CLASSES: Classes = Classes { bounds: &[10, 100], per_shown: 1.0 };

    #[test]
    fn what_is_counted_adds_up() {
        static LAYOUT: Layout = Layout { gauges: 1, counters: 2, histograms: &[&CLASSES] };
        let block = Block::new(&LAYOUT);
        block.gauges()[0].set(9);
        block.counters()[0].add(3);
        block.counters()[1].add_alone(4);
        block.observe(0, 10, 1, Number::add);
        block.observe(0, 11, 2, Number::add);
        block.observe(0, 1_000, 1, Number::add_alone);
        let before = block.counted();
        assert_eq!(before.counters, [3, 4]);
        assert_eq!(before.histograms, [[1, 2, 1, 1_032]]);
        block.counters()[0].add(1);
        let after = block.counted();
        assert_eq!(after.without(&before).counters, [1, 0]);
        assert_eq!(after.without(&Counted::default()), after);
        let mut sum = Counted::default();
        sum.add(&before);
        sum.add(&after.without(&before));
        assert_eq!(sum, after);
    }
}
