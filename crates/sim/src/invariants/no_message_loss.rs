//! A message is finished at most once, and only because it was acknowledged, dead-lettered,
//! dropped by the poison policy, matched by no key filter, or missing from the log.

use crate::{Model, Observation};
use danube_core::delivery::{EngineEffect, ProgressStep};

/// Fails if a message is journaled as finished twice or without a valid cause.
pub fn check(model: &Model, observation: &Observation<'_>) -> Result<(), String> {
    let Observation::Effect(EngineEffect::Record(ProgressStep::Finished { first, end })) =
        observation
    else {
        return Ok(());
    };
    for offset in first.0..end.0 {
        if !model.unfinished.contains(&offset) {
            return Err(format!("offset {offset} is finished twice"));
        }
        if !model.finishable.contains(&offset) {
            return Err(format!("offset {offset} is finished without a reason"));
        }
    }
    Ok(())
}
