//! A message is in flight to at most one consumer. In Exclusive and Failover subscriptions, all
//! in-flight messages belong to the same consumer.

use crate::{Model, Observation};
use danube_core::SubscriptionType;
use danube_core::delivery::EngineEffect;

/// Fails if a message is delivered while in flight, or to a second active consumer.
pub fn check(model: &Model, observation: &Observation<'_>) -> Result<(), String> {
    let Observation::Effect(EngineEffect::Deliver { consumer, offset, .. }) = observation else {
        return Ok(());
    };
    if let Some(held) = model.in_flight.get(&offset.0) {
        return Err(format!("offset {offset} is already in flight: {held:?}"));
    }
    let is_single = matches!(model.kind, SubscriptionType::Exclusive | SubscriptionType::Failover);
    match model.in_flight.values().find(|held| held.consumer != *consumer) {
        Some(other) if is_single => Err(format!("{consumer} and {} are active", other.consumer)),
        _ => Ok(()),
    }
}
