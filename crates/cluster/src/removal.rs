//! Guards the removal of a broker: refuses a removal that would cost a replicated log its majority,
//! and stops a broker from serving if it was removed while unreachable.
//!
//! No leader sends a removed broker the catalog any more, so it would go on accepting publishes to
//! topics that have other owners by now.

use crate::lease::Lease;
use danube_broker_node::{Availability, CatalogClient};
use danube_broker_topics::Topics;
use danube_broker_topics::cluster_hooks::BrokerLease;
use danube_catalog::Catalog;
use danube_core::{Fault, NodeId};
use danube_protocol::replica_group::log_that_needs;
use std::sync::Arc;
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Checks that every replicated log keeps its majority without `broker`.
///
/// # Errors
/// `Precondition`, naming the broker that is away.
pub fn check(view: &Catalog, broker: NodeId) -> Result<(), Fault> {
    let Some((owner, away)) = log_that_needs(view, broker) else { return Ok(()) };
    Err(Fault::precondition(format!(
        "broker {broker} cannot be removed: while broker {away} is away, the log of broker {owner} \
         needs its copy for a majority. Start or remove broker {away} first, or try again once \
         its copies have been rebuilt"
    )))
}

/// Whenever this broker has no lease from the leader, asks the other brokers whether it is still a
/// member, and stops serving topics if it is not. Never returns.
pub async fn watch(
    catalog: CatalogClient,
    lease: Arc<Lease>,
    availability: Arc<Availability>,
    topics: Arc<Topics>,
) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let is_member =
            if lease.is_held() { Some(true) } else { catalog.meta().is_member_for_leader().await };
        let Some(is_member) = is_member else { continue };
        let was_removed = availability.replace_removed(!is_member);
        if !is_member && !was_removed {
            tracing::error!(
                "this broker was removed from its cluster and serves no topics; stop it"
            );
            topics.fence();
        }
    }
}
