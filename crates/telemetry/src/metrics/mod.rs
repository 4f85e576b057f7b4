//! The broker's Prometheus metrics.
//!
//! ```text
//! topics, subscriptions ─▶ metric blocks ─▶ rows ──┐
//! RPCs, log, catalog, process ─▶ broker-wide stats ┴─▶ scrape ─▶ text, history
//! ```
//!
//! Each loaded topic and subscription owns a block of atomic values, so counting a message takes no
//! lock and never waits for a scrape. Only a bounded number of topics and subscriptions get their
//! own series. There is no global registry, so brokers in one process have separate metrics.

mod block;
mod block_registry;
mod broker_stats;
mod depth;
mod edge;
mod history;
mod list;
mod mqtt;
mod queue;
mod ranking;
mod reference;
mod scrape;
mod selector;
#[cfg(test)]
mod tests;

pub use broker_stats::{
    BrokerWideStats, COPY_STATE_LABELS, CopyStats, HANDSHAKE_FAILURE_LABELS, HEALTH_PROBLEM_LABELS,
    LISTENER_LABELS, LimitStats, ProcessUsage, ReplicationStats,
};
pub use depth::{DepthRow, DepthStats};
pub use edge::{EdgeGauges, EdgeMetrics, EdgeStats};
pub use history::{SAMPLE_INTERVAL, SeriesHistory};
pub use mqtt::{MqttClose, MqttResult, MqttStats};
pub use queue::QueueMetrics;
pub use selector::Selector;

use block::{MetricBlock, MetricBlockLayout, MetricCell};
use block_registry::{BlockName, GaugeExportRules, MetricBlockRegistry, Ranking};
use danube_core::delivery::{DeliveryNotice, DeliveryStats};
use danube_core::prefetch::CacheLines;
use danube_core::{FaultKind, SubscriptionName, TopicName, ValidationPolicy, WallMs};
use history::MetricHistory;
use list::{
    SUBSCRIPTION_BUCKETS, SubscriptionCounter, SubscriptionGauge, SubscriptionHistogram,
    TOPIC_BUCKETS, TopicCounter, TopicGauge, TopicHistogram,
};
use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use scrape::Scrape;
use std::sync::Arc;
use std::time::Duration;

/// Labels of the RPC counter.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CallLabels {
    service: &'static str,
    method: &'static str,
    result: &'static str,
}

/// Generates the page `docs/reference/metrics.md` from the metric definitions.
pub fn metrics_page() -> String {
    reference::page()
}

/// Returns the name, type and labels of each metric, one metric per line.
pub fn metrics_contract() -> String {
    reference::contract()
}

/// All metrics of one broker.
pub struct Metrics {
    calls: Family<CallLabels, Counter>,
    topics: Arc<MetricBlockRegistry>,
    subscriptions: Arc<MetricBlockRegistry>,
    queues: Arc<MetricBlockRegistry>,
    loads: MetricCell,
    unloads: Arc<MetricCell>,
    history: Mutex<MetricHistory>,
    edge: EdgeMetrics,
    mqtt: Arc<MqttStats>,
}

static TOPIC: MetricBlockLayout = MetricBlockLayout {
    gauges: TopicGauge::LEN,
    counters: TopicCounter::LEN,
    histograms: &TOPIC_BUCKETS,
};

static SUBSCRIPTION: MetricBlockLayout = MetricBlockLayout {
    gauges: SubscriptionGauge::LEN,
    counters: SubscriptionCounter::LEN,
    histograms: &SUBSCRIPTION_BUCKETS,
};

/// Converts a stored subscription gauge to its exported value. The publish time of the oldest
/// unacknowledged message becomes an age in seconds.
fn export_subscription_gauge(index: usize, stored: u64, wall_ms: u64) -> f64 {
    if index == SubscriptionGauge::OldestAt as usize && stored > 0 {
        return wall_ms.saturating_sub(stored) as f64 / 1_000.0;
    }
    stored as f64
}

impl Metrics {
    pub fn new(options: &MetricsOptions) -> Metrics {
        let plain: fn(usize, u64, u64) -> f64 = |_, stored, _| stored as f64;
        let topics = MetricBlockRegistry::new(
            options.topics_max as usize,
            1,
            &TOPIC,
            Ranking { traffic: TopicCounter::MessagesIn as usize, attention_gauge: None },
            GaugeExportRules { export: plain, is_max: |_| false },
        );
        let subscriptions = MetricBlockRegistry::new(
            options.subscriptions_max as usize,
            2,
            &SUBSCRIPTION,
            Ranking {
                traffic: SubscriptionCounter::MessagesOut as usize,
                attention_gauge: Some(SubscriptionGauge::TerminalBlocked as usize),
            },
            GaugeExportRules {
                export: export_subscription_gauge,
                is_max: |index| index == SubscriptionGauge::OldestAt as usize,
            },
        );
        Metrics {
            calls: Family::default(),
            topics: Arc::new(topics),
            subscriptions: Arc::new(subscriptions),
            queues: Arc::new(queue::registry(options.topics_max as usize)),
            loads: MetricCell::default(),
            unloads: Arc::default(),
            history: Mutex::default(),
            edge: EdgeMetrics::default(),
            mqtt: Arc::default(),
        }
    }

    pub fn mqtt(&self) -> &MqttStats {
        &self.mqtt
    }

    pub fn edge(&self) -> &EdgeMetrics {
        &self.edge
    }

    /// Chooses the subscriptions whose backlog gauges get their own series.
    pub fn depth_stats(&self, rows: Vec<DepthRow>) -> DepthStats {
        DepthStats::new(rows, self.subscriptions.own_max())
    }

    /// Counts one completed RPC.
    pub fn call(&self, service: &'static str, method: &'static str, result: &'static str) {
        self.calls.get_or_create(&CallLabels { service, method, result }).inc();
    }

    /// Registers the metrics of a newly loaded topic. Dropping the last handle unregisters them.
    pub fn topic(&self, name: &TopicName) -> Arc<TopicMetrics> {
        self.loads.add(1);
        let names = (name.clone(), None);
        Arc::new(TopicMetrics {
            block: self.topics.add(names.clone()),
            names,
            registry: Arc::clone(&self.topics),
            unloads: Arc::clone(&self.unloads),
        })
    }

    /// Registers the metrics of a newly loaded subscription. Dropping the handle unregisters them.
    pub fn subscription(
        &self,
        topic: &TopicName,
        subscription: &SubscriptionName,
    ) -> SubscriptionMetrics {
        let names = (topic.clone(), Some(subscription.clone()));
        SubscriptionMetrics {
            block: self.subscriptions.add(names.clone()),
            names,
            registry: Arc::clone(&self.subscriptions),
        }
    }

    /// Registers the metrics of a subscription's attempts. Dropping the handle unregisters them.
    pub fn queue(&self, topic: &TopicName, subscription: &SubscriptionName) -> QueueMetrics {
        QueueMetrics::register(&self.queues, (topic.clone(), Some(subscription.clone())))
    }

    /// Takes a snapshot of all metrics. `now` is the elapsed time on the broker's monotonic clock.
    fn scrape(&self, stats: BrokerWideStats, now: Duration, wall: WallMs) -> Scrape {
        Scrape {
            calls: self.calls.clone(),
            stats: BrokerWideStats {
                loads: self.loads.get(),
                unloads: self.unloads.get(),
                edge: self.edge.stats(),
                mqtt: Arc::clone(&self.mqtt),
                ..stats
            },
            topics: self.topics.rows(now, wall.0),
            subscriptions: self.subscriptions.rows(now, wall.0),
            queues: self.queues.rows(now, wall.0),
            topic_sums: self.topics.sums(),
            subscription_sums: self.subscriptions.sums(),
        }
    }

    /// Renders all metrics as OpenMetrics text.
    pub fn render(&self, stats: BrokerWideStats, now: Duration, wall: WallMs) -> String {
        self.scrape(stats, now, wall).text()
    }

    /// Adds a sample to the one-hour metric history.
    pub fn record_history(&self, stats: BrokerWideStats, now: Duration, wall: WallMs) {
        let sample = history::sample(&self.scrape(stats, now, wall));
        self.history.lock().record(wall, sample);
    }

    /// Returns the current value and the history since `since` of each series that matches
    /// `selectors`. An empty list selects all metrics for which history is kept.
    pub fn query_history(
        &self,
        stats: BrokerWideStats,
        now: Duration,
        wall: WallMs,
        selectors: &[Selector],
        since: WallMs,
    ) -> Vec<SeriesHistory> {
        let sample = history::sample(&self.scrape(stats, now, wall));
        self.history.lock().query(sample, selectors, since)
    }
}

/// The metrics of one loaded topic.
pub struct TopicMetrics {
    block: MetricBlock,
    names: BlockName,
    registry: Arc<MetricBlockRegistry>,
    unloads: Arc<MetricCell>,
}

impl Drop for TopicMetrics {
    fn drop(&mut self) {
        self.registry.remove(&self.names, &self.block);
        self.unloads.add(1);
    }
}

impl TopicMetrics {
    /// Returns the cache lines written in each iteration of the topic's actor, for prefetching.
    pub fn actor_cache_lines(&self) -> [CacheLines; 2] {
        [
            CacheLines::of(&self.block),
            CacheLines::of(&self.block.counters()[TopicCounter::NotifierPolls as usize]),
        ]
    }

    fn count(&self, counter: TopicCounter, count: u64) {
        self.block.counters()[counter as usize].add(count);
    }

    fn gauge(&self, gauge: TopicGauge, value: u64) {
        self.block.gauges()[gauge as usize].set(value);
    }

    fn observe(&self, index: TopicHistogram, value: u64, times: u64) {
        self.block.observe(index as usize, value, times, MetricCell::add);
    }

    /// Counts a batch of messages that was stored and acknowledged to its producer.
    pub fn published(&self, count: usize, bytes: usize, latency: Duration) {
        self.stored(count, bytes, latency);
        self.count(TopicCounter::Sent, count as u64);
    }

    /// Counts stored messages without counting a producer send, as for dead-letter copies.
    pub fn stored(&self, count: usize, bytes: usize, latency: Duration) {
        let count = count as u64;
        let bytes = bytes as u64;
        self.count(TopicCounter::MessagesIn, count);
        self.count(TopicCounter::BytesIn, bytes);
        self.observe(TopicHistogram::SendLatency, micros(latency), 1);
        self.observe(TopicHistogram::MessageSize, bytes / count.max(1), count);
    }

    /// Counts messages appended to the local log.
    pub fn appended(&self, count: usize, bytes: usize) {
        self.count(TopicCounter::Appends, count as u64);
        self.count(TopicCounter::AppendBytes, bytes as u64);
    }

    /// Counts signals that a finished task has neither consumed nor passed on to a successor.
    pub fn untaken_signals(&self, count: u32) {
        self.count(TopicCounter::UntakenSignals, count.into());
    }

    /// Counts messages whose publish was rejected with an error of `kind`.
    pub fn refused(&self, kind: FaultKind, count: u64) {
        self.count(TopicCounter::refused(kind), count);
    }

    /// Counts a message that was validated against its topic's schema.
    pub fn schema_validated(&self, policy: ValidationPolicy) {
        let counter = match policy {
            ValidationPolicy::Enforce => TopicCounter::CheckedEnforce,
            ValidationPolicy::Warn | ValidationPolicy::None => TopicCounter::CheckedWarn,
        };
        self.count(counter, 1);
    }

    /// Counts a message that failed schema validation.
    pub fn schema_violation(&self, kind: SchemaViolationKind) {
        let counter = match kind {
            SchemaViolationKind::MissingSchemaId => TopicCounter::MissingSchemaId,
            SchemaViolationKind::SubjectMismatch => TopicCounter::SubjectMismatch,
            SchemaViolationKind::UnknownVersion => TopicCounter::UnknownVersion,
            SchemaViolationKind::PayloadInvalid => TopicCounter::PayloadInvalid,
            SchemaViolationKind::UnknownSubject => TopicCounter::UnknownSubject,
            SchemaViolationKind::SchemaUnusable => TopicCounter::SchemaUnusable,
        };
        self.count(counter, 1);
    }

    /// Counts one iteration of the topic's actor. Only that actor may call this, because the
    /// increment is not atomic.
    pub fn actor_iteration(&self, by_timer: bool) {
        let counter =
            if by_timer { TopicCounter::HeartbeatPolls } else { TopicCounter::NotifierPolls };
        self.block.counters()[counter as usize].add_single_writer(1);
    }

    pub fn producers(&self, count: usize) {
        self.gauge(TopicGauge::Producers, count as u64);
    }

    pub fn consumers(&self, count: u64) {
        self.gauge(TopicGauge::Consumers, count);
    }

    pub fn subscriptions(&self, count: usize) {
        self.gauge(TopicGauge::Subscriptions, count as u64);
    }

    /// Sets the number of retained dead letters that have not been replayed.
    pub fn dead_letters(&self, count: u64) {
        self.gauge(TopicGauge::DeadLetters, count);
    }
}

/// The reason why a message failed schema validation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SchemaViolationKind {
    MissingSchemaId,
    SubjectMismatch,
    UnknownVersion,
    PayloadInvalid,
    UnknownSubject,
    SchemaUnusable,
}

/// The metrics of one subscription. Only the topic's actor may update them, because increments are
/// not atomic.
pub struct SubscriptionMetrics {
    block: MetricBlock,
    names: BlockName,
    registry: Arc<MetricBlockRegistry>,
}

impl Drop for SubscriptionMetrics {
    fn drop(&mut self) {
        self.registry.remove(&self.names, &self.block);
    }
}

impl SubscriptionMetrics {
    /// Returns the cache lines written when a delivery is counted, for prefetching.
    pub fn cache_lines(&self) -> CacheLines {
        self.block.cache_lines(0)
    }

    fn count(&self, counter: SubscriptionCounter, count: u64) {
        self.block.counters()[counter as usize].add_single_writer(count);
    }

    fn counted(&self, counter: SubscriptionCounter) -> u64 {
        self.block.counters()[counter as usize].get()
    }

    fn gauge(&self, gauge: SubscriptionGauge, value: u64) {
        self.block.gauges()[gauge as usize].set(value);
    }

    /// Counts a batch of messages passed to a consumer's connection.
    pub fn delivered(&self, count: usize, bytes: usize) {
        self.count(SubscriptionCounter::MessagesOut, count as u64);
        self.count(SubscriptionCounter::BytesOut, bytes as u64);
    }

    /// Records the latency from publish to first delivery for `count` messages. Messages without a
    /// publish time are skipped.
    pub fn delivery_latency(&self, published: WallMs, now: WallMs, count: usize) {
        if published.0 > 0 {
            let ms = now.0.saturating_sub(published.0);
            let index = SubscriptionHistogram::PublishToDeliver as usize;
            self.block.observe(index, ms, count as u64, MetricCell::add_single_writer);
        }
    }

    pub fn dropped(&self, count: u64) {
        self.count(SubscriptionCounter::Dropped, count);
    }

    pub fn note(&self, notice: DeliveryNotice) {
        let counter = match notice {
            DeliveryNotice::Nack(_) => SubscriptionCounter::Nacks,
            DeliveryNotice::AckTimeout(_) => SubscriptionCounter::AckTimeouts,
            DeliveryNotice::Redelivery(_) => SubscriptionCounter::Redeliveries,
            DeliveryNotice::RetryExhausted(_) => SubscriptionCounter::Exhausted,
            DeliveryNotice::DeadLetter(_) => SubscriptionCounter::DeadLetters,
            DeliveryNotice::Dropped(_) => SubscriptionCounter::Dropped,
            DeliveryNotice::Unmatched(_) => SubscriptionCounter::Unmatched,
            DeliveryNotice::Gap { first, end } => {
                self.count(SubscriptionCounter::GapMessages, end.0.saturating_sub(first.0));
                SubscriptionCounter::Gaps
            }
            // `QueueMetrics` records the attempts of tasks.
            DeliveryNotice::Attempt(..) => return,
            // These events are visible in the gauges and log output, and have no counter.
            DeliveryNotice::ConsumerGone(_)
            | DeliveryNotice::DeadLetterFailed(_)
            | DeliveryNotice::Blocked(_) => return,
        };
        self.count(counter, 1);
    }

    /// Counts a stall: the subscription could have made progress but did not.
    pub fn stalled(&self) {
        self.count(SubscriptionCounter::Stalls, 1);
    }

    /// Counts acknowledged messages and lease extensions.
    pub fn settled(&self, acked: u64, extended: u64) {
        self.count(SubscriptionCounter::Acks, acked);
        self.count(SubscriptionCounter::Extensions, extended);
    }

    pub fn unmatched(&self) {
        self.count(SubscriptionCounter::Unmatched, 1);
    }

    /// Returns the number of messages skipped because no consumer's key filter matched.
    pub fn unmatched_total(&self) -> u64 {
        self.counted(SubscriptionCounter::Unmatched)
    }

    /// Returns the number of messages that the subscription has dropped.
    pub fn dropped_total(&self) -> u64 {
        self.counted(SubscriptionCounter::Dropped)
    }

    pub fn active_consumers(&self, count: u64) {
        self.gauge(SubscriptionGauge::ActiveConsumers, count);
    }

    pub fn measure(&self, stats: &DeliveryStats) {
        self.active_consumers(stats.consumers);
        self.gauge(SubscriptionGauge::Lag, stats.backlog);
        self.gauge(SubscriptionGauge::InFlight, stats.queued + stats.in_flight);
        self.gauge(SubscriptionGauge::PendingRedelivery, stats.waiting_redelivery);
        self.gauge(SubscriptionGauge::TerminalBlocked, stats.blocked);
    }

    /// Sets the publish time of the oldest unacknowledged message; 0 means that there is none.
    pub fn oldest_unacked(&self, published: WallMs) {
        self.gauge(SubscriptionGauge::OldestAt, published.0);
    }
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Cardinality limits for `/metrics`. Topics and subscriptions beyond them are summed in the
/// `_rest` series.
#[derive(Debug, Clone)]
pub struct MetricsOptions {
    /// Maximum number of topics with their own metric series.
    pub topics_max: u32,
    /// Maximum number of subscriptions with their own metric series.
    pub subscriptions_max: u32,
}

impl Default for MetricsOptions {
    fn default() -> MetricsOptions {
        MetricsOptions { topics_max: 100, subscriptions_max: 200 }
    }
}
