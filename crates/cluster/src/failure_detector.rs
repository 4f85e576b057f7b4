//! Failure detection: the Raft leader tracks heartbeats and declares unresponsive brokers dead in
//! the catalog, which then reassigns their topics.
//!
//! Refused connections mean that the process has exited and are acted on quickly; a silent machine
//! may only be slow and gets more time.
//!
//! Invariant: a new leader declares no broker dead before it has had time to hear from it.

use danube_broker_node::{Availability, CatalogClient, mark_alive};
use danube_catalog::change::{LOSE_TOPICS_MAX, LoseBroker, Outcome};
use danube_core::liveness::HEARTBEAT_TIMEOUT_MS;
use danube_core::{Fault, NodeId};
use danube_meta::{Meta, RaftMember};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{MissedTickBehavior, interval};

/// Interval between liveness checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Once in this many checks, the topics of dead brokers are reconsidered, because the available
/// successors may have changed.
const CHECKS_PER_FAILOVER_SCAN: u32 = 20;
/// A broker is declared dead after this many milliseconds of silence if it also refused
/// `REFUSED_CONNECTIONS_MIN` connections in a row.
const REFUSED_SILENCE_MS: u64 = 300;
const REFUSED_CONNECTIONS_MIN: u32 = 3;

/// Runs the failure detector. Never returns.
pub async fn run(catalog: CatalogClient, availability: Arc<Availability>) {
    let mut ticks = interval(CHECK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for count in (0..CHECKS_PER_FAILOVER_SCAN).cycle() {
        ticks.tick().await;
        if let Err(fault) = check_liveness(&catalog, &availability, count == 0).await {
            tracing::debug!(%fault, "cannot determine which brokers are unreachable at the moment");
        }
    }
}

async fn check_liveness(
    catalog: &CatalogClient,
    availability: &Availability,
    rescan_failovers: bool,
) -> Result<(), Fault> {
    let (meta, view) = (catalog.meta(), catalog.view());
    let is_due = |broker| {
        let is_marked_alive =
            view.broker(broker).is_some_and(|entry| entry.unreachable_since.is_none());
        is_marked_alive || (rescan_failovers && view.has_topics_awaiting_failover(broker))
    };
    if availability.must_fail_over() {
        if is_due(meta.node()) {
            declare_dead(catalog, meta.node()).await?;
        }
    } else if view.broker(meta.node()).is_some_and(|me| me.unreachable_since.is_some()) {
        tracing::warn!("this broker had been declared dead and has rejoined the cluster");
        return mark_alive(meta).await;
    }
    for broker in unreachable_brokers(meta).await?.into_iter().filter(|broker| is_due(*broker)) {
        // A leader that was frozen has missed all heartbeats and may have been deposed, so confirm
        // with a quorum first.
        meta.catch_up().await?;
        if !unreachable_brokers(meta).await?.contains(&broker) {
            continue;
        }
        tracing::warn!(%broker, "a broker is unreachable; its topics fail over to other brokers where possible");
        declare_dead(catalog, broker).await?;
    }
    Ok(())
}

async fn declare_dead(catalog: &CatalogClient, broker: NodeId) -> Result<(), Fault> {
    while let Outcome::BrokerChanged { moved } = catalog.commit(LoseBroker { broker }).await?
        && moved as usize >= LOSE_TOPICS_MAX
    {}
    Ok(())
}

/// Returns the brokers that appear dead. Empty unless this broker is the leader.
async fn unreachable_brokers(meta: &Meta) -> Result<Vec<NodeId>, Fault> {
    let members = meta.members_if_leader().await?.into_iter().flatten();
    Ok(members.filter(is_unreachable).map(|member| member.node).collect())
}

fn is_unreachable(member: &RaftMember) -> bool {
    member.silent_ms >= HEARTBEAT_TIMEOUT_MS
        || (member.refused_connections >= REFUSED_CONNECTIONS_MIN
            && member.silent_ms >= REFUSED_SILENCE_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_connections_are_detected_sooner_than_silence() {
        let member = |silent_ms, refused| RaftMember {
            node: NodeId(7),
            address: String::new(),
            is_voter: true,
            is_leader: false,
            silent_ms,
            refused_connections: refused,
            lag: None,
        };
        assert!(!is_unreachable(&member(0, 9)));
        assert!(!is_unreachable(&member(4_999, 2)));
        assert!(is_unreachable(&member(300, 3)));
        assert!(is_unreachable(&member(5_000, 0)));
    }
}
