//! An acknowledged message is not redelivered, except after a seek or after a crash that lost the
//! journal record of the ack.

use crate::{Model, Observation};
use danube_core::delivery::EngineEffect;

/// Fails if an acknowledged message is delivered or dead-lettered.
pub fn check(model: &Model, observation: &Observation<'_>) -> Result<(), String> {
    match observation {
        Observation::Effect(
            EngineEffect::Deliver { offset, .. } | EngineEffect::DeadLetter { offset, .. },
        ) if model.acked.contains_key(&offset.0) => {
            Err(format!("offset {offset} was acknowledged"))
        }
        _ => Ok(()),
    }
}
