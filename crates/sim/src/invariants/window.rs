//! A delivery never raises the number of in-flight messages above the window size.

use crate::{Model, Observation};
use danube_core::delivery::EngineEffect;

/// Fails if a message is delivered while the window is full.
pub fn check(model: &Model, observation: &Observation<'_>) -> Result<(), String> {
    let Observation::Effect(EngineEffect::Deliver { .. }) = observation else { return Ok(()) };
    let window_max = model.window_max.max(1) as usize;
    if model.in_flight.len() >= window_max {
        Err(format!("{} in flight, but the window is {window_max}", model.in_flight.len()))
    } else {
        Ok(())
    }
}
