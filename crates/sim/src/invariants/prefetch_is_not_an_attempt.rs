//! A message that only waited in a client's prefetch buffer is not charged a failed attempt, even
//! if the client disconnects or times out.

use crate::{Model, Observation};
use danube_core::delivery::{EngineEffect, ProgressStep};

/// Fails if a failure is journaled for a message that no application can have seen.
pub fn check(model: &Model, observation: &Observation<'_>) -> Result<(), String> {
    match observation {
        Observation::Effect(EngineEffect::Record(ProgressStep::Failed {
            offset, reason, ..
        })) if model.unseen.contains(&offset.0) => {
            Err(format!("offset {offset} failed ({reason}) in the buffer of a client"))
        }
        _ => Ok(()),
    }
}
