//! Describes replication between brokers, and turns it on or off.

use super::cluster::require_cluster_mode;
use crate::deps::AdminDeps;
use danube_broker_access::guard::Caller;
use danube_broker_api::replication_report;
use danube_broker_telemetry::Clock;
use danube_catalog::Catalog;
use danube_catalog::change::{Command, UpdateReplication};
use danube_core::Fault;
use danube_wire::proto::control;

pub(super) async fn describe(deps: &AdminDeps) -> control::ClusterReplication {
    let view = deps.catalog.view();
    let brokers = view.brokers().map(|(node, _)| node).collect();
    replication_report::cluster(&view, &deps.status.health.replication_reports(&brokers).await)
}

pub(super) async fn configure(
    deps: &AdminDeps,
    caller: Caller,
    request: control::ConfigureReplicationRequest,
) -> Result<control::ConfigureReplicationResponse, Fault> {
    require_cluster_mode(deps)?;
    let is_enabled =
        request.enabled.ok_or_else(|| Fault::invalid("`enabled` must be set to true or false"))?;
    let change = UpdateReplication::Enabled { is_enabled, force: request.force };
    let view = deps.catalog.view();
    if !is_enabled && view.replicates() {
        // Try it on a copy first, so that a refusal does not wait for the other brokers.
        Catalog::clone(&view).apply(&Command::new(change.clone().into(), Clock::wall()))?;
        deps.storage_checks.check_local_copies().await?;
    }
    deps.access.commit_and_wait_as(change, &caller).await?;
    tracing::info!(is_enabled, "replication configured");
    Ok(control::ConfigureReplicationResponse { replication: Some(describe(deps).await) })
}
