//! Tells the cluster that this broker is alive again.

use danube_broker_telemetry::Clock;
use danube_catalog::change::{LEVEL, RegisterBroker};
use danube_core::Fault;
use danube_meta::Meta;

/// Registers this broker in the catalog again, which cancels pending failovers of its topics. Does
/// nothing on a standalone broker.
pub async fn mark_alive(meta: &Meta) -> Result<(), Fault> {
    let Some(at) = meta.view().broker(meta.node()).map(|me| me.at.clone()) else { return Ok(()) };
    meta.propose(RegisterBroker { at, level: LEVEL, drained: false }, Clock::wall()).await.map(drop)
}
