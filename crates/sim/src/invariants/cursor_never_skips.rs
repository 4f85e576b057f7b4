//! The cursor never passes an unfinished message, and the engine's in-memory progress equals the
//! progress that a restart would rebuild from the journal.

use crate::{Model, Observation};
use danube_core::Offset;

/// Fails if, after a step, the cursor is too far ahead or the progress differs from the journal.
pub fn check(model: &Model, observation: &Observation<'_>) -> Result<(), String> {
    let Observation::Stepped { engine, .. } = observation else { return Ok(()) };
    let cursor = engine.progress().cursor();
    if let Some(first) = model.unfinished.first()
        && cursor > Offset(*first)
    {
        return Err(format!("the cursor is at {cursor}, and {first} is not finished"));
    }
    if engine.progress() != &model.progress {
        return Err(format!(
            "the engine's progress is {:?}, but the journal gives {:?}",
            engine.progress(),
            model.progress
        ));
    }
    Ok(())
}
