//! Compares this broker's access to remote storage with that of the others.

use super::StorageChecks;
use danube_catalog::{Broker, ProblemKind};
use danube_wire::peer::{Empty, StorageReport};
use futures::stream::FuturesUnordered;
use futures::{Stream, StreamExt};
use std::future::ready;
use std::time::Duration;
use tokio::time::timeout;

/// How long another broker may take to report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

impl StorageChecks {
    /// Returns whether another broker that accepts topics reports working uploads. One with a
    /// full disk does not count: it could take no topic, and reports that while it is idle.
    pub(crate) async fn has_uploading_peer(&self) -> bool {
        let reports = self.peer_reports(Broker::accepts_topics);
        let is_full =
            |report: &StorageReport| report.problems.contains_key(ProblemKind::DiskFull.code());
        reports.any(|report| ready(report.upload_problem.is_none() && !is_full(&report))).await
    }

    /// Returns whether another broker sees a cluster's claim in remote storage.
    pub async fn is_claimed_for_peers(&self) -> bool {
        let reports = self.peer_reports(|broker| broker.unreachable_since.is_none());
        reports.any(|report| ready(report.claim_id.is_some())).await
    }

    /// Yields the other brokers' reports as they arrive, so that an unresponsive broker does not
    /// delay the rest.
    fn peer_reports(&self, is_asked: fn(&Broker) -> bool) -> impl Stream<Item = StorageReport> {
        let view = self.catalog.view();
        let others = view
            .brokers()
            .filter(|(node, broker)| *node != self.catalog.node() && is_asked(broker));
        let request = |node| {
            let call = self
                .peers
                .call_unpaused(node, |mut peer| async move { peer.check_storage(Empty {}).await });
            timeout(REPORT_TIMEOUT, call)
        };
        let requests: FuturesUnordered<_> = others.map(|(node, _)| request(node)).collect();
        requests.filter_map(|report| ready(report.ok().and_then(Result::ok)))
    }
}
