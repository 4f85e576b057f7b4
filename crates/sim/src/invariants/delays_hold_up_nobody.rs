//! Delayed messages hold up nobody: while nothing else can be in the way, every other message goes,
//! up to the limit of delayed ones. In KeyShared they hold their keys, and where a window of one keeps the
//! order they hold all.

use crate::{Ledger, Sight};
use danube_core::SubscriptionType;
use danube_core::delivery::WaitReason;

/// See the module.
pub fn check(ledger: &Ledger, sight: &Sight<'_>) -> Result<(), String> {
    let Sight::Stepped { engine, now, is_free: true, .. } = sight else { return Ok(()) };
    let stats = engine.stats(*now);
    if engine.config().keeps_order()
        || !ledger.out.is_empty()
        || stats.blocked + stats.dead_lettering > 0
    {
        return Ok(());
    }
    let delayed = ledger.unfinished.iter().filter(|offset| ledger.is_delayed(**offset)).count();
    if delayed == 0 || delayed > ledger.delayed_max as usize {
        return Ok(());
    }
    let held_up = if ledger.kind == SubscriptionType::KeyShared {
        // What waits behind its key may fill the look-ahead, and a key may want who is away.
        let others = ledger.unfinished.len() - delayed;
        let is_away = matches!(engine.wait_reason(*now), WaitReason::NoConsumerForKey { .. });
        if is_away || others * 2 > engine.config().lookahead_max as usize {
            return Ok(());
        }
        let mut heads = ledger.by_key.values().filter_map(|open| open.first());
        heads.find(|offset| !ledger.is_delayed(**offset))
    } else {
        ledger.unfinished.iter().find(|offset| !ledger.is_delayed(**offset))
    };
    match held_up {
        Some(offset) => Err(format!("offset {offset} does not go, and {delayed} are delayed")),
        None => Ok(()),
    }
}
