//! Messages that wait for a delayed retry do not block other messages, as long as there are at
//! most `delayed_max` of them. In KeyShared they block their own key, and where a window of one
//! enforces order they block everything.

use crate::{Model, Observation};
use danube_core::SubscriptionType;
use danube_core::delivery::WaitReason;

/// Fails if a message stays undelivered although only delayed messages could be blocking it.
pub fn check(model: &Model, observation: &Observation<'_>) -> Result<(), String> {
    let Observation::Stepped { engine, now, can_deliver: true, .. } = observation else {
        return Ok(());
    };
    let stats = engine.stats(*now);
    if engine.config().keeps_order()
        || !model.in_flight.is_empty()
        || stats.blocked + stats.dead_lettering > 0
    {
        return Ok(());
    }
    let delayed = model.unfinished.iter().filter(|offset| model.is_delayed(**offset)).count();
    if delayed == 0 || delayed > model.delayed_max as usize {
        return Ok(());
    }
    let blocked = if model.kind == SubscriptionType::KeyShared {
        // Messages blocked behind their key can fill the look-ahead buffer, and the consumer that
        // owns a key may be disconnected.
        let others = model.unfinished.len() - delayed;
        let lacks_consumer =
            matches!(engine.wait_reason(*now), WaitReason::NoConsumerForKey { .. });
        if lacks_consumer || others * 2 > engine.config().lookahead_max as usize {
            return Ok(());
        }
        let mut heads = model.by_key.values().filter_map(|open| open.first());
        heads.find(|offset| !model.is_delayed(**offset))
    } else {
        model.unfinished.iter().find(|offset| !model.is_delayed(**offset))
    };
    match blocked {
        Some(offset) => Err(format!("offset {offset} is blocked by {delayed} delayed messages")),
        None => Ok(()),
    }
}
