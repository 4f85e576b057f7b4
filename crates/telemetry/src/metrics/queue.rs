//! The wait times, run times and failures of a queue's subscription.
//!
//! These metrics are stored and registered apart from the other subscription metrics, so that the
//! subscriptions of streams use neither memory nor series for them.

use super::block::{MetricBlock, MetricBlockLayout, MetricCell};
use super::block_registry::{BlockName, GaugeExportRules, MetricBlockRegistry, Ranking};
use super::list::{QUEUE_BUCKETS, QueueCounter, QueueHistogram};
use std::sync::Arc;

static QUEUE: MetricBlockLayout =
    MetricBlockLayout { gauges: 0, counters: QueueCounter::LEN, histograms: &QUEUE_BUCKETS };

/// Creates the registry, in which the `own_max` busiest subscriptions have their own series.
pub(super) fn registry(own_max: usize) -> MetricBlockRegistry {
    let ranking = Ranking { traffic: QueueCounter::Attempts as usize, attention_gauge: None };
    let no_gauges = GaugeExportRules { export: |_, _, _| 0.0, is_max: |_| false };
    MetricBlockRegistry::new(own_max, 2, &QUEUE, ranking, no_gauges)
}

/// The metrics of the attempts of one subscription. Only the topic's actor may update them, because
/// increments are not atomic.
pub struct QueueMetrics {
    block: MetricBlock,
    names: BlockName,
    registry: Arc<MetricBlockRegistry>,
}

impl Drop for QueueMetrics {
    fn drop(&mut self) {
        self.registry.remove(&self.names, &self.block);
    }
}

impl QueueMetrics {
    pub(super) fn register(registry: &Arc<MetricBlockRegistry>, names: BlockName) -> QueueMetrics {
        QueueMetrics { block: registry.add(names.clone()), names, registry: Arc::clone(registry) }
    }

    /// Records that an attempt started after its task had been ready for `wait_ms`.
    pub fn started(&self, wait_ms: u64) {
        self.observe(QueueHistogram::Wait, wait_ms);
    }

    /// Records that an attempt succeeded or failed after `run_ms`.
    pub fn ended(&self, run_ms: u64) {
        self.observe(QueueHistogram::Run, run_ms);
        self.count(QueueCounter::Attempts);
    }

    /// Counts an [ended](Self::ended) attempt as failed.
    pub fn failed(&self) {
        self.count(QueueCounter::Failures);
    }

    fn observe(&self, histogram: QueueHistogram, ms: u64) {
        self.block.observe(histogram as usize, ms, 1, MetricCell::add_single_writer);
    }

    fn count(&self, counter: QueueCounter) {
        self.block.counters()[counter as usize].add_single_writer(1);
    }
}
