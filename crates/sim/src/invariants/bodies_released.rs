//! All message bodies are released by the end of a history. The converse, that a body is cached
//! when it is delivered or dead-lettered, is checked in `World::perform`.

use crate::{Model, Observation};

/// Fails if the driver still caches message bodies at the end of a history.
pub fn check(_: &Model, observation: &Observation<'_>) -> Result<(), String> {
    match observation {
        Observation::Recovered { bodies, .. } if *bodies > 0 => {
            Err(format!("{bodies} bodies leaked"))
        }
        _ => Ok(()),
    }
}
