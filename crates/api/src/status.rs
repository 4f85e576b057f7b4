//! The state of the broker as a whole: its readiness and its broker-wide metrics.

use crate::replication_report;
use danube_broker_access::AccessControl;
use danube_broker_access::budget::PeerBudget;
use danube_broker_access::connections::Connections;
use danube_broker_access::shares::{Holder, PoolStatus, Resource};
use danube_broker_cluster::HealthMonitor;
use danube_broker_node::Availability;
use danube_broker_node::CatalogClient;
use danube_broker_telemetry::Clock;
use danube_broker_telemetry::metrics::Metrics;
use danube_broker_telemetry::metrics::{
    BrokerWideStats, DepthRow, HEALTH_PROBLEM_LABELS, LimitStats, ProcessUsage, SAMPLE_INTERVAL,
    Selector, SeriesHistory,
};
use danube_broker_topics::{SubscriptionDepth, Topics};
use danube_catalog::{Problem, ProblemKind};
use danube_core::WallMs;
use danube_core::delivery::Depth;
use danube_keys::TlsServer;
use danube_store::Store;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// How long a probe or a scrape waits for a diagnosis. Kubernetes allows a probe one second.
const PROBE_WAIT: Duration = Duration::from_millis(200);

/// How long a failed write or sync of the log is reported after the log has recovered from it.
const IO_FAILURE_REPORTED_FOR: Duration = Duration::from_mins(5);

/// Collects readiness and broker-wide metrics from the parts of the broker.
pub struct BrokerStatus {
    pub catalog: CatalogClient,
    pub store: Arc<Store>,
    pub health: Arc<HealthMonitor>,
    pub topics: Arc<Topics>,
    pub availability: Arc<Availability>,
    pub connections: Arc<Connections>,
    pub access: Arc<AccessControl>,
    pub peer_budget: PeerBudget,
    pub metrics: Arc<Metrics>,
    pub tls: Option<TlsServer>,
    pub clock: Clock,
    pub stopping: CancellationToken,
}

impl BrokerStatus {
    /// Spawns a task that samples the metrics periodically, to keep one hour of history. It ends
    /// when the broker is dropped.
    pub fn start_metrics_history(self: &Arc<Self>) {
        self.metrics.record_history(self.broker_stats(), self.clock.elapsed(), Clock::wall());
        let status = Arc::downgrade(self);
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(SAMPLE_INTERVAL).await;
                let Some(status) = status.upgrade() else { return };
                // Sampling is slow with many loaded topics, so keep it off the async workers.
                let record_sample = move || {
                    status.metrics.record_history(
                        status.broker_stats(),
                        status.clock.elapsed(),
                        Clock::wall(),
                    );
                };
                if let Err(error) = tokio::task::spawn_blocking(record_sample).await {
                    tracing::error!(%error, "statistics collection has stopped");
                    return;
                }
            }
        });
    }

    /// Brings the health problems up to date for a probe or a scrape. If that takes longer than
    /// they can wait, a later request sees the result.
    pub async fn refresh_health(&self) {
        self.health.refresh(PROBE_WAIT).await;
    }

    /// Collects the current broker-wide statistics.
    fn broker_stats(&self) -> BrokerWideStats {
        let tls = self.tls.as_ref();
        let days = |expires: WallMs| (expires.0 as f64 - Clock::wall().0 as f64) / 86_400_000.0;
        let problems = self.health.problems();
        let count = |code| problems.iter().filter(|problem| problem.kind.code() == code).count();
        let is_own_upload = |problem: &Problem| {
            (problem.kind, problem.broker)
                == (ProblemKind::UploadFailing, Some(self.catalog.node()))
        };
        let replication = self.health.own_replication().map(|report| {
            replication_report::stats(&self.catalog.view(), self.catalog.node(), &report)
        });
        let view = self.catalog.view();
        let backups = view.backups();
        BrokerWideStats {
            node: self.catalog.node(),
            topics_owned: self.catalog.view().topics_owned(self.catalog.node()),
            topics_loaded: self.topics.loaded_count() as u64,
            store: self.store.stats(),
            meta: self.catalog.meta().stats(),
            process: ProcessUsage::read(),
            log_failing: self.availability.is_log_failing().into(),
            upload_failing: problems.iter().any(is_own_upload).into(),
            health_problems: HEALTH_PROBLEM_LABELS.map(|code| count(code) as u64),
            replication: replication.unwrap_or_default(),
            connections: self.connections.counts(),
            limits: self.limit_stats(),
            handshakes_failed: self.connections.failures(),
            certificate_days: tls.map(|tls| days(tls.credentials().certificate.expires_at())),
            backup_age_ms: backups
                .last_good
                .as_ref()
                .map(|good| Clock::wall().0.saturating_sub(good.begun_at.0)),
            backup_interval_ms: backups.schedule.as_ref().map(|schedule| schedule.every_ms),
            backup_failing: backups.last_failure.is_some().into(),
            backup_warnings: backups
                .last_good
                .as_ref()
                .map_or(0, |good| good.warnings.len() as u64),
            certificates_refused: tls.map_or(0, TlsServer::refused),
            ..BrokerWideStats::default()
        }
    }

    fn limit_stats(&self) -> Vec<LimitStats> {
        let stats = |key, status: PoolStatus| {
            let PoolStatus { capacity, used, refusals } = status;
            LimitStats { key, capacity, used, refusals }
        };
        let view = self.catalog.view();
        let shares = self.access.shares();
        let of_setting = |resource: Resource| stats(resource.key(), shares.status(resource, &view));
        let mut limits = Vec::from(Resource::ALL.map(of_setting));
        limits.push(stats("peer_bytes", self.peer_budget.pool().status()));
        limits
    }

    /// Renders all metrics as OpenMetrics text.
    pub fn scrape(&self) -> String {
        self.metrics.render(self.broker_stats(), self.clock.elapsed(), Clock::wall())
    }

    /// Like [`scrape`](Self::scrape), and first counts the depth of this broker's partitions.
    pub async fn scrape_with_depth(&self) -> String {
        let depth = self.metrics.depth_stats(self.depth_rows().await);
        let stats = BrokerWideStats { depth, ..self.broker_stats() };
        self.metrics.render(stats, self.clock.elapsed(), Clock::wall())
    }

    /// Leaves out the empty subscriptions of unloaded topics, as the other metrics do.
    async fn depth_rows(&self) -> Vec<DepthRow> {
        let budget = self.access.shares().read_budget(Holder::Operator);
        let Ok(_memory) = budget.reserve().await else { return Vec::new() };
        let view = self.catalog.view();
        let mut names = Vec::new();
        let mut ids = Vec::new();
        for (name, topic) in view.topics_owned_by(self.catalog.node()) {
            tokio::task::consume_budget().await;
            if !topic.subscriptions.is_empty() || topic.has_task_intent() {
                names.push(name);
                ids.push(topic.id);
            }
        }
        let depths = self.topics.depths(&view, &names, None).await;
        let unknown = || {
            let depth = Depth { is_estimate: true, ..Depth::default() };
            vec![SubscriptionDepth { subscription: None, depth }]
        };
        let mut rows = Vec::new();
        for ((name, id), counted) in names.into_iter().zip(ids).zip(depths) {
            for SubscriptionDepth { subscription, depth } in counted.unwrap_or_else(|_| unknown()) {
                if depth.total() > 0 || depth.is_estimate || self.topics.if_loaded(id).is_some() {
                    rows.push(DepthRow { topic: name.clone(), subscription, depth });
                }
            }
        }
        rows
    }

    /// Returns the current value of each metric series that `selectors` match, with its samples
    /// since `since`.
    pub fn history(
        &self,
        selectors: &[Selector],
        now: WallMs,
        since: WallMs,
    ) -> Vec<SeriesHistory> {
        self.metrics.query_history(self.broker_stats(), self.clock.elapsed(), now, selectors, since)
    }

    /// Describes a recent failure of the log's disk. It may be the first sign of a dying disk, and
    /// is usually over before any probe sees it.
    pub fn recent_io_failure(&self) -> Option<String> {
        let age = self.store.since_io_failure().filter(|age| *age < IO_FAILURE_REPORTED_FOR)?;
        Some(format!("A write or sync of this broker's log failed {} s ago.", age.as_secs()))
    }

    /// Returns why the broker is not ready, or `None` if it is.
    pub fn why_not_ready(&self) -> Option<String> {
        if self.stopping.is_cancelled() {
            return Some("stopping".to_owned());
        }
        self.availability.cannot_serve().map(|cause| cause.why)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_problem_has_a_metric_label() {
        assert_eq!(ProblemKind::ALL.map(ProblemKind::code), HEALTH_PROBLEM_LABELS);
    }
}
