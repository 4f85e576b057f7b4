//! The state machine for the lifecycle of a topic on one broker.
//!
//! | event | transition |
//! |---|---|
//! | a request needs the topic | `Absent` to `Loading` |
//! | loading succeeds; fails | `Loading` to `Serving`; to `Absent` |
//! | a drain is requested | `Loading`, `Serving` to `Draining` |
//! | the topic's actor exits | `Draining` to `Absent` or `Elsewhere` |
//! | the catalog assigns another broker | `Absent` to `Elsewhere`; `Loading`, `Serving` to `Draining` |
//! | the catalog assigns this broker | `Elsewhere` to `Absent` |
//! | a hold begins; ends | `Absent` to `Held`; to `Absent` |
//!
//! Invariant: a topic has at most one actor. Loading starts only from `Absent`, and the state
//! returns to `Absent` only once no actor is running.

use crate::ids::NodeId;

/// The lifecycle state of a topic on one broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// The topic is assigned to this broker but not loaded.
    Absent,
    /// The topic is kept unloaded while the broker decides whether to delete it. Requests wait.
    Held,
    /// The topic's actor is being created.
    Loading,
    /// The topic's actor is running and handles requests.
    Serving,
    /// The topic's actor is stopping. It exits once all its pending log writes have completed.
    Draining(Drain),
    /// The topic is assigned to another broker.
    Elsewhere(NodeId),
}

/// The reason for draining a topic. If two reasons apply, the one declared later takes precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Drain {
    /// The topic is idle. The next request loads it again.
    Idle,
    /// An operator unloaded the topic. The next request loads it again.
    Unload,
    /// The topic was reassigned to another broker.
    Move(NodeId),
    /// The topic was deleted.
    Delete,
    /// The broker is shutting down.
    Shutdown,
}

/// An input to the topic lifecycle state machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// A request needs the topic to be loaded.
    Needed,
    /// Prevents the topic from loading until `Release`. Ignored unless the topic is unloaded.
    Hold,
    /// Ends a hold, so that the topic can be loaded again.
    Release,
    /// The topic's actor was created.
    Loaded,
    /// Creating the topic's actor failed.
    LoadFailed,
    /// The topic's actor must stop.
    Drain(Drain),
    /// The topic's actor has exited, and all its log writes have completed.
    Ended,
    /// The catalog assigned the topic to another broker (`Some`) or to this one (`None`).
    Assigned(Option<NodeId>),
}

/// The action that the broker must take after a topic lifecycle event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    Nothing,
    /// Create the topic's actor, then report [`LifecycleEvent::Loaded`] or
    /// [`LifecycleEvent::LoadFailed`].
    Load,
    /// Start the topic actor that was just created.
    Start,
    /// Pass the request to the topic's actor.
    Serve,
    /// Make the request wait until the topic's state changes.
    Wait,
    /// Reject the request. The topic's state gives the reason.
    Refuse,
    /// Stop the topic's actor, then report [`LifecycleEvent::Ended`].
    Stop,
}

/// Returns the next lifecycle state of a topic and the action that the broker must take.
pub fn step(state: State, event: Event) -> (State, Effect) {
    use Effect::{Load, Nothing, Refuse, Serve, Start, Stop, Wait};
    use State::{Absent, Draining, Elsewhere, Held, Loading, Serving};
    match (state, event) {
        (Absent, Event::Needed) => (Loading, Load),
        (Absent | Held, Event::Assigned(Some(node))) => (Elsewhere(node), Nothing),

        (Absent, Event::Hold) => (Held, Nothing),
        (Held, Event::Needed) => (Held, Wait),
        // Deletion or shutdown makes the hold unnecessary.
        (Held, Event::Release | Event::Drain(Drain::Delete | Drain::Shutdown)) => (Absent, Nothing),

        (Loading, Event::Needed) => (Loading, Wait),
        (Loading, Event::Loaded) => (Serving, Start),
        (Loading, Event::LoadFailed) => (Absent, Nothing),
        // There is no actor to stop yet. The one being created will never be started.
        (Loading, Event::Drain(why)) => (Draining(why), Nothing),
        (Loading, Event::Assigned(Some(node))) => (Draining(Drain::Move(node)), Nothing),

        (Serving, Event::Needed) => (Serving, Serve),
        (Serving, Event::Drain(why)) => (Draining(why), Stop),
        (Serving, Event::Assigned(Some(node))) => (Draining(Drain::Move(node)), Stop),
        // The actor failed. The next request creates a new one.
        (Serving, Event::Ended) => (Absent, Nothing),

        (Draining(Drain::Idle | Drain::Unload), Event::Needed) => (state, Wait),
        (Draining(_), Event::Needed) => (state, Refuse),
        (Draining(why), Event::Drain(other)) => (Draining(why.max(other)), Nothing),
        (Draining(Drain::Idle | Drain::Unload | Drain::Move(_)), Event::Assigned(node)) => {
            (Draining(node.map_or(Drain::Unload, Drain::Move)), Nothing)
        }
        (Draining(Drain::Move(node)), Event::Loaded | Event::LoadFailed | Event::Ended) => {
            (Elsewhere(node), Nothing)
        }
        (Draining(_), Event::Loaded | Event::LoadFailed | Event::Ended) => (Absent, Nothing),

        (Elsewhere(_), Event::Needed) => (state, Refuse),
        (Elsewhere(_), Event::Assigned(node)) => (node.map_or(Absent, Elsewhere), Nothing),

        // Ignore stale and redundant events.
        (Absent, Event::Loaded | Event::LoadFailed | Event::Drain(_) | Event::Ended)
        | (Loading, Event::Ended)
        | (Serving, Event::Loaded | Event::LoadFailed)
        | (Draining(Drain::Delete | Drain::Shutdown), Event::Assigned(_))
        | (Elsewhere(_), Event::Loaded | Event::LoadFailed | Event::Drain(_) | Event::Ended)
        | (Held, Event::Loaded | Event::LoadFailed | Event::Drain(_) | Event::Ended)
        | (Absent | Held | Loading | Serving, Event::Assigned(None))
        // A hold does not apply to a topic that is in use or assigned to another broker.
        | (_, Event::Hold | Event::Release) => (state, Nothing),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TWO: NodeId = NodeId(2);
    const THREE: NodeId = NodeId(3);

    const STATES: [State; 10] = [
        State::Absent,
        State::Held,
        State::Loading,
        State::Serving,
        State::Draining(Drain::Idle),
        State::Draining(Drain::Unload),
        State::Draining(Drain::Move(TWO)),
        State::Draining(Drain::Delete),
        State::Draining(Drain::Shutdown),
        State::Elsewhere(TWO),
    ];

    const EVENTS: [Event; 12] = [
        Event::Needed,
        Event::Hold,
        Event::Release,
        Event::Loaded,
        Event::LoadFailed,
        Event::Drain(Drain::Idle),
        Event::Drain(Drain::Unload),
        Event::Drain(Drain::Delete),
        Event::Drain(Drain::Shutdown),
        Event::Ended,
        Event::Assigned(None),
        Event::Assigned(Some(THREE)),
    ];

    /// Abbreviates a state for the transition table.
    fn short(state: State) -> &'static str {
        match state {
            State::Absent => "absent",
            State::Held => "held",
            State::Loading => "loading",
            State::Serving => "serving",
            State::Draining(Drain::Idle) => "d:idle",
            State::Draining(Drain::Unload) => "d:unload",
            State::Draining(Drain::Move(THREE)) => "d:to 3",
            State::Draining(Drain::Move(_)) => "d:to 2",
            State::Draining(Drain::Delete) => "d:delete",
            State::Draining(Drain::Shutdown) => "d:stop",
            State::Elsewhere(THREE) => "at 3",
            State::Elsewhere(_) => "at 2",
        }
    }

    /// Checks the full transition table. A cell shows the next state (`-` if unchanged) and the
    /// effect, if any.
    #[test]
    fn every_state_takes_every_event() {
        let cell = |state: State, event: Event| {
            let (next, effect) = step(state, event);
            let next = if next == state { "-" } else { short(next) };
            match effect {
                Effect::Nothing => next.to_owned(),
                effect => format!("{next} {effect:?}"),
            }
        };
        let row = |state: State| EVENTS.map(|event| cell(state, event)).join(", ");
        let rows: Vec<String> =
            STATES.iter().map(|state| format!("{}: {}", short(*state), row(*state))).collect();
        // Needed, Hold, Release, Loaded, LoadFailed, Drain(Idle, Unload, Delete, Shutdown), Ended,
        // Assigned(here, 3).
        let expected = [
            "absent: loading Load, held, -, -, -, -, -, -, -, -, -, at 3",
            "held: - Wait, -, absent, -, -, -, -, absent, absent, -, -, at 3",
            "loading: - Wait, -, -, serving Start, absent, d:idle, d:unload, d:delete, d:stop, -, -, d:to 3",
            "serving: - Serve, -, -, -, -, d:idle Stop, d:unload Stop, d:delete Stop, d:stop Stop, absent, -, d:to 3 Stop",
            "d:idle: - Wait, -, -, absent, absent, -, d:unload, d:delete, d:stop, absent, d:unload, d:to 3",
            "d:unload: - Wait, -, -, absent, absent, -, -, d:delete, d:stop, absent, -, d:to 3",
            "d:to 2: - Refuse, -, -, at 2, at 2, -, -, d:delete, d:stop, at 2, d:unload, d:to 3",
            "d:delete: - Refuse, -, -, absent, absent, -, -, -, d:stop, absent, -, -",
            "d:stop: - Refuse, -, -, absent, absent, -, -, -, -, absent, -, -",
            "at 2: - Refuse, -, -, -, -, -, -, -, -, -, absent, at 3",
        ];
        assert_eq!(rows, expected);
    }

    /// Checks that no sequence of events starts a second actor for a topic.
    #[test]
    fn there_is_one_actor_at_most() {
        // The reachable states, each with its number of running actors.
        let mut reached = vec![(State::Absent, 0_u32)];
        let mut at = 0;
        while let Some(&(state, actors)) = reached.get(at) {
            at += 1;
            for event in EVENTS {
                let possible = match event {
                    // Loading completes only while no actor runs, and only a running actor can
                    // exit.
                    Event::Loaded | Event::LoadFailed => actors == 0 && is_making(state),
                    Event::Ended => actors == 1,
                    _ => true,
                };
                if !possible {
                    continue;
                }
                let (next, effect) = step(state, event);
                let actors = match (event, effect) {
                    (_, Effect::Start) => actors + 1,
                    (Event::Ended, _) => actors - 1,
                    _ => actors,
                };
                assert!(actors <= 1, "{state:?} and {event:?} start a second actor");
                assert!(effect != Effect::Load || actors == 0, "{state:?} loads beside an actor");
                let rests = matches!(next, State::Absent | State::Held | State::Elsewhere(_));
                assert!(!rests || actors == 0, "{state:?} and {event:?} forget an actor");
                if !reached.contains(&(next, actors)) {
                    reached.push((next, actors));
                }
            }
        }
        assert!(reached.len() > STATES.len(), "all states are reached, some with an actor");
    }

    fn is_making(state: State) -> bool {
        matches!(state, State::Loading | State::Draining(_))
    }
}
