//! A registry of the metric blocks of all topics, or of all subscriptions. A scrape gets one row
//! per block that has its own series, and one `_rest` row for the others.
//!
//! The registry's lock is taken only to load, unload and scrape, never to count a message.

use super::block::{CounterSnapshot, MetricBlock, MetricBlockLayout};
use super::ranking::{SeriesRank, choose};
use danube_core::{SubscriptionName, TopicName};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

/// Label value of the row that sums all entries without their own series. It cannot collide with a
/// topic name, which begins with a slash.
pub(super) const REST: &str = "_rest";

/// The label values that identify a row: the topic and, if applicable, the subscription.
pub(super) type RowLabelValues = Vec<String>;

/// The topic and, if applicable, the subscription that a block belongs to.
pub(super) type BlockName = (TopicName, Option<SubscriptionName>);

fn label_values((topic, subscription): &BlockName) -> RowLabelValues {
    std::iter::once(topic.to_string()).chain(subscription.iter().map(ToString::to_string)).collect()
}

/// Rules for exporting gauges and for aggregating them in the `_rest` row.
pub(super) struct GaugeExportRules {
    /// Computes a gauge's exported value from its index, its stored value and the wall-clock time
    /// in milliseconds.
    pub(super) export: fn(usize, u64, u64) -> f64,
    /// Whether the gauge at an index is aggregated by maximum rather than by sum.
    pub(super) is_max: fn(usize) -> bool,
}

/// The values by which metric blocks are ranked to decide which get their own series.
pub(super) struct Ranking {
    /// Index of the counter that measures traffic.
    pub(super) traffic: usize,
    /// Index of a gauge that, when above 0, gives the block priority regardless of traffic.
    pub(super) attention_gauge: Option<usize>,
}

/// The scraped values of one topic or subscription, or of the `_rest` aggregate.
#[derive(Debug)]
pub(super) struct ScrapeRow {
    pub(super) names: RowLabelValues,
    pub(super) counted: CounterSnapshot,
    pub(super) gauges: Vec<f64>,
    /// Whether the row's series resume after a gap, so that their values include older counts.
    pub(super) is_resumed: bool,
}

struct Entry {
    block: MetricBlock,
    rank: SeriesRank,
}

#[derive(Default)]
struct Entries {
    by_name: BTreeMap<BlockName, Entry>,
    /// Counts that unregistered blocks contributed to the `_rest` row.
    removed_rest: CounterSnapshot,
    /// Counter totals of all unregistered blocks, whichever row reported them.
    removed_totals: Vec<u64>,
    last_scrape_at: Option<Duration>,
    /// Whether a `_rest` row has been exported. From then on, every scrape includes it.
    has_rest: bool,
}

/// The metric blocks of all loaded topics, or of all loaded subscriptions.
pub(super) struct MetricBlockRegistry {
    own_max: usize,
    /// Number of labels that identify a block.
    names: usize,
    layout: &'static MetricBlockLayout,
    ranking: Ranking,
    gauges: GaugeExportRules,
    entries: Mutex<Entries>,
}

impl MetricBlockRegistry {
    pub(super) fn new(
        own_max: usize,
        names: usize,
        layout: &'static MetricBlockLayout,
        ranking: Ranking,
        gauges: GaugeExportRules,
    ) -> MetricBlockRegistry {
        MetricBlockRegistry { own_max, names, layout, ranking, gauges, entries: Mutex::default() }
    }

    /// Returns the maximum number of topics or subscriptions that get their own metric series.
    pub(super) fn own_max(&self) -> usize {
        self.own_max
    }

    /// Registers a new metric block under `names`, replacing any existing one.
    pub(super) fn add(&self, names: BlockName) -> MetricBlock {
        let block = MetricBlock::new(self.layout);
        let entry = Entry { block: block.clone(), rank: SeriesRank::default() };
        let mut entries = self.entries.lock();
        if let Some(replaced) = entries.by_name.insert(names, entry) {
            entries.account_removed(&replaced);
        }
        block
    }

    /// Unregisters `block`, unless a newer block has already replaced it.
    pub(super) fn remove(&self, names: &BlockName, block: &MetricBlock) {
        let mut entries = self.entries.lock();
        let is_same_block = |entry: &Entry| entry.block.ptr_eq(block);
        if entries.by_name.get(names).is_some_and(is_same_block)
            && let Some(removed) = entries.by_name.remove(names)
        {
            entries.account_removed(&removed);
        }
    }

    /// Returns each counter summed over all blocks, including unregistered ones.
    pub(super) fn sums(&self) -> Vec<u64> {
        let entries = self.entries.lock();
        let mut sum = entries.removed_totals.clone();
        for entry in entries.by_name.values() {
            sum.resize(sum.len().max(entry.block.counters().len()), 0);
            for (sum, counter) in sum.iter_mut().zip(entry.block.counters()) {
                *sum = sum.wrapping_add(counter.get());
            }
        }
        sum
    }

    /// Updates the ranking and returns the rows of a scrape. `now` is monotonic time and `wall_ms`
    /// is wall-clock time.
    pub(super) fn rows(&self, now: Duration, wall_ms: u64) -> Vec<ScrapeRow> {
        let mut entries = self.entries.lock();
        let elapsed = now.saturating_sub(entries.last_scrape_at.unwrap_or(now));
        entries.last_scrape_at = Some(now);
        for Entry { block, rank } in entries.by_name.values_mut() {
            let needs_attention =
                self.ranking.attention_gauge.is_some_and(|gauge| block.gauges()[gauge].get() > 0);
            rank.update(block.counters()[self.ranking.traffic].get(), needs_attention, elapsed);
        }
        let own = {
            let ranks: Vec<&SeriesRank> =
                entries.by_name.values().map(|entry| &entry.rank).collect();
            choose(&ranks, self.own_max)
        };
        let mut rows = Vec::with_capacity(own.len().min(self.own_max) + 1);
        let mut rest =
            RestAggregate { counted: entries.removed_rest.clone(), ..RestAggregate::default() };
        for ((names, Entry { block, rank }), own) in entries.by_name.iter_mut().zip(own) {
            let counted = block.snapshot();
            rank.assign(own, &counted);
            let (in_own, in_rest) = rank.split(&counted);
            rest.counted.add(&in_rest);
            let gauges = block.gauges().iter().enumerate();
            let gauges =
                gauges.map(|(index, current)| (self.gauges.export)(index, current.get(), wall_ms));
            if own {
                let gauges = gauges.collect();
                let names = label_values(names);
                let is_resumed = rank.is_resumed();
                rows.push(ScrapeRow { names, counted: in_own, gauges, is_resumed });
            } else {
                rest.add_gauges(gauges, self.gauges.is_max);
            }
        }
        entries.has_rest |= rest.is_used || rest.counted.counters.iter().any(|count| *count > 0);
        if entries.has_rest {
            rows.push(rest.row(self.names, &MetricBlock::new(self.layout)));
        }
        rows
    }
}

impl Entries {
    fn account_removed(&mut self, removed: &Entry) {
        let counted = removed.block.snapshot();
        let (_, in_rest) = removed.rank.split(&counted);
        self.removed_rest.add(&in_rest);
        let mut all = CounterSnapshot {
            counters: std::mem::take(&mut self.removed_totals),
            histograms: Vec::new(),
        };
        all.add(&CounterSnapshot { histograms: Vec::new(), ..counted });
        self.removed_totals = all.counters;
    }
}

/// Accumulates the `_rest` row from the blocks that have no series of their own.
#[derive(Default)]
struct RestAggregate {
    counted: CounterSnapshot,
    gauges: Vec<f64>,
    is_used: bool,
}

impl RestAggregate {
    fn add_gauges(&mut self, gauges: impl Iterator<Item = f64>, is_max: fn(usize) -> bool) {
        self.is_used = true;
        for (index, value) in gauges.enumerate() {
            match self.gauges.get_mut(index) {
                Some(current) if is_max(index) => *current = current.max(value),
                Some(current) => *current += value,
                None => self.gauges.push(value),
            }
        }
    }

    fn row(mut self, names: usize, empty: &MetricBlock) -> ScrapeRow {
        self.counted.add(&empty.snapshot());
        self.gauges.resize(empty.gauges().len(), 0.0);
        let names = vec![REST.to_owned(); names];
        ScrapeRow { names, counted: self.counted, gauges: self.gauges, is_resumed: false }
    }
}
