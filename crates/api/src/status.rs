//! The state of the broker as a whole: its readiness and its broker-wide metrics.

use danube_broker_access::connections::Connections;
use danube_broker_node::Availability;
use danube_broker_node::CatalogClient;
use danube_broker_node::storage::RemoteStorage;
use danube_broker_telemetry::Clock;
use danube_broker_telemetry::metrics::Metrics;
use danube_broker_telemetry::metrics::{
    BrokerWideStats, ProcessUsage, SAMPLE_INTERVAL, Selector, SeriesHistory,
};
use danube_broker_topics::Topics;
use danube_core::WallMs;
use danube_core::position::Rfc3339;
use danube_keys::TlsServer;
use danube_store::DiskFailure;
use danube_store::Store;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// Collects readiness and broker-wide metrics from the parts of the broker.
pub struct BrokerStatus {
    pub catalog: CatalogClient,
    pub store: Arc<Store>,
    pub storage: Arc<RemoteStorage>,
    pub topics: Arc<Topics>,
    pub availability: Arc<Availability>,
    pub connections: Arc<Connections>,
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

    /// Returns the reason if writes to the log are failing. In that case it also starts a
    /// background probe to detect recovery.
    pub(crate) fn log_failing(self: &Arc<Self>) -> Option<String> {
        let DiskFailure { since, why } = self.store.disk_failure()?;
        let status = Arc::clone(self);
        // Do not await the probe: a failing disk can block indefinitely.
        drop(tokio::task::spawn_blocking(move || status.store.probe()));
        Some(format!("log writes have been failing since {}: {why}", Rfc3339(since)))
    }

    /// Collects the current broker-wide statistics.
    fn broker_stats(&self) -> BrokerWideStats {
        let tls = self.tls.as_ref();
        let days = |expires: WallMs| (expires.0 as f64 - Clock::wall().0 as f64) / 86_400_000.0;
        BrokerWideStats {
            node: self.catalog.node(),
            topics_owned: self.catalog.view().topics_owned(self.catalog.node()),
            topics_loaded: self.topics.loaded_count() as u64,
            store: self.store.stats(),
            meta: self.catalog.meta().stats(),
            process: ProcessUsage::read(),
            log_failing: self.store.disk_failure().is_some().into(),
            upload_failing: self.storage.problem().is_some().into(),
            connections: self.connections.counts(),
            handshakes_failed: self.connections.failures(),
            certificate_days: tls.map(|tls| days(tls.certificate().expires_at())),
            certificates_refused: tls.map_or(0, TlsServer::refused),
            ..BrokerWideStats::default()
        }
    }

    /// Renders all metrics as OpenMetrics text.
    pub fn scrape(&self) -> String {
        self.metrics.render(self.broker_stats(), self.clock.elapsed(), Clock::wall())
    }

    /// Returns the current value of each metric series that `selectors` match, with its samples
    /// since `since`.
    pub(crate) fn history(
        &self,
        selectors: &[Selector],
        now: WallMs,
        since: WallMs,
    ) -> Vec<SeriesHistory> {
        self.metrics.query_history(
            (self.broker_stats(), self.clock.elapsed(), now),
            selectors,
            since,
        )
    }

    /// Returns why the broker is not ready, or `None` if it is.
    pub(crate) fn why_not_ready(self: &Arc<Self>) -> Option<String> {
        if self.stopping.is_cancelled() {
            return Some("stopping".to_owned());
        }
        let presumed_dead = || self.availability.why_presumed_dead().map(str::to_owned);
        // With a failed catalog, a standalone broker can keep serving, but a cluster member would
        // forward calls to former topic owners.
        let stale = || {
            self.catalog
                .meta()
                .failure()
                .filter(|_| self.catalog.in_cluster())
                .map(|fault| fault.message.clone())
        };
        self.log_failing().or_else(stale).or_else(presumed_dead)
    }
}
