//! Derives from the attempts and events of a task when it has waited, run and been parked. No I/O
//! happens here.

use danube_core::WallMs;
use danube_core::delivery::notes::NoteKind;
use danube_core::task::{SpanKind, TaskState};
use danube_wire::proto::task::{Span, Task};

/// Computes a task's spans and durations from its attempts and events. `queued` is when the task
/// began to wait, or 0 if unknown, and `due` is the end of its delay. Gaps between spans count as
/// waiting only if every attempt is known.
pub(super) fn add(task: &mut Task, queued: WallMs, due: WallMs, now: WallMs) {
    let mut spans = activities(task, now.0);
    if has_all_attempts(task) {
        task.ran_ms = total(&spans, &[SpanKind::Running, SpanKind::Failed]);
        if queued.0 > 0 {
            spans = with_waits(task, spans, queued.0, due.0, now.0);
            task.waited_ms = total(&spans, &[SpanKind::Waiting]).or(Some(0));
        }
    }
    task.spans = spans;
}

/// Returns a span. The times are from the clocks of a producer and of several brokers, so they may
/// be out of order.
fn span(kind: SpanKind, started: u64, ended: u64) -> Span {
    Span { kind: kind.as_str().to_owned(), started, ended: ended.max(started) }
}

/// Returns the runs and parks of a task, oldest first.
fn activities(task: &Task, now: u64) -> Vec<Span> {
    let mut spans = Vec::new();
    for attempt in task.history.iter().filter(|attempt| attempt.started > 0) {
        let kind = if attempt.error.is_some() { SpanKind::Failed } else { SpanKind::Running };
        spans.push(span(kind, attempt.started, attempt.ended));
    }
    for (index, event) in task.events.iter().enumerate() {
        if event.started > 0 {
            spans.push(span(SpanKind::Running, event.started, event.at));
        }
        if event.kind == NoteKind::Parked.as_str() {
            let open_until = if task.state() == TaskState::Parked { now } else { task.since };
            let ended = task.events.get(index + 1).map_or(open_until, |next| next.at);
            spans.push(span(SpanKind::Parked, event.at, ended));
        }
    }
    if task.state() == TaskState::Running && task.since > 0 {
        spans.push(span(SpanKind::Running, task.since, now));
    }
    spans.sort_by_key(|span| (span.started, span.ended));
    spans
}

fn has_all_attempts(task: &Task) -> bool {
    let ended_attempts = match task.state() {
        TaskState::Running => task.attempts.saturating_sub(1),
        TaskState::Done | TaskState::Blocked | TaskState::DeadLettered | TaskState::Dropped => {
            task.attempts.max(1)
        }
        _ => task.attempts,
    };
    let timed = task.history.iter().filter(|attempt| attempt.started > 0).count();
    timed >= ended_attempts as usize && (task.since > 0 || !task.state().has_ended())
}

/// Adds spans for the time that the task has waited before, between and after its `activities`
/// (runs and parks).
fn with_waits(task: &Task, activities: Vec<Span>, queued: u64, due: u64, now: u64) -> Vec<Span> {
    // Start at the last time that the task was unblocked, because its earlier attempts are no
    // longer listed.
    let unblocked = task.events.iter().rfind(|event| event.kind == "unblocked");
    let mut idle_since = unblocked.map_or(queued, |event| event.at);
    let mut spans = Vec::new();
    for activity in activities {
        spans.extend(waits(idle_since, activity.started, due));
        idle_since = idle_since.max(activity.ended);
        spans.push(activity);
    }
    match task.state() {
        TaskState::Waiting | TaskState::Delayed | TaskState::Retrying => {
            spans.extend(waits(idle_since, now, due))
        }
        TaskState::Cancelled | TaskState::Duplicate | TaskState::Discarded => {
            spans.extend(waits(idle_since, task.since, due))
        }
        _ => {}
    }
    spans
}

fn waits(from: u64, to: u64, due: u64) -> impl Iterator<Item = Span> {
    let parts =
        [span(SpanKind::Delayed, from, due.min(to)), span(SpanKind::Waiting, due.max(from), to)];
    parts.into_iter().filter(|part| part.started < part.ended)
}

/// Returns the length of the spans of these kinds, if there are any.
fn total(spans: &[Span], kinds: &[SpanKind]) -> Option<u64> {
    let matching = spans.iter().filter(|span| kinds.iter().any(|kind| kind.as_str() == span.kind));
    matching.map(|span| span.ended - span.started).reduce(u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_wire::proto::stream::TaskError;
    use danube_wire::proto::task::{Attempt, Event};

    fn task(state: &str, since: u64, attempts: u32) -> Task {
        Task { state: state.into(), published: 10, since, attempts, ..Task::default() }
    }

    fn failed(started: u64, ended: u64) -> Attempt {
        Attempt { started, ended, error: Some(TaskError::default()), ..Attempt::default() }
    }

    fn event(kind: &str, started: u64, at: u64) -> Event {
        Event { kind: kind.into(), started, at, ..Event::default() }
    }

    /// Describes the spans and durations of `task` at the time 100.
    fn timed(mut task: Task, due: u64) -> String {
        let queued = WallMs(task.published);
        add(&mut task, queued, WallMs(due), WallMs(100));
        let describe = |span: &Span| format!("{} {}-{}, ", span.kind, span.started, span.ended);
        let spans: String = task.spans.iter().map(describe).collect();
        format!("{spans}waited {:?}, ran {:?}", task.waited_ms, task.ran_ms)
    }

    #[test]
    fn a_delay_and_a_park_are_not_waiting() {
        let history = vec![failed(25, 30)];
        let events = vec![event("parked", 40, 50), event("answered", 0, 80)];
        assert_eq!(
            timed(Task { history, events, ..task("running", 90, 2) }, 20),
            "delayed 10-20, waiting 20-25, failed 25-30, waiting 30-40, running 40-50, \
             parked 50-80, waiting 80-90, running 90-100, waited Some(25), ran Some(25)"
        );
        assert_eq!(timed(task("delayed", 10, 0), 500), "delayed 10-100, waited Some(0), ran None");
    }

    #[test]
    fn a_task_that_has_ended_stops_waiting() {
        assert_eq!(timed(task("cancelled", 40, 0), 0), "waiting 10-40, waited Some(30), ran None");
        assert_eq!(
            timed(Task { history: vec![failed(20, 30)], ..task("dead_lettered", 35, 1) }, 0),
            "waiting 10-20, failed 20-30, waited Some(10), ran Some(10)"
        );
    }

    #[test]
    fn an_unrecorded_attempt_is_not_taken_for_a_wait() {
        assert_eq!(timed(task("done", 0, 1), 0), "waited None, ran None");
        assert_eq!(timed(task("running", 90, 2), 0), "running 90-100, waited None, ran None");
        let events = vec![event("unblocked", 0, 80)];
        assert_eq!(
            timed(Task { events, ..task("waiting", 10, 0) }, 0),
            "waiting 80-100, waited Some(20), ran None"
        );
    }

    #[test]
    fn a_producer_whose_clock_is_ahead_causes_no_wait() {
        let running = Task { published: u64::MAX, ..task("running", 90, 1) };
        assert_eq!(timed(running, 0), "running 90-100, waited Some(0), ran Some(10)");
    }
}
