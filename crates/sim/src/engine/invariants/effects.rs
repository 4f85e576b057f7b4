//! Checks that the delivery engine emits only effects that a broker can carry out.

use super::{Observation, State, Verdict};
use danube_core::ConsumerId;
use danube_core::delivery::EngineEffect;

/// A message's body is cached whenever the engine refers to it, and is released by the end of the
/// run.
pub fn bodies(State { env, .. }: &State<'_>, observation: Observation<'_>) -> Verdict {
    match observation {
        Observation::Effect(
            effect @ (EngineEffect::Deliver { offset, .. }
            | EngineEffect::DeadLetter { offset, .. }
            | EngineEffect::Release { offset }
            | EngineEffect::Evict { offset }),
        ) => {
            ensure!(env.bodies.contains(offset), "no body for {effect:?}");
        }
        Observation::Recovered => {
            ensure!(env.bodies.is_empty(), "the bodies {:?} leaked", env.bodies);
        }
        _ => {}
    }
    Ok(())
}

/// Checks that the engine requests one log read at a time and only within the log, and delivers
/// only to open streams whose send queues have space.
pub fn can_be_performed(State { env, .. }: &State<'_>, observation: Observation<'_>) -> Verdict {
    let Observation::Effect(effect) = observation else { return Ok(()) };
    let is_possible = match *effect {
        EngineEffect::Fetch { from, max } => env.fetch.is_none() && max > 0 && from < env.tail(),
        EngineEffect::Deliver { consumer: ConsumerId::PULL, .. } => true,
        EngineEffect::Deliver { consumer, .. } => {
            env.streams.get(&consumer).is_some_and(|stream| stream.has_capacity())
        }
        EngineEffect::CancelQueued { consumer, .. } => env.streams.contains_key(&consumer),
        _ => true,
    };
    ensure!(is_possible, "{effect:?} with {:?} and {:?}", env.fetch, env.streams);
    Ok(())
}
