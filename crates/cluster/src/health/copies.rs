//! Collects the brokers' reports on the copies of their logs. Only a log's owner reports on it, so
//! the result does not depend on the broker that collects them.

use super::HealthMonitor;
use danube_catalog::Catalog;
use danube_core::NodeId;
use danube_protocol::replica_group::{CopyHealth, CopyState};
use danube_wire::peer::{CopyReport, ReplicationReport, StorageReport};
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};

/// The reports of the brokers that responded and are not declared dead.
pub type ReplicationReports = BTreeMap<NodeId, ReplicationReport>;

impl HealthMonitor {
    /// Returns this broker's report, or `None` if its log is not replicated.
    pub fn own_replication(&self) -> Option<ReplicationReport> {
        let replicas = self.storage.replicas()?;
        let health = replicas.health()?;
        let usage = replicas.usage();
        let counters = replicas.counters();
        Some(ReplicationReport {
            copies: health.copies.into_iter().map(copy_report).collect(),
            has_majority: health.why_no_majority.is_none(),
            lag_ms: self.storage.status().behind.map(|lag| lag.as_millis() as u64),
            replicas: usage.len() as u32,
            disk_bytes: usage.iter().map(|replica| replica.disk_bytes).sum(),
            scrubbed_bytes: counters.scrubbed_bytes,
            repairs: counters.repairs,
            lacks_objects: self.storage.is_remote_log_damaged(),
        })
    }

    /// Names the replicas on this broker that were set aside, if there are any.
    pub(super) fn diverged_replicas(&self) -> Option<String> {
        let dirs = self.storage.replicas()?.set_aside();
        let dirs: Vec<_> = dirs.iter().map(|dir| dir.display().to_string()).collect();
        (!dirs.is_empty()).then(|| format!("they are in {}", dirs.join(" and ")))
    }

    /// Requests the reports of `owners`. Sends nothing unless the brokers replicate.
    pub async fn replication_reports(&self, owners: &BTreeSet<NodeId>) -> ReplicationReports {
        let view = self.catalog.view();
        let live = owners.iter().filter(|node| view.replicates() && !view.is_declared_dead(**node));
        let requests: Vec<_> = live.map(|node| self.request_report(*node)).collect();
        of_responses(&view, &join_all(requests).await)
    }
}

pub(super) fn of_responses(
    view: &Catalog,
    responses: &[(NodeId, Result<StorageReport, String>)],
) -> ReplicationReports {
    responses
        .iter()
        .filter(|(node, _)| !view.is_declared_dead(*node))
        .filter_map(|(node, response)| Some((*node, response.as_ref().ok()?.replication.clone()?)))
        .collect()
}

fn copy_report(copy: CopyHealth) -> CopyReport {
    CopyReport {
        broker: copy.broker.0,
        is_in_sync: copy.state == CopyState::InSync,
        why_unavailable: match copy.state {
            CopyState::Unavailable(why) => Some(why),
            CopyState::InSync | CopyState::CatchingUp => None,
        },
        lag_entries: copy.lag_entries,
        missing_bytes: copy.missing_bytes,
        disk_bytes: copy.disk_bytes,
    }
}
