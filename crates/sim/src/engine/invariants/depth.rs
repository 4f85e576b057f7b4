//! Checks that the engine's depth (its backlog by state) agrees with the reference model's count.

use super::{Observation, State, Verdict};
use crate::engine::ledger::Phase;
use danube_core::Offset;
use danube_core::delivery::{Depth, DepthCount, Survey};

/// Without tasks, the backlog is long and slow to count, so it is checked only once in this many
/// simulation steps.
const STREAM_STEPS: u64 = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Counted {
    Ready,
    Running,
    NotDue,
    Retrying,
    Parked,
    Blocked,
    Nowhere,
}

/// The engine's count for each state includes the messages that the reference model requires in
/// that state, and at most those that it allows.
pub fn counts(state: &State<'_>, observation: Observation<'_>) -> Verdict {
    let Observation::Stepped { .. } = observation else { return Ok(()) };
    let State { env, ledger, .. } = state;
    if !ledger.has_tasks && !env.report.steps.is_multiple_of(STREAM_STEPS) {
        return Ok(());
    }
    let DepthCount { depth, first_ready } = measure(state);
    let allowed: Vec<_> =
        ledger.unfinished.iter().map(|offset| (*offset, allowed_states(state, *offset))).collect();
    ensure!(depth.total() <= allowed.len() as u64, "{depth:?} of {} messages", allowed.len());
    for (counted, count) in [
        (Counted::Ready, depth.ready),
        (Counted::Running, depth.running),
        (Counted::NotDue, depth.delayed - depth.retrying),
        (Counted::Retrying, depth.retrying),
        (Counted::Parked, depth.parked),
        (Counted::Blocked, depth.blocked),
        (Counted::Nowhere, allowed.len() as u64 - depth.total()),
    ] {
        let min = allowed.iter().filter(|(_, states)| *states == [counted]).count() as u64;
        let max = allowed.iter().filter(|(_, states)| states.contains(&counted)).count() as u64;
        ensure!(
            (min..=max).contains(&count),
            "{count} are {counted:?} instead of {min} to {max}: {depth:?} for {allowed:?}"
        );
    }
    let is_attended = !ledger.clients.is_empty() || !ledger.out.is_empty();
    ensure!(depth.unattended == if is_attended { 0 } else { depth.ready }, "{depth:?}");
    if ledger.has_tasks {
        return age(state, depth, first_ready, &allowed);
    }
    Ok(())
}

/// Counts the backlog by state as the broker does, with a scan of the log.
fn measure(State { engine, env, .. }: &State<'_>) -> DepthCount {
    let mut survey = Survey::default();
    while let Some(offset) = survey.next_unread(engine.progress(), env.tail()) {
        if let Some(record) = &env.log[offset.0 as usize] {
            survey.add(offset, &record.task, record.task.published);
        }
        survey.advance(offset.next());
    }
    survey.cancel(env.cancelled.iter().map(|root| &**root));
    engine.depth(env.now(), &mut survey, env.tail())
}

/// Returns the states in which an unfinished message may be counted. There are several where the
/// engine has a choice, or the answer depends on whether it has read the message since a restart.
fn allowed_states(State { env, ledger, .. }: &State<'_>, offset: Offset) -> Vec<Counted> {
    if ledger.out.contains_key(&offset) {
        return vec![Counted::Running];
    }
    let message = ledger.message(offset);
    if ledger.has_expired(offset) {
        return vec![Counted::Nowhere];
    }
    let deliver_at = message.task().and_then(|task| task.deliver_at);
    let is_due = deliver_at.is_none_or(|at| at.0 <= ledger.now);
    let journaled = env.progress.attempts(offset);
    match message.phase {
        Phase::Pending => {}
        Phase::Parked { .. } => return vec![Counted::Parked],
        Phase::Cancelled | Phase::Ended => return vec![Counted::Nowhere],
    }
    if journaled.is_some_and(|attempts| attempts.blocked) || env.dead_letters.contains(&offset) {
        return vec![Counted::Blocked];
    }
    if ledger.is_exhausted(offset) {
        return vec![Counted::Blocked, Counted::Retrying, Counted::Ready];
    }
    let mut states = if ledger.now < message.retry_at {
        vec![Counted::Retrying]
    } else if is_due {
        vec![Counted::Ready]
    } else {
        vec![Counted::NotDue]
    };
    // The delay of a retry starts over after a restart.
    let may_wait = journaled.is_some_and(|attempts| env.now().0 < attempts.delay_ms);
    if may_wait && states != [Counted::Retrying] {
        states.push(Counted::Retrying);
    }
    // The message may be about to be dead-lettered under an earlier failure policy, and still wait
    // for its body to be read.
    if message.attempts > 0 && ledger.evicted.contains(&offset) {
        states.push(Counted::Blocked);
    }
    states
}

/// Checks the reported age of the oldest ready task. A task's age is at most the time since it or
/// its retry became due, and exactly that if it was never delivered or parked.
fn age(
    State { env, ledger, .. }: &State<'_>,
    depth: Depth,
    first_ready: Option<Offset>,
    allowed: &[(Offset, Vec<Counted>)],
) -> Verdict {
    let age_of = |offset: Offset| {
        let task = ledger.message(offset).task();
        let due = task.map(|task| task.deliver_at.unwrap_or_default().max(task.published));
        ledger.now.saturating_sub(due.map_or(ledger.now, |due| due.0))
    };
    let mut min = 0;
    let mut max = 0;
    for (offset, states) in allowed.iter().filter(|(_, states)| states.contains(&Counted::Ready)) {
        let message = ledger.message(*offset);
        let retry_at = if ledger.is_exhausted(*offset) { 0 } else { message.retry_at };
        max = max.max(age_of(*offset).min(ledger.now.saturating_sub(retry_at)));
        let was_parked = env.progress.tasks().saved.contains_key(offset);
        if states.len() == 1 && !message.was_dispatched && !was_parked {
            min = min.max(age_of(*offset));
        }
    }
    let reported = depth.oldest_ready_ms.max(first_ready.map_or(0, age_of));
    ensure!((min..=max).contains(&reported), "an age of {reported} instead of {min} to {max} ms");
    Ok(())
}
