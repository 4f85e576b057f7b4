//! Drives `danube_protocol::evacuation`, which takes topics off a broker that cannot upload its
//! log.

use crate::drain;
use crate::storage_checks::StorageChecks;
use danube_broker_node::storage::RemoteStorage;
use danube_broker_node::{Availability, CatalogClient};
use danube_catalog::change::Change;
use danube_protocol::admission::UploadPhase;
use danube_protocol::evacuation::{CHECK_INTERVAL, Evacuation, Observation, are_followers_alive};
use std::sync::Arc;

/// Watches this broker's uploads. Never returns.
pub async fn run(
    catalog: CatalogClient,
    storage: Arc<RemoteStorage>,
    availability: Arc<Availability>,
    checks: Arc<StorageChecks>,
) {
    let mut evacuation = Evacuation::new(catalog.node());
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let is_stranded = storage.why_no_majority().is_some()
            && are_followers_alive(&catalog.view(), catalog.node());
        let phase = storage.phase();
        let observation = if is_stranded || phase.is_broken() {
            if !checks.has_uploading_peer().await
                || is_left_to_watchdog(&catalog, &availability).await
            {
                Observation::Undecided
            } else if is_stranded {
                Observation::Stranded
            } else {
                Observation::FailingAlone
            }
        } else if phase.is_healthy() {
            Observation::Working
        } else if matches!(phase, UploadPhase::Beginning { .. }) {
            Observation::Attempting
        } else {
            Observation::Undecided
        };
        let changes = evacuation.on(observation, &catalog.view());
        availability.set_evacuating(evacuation.must_fail_over());
        changes.iter().for_each(log_state_change);
        drain::commit_all(&catalog, changes).await;
    }
}

/// Returns whether the uploads fail because of a disk fault that the watchdog has found, or that
/// all brokers share. An idle broker reports working uploads even then.
async fn is_left_to_watchdog(catalog: &CatalogClient, availability: &Availability) -> bool {
    let verdict = availability.verdict();
    if verdict.cause.is_some() || !verdict.is_suspect {
        return verdict.cause.is_some();
    }
    let members = catalog.meta().poll_members().await.unwrap_or_default();
    members.iter().all(|member| member.health.is_suspect || !member.is_alive())
}

fn log_state_change(change: &Change) {
    if let Change::SetBrokerState(change) = change {
        let state = change.state.as_str();
        tracing::warn!(
            state,
            reason = change.reason,
            "this broker changes its state because of its uploads"
        );
    }
}
