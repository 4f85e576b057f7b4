//! In KeyShared, a message is delivered only after all earlier messages with its key are finished.
//! In the other types, first deliveries are in offset order and stop at a blocking poison message.

use crate::{Model, Observation};
use danube_core::SubscriptionType;
use danube_core::delivery::EngineEffect;

/// Fails if a delivery is out of order.
pub fn check(model: &Model, observation: &Observation<'_>) -> Result<(), String> {
    let Observation::Effect(EngineEffect::Deliver { offset, attempt, .. }) = observation else {
        return Ok(());
    };
    if model.kind == SubscriptionType::KeyShared {
        let Some(Some(key)) = model.log.get(offset.0 as usize) else {
            return Err(format!("offset {offset} is not in the log"));
        };
        let first = model.by_key.get(key).and_then(|open| open.first());
        if first != Some(&offset.0) {
            return Err(format!("offset {offset} overtakes {first:?} of key {key}"));
        }
        return Ok(());
    }
    let blocked = model.progress.failures().find(|(_, attempts)| attempts.blocked);
    if let Some((blocked, _)) = blocked
        && blocked < *offset
    {
        return Err(format!("offset {offset} overtakes blocked offset {blocked}"));
    }
    let is_first = *attempt == 1 && !model.seen.contains(&offset.0);
    if is_first && model.newest.is_some_and(|newest| newest > offset.0) {
        return Err(format!("offset {offset} is delivered after {:?}", model.newest));
    }
    Ok(())
}
