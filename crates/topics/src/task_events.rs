//! Builds the events that tell clients when a task was parked, resumed with an answer, cancelled or
//! retried.

use crate::history_search::TaskKey;
use danube_catalog::Tombstone;
use danube_core::WallMs;
use danube_core::delivery::notes::{NoteKind, TaskNote};
use danube_core::task::{TaskId, TaskState};
use danube_wire::proto::task::{Event, TaskEvent};

/// The `kind` of a cancellation event, which is the same string as the task state `cancelled`.
pub(crate) const CANCELLED: &str = TaskState::Cancelled.as_str();

/// Converts a task's journaled `notes` of parks and answers into its events up to the time `now`.
/// `cancellation` is the tombstone that has ended the task, if one has.
pub fn of(notes: &[TaskNote], cancellation: Option<&Tombstone>, now: WallMs) -> Vec<Event> {
    // A cancelled task's events end at the time of the cancellation, even if its topic was not
    // loaded until later.
    let end = cancellation.map_or(now, |tombstone| tombstone.at);
    let noted = notes.iter().filter(|note| note.has_happened(end)).map(|note| Event {
        kind: note.kind.as_str().to_owned(),
        at: note.at.0,
        principal: note.principal.to_string(),
        detail: note.detail.to_string(),
        worker: note.worker.to_string(),
        started: note.started.0,
    });
    let cancelled = cancellation.map(|tombstone| Event {
        kind: CANCELLED.to_owned(),
        at: tombstone.at.0,
        principal: tombstone.by.clone(),
        detail: tombstone.reason.clone(),
        ..Event::default()
    });
    noted.chain(cancelled).collect()
}

/// Returns the event of a dead task that the principal `by` has retried as the task `retry`.
fn retried(retry: &TaskId, by: &str, at: WallMs) -> Event {
    Event {
        kind: "retried".to_owned(),
        at: at.0,
        principal: by.to_owned(),
        detail: retry.to_string(),
        ..Event::default()
    }
}

/// Returns the record that links a dead task to its retry.
pub(crate) fn link(
    (failed, subscription): TaskKey,
    retry: &TaskId,
    by: &str,
    at: WallMs,
) -> TaskEvent {
    TaskEvent {
        offset: failed.0,
        subscription: subscription.0,
        // A broker that does not know `retry_offset` reads this record as the task's dead-letter
        // event.
        state: TaskState::DeadLettered.to_string(),
        at: at.0,
        retry_offset: Some(retry.offset.0),
        events: vec![retried(retry, by, at)],
        ..TaskEvent::default()
    }
}

/// Combines events from the history with `current` ones, which may repeat them.
pub fn merge(mut stored: Vec<Event>, current: Vec<Event>) -> Vec<Event> {
    let stored_len = stored.len();
    for event in current {
        // A task is cancelled once, even if several tombstones match it.
        let repeats =
            |old: &Event| old.kind == event.kind && (old.at == event.at || old.kind == CANCELLED);
        if !stored[..stored_len].iter().any(repeats) {
            stored.push(event);
        }
    }
    stored.sort_by_key(|event| event.at);
    stored
}

/// Removes from `events` the answers with which parked tasks were resumed, for a caller that may
/// not read the topic's payloads.
pub fn withhold_answers(events: &mut [Event]) {
    let kinds = [NoteKind::Answered.as_str(), NoteKind::TimedOut.as_str()];
    for event in events.iter_mut().filter(|event| kinds.contains(&event.kind.as_str())) {
        event.detail.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_merge_keeps_each_park_but_one_cancellation() {
        let event = |kind: &str, at| Event { kind: kind.to_owned(), at, ..Event::default() };
        let stored = vec![event("parked", 1), event(CANCELLED, 3)];
        let current = vec![event("parked", 1), event("parked", 2), event(CANCELLED, 4)];
        let expected = [event("parked", 1), event("parked", 2), event(CANCELLED, 3)];
        assert_eq!(merge(stored, current), expected);
    }
}
