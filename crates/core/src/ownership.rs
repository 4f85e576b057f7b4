//! The state machine for the lifecycle of a topic on one broker.
//!
//! | event | transition |
//! |---|---|
//! | a request needs the topic | `Absent` to `Loading` |
//! | loading succeeds; fails | `Loading` to `Serving`; to `Absent` |
//! | a drain is requested | `Loading`, `Serving` to `Draining` |
//! | the topic's actor exits | `Draining` to `Absent` or `Elsewhere` |
//! | another broker is assigned | `Absent` to `Elsewhere`; `Loading`, `Serving` to `Draining` |
//! | the catalog assigns this broker | `Elsewhere` to `Absent` |
//! | a hold begins; ends | `Absent` to `Held`; to `Absent` |
//!
//! Invariant: a topic has at most one actor. Loading starts only from `Absent`, and the state
//! returns to `Absent` only once no actor is running.

use crate::ids::NodeId;

/// The lifecycle state of a topic on one broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LifecycleState {
    /// The topic is assigned to this broker but not loaded.
    Absent,
    /// The topic is kept unloaded while the broker decides whether to delete it. Requests wait.
    Held,
    /// The topic's actor is being created.
    Loading,
    /// The topic's actor is running and handles requests.
    Serving,
    /// The topic's actor is shutting down. It exits once all its pending log writes have completed.
    Draining(DrainReason),
    /// The topic is assigned to another broker.
    Elsewhere(NodeId),
}

/// The reason for shutting down a topic on this broker. If two reasons apply, the variant declared
/// later takes precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DrainReason {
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
pub enum LifecycleEvent {
    /// A request needs the topic to be loaded.
    Needed,
    /// The broker wants to keep the topic unloaded, until `Release`, while it decides whether to
    /// delete it. Ignored if the topic is not currently unloaded.
    Hold,
    /// The broker no longer needs to keep the topic unloaded, so requests can load it again.
    Release,
    /// The topic's actor was created.
    Loaded,
    /// Creating the topic's actor failed.
    LoadFailed,
    /// The topic must be shut down on this broker, for the given reason.
    Drain(DrainReason),
    /// The topic's actor has exited, and all its log writes have completed.
    Ended,
    /// The catalog assigned the topic to another broker (`Some`) or to this one (`None`).
    Assigned(Option<NodeId>),
}

/// The action that the broker must take after a topic lifecycle event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LifecycleEffect {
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
    /// Reject the request, because the topic is on another broker or is being moved, deleted or
    /// shut down.
    Refuse,
    /// Stop the topic's actor, then report [`LifecycleEvent::Ended`].
    Stop,
}

/// Returns the next lifecycle state of a topic and the action that the broker must take.
pub fn step(state: LifecycleState, event: LifecycleEvent) -> (LifecycleState, LifecycleEffect) {
    use LifecycleEffect::{Load, Nothing, Refuse, Serve, Start, Stop, Wait};
    use LifecycleState::{Absent, Draining, Elsewhere, Held, Loading, Serving};
    match (state, event) {
        (Absent, LifecycleEvent::Needed) => (Loading, Load),
        (Absent, LifecycleEvent::Assigned(Some(node))) => (Elsewhere(node), Nothing),
        // Keep the topic unloaded while the broker decides whether to delete it, even if it is
        // assigned elsewhere. That move may fail, and the deletion may then go ahead.
        (Held, LifecycleEvent::Assigned(Some(_))) => (Held, Nothing),

        (Absent, LifecycleEvent::Hold) => (Held, Nothing),
        (Held, LifecycleEvent::Needed) => (Held, Wait),
        // Deletion or shutdown makes the hold unnecessary.
        (
            Held,
            LifecycleEvent::Release | LifecycleEvent::Drain(
                DrainReason::Delete | DrainReason::Shutdown
            )
        ) => (Absent, Nothing),

        (Loading, LifecycleEvent::Needed) => (Loading, Wait),
        (Loading, LifecycleEvent::Loaded) => (Serving, Start),
        (Loading, LifecycleEvent::LoadFailed) => (Absent, Nothing),
        // There is no actor to stop yet. The one being created will never be started.
        (Loading, LifecycleEvent::Drain(reason)) => (Draining(reason), Nothing),
        (
            Loading, LifecycleEvent::Assigned(Some(node))
        ) => (Draining(DrainReason::Move(node)), Nothing),

        (Serving, LifecycleEvent::Needed) => (Serving, Serve),
        (Serving, LifecycleEvent::Drain(reason)) => (Draining(reason), Stop),
        (
            Serving, LifecycleEvent::Assigned(Some(node))
        ) => (Draining(DrainReason::Move(node)), Stop),
        // The actor failed. The next request creates a new one.
        (Serving, LifecycleEvent::Ended) => (Absent, Nothing),

        (
            Draining(DrainReason::Idle | DrainReason::Unload), LifecycleEvent::Needed
        ) => (state, Wait),
        (Draining(_), LifecycleEvent::Needed) => (state, Refuse),
        (Draining(reason), LifecycleEvent::Drain(other)) => (Draining(reason.max(other)), Nothing),
        (
            Draining(DrainReason::Idle | DrainReason::Unload | DrainReason::Move(_)),
            LifecycleEvent::Assigned(node)
        ) => {
            (Draining(node.map_or(DrainReason::Unload, DrainReason::Move)), Nothing)
        }
        (
            Draining(DrainReason::Move(node)),
            LifecycleEvent::Loaded | LifecycleEvent::LoadFailed | LifecycleEvent::Ended
        ) => {
            (Elsewhere(node), Nothing)
        }
        (
            Draining(_), LifecycleEvent::Loaded | LifecycleEvent::LoadFailed | LifecycleEvent::Ended
        ) => (Absent, Nothing),

        (Elsewhere(_), LifecycleEvent::Needed) => (state, Refuse),
        (Elsewhere(_), LifecycleEvent::Assigned(node)) => (node.map_or(Absent, Elsewhere), Nothing),

        // Ignore stale and redundant events.
        (
            Absent,
            LifecycleEvent::Loaded | LifecycleEvent::LoadFailed | LifecycleEvent::Drain(_) |
            LifecycleEvent::Ended
        )
        | (Loading, LifecycleEvent::Ended)
        | (Serving, LifecycleEvent::Loaded | LifecycleEvent::LoadFailed)
        | (Draining(DrainReason::Delete | DrainReason::Shutdown), LifecycleEvent::Assigned(_))
        | (
            Elsewhere(_),
            LifecycleEvent::Loaded | LifecycleEvent::LoadFailed | LifecycleEvent::Drain(_) |
            LifecycleEvent::Ended
        )
        | (
            Held,
            LifecycleEvent::Loaded | LifecycleEvent::LoadFailed | LifecycleEvent::Drain(_) |
            LifecycleEvent::Ended
        )
        | (Absent | Held | Loading | Serving, LifecycleEvent::Assigned(None))
        // A hold does not apply to a topic that is in use or assigned to another broker.
        | (_, LifecycleEvent::Hold | LifecycleEvent::Release) => (state, Nothing),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TWO: NodeId = NodeId(2);
    const THREE: NodeId = NodeId(3);

    const STATES: [LifecycleState; 10] = [
        LifecycleState::Absent,
        LifecycleState::Held,
        LifecycleState::Loading,
        LifecycleState::Serving,
        LifecycleState::Draining(DrainReason::Idle),
        LifecycleState::Draining(DrainReason::Unload),
        LifecycleState::Draining(DrainReason::Move(TWO)),
        LifecycleState::Draining(DrainReason::Delete),
        LifecycleState::Draining(DrainReason::Shutdown),
        LifecycleState::Elsewhere(TWO),
    ];

    const EVENTS: [LifecycleEvent; 12] = [
        LifecycleEvent::Needed,
        LifecycleEvent::Hold,
        LifecycleEvent::Release,
        LifecycleEvent::Loaded,
        LifecycleEvent::LoadFailed,
        LifecycleEvent::Drain(DrainReason::Idle),
        LifecycleEvent::Drain(DrainReason::Unload),
        LifecycleEvent::Drain(DrainReason::Delete),
        LifecycleEvent::Drain(DrainReason::Shutdown),
        LifecycleEvent::Ended,
        LifecycleEvent::Assigned(None),
        LifecycleEvent::Assigned(Some(THREE)),
    ];

    /// Returns a short name for a topic lifecycle state, as used in the expected transition table.
    fn short(state: LifecycleState) -> &'static str {
        match state {
            LifecycleState::Absent => "absent",
            LifecycleState::Held => "held",
            LifecycleState::Loading => "loading",
            LifecycleState::Serving => "serving",
            LifecycleState::Draining(DrainReason::Idle) => "d:idle",
            LifecycleState::Draining(DrainReason::Unload) => "d:unload",
            LifecycleState::Draining(DrainReason::Move(THREE)) => "d:to 3",
            LifecycleState::Draining(DrainReason::Move(_)) => "d:to 2",
            LifecycleState::Draining(DrainReason::Delete) => "d:delete",
            LifecycleState::Draining(DrainReason::Shutdown) => "d:stop",
            LifecycleState::Elsewhere(THREE) => "at 3",
            LifecycleState::Elsewhere(_) => "at 2",
        }
    }

    /// Checks the full transition table. A cell shows the next state (`-` if unchanged) and the
    /// effect, if any.
    #[test]
    fn the_transition_table_is_pinned() {
        let cell = |state: LifecycleState, event: LifecycleEvent| {
            let (next, effect) = step(state, event);
            let next = if next == state { "-" } else { short(next) };
            match effect {
                LifecycleEffect::Nothing => next.to_owned(),
                effect => format!("{next} {effect:?}"),
            }
        };
        let row = |state: LifecycleState| EVENTS.map(|event| cell(state, event)).join(", ");
        let rows: Vec<String> =
            STATES.iter().map(|state| format!("{}: {}", short(*state), row(*state))).collect();
        // Needed, Hold, Release, Loaded, LoadFailed, Drain(Idle, Unload, Delete, Shutdown), Ended,
        // Assigned(here, 3).
        let expected = [
            "absent: loading Load, held, -, -, -, -, -, -, -, -, -, at 3",
            "held: - Wait, -, absent, -, -, -, -, absent, absent, -, -, -",
            "loading: - Wait, -, -, serving Start, absent, d:idle, d:unload, d:delete, d:stop, -, \
             -, d:to 3",
            "serving: - Serve, -, -, -, -, d:idle Stop, d:unload Stop, d:delete Stop, d:stop Stop, \
             absent, -, d:to 3 Stop",
            "d:idle: - Wait, -, -, absent, absent, -, d:unload, d:delete, d:stop, absent, \
             d:unload, d:to 3",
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
    fn a_topic_never_has_two_actors() {
        // The reachable states, each with its number of running actors.
        let mut reached = vec![(LifecycleState::Absent, 0_u32)];
        let mut at = 0;
        while let Some(&(state, actors)) = reached.get(at) {
            at += 1;
            for event in EVENTS {
                let possible = match event {
                    // Loading completes only while no actor runs, and only a running actor can
                    // exit.
                    LifecycleEvent::Loaded | LifecycleEvent::LoadFailed => {
                        actors == 0 && may_be_loading(state)
                    }
                    LifecycleEvent::Ended => actors == 1,
                    _ => true,
                };
                if !possible {
                    continue;
                }
                let (next, effect) = step(state, event);
                let actors = match (event, effect) {
                    (_, LifecycleEffect::Start) => actors + 1,
                    (LifecycleEvent::Ended, _) => actors - 1,
                    _ => actors,
                };
                assert!(actors <= 1, "{state:?} and {event:?} start a second actor");
                assert!(
                    effect != LifecycleEffect::Load || actors == 0,
                    "{state:?} loads while an actor is running"
                );
                let is_unloaded = matches!(
                    next,
                    LifecycleState::Absent | LifecycleState::Held | LifecycleState::Elsewhere(_)
                );
                assert!(!is_unloaded || actors == 0, "{state:?} and {event:?} leak an actor");
                if !reached.contains(&(next, actors)) {
                    reached.push((next, actors));
                }
            }
        }
        assert!(reached.len() > STATES.len(), "all states are reached, some with an actor");
    }

    fn may_be_loading(state: LifecycleState) -> bool {
        matches!(state, LifecycleState::Loading | LifecycleState::Draining(_))
    }
}
