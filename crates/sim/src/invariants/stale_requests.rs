//! An ack, nack or extension that names a delivery attempt is accepted only while that attempt is
//! in flight. Otherwise the outcome is `Stale` and no state changes.

use crate::{Model, Observation};
use danube_core::delivery::{EngineEffect, EngineEvent, EventOutcome};

/// Fails if a stale request is accepted or changes state, or if a current one is rejected.
pub fn check(model: &Model, observation: &Observation<'_>) -> Result<(), String> {
    let Observation::Stepped { event, outcome, effects, .. } = observation else { return Ok(()) };
    let Some(holds) = model.attempt_is_current else { return Ok(()) };
    let is_stale = *outcome == EventOutcome::Stale;
    // An extension can arrive after the deadline has passed but before the timer fires.
    let may_be_late = matches!(event, EngineEvent::Extended { .. });
    if holds && is_stale && !may_be_late {
        return Err(format!("{event:?} comes from the holder and was rejected"));
    }
    if !holds && !is_stale {
        return Err(format!("{event:?} does not come from the holder and was accepted"));
    }
    let changes = |effect: &&EngineEffect| {
        matches!(effect, EngineEffect::Record(_) | EngineEffect::Deliver { .. })
    };
    match effects.iter().find(changes) {
        Some(effect) if is_stale => Err(format!("{event:?} is stale and leads to {effect:?}")),
        _ => Ok(()),
    }
}
