//! Failure detection: the Raft leader tracks heartbeats and declares unresponsive brokers dead in
//! the catalog, which then reassigns their topics.
//!
//! Refused connections mean that the process has exited and are acted on quickly; a silent machine
//! may only be slow and gets more time.
//!
//! Invariant: a new leader declares no broker dead before it has had time to hear from it.

use danube_broker_node::{Availability, CatalogClient, mark_alive};
use danube_broker_telemetry::Clock;
use danube_catalog::change::{LOSE_TOPICS_MAX, LoseBroker, Outcome};
use danube_core::liveness::SILENT_MS;
use danube_core::{Fault, NodeId};
use danube_meta::{Member, Meta};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{MissedTickBehavior, interval};

/// Interval between liveness checks.
const LOOK: Duration = Duration::from_millis(100);
/// Once in this many checks, the topics of dead brokers are reconsidered, because the available
/// successors may have changed.
const LOOKS_FOR_ORPHANS: u32 = 20;
/// A broker is declared dead after this many milliseconds of silence if it also refused
/// `REFUSED_CONNECTIONS_MIN` connections in a row.
const REFUSED_MS: u64 = 300;
const REFUSED: u32 = 3;

/// Runs the failure detector. Never returns.
pub async fn run(catalog: CatalogClient, availability: Arc<Availability>) {
    let mut looks = interval(LOOK);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for count in (0..LOOKS_FOR_ORPHANS).cycle() {
        looks.tick().await;
        if let Err(fault) = look(catalog.meta(), &availability, count == 0).await {
            tracing::debug!(%fault, "cannot determine which brokers are unreachable at the moment");
        }
    }
}

async fn look(meta: &Meta, availability: &Availability, for_orphans: bool) -> Result<(), Fault> {
    let view = meta.view();
    let is_due = |broker| {
        let is_news = view.broker(broker).is_some_and(|known| known.away_since.is_none());
        is_news || (for_orphans && view.has_orphans(broker))
    };
    if availability.is_stalled() {
        if is_due(meta.node()) {
            give_up(meta, meta.node()).await?;
        }
    } else if view.broker(meta.node()).is_some_and(|me| me.away_since.is_some()) {
        tracing::warn!("this broker had been declared dead and has rejoined the cluster");
        return mark_alive(meta).await;
    }
    for broker in away(meta).await?.into_iter().filter(|broker| is_due(*broker)) {
        // A leader that was frozen has missed all heartbeats and may have been deposed, so confirm
        // with a quorum first.
        meta.catch_up().await?;
        if !away(meta).await?.contains(&broker) {
            continue;
        }
        tracing::warn!(%broker, "a broker is unreachable; its topics fail over to other brokers where possible");
        give_up(meta, broker).await?;
    }
    Ok(())
}

async fn give_up(meta: &Meta, broker: NodeId) -> Result<(), Fault> {
    while let Outcome::BrokerChanged { moved } =
        meta.propose(LoseBroker { broker }, Clock::wall()).await?
        && moved as usize >= LOSE_TOPICS_MAX
    {}
    Ok(())
}

/// Returns the brokers that appear dead. Empty unless this broker is the leader.
async fn away(meta: &Meta) -> Result<Vec<NodeId>, Fault> {
    let members = meta.led_members().await?.into_iter().flatten();
    Ok(members.filter(is_away).map(|member| member.node).collect())
}

fn is_away(member: &Member) -> bool {
    member.silent_ms >= SILENT_MS || (member.refused >= REFUSED && member.silent_ms >= REFUSED_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_has_ended_is_away_sooner_than_a_machine_that_is_silent() {
        let member = |silent_ms, refused| Member {
            node: NodeId(7),
            address: String::new(),
            votes: true,
            leads: false,
            silent_ms,
            refused,
            behind: None,
        };
        assert!(!is_away(&member(0, 9)));
        assert!(!is_away(&member(4_999, 2)));
        assert!(is_away(&member(300, 3)));
        assert!(is_away(&member(5_000, 0)));
    }
}
