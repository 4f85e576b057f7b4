//! Live numbers and what they were at one moment.
//!
//! A topic or subscription has one block of them, made when it is loaded. Counting is an addition
//! to a word of that block: no lock, no look-up, no allocation.
//!
//! Law: a number that only its topic's actor counts may use [`Number::add_alone`]; everything else
//! uses [`Number::add`].

use danube_core::prefetch::Lines;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// One number.
#[derive(Debug, Default)]
pub(super) struct Number(AtomicU64);

impl Number {
    /// Adds, whoever else does.
    pub(super) fn add(&self, count: u64) {
        self.0.fetch_add(count, Relaxed);
    }

    /// Adds, when nobody else does at the same time: half the cost.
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

/// How the values of a histogram are classed and shown.
#[derive(Debug)]
pub(super) struct Classes {
    /// Upper bounds in the unit that is counted in; what is larger goes into one class more.
    pub(super) bounds: &'static [u64],
    /// So many of that unit are one of the unit that is shown.
    pub(super) per_shown: f64,
}

impl Classes {
    /// Numbers of a histogram: its classes, then the sum.
    fn len(&self) -> usize {
        self.bounds.len() + 2
    }
}

/// What a block has, in this order.
#[derive(Debug)]
pub(super) struct Layout {
    pub(super) gauges: usize,
    pub(super) counters: usize,
    pub(super) histograms: &'static [&'static Classes],
}

/// The live numbers of one topic or subscription, side by side: with many topics each further place in memory is a wait. A
/// clone is the same block.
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

    /// Where its counters from `first` on are, and its histograms.
    pub(super) fn lines(&self, first: usize) -> Lines {
        Lines::of(&self.numbers[self.layout.gauges + first..])
    }

    /// Counts `value` so many times in a histogram, by one of the two ways to `add`.
    pub(super) fn observe(&self, place: usize, value: u64, times: u64, add: fn(&Number, u64)) {
        let (bounds, numbers) = (self.layout.histograms[place].bounds, self.histogram(place));
        add(&numbers[bounds.partition_point(|bound| *bound < value)], times);
        add(&numbers[bounds.len() + 1], value.saturating_mul(times));
    }

    /// What it has counted so far.
    pub(super) fn counted(&self) -> Counted {
        let read = |numbers: &[Number]| numbers.iter().map(Number::get).collect();
        let histograms = (0..self.layout.histograms.len()).map(|place| read(self.histogram(place)));
        Counted { counters: read(self.counters()), histograms: histograms.collect() }
    }
}

/// What was counted up to one moment. Two of them can be added and taken from one another.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Counted {
    pub(super) counters: Vec<u64>,
    /// By class, then the sum.
    pub(super) histograms: Vec<Vec<u64>>,
}

impl Counted {
    /// Adds `other`, which may have more kinds of numbers than this has met so far.
    pub(super) fn add(&mut self, other: &Counted) {
        add(&mut self.counters, &other.counters);
        self.histograms.resize_with(self.histograms.len().max(other.histograms.len()), Vec::new);
        for (mine, theirs) in self.histograms.iter_mut().zip(&other.histograms) {
            add(mine, theirs);
        }
    }

    /// This without `other`.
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
