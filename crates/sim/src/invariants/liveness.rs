//! The engine waits only for external causes, and every message is finished once fault injection
//! has stopped.

use crate::{Model, Observation};
use danube_core::delivery::WaitReason;

/// Fails if the engine stalls, or if messages are unfinished at the end of a history.
pub fn check(model: &Model, observation: &Observation<'_>) -> Result<(), String> {
    match observation {
        Observation::Stepped { engine, now, .. } => {
            match (engine.stall(*now), engine.wait_reason(*now)) {
                (Some(WaitReason::Stalled), why) | (_, why @ WaitReason::Stalled) => {
                    Err(format!("the engine stalled: {why:?}"))
                }
                _ => Ok(()),
            }
        }
        Observation::Recovered { engine, .. } if !model.unfinished.is_empty() => {
            let why = engine.wait_reason(danube_core::Tick(u64::MAX));
            Err(format!("{:?} are not finished: {why}", model.unfinished))
        }
        _ => Ok(()),
    }
}
