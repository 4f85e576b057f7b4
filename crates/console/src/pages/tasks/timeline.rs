//! The timeline of a task: its submission, its attempts, its last progress report and its state.

use super::status::label;
use crate::display::{capitalize, span, time};
use crate::model::{Task, TaskAttempt};
use maud::{Markup, html};

struct Event {
    at: Option<u64>,
    description: Markup,
}

pub(super) fn render(task: &Task) -> Markup {
    let mut events =
        vec![Event { at: task.published, description: html! { strong { "Submitted" } } }];
    events.extend(task.history.iter().map(|ended| attempt(task, ended)));
    let state = html! {
        strong { (capitalize(&label(&task.state))) }
        @if let ("running", Some(worker)) = (task.state.as_str(), &task.worker) {
            " attempt " (task.attempts) " on " (worker)
        }
    };
    // For a waiting task, `since` is its publish time even if it has run before.
    events.push(Event { at: task.since.filter(|_| task.state != "waiting"), description: state });
    if task.reported.is_some() {
        let description =
            html! { strong { "Progress" } " " (task.status.as_deref().unwrap_or("checkpoint")) };
        let last = events.len() - usize::from(task.state != "running");
        let later = (1..=last)
            .find(|index| events.get(*index).is_some_and(|event| event.at > task.reported));
        events.insert(later.unwrap_or(last), Event { at: task.reported, description });
    }
    html! {
        ol.timeline { @for event in &events {
            li { (event.description) @if let Some(at) = event.at { span.under { (time(at)) } } }
        } }
    }
}

fn attempt(task: &Task, attempt: &TaskAttempt) -> Event {
    let last_traceback = task.error.as_ref().and_then(|error| error.traceback.as_ref());
    let description = html! {
        strong {
            "Attempt " (attempt.number)
            @if attempt.error.is_some() { " failed" } @else { " succeeded" }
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
                details id={ "attempt-" (attempt.number) "-" (attempt.ended.unwrap_or_default()) } {
                    summary { "Traceback" }
                    pre.payload tabindex="0" { (traceback) }
                }
            }
        }
    };
    Event { at: attempt.ended, description }
}

fn duration(ms: u64) -> String {
    if ms < 1_000 { format!("{ms} ms") } else { span(ms) }
}
