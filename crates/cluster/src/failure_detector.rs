//! Drives `danube_protocol::detector` with the Raft leader's view of the members.
//!
//! It runs on the watchdog's thread, so that a broker whose serving threads are blocked still
//! declares itself and others dead.
//!
//! Invariant: a new leader declares no broker dead before it has had time to hear from it.

use crate::lease::is_unlimited;
use danube_broker_node::{CatalogClient, mark_alive};
use danube_catalog::change::{LoseBroker, Outcome, RemoveBroker};
use danube_core::{Fault, NodeId};
use danube_protocol::detector::{CHECK_INTERVAL, Effect, Event, FailureDetector, Liveness};
use std::collections::BTreeMap;
use tokio::runtime::Handle;
use tokio::time::{Instant, MissedTickBehavior, interval};

/// What [`liveness`] keeps between checks.
struct Observer {
    /// When each half-removed broker was first found in that state.
    removed_since: BTreeMap<NodeId, Instant>,
    /// Whether a test has asked that only a broker that refuses connections is declared dead.
    ignores_silence: bool,
    /// The runtime for work that needs sockets or a disk.
    serving: Handle,
}

/// Runs the failure detector. Never returns. `must_fail_over` tells whether this broker cannot
/// serve its topics.
pub async fn run(catalog: CatalogClient, serving: Handle, must_fail_over: impl Fn() -> bool) {
    let mut detector = FailureDetector::new(catalog.node());
    let mut observer =
        Observer { removed_since: BTreeMap::new(), ignores_silence: is_unlimited().await, serving };
    let mut ticks = interval(CHECK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        // A stopped catalog commits nothing. The leader declares this broker dead for its silence.
        if catalog.meta().failure().is_some() {
            continue;
        }
        let must_fail_over = must_fail_over();
        if let Err(fault) = check(&mut detector, &mut observer, &catalog, must_fail_over).await {
            tracing::debug!(%fault, "cannot determine which brokers are unreachable at the moment");
        }
    }
}

async fn check(
    detector: &mut FailureDetector,
    observer: &mut Observer,
    catalog: &CatalogClient,
    must_fail_over: bool,
) -> Result<(), Fault> {
    let meta = catalog.meta();
    let mut effect = detector.on(Event::Check { must_fail_over }, &catalog.view());
    let mut reported = None;
    loop {
        let members;
        let event = match effect {
            Effect::Wait => return Ok(()),
            Effect::ReadLiveness { confirm } => {
                if confirm {
                    meta.catch_up().await?;
                }
                members = liveness(catalog, observer).await?;
                Event::Liveness(&members)
            }
            Effect::DeclareDead(broker) => {
                // Warn only once for each broker, because a large failover declares it dead many
                // times. This broker has already logged its own reason.
                if reported.replace(broker) != Some(broker) && broker != catalog.node() {
                    tracing::warn!(
                        %broker,
                        "a broker is unreachable; its topics fail over to other brokers where \
                         possible"
                    );
                }
                match catalog.commit(LoseBroker { broker }).await? {
                    Outcome::BrokerChanged { moved } => Event::DeclaredDead { moved },
                    _ => Event::DeclaredDead { moved: 0 },
                }
            }
            Effect::MarkAlive => {
                tracing::warn!("this broker had been declared dead and has rejoined the cluster");
                mark_alive(meta).await?;
                Event::MarkedAlive
            }
        };
        effect = detector.on(event, &catalog.view());
    }
}

/// Returns what the leader knows of each broker, or nothing on a follower.
///
/// A broker that is in the catalog but not in the Raft group is half removed. The caller of the
/// removal may be gone, so the leader finishes it once the broker owns no topics. Such a broker
/// gets no new lease, and counts as silent since it was first found in this state.
async fn liveness(
    catalog: &CatalogClient,
    observer: &mut Observer,
) -> Result<Vec<Liveness>, Fault> {
    let Observer { removed_since, ignores_silence, serving } = observer;
    // Read the catalog before the Raft membership, so that every broker in this view has been a
    // Raft member.
    let view = catalog.view();
    let Some(members) = catalog.meta().members_if_leader().await? else { return Ok(Vec::new()) };
    let mut all: Vec<_> = members
        .iter()
        .map(|member| {
            let is_excused = *ignores_silence && member.refused_connections == 0;
            Liveness {
                node: member.node,
                silent_ms: if is_excused { 0 } else { member.silent_ms },
                refused_connections: member.refused_connections,
            }
        })
        .collect();
    let brokers = view.brokers().map(|(broker, _)| broker);
    let removed: Vec<_> =
        brokers.filter(|broker| members.iter().all(|member| member.node != *broker)).collect();
    removed_since.retain(|broker, _| removed.contains(broker));
    for broker in removed {
        if view.topics_owned(broker) > 0 {
            let since = removed_since.entry(broker).or_insert_with(Instant::now);
            let silent_ms = since.elapsed().as_millis() as u64;
            all.push(Liveness { node: broker, silent_ms, refused_connections: 0 });
        } else if catalog.commit(RemoveBroker { broker }).await.is_ok() {
            let catalog = catalog.clone();
            serving.spawn(async move {
                if let Some(warning) = crate::retired::mark(&catalog, broker).await {
                    tracing::warn!(%broker, "{warning}");
                }
            });
        }
    }
    Ok(all)
}
