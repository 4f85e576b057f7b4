//! Converts the brokers' reports on replication to responses and metrics.

use danube_broker_cluster::{ReplicationReports, log_redundancy};
use danube_broker_telemetry::metrics::{COPY_STATE_LABELS, CopyStats, ReplicationStats};
use danube_catalog::{Catalog, Redundancy};
use danube_core::{NodeId, text};
use danube_wire::peer::{CopyReport, ReplicationReport};
use danube_wire::proto::control::{ClusterReplication, LogCopy, ReplicaHost, ReplicatedLog};

/// Describes replication in the whole cluster, for a caller who may manage it.
pub fn cluster(view: &Catalog, reports: &ReplicationReports) -> ClusterReplication {
    let brokers = || view.brokers().map(|(node, _)| node).filter(|_| view.replicates());
    let host = |node: NodeId| {
        reports.get(node).map(|report| ReplicaHost {
            broker_id: node.0,
            zone: view.zone(node).map(str::to_owned),
            replicas: report.replicas,
            disk_bytes: report.disk_bytes,
            scrubbed_bytes: report.scrubbed_bytes,
            repairs: report.repairs,
        })
    };
    ClusterReplication {
        enabled: !view.is_replication_disabled(),
        why_inactive: view.why_replication_inactive().map(str::to_owned),
        logs: brokers()
            .map(|owner| {
                log(view, owner, reports.get(owner), reports.redundancy(view, owner), true)
            })
            .collect(),
        hosts: brokers().filter_map(host).collect(),
    }
}

/// Describes the log of `owner`. Causes can name paths, and sizes include other tenants' topics, so
/// both are left out unless `may_see_details`.
pub fn log(
    view: &Catalog,
    owner: NodeId,
    report: Option<&ReplicationReport>,
    redundancy: Redundancy,
    may_see_details: bool,
) -> ReplicatedLog {
    let unknown = |node: NodeId| LogCopy {
        broker_id: node.0,
        zone: view.zone(node).map(str::to_owned),
        state: "unknown".to_owned(),
        ..LogCopy::default()
    };
    let reported = |copy: &CopyReport| LogCopy {
        state: state(copy).to_owned(),
        why: copy.why_unavailable.as_deref().filter(|_| may_see_details).map(text::message),
        lag_entries: copy.lag_entries,
        missing_bytes: copy.missing_bytes,
        disk_bytes: (may_see_details && copy.why_unavailable.is_none()).then_some(copy.disk_bytes),
        ..unknown(NodeId(copy.broker))
    };
    ReplicatedLog {
        owner: owner.0,
        copies: match report {
            Some(report) => report.copies.iter().map(reported).collect(),
            None => view.recorded_replica_set(owner).members.into_iter().map(unknown).collect(),
        },
        lag_ms: report.and_then(|report| report.lag_ms),
        survives: redundancy.survives().to_owned(),
    }
}

/// Returns the metrics of the broker `node`, given its own report.
pub(crate) fn stats(view: &Catalog, node: NodeId, report: &ReplicationReport) -> ReplicationStats {
    let copy = |copy: &CopyReport| CopyStats {
        broker: NodeId(copy.broker),
        zone: view.zone(NodeId(copy.broker)).unwrap_or_default().to_owned(),
        state: state(copy),
        lag_entries: copy.lag_entries,
    };
    ReplicationStats {
        copies: report.copies.iter().map(copy).collect(),
        under_replicated: (log_redundancy(view, node, Some(report)) < Redundancy::OneBroker).into(),
        lag_ms: report.lag_ms,
        disk_bytes: report.disk_bytes,
        scrubbed_bytes: report.scrubbed_bytes,
        repairs: report.repairs,
    }
}

fn state(copy: &CopyReport) -> &'static str {
    let [in_sync, catching_up, unavailable] = COPY_STATE_LABELS;
    match copy.why_unavailable {
        Some(_) => unavailable,
        None if copy.is_in_sync => in_sync,
        None => catching_up,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_sees_the_states_but_neither_causes_nor_sizes() {
        let why_unavailable = Some("cannot write /data/replicas".to_owned());
        let copies = vec![
            CopyReport { broker: 7, is_in_sync: true, disk_bytes: 5, ..CopyReport::default() },
            CopyReport { broker: 8, ..CopyReport::default() },
            CopyReport {
                broker: 9,
                why_unavailable: why_unavailable.clone(),
                ..CopyReport::default()
            },
        ];
        let report = ReplicationReport { copies, ..ReplicationReport::default() };
        let [operator, tenant] = [true, false].map(|details| {
            log(&Catalog::default(), NodeId(7), Some(&report), Redundancy::OwnerOnly, details)
                .copies
        });
        assert_eq!((operator[0].disk_bytes, &operator[2].why), (Some(5), &why_unavailable));
        let states: Vec<_> = tenant.iter().map(|copy| copy.state.as_str()).collect();
        assert_eq!(states, ["in_sync", "catching_up", "unavailable"]);
        assert!(tenant.iter().all(|copy| copy.why.is_none() && copy.disk_bytes.is_none()));
    }
}
