//! A delivery's attempt number is the journaled attempt count plus one, and failures are journaled
//! with the attempt number that was delivered.

use crate::{Model, Observation};
use danube_core::delivery::{EngineEffect, ProgressStep};

/// Fails if the attempt number in an effect disagrees with the journaled count.
pub fn check(model: &Model, observation: &Observation<'_>) -> Result<(), String> {
    let recorded = |offset| model.progress.attempts(offset).map_or(0, |attempts| attempts.count);
    match observation {
        Observation::Effect(EngineEffect::Deliver { offset, attempt, .. })
            if *attempt != recorded(*offset) + 1 =>
        {
            Err(format!("offset {offset}: attempt {attempt} after {}", recorded(*offset)))
        }
        Observation::Effect(EngineEffect::Record(ProgressStep::Failed {
            offset, attempt, ..
        })) => {
            let before = recorded(*offset);
            if before != *attempt && before + 1 != *attempt {
                return Err(format!("offset {offset}: failure {attempt} after {before}"));
            }
            Ok(())
        }
        Observation::Effect(EngineEffect::DeadLetter { offset, attempt, .. })
            if *attempt != recorded(*offset) =>
        {
            Err(format!("offset {offset}: dead letter {attempt} after {}", recorded(*offset)))
        }
        _ => Ok(()),
    }
}
