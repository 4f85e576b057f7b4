//! Renders the depth (backlog by state) of a topic or of all topics, as summary tiles and as a
//! status in a table row.

use crate::display::{StatusLevel, chip, count, number, span};
use crate::model::{Depth, TopicRow, TopicStats};
use crate::request::with_query;
use danube_ops::tasks::{StateFilter, TaskState};
use maud::{Html, html};

/// Renders the numbers of ready, running, delayed and parked tasks, as the items of a `dl.tiles`
/// element.
pub(super) fn tiles(depth: &Depth) -> Html {
    html! {
        div {
            dt { "Ready" }
            dd { @if depth.is_estimate { "at most " } (number(depth.ready)) }
            @if depth.ready > 0 { dd.quiet { "the oldest for " (span(depth.oldest_ready_ms)) } }
            @if depth.paused > 0 { dd.quiet { (number(depth.paused)) " paused" } }
        }
        div { dt { "Running" } dd { (number(depth.running)) } }
        div {
            dt { "Delayed" }
            dd { (number(depth.delayed)) }
            @if depth.retrying > 0 { dd.quiet { (number(depth.retrying)) " for a retry" } }
        }
        div {
            dt { "Parked" }
            dd { (number(depth.parked)) }
            @if depth.held > 0 { dd.quiet { (number(depth.held)) " of them held" } }
            @if depth.blocked > 0 { dd.quiet { (number(depth.blocked)) " blocked" } }
        }
    }
}

/// Renders a warning if tasks of a queue are ready and it has no worker.
pub(super) fn no_worker_notice(figures: &TopicStats) -> Html {
    let ready = figures.depth.as_ref().map_or(0, |depth| depth.unattended);
    html! {
        @if ready > 0 && figures.consumers == 0 {
            p.notice {
                (chip(StatusLevel::Warn, "No worker")) " "
                (count(ready, "task is", "tasks are"))
                " ready. Start a worker, or check the queue's name in the code that submits to it."
            }
        }
    }
}

/// Renders a warning if tasks of the queue `topic` are held because their workflow's code has
/// changed.
pub(super) fn held_notice(topic: &str, figures: &TopicStats) -> Html {
    let held = figures.depth.as_ref().map_or(0, |depth| depth.held);
    html! {
        @if held > 0 {
            p.notice {
                (chip(StatusLevel::Warn, "Held")) " The code no longer matches the steps of "
                a href=(held_path(topic)) { (count(held, "task", "tasks")) } "."
            }
        }
    }
}

/// Returns the URL that lists a queue's tasks that are on hold because their workflow's code has
/// changed.
pub(super) fn held_path(queue: &str) -> String {
    with_query("/tasks", &[("state", StateFilter::Held.as_str()), ("queue", queue)])
}

/// Renders a status that says why a topic's backlog is not being processed, or returns `None` if
/// nothing holds it up.
pub(super) fn standstill(row: &TopicRow) -> Option<Html> {
    let figures = &row.figures;
    if row.is_paused {
        return Some(chip(StatusLevel::Info, "Paused"));
    }
    let is_queue = row.intent.as_deref() == Some("task_queue");
    let unattended = chip(StatusLevel::Warn, if is_queue { "No worker" } else { "No consumer" });
    let Some(depth) = &figures.depth else {
        return (figures.backlog > 0 && figures.consumers == 0).then_some(unattended);
    };
    if depth.unattended > 0 && figures.consumers == 0 {
        return Some(unattended);
    }
    if depth.held > 0 {
        return Some(chip(StatusLevel::Warn, &format!("{} held", number(depth.held))));
    }
    if depth.ready + depth.running + depth.retrying > 0 {
        return None;
    }
    let states = [
        ("paused", depth.paused),
        (TaskState::Parked.as_str(), depth.parked),
        (TaskState::Delayed.as_str(), depth.delayed),
    ];
    let (state, tasks) = states.into_iter().find(|(_, tasks)| *tasks > 0)?;
    Some(chip(StatusLevel::Info, &format!("{} {state}", number(tasks))))
}
