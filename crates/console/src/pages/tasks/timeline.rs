//! The timeline of a task: its submission, steps, attempts, events, last progress report and state.

use super::status::label;
use super::{steps, traceback};
use crate::display::{capitalize, sentence, time};
use crate::links::task_path;
use crate::model::{Task, TaskAttempt, TaskEvent};
use danube_ops::questions::shown_event;
use danube_ops::tasks::TaskState;
use danube_ops::view::duration;
use maud::{Html, html};

struct Event {
    at: Option<u64>,
    description: Html,
}

pub(super) fn render(task: &Task) -> Html {
    // A retry keeps the publish time of the original task, so it is labelled "First submitted".
    let submitted = if task.retry_of.is_some() { "First submitted" } else { "Submitted" };
    let mut events =
        vec![Event { at: task.published, description: html! { strong { (submitted) } } }];
    let mut past = recorded_steps(task);
    for event in &task.events {
        past.extend(run_before(event));
        past.push(happened(task, event));
    }
    past.extend(task.history.iter().map(|ended| attempt(task, ended)));
    past.sort_by_key(|event| event.at);
    events.extend(past);
    if let Some(omitted) = task.steps.as_ref().map(|log| log.omitted).filter(|steps| *steps > 0) {
        events.insert(1, Event { at: None, description: steps::omitted(task, omitted) });
    }
    let state = html! {
        strong { (capitalize(&label(&task.state))) }
        @if let (TaskState::Running, Some(worker)) = (task.state(), &task.worker) {
            " attempt " (task.attempts) " on " (worker)
        }
    };
    // For a waiting task, `since` is its publish time even if it has run before.
    let state =
        Event { at: task.since.filter(|_| task.state() != TaskState::Waiting), description: state };
    match task.events.last() {
        // Omit the current state if the last event already shows it, with more detail.
        Some(last) if last.kind == task.state => {}
        Some(last) if last.kind == "retried" && task.is_retried => {
            events.insert(events.len() - 1, state);
        }
        _ => events.push(state),
    }
    if task.reported.is_some() {
        let description =
            html! { strong { "Progress" } " " (task.status.as_deref().unwrap_or("checkpoint")) };
        let last = events.len() - usize::from(task.state() != TaskState::Running);
        let later = (1..=last)
            .find(|index| events.get(*index).is_some_and(|event| event.at > task.reported));
        events.insert(later.unwrap_or(last), Event { at: task.reported, description });
    }
    html! {
        ol.timeline { @for event in &events {
            li { (event.description) @if let Some(at) = event.at { span.under { (time(at)) } } }
        } }
        @if let Some(first) = task.history.first().filter(|first| first.number > 1) {
            p.quiet { "The attempts before attempt " (first.number) " are not shown." }
        }
        @if let Some(gap) = task.steps.as_ref().and_then(|log| log.gap.as_ref()) {
            p.quiet { (sentence(&gap.replace('`', ""))) }
        }
    }
}

fn recorded_steps(task: &Task) -> Vec<Event> {
    let entries = task.steps.iter().flat_map(|log| &log.entries);
    entries
        .map(|step| Event { at: Some(step.at), description: steps::describe(task, step) })
        .collect()
}

fn attempt(task: &Task, attempt: &TaskAttempt) -> Event {
    let last_traceback = task.error.as_ref().and_then(|error| error.traceback.as_ref());
    let description = html! {
        strong {
            "Attempt " (attempt.number)
            @if attempt.error.is_some() { " failed" } @else { " succeeded" }
            @if let Some(step) = attempt.error.as_ref().and_then(|error| error.step.as_ref()) {
                " in step " q { (step) }
            }
        }
        @if let (Some(started), Some(ended)) = (attempt.started, attempt.ended) {
            " after " (duration(ended.saturating_sub(started)))
        }
        @if let Some(worker) = &attempt.worker { " on " (worker) }
        @if let Some(error) = &attempt.error {
            p.error { (error.summary()) }
            @if let Some(traceback) = error.traceback.as_ref().filter(
                |own| Some(*own) != last_traceback
            ) {
                @let ended = attempt.ended.unwrap_or_default();
                (traceback::collapsed(traceback, &format!("attempt-{}-{ended}", attempt.number)))
            }
        }
    };
    Event { at: attempt.ended, description }
}

/// Describes the run that ended when the task was parked, if the task was running.
fn run_before(park: &TaskEvent) -> Option<Event> {
    let started = park.started?;
    let description = html! {
        strong { "Ran" } " for " (duration(park.at.saturating_sub(started)))
        @if let Some(worker) = &park.worker { " on " (worker) }
    };
    Some(Event { at: Some(started), description })
}

fn happened(task: &Task, event: &TaskEvent) -> Event {
    // An `answered` event without a principal or text means that the broker itself resumed a task
    // that was waiting for its children.
    let is_woken = event.kind == "answered" && event.principal.is_none() && event.detail.is_none();
    // A `timed_out` event that ends a sleep or a step's backoff is not a failure, so show it as
    // "resumed". A real timeout is recorded separately.
    let is_due = event.kind == "timed_out" && event.detail.is_none() && task.steps.is_some();
    let name = if is_woken || is_due { "resumed" } else { &event.kind };
    let description = html! {
        strong { (capitalize(&name.replace('_', " "))) }
        @if let Some(principal) = &event.principal { " by " (principal) }
        @if let Some(detail) = &event.detail {
            p { @match event.kind.as_str() {
                "timed_out" => { "Default answer: " (detail) }
                "unblocked" => { "It had failed with " (detail) }
                "retried" => { "As " a href=(task_path(detail)) { (detail) } }
                kind => { (shown_event(kind, detail)) }
            } }
        }
    };
    Event { at: Some(event.at), description }
}
