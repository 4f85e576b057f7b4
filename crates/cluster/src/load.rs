//! Load balancing: each broker measures its own load, and the leader collects the reports and moves
//! topics.
//!
//! The policy is in `danube_catalog::balance`. Each decision uses fresh reports; they are neither
//! cached nor stored in the catalog.

use crate::client::Peers;
use crate::{drain, reports};
use danube_broker_node::CatalogClient;
use danube_broker_telemetry::Clock;
use danube_broker_telemetry::metrics::ProcessUsage;
use danube_broker_topics::Topics;
use danube_catalog::Catalog;
use danube_catalog::balance::{Balancer, BrokerLoadReport, LoadModel, PlannedMove, TopicTraffic};
use danube_core::NodeId;
use danube_protocol::drain::unmoved;
use danube_store::Store;
use futures::future::join_all;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// Measures this broker's load, and rebalances topics while this broker is the leader.
pub struct LoadManager {
    catalog: CatalogClient,
    store: Arc<Store>,
    topics: Arc<Topics>,
    peers: Arc<Peers>,
    clock: Clock,
    /// Rules from a recovery file, which override the catalog's on this broker.
    local_rules: Option<danube_catalog::LoadManager>,
    meter: LoadRateMeter,
}

/// Timeout for fetching another broker's load report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
/// Minimum window for measuring a rate, in seconds, so that frequent requests do not produce noisy
/// rates.
const RATE_WINDOW_MIN_SECS: f64 = 5.0;

/// Derives rates from two counters, CPU seconds and log bytes. Holds the time of the last sample,
/// the counters at that time, and the last rates.
#[derive(Default)]
struct LoadRateMeter(Mutex<(f64, [f64; 2], [f64; 2])>);

impl LoadRateMeter {
    fn rates(&self, now: f64, counters: [f64; 2]) -> [f64; 2] {
        let (at, before, rates) = &mut *self.0.lock();
        if now - *at >= RATE_WINDOW_MIN_SECS {
            *rates = [0, 1].map(|counter| (counters[counter] - before[counter]) / (now - *at));
            *at = now;
            *before = counters;
        }
        *rates
    }
}

/// Returns the memory available to this process in bytes: the cgroup limit, or else the machine's
/// total.
fn memory_max() -> Option<u64> {
    let number = |path, word| {
        std::fs::read_to_string(path).ok()?.split_whitespace().nth(word)?.parse::<u64>().ok()
    };
    let machine = || Some(number("/proc/meminfo", 1)? << 10);
    number("/sys/fs/cgroup/memory.max", 0).or_else(machine).filter(|bytes| *bytes > 0)
}

impl LoadManager {
    pub fn new(
        catalog: CatalogClient,
        store: Arc<Store>,
        topics: Arc<Topics>,
        peers: Arc<Peers>,
        clock: Clock,
        local_rules: Option<danube_catalog::LoadManager>,
    ) -> LoadManager {
        LoadManager {
            catalog,
            store,
            topics,
            peers,
            clock,
            local_rules,
            meter: LoadRateMeter::default(),
        }
    }

    /// Measures this broker's CPU, memory, log throughput and per-topic activity.
    pub(crate) fn measure(&self) -> BrokerLoadReport {
        if !self.catalog.in_cluster() {
            return BrokerLoadReport::default();
        }
        let process = ProcessUsage::read();
        let counters = [process.cpu_seconds, self.store.stats().bytes as f64];
        let [cpu, bytes] = self.meter.rates(self.clock.elapsed().as_secs_f64(), counters);
        let activity = |id| {
            let gauges = self.topics.if_loaded(id)?.gauges().read(self.clock.now());
            let activity = TopicTraffic {
                messages_per_s: (gauges.published_rate + gauges.finished_rate) as f64 / 1_000.0,
                clients: gauges.producers + gauges.sums.consumers,
                backlog: gauges.sums.backlog,
            };
            (activity != TopicTraffic::default()).then_some((id, activity))
        };
        BrokerLoadReport {
            cpu: 100.0 * cpu
                / std::thread::available_parallelism().map_or(1.0, |cpus| cpus.get() as f64),
            memory: memory_max()
                .map_or(0.0, |max| 100.0 * process.resident_bytes as f64 / max as f64),
            megabytes_per_s: bytes / 1e6,
            topics: self.topics.loaded_ids().into_iter().filter_map(activity).collect(),
        }
    }

    /// Collects load reports from the brokers that accept topics, omitting those that do not
    /// respond in time.
    pub async fn reports(&self) -> BTreeMap<NodeId, BrokerLoadReport> {
        let view = self.catalog.view();
        let eligible = view.brokers().filter(|(_, broker)| broker.accepts_topics());
        let requests: Vec<_> = eligible.map(|(node, _)| self.report(node)).collect();
        join_all(requests).await.into_iter().flatten().collect()
    }

    async fn report(&self, node: NodeId) -> Option<(NodeId, BrokerLoadReport)> {
        if node == self.catalog.node() {
            return Some((node, self.measure()));
        }
        let request = self
            .peers
            .call_unpaused(node, |mut peer| async move { peer.load(reports::REQUEST).await });
        let response = timeout(REPORT_TIMEOUT, request).await.ok()?.ok()?;
        Some((node, reports::decode_load(response)))
    }

    /// Starts the given topic moves. Returns how many of the topics are now moving or have already
    /// left their broker.
    pub async fn start_moves(&self, moves: &[PlannedMove]) -> usize {
        let topics = moves.iter().flat_map(|planned| &planned.topics);
        let mut moves: Vec<_> = topics.map(|(_, assign)| *assign).collect();
        drain::request(&self.catalog, &moves).await;
        let view = self.catalog.view();
        moves.retain(|assign| {
            unmoved(&view, assign).is_none_or(|(_, topic)| topic.moving_to == Some(assign.to))
        });
        moves.len()
    }

    /// Returns the catalog view used for balancing, with the rules from this broker's recovery file
    /// applied if there is one.
    pub fn view(&self) -> Arc<Catalog> {
        let rules = self.local_rules.clone();
        let view = self.catalog.view();
        rules.map_or(Arc::clone(&view), |rules| Arc::new(view.with_load_manager(rules)))
    }

    /// Rebalances topics periodically while this broker is the leader. Never returns.
    pub async fn run(self: Arc<Self>) {
        let mut balancer = Balancer::default();
        let interval = || self.view().load_manager().rules().load_report_interval_seconds;
        loop {
            let seconds = interval();
            let _ = timeout(
                Duration::from_secs(seconds),
                self.catalog.until(|_| interval() != seconds),
            )
            .await;
            if !self.catalog.meta().stats().is_leader {
                continue;
            }
            let reports = self.reports().await;
            let view = self.view();
            let model = LoadModel::new(&view, &reports);
            for change in model.busy_flag_changes() {
                if self.catalog.commit(change).await.is_ok() {
                    tracing::info!(
                        broker = %change.broker,
                        busy = change.is_busy,
                        "a broker's busy flag changed; new topics go to brokers that are not busy"
                    );
                }
            }
            let moves = balancer.decide(model, Clock::wall());
            for PlannedMove { topics, from, reason, .. } in &moves {
                for (topic, assign) in topics {
                    tracing::info!(
                        %topic, %from, to = %assign.to, reason, "moving a topic to balance load"
                    );
                }
            }
            self.start_moves(&moves).await;
        }
    }
}
