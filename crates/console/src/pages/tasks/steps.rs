//! The steps of a task, as items of its timeline.

use super::navigation::tree_path;
use super::status::{label, state_chip};
use super::{held, traceback, value};
use crate::display::{StatusLevel, bytes, capitalize, chip, count, number};
use crate::links::{self, task_path};
use crate::model::{DeferredTask, Task, TaskChildren, TaskResult, TaskStep};
use crate::payload::PayloadView;
use crate::request::append_param;
use danube_ops::view::duration;
use maud::{Html, html};

pub(super) fn describe(task: &Task, step: &TaskStep) -> Html {
    if step.kind == "accept" {
        return html! {
            strong.step { "Change accepted" }
            @if let Some(principal) = &step.principal { " by " (principal) }
            @if let Some(reason) = &step.detail { p { (held::reason(&capitalize(reason))) } }
        };
    }
    if step.kind == "origin" {
        return html! { strong.step { "Took over" } " from " (step.name) };
    }
    if let Some(next) = task.continued_as.as_ref().filter(|_| step.kind == "continue") {
        return html! { strong.step { "Continued" } " as " (next) };
    }
    let is_timer = step.kind == "sleep" || step.kind == "timer";
    let has_failed = step.is_failure || step.kind == "try";
    let is_error = step.is_failure && !step.is_tolerated;
    let kind = match step.kind.as_str() {
        "try" | "key" => "step",
        "unwait" => "wait",
        kind => kind,
    };
    html! {
        strong.step {
            (capitalize(kind)) " " q { (step.name) }
            @if let Some(number) = step.try_number { ", try " (number) }
            @if has_failed { " failed" }
        }
        @if let Some(ms) = step.duration_ms {
            @if is_timer { " for " } @else if has_failed { " after " } @else { " ran for " }
            (duration(ms))
        }
        @if step.is_cause { " " (chip(StatusLevel::Bad, "ended the task")) }
        @if step.is_tolerated { " " (chip(StatusLevel::Info, "tolerated")) }
        @if let Some(principal) = &step.principal { " from " (principal) }
        @if let Some(detail) = step.detail.as_ref().filter(|_| !is_timer) {
            @if step.kind == "ask" { p.asked { (detail) } }
            @else { p.error[is_error] { (capitalize(detail)) } }
        }
        @if let Some(text) = &step.traceback {
            (traceback::collapsed(text, &format!("step-{}-{}", step.at, step.name)))
        }
        @if let Some(recorded) = &step.value { p.error[is_error] { (preview(recorded)) } }
        @if step.is_cut || step.value.as_ref().is_some_and(has_more_to_show) {
            p { (value_link(task, step.position)) }
        }
        @if let Some(spawned) = &step.children { (children(task, spawned)) }
        @if let Some(later) = &step.deferred { (deferred(later)) }
    }
}

fn deferred(task: &DeferredTask) -> Html {
    html! {
        p {
            "A task on " (links::topic(&task.topic)) ", if this one ends as " (task.on.join(" or "))
            @if task.is_pending { " " (chip(StatusLevel::Warn, "pending")) }
            @if task.is_inherited { " " (chip(StatusLevel::Info, "inherited")) }
            @if task.is_passed_on { " " (chip(StatusLevel::Info, "passed on")) }
            @match task.is_started {
                _ if task.is_withdrawn => { " " (chip(StatusLevel::Info, "withdrawn")) }
                Some(true) => { " " (chip(StatusLevel::Good, "started")) }
                Some(false) => { " " (chip(StatusLevel::Info, "not needed")) }
                None => {}
            }
        }
    }
}

/// Describes the steps that come before the shown ones.
pub(super) fn omitted(task: &Task, steps: u64) -> Html {
    html! {
        (count(steps, "earlier step", "earlier steps"))
        p { a href=(append_param(&task_path(&task.id), "steps", "10000")) { "Show all steps" } }
    }
}

/// Returns whether a step's value is worth opening on its own page, because its preview is
/// truncated or is not plain text.
fn has_more_to_show(value: &TaskResult) -> bool {
    value.is_truncated || !matches!(PayloadView::of_value(value), PayloadView::Text(_))
}

fn value_link(task: &Task, position: u32) -> Html {
    html! { a href=(value::path(task, Some(position))) { "Whole value" } }
}

fn preview(value: &TaskResult) -> Html {
    html! {
        @if value.encoding != "text" { span.quiet { (bytes(value.bytes)) " of binary data" } }
        @else if value.is_truncated {
            code { (value.payload) "…" } " " span.quiet.word { (bytes(value.bytes)) }
        }
        @else { code { (value.payload) } }
    }
}

fn children(parent: &Task, children: &TaskChildren) -> Html {
    let states =
        children.states.iter().map(|(state, count)| format!("{} {}", number(*count), label(state)));
    let unlisted = children.count.saturating_sub(children.listed.len() as u64);
    let tree = tree_path(parent.root.as_ref().unwrap_or(&parent.id));
    html! {
        p {
            (count(children.count, "child", "children")) " on " (links::topic(&children.topic))
            ": " (states.collect::<Vec<_>>().join(", "))
        }
        ul.children {
            @for child in &children.listed { li {
                @if let Some(id) = &child.task { a href=(task_path(id)) { (id) } " " }
                (state_chip(&child.state))
                @if let Some(detail) = &child.detail { " " span.quiet { (detail) } }
                @if let Some(result) = &child.value {
                    " " (preview(result))
                    @if let Some(position) = child.position.filter(|_| has_more_to_show(result)) {
                        " " (value_link(parent, position))
                    }
                }
            } }
            @if unlisted > 0 { li { a href=(tree) { (number(unlisted)) " more in the tree" } } }
        }
    }
}
