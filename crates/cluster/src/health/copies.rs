//! Collects the brokers' reports on the copies of their logs. Only a log's owner reports on it, so
//! the result does not depend on the broker that collects them.

use super::{HealthMonitor, REPORT_TIMEOUT, members};
use danube_catalog::{Catalog, ObservedLog, RaftMemberStatus, Redundancy};
use danube_core::NodeId;
use danube_protocol::replica_group::{CopyHealth, CopyState};
use danube_wire::peer::{CopyReport, ReplicationReport, StorageReport};
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};

/// The health of each broker log's replicas, and of the catalog quorum that a failover needs.
pub struct ReplicationReports {
    /// The reports of the brokers that responded and are not declared dead.
    by_owner: BTreeMap<NodeId, ReplicationReport>,
    quorum: Redundancy,
}

impl ReplicationReports {
    pub(super) fn new(
        view: &Catalog,
        members: &[RaftMemberStatus],
        responses: &[(NodeId, Result<StorageReport, String>)],
    ) -> ReplicationReports {
        let by_owner = responses
            .iter()
            .filter(|(node, _)| !view.is_declared_dead(*node))
            .filter_map(|(node, response)| {
                Some((*node, response.as_ref().ok()?.replication.clone()?))
            })
            .collect();
        ReplicationReports { by_owner, quorum: view.quorum_redundancy(members) }
    }

    pub fn get(&self, owner: NodeId) -> Option<&ReplicationReport> {
        self.by_owner.get(&owner)
    }

    /// Returns the fault tolerance of the log of `owner` or of the catalog, whichever is lower.
    pub fn redundancy(&self, view: &Catalog, owner: NodeId) -> Redundancy {
        log_redundancy(view, owner, self.get(owner)).min(self.quorum)
    }

    /// Returns whether the log of a live broker is not known to have all its copies.
    pub(super) fn lacks_copies(&self, view: &Catalog) -> bool {
        view.replicates()
            && view.brokers().any(|(owner, _)| {
                !view.is_declared_dead(owner)
                    && log_redundancy(view, owner, self.get(owner)) < Redundancy::OneBroker
            })
    }
}

/// Returns the fault tolerance of the log of `owner`, from that broker's report on its replicas.
pub fn log_redundancy(
    view: &Catalog,
    owner: NodeId,
    report: Option<&ReplicationReport>,
) -> Redundancy {
    // An owner learns the state of the other copies through its own.
    let is_informed = |report: &&ReplicationReport| match &report.copies[..] {
        [only] => only.why_unavailable.is_none() || !report.has_majority,
        _ => true,
    };
    let observed = report.filter(is_informed).map(|report| {
        let in_sync = report.copies.iter().filter(|copy| copy.is_in_sync);
        ObservedLog {
            in_sync: in_sync.map(|copy| NodeId(copy.broker)).collect(),
            has_majority: report.has_majority,
            is_uploaded: report.lag_ms.is_some() && !report.lacks_objects,
        }
    });
    view.redundancy(owner, observed.as_ref())
}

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

    /// Names the directories in which this broker has quarantined diverged replicas, if there are
    /// any.
    pub(super) fn diverged_replicas(&self) -> Option<String> {
        let dirs = self.storage.replicas()?.set_aside();
        let dirs: Vec<_> = dirs.iter().map(|dir| dir.display().to_string()).collect();
        (!dirs.is_empty()).then(|| format!("they are in {}", dirs.join(" and ")))
    }

    /// Requests the reports of `owners`. Sends nothing unless the brokers replicate.
    pub async fn replication_reports(&self, owners: &BTreeSet<NodeId>) -> ReplicationReports {
        let view = self.catalog.view();
        let live = owners.iter().filter(|node| view.replicates() && !view.is_declared_dead(**node));
        let requests: Vec<_> =
            live.map(|node| self.request_report(*node, REPORT_TIMEOUT)).collect();
        if requests.is_empty() {
            return ReplicationReports::new(&view, &[], &[]);
        }
        let (members, responses) = tokio::join!(self.catalog.meta().members(), join_all(requests));
        // Ignore a failure to list the Raft members, which happens only while this broker is
        // stopping.
        let members: Vec<_> = members.iter().flatten().map(members::status).collect();
        ReplicationReports::new(&view, &members, &responses)
    }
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
