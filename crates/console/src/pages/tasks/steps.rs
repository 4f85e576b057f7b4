//! The steps of a task, as items of its timeline.

use super::navigation::tree_path;
use super::status::{label, state_chip};
use crate::display::{bytes, capitalize, count, number};
use crate::links::{self, task_path};
use crate::model::{Task, TaskChildren, TaskResult, TaskStep};
use danube_ops::view::duration;
use maud::{Markup, html};

pub(super) fn describe(task: &Task, step: &TaskStep) -> Markup {
    let is_timer = step.kind == "sleep" || step.kind == "timer";
    html! {
        strong.step {
            (capitalize(&step.kind)) " " q { (step.name) } @if step.is_failure { " failed" }
        }
        @if let Some(ms) = step.duration_ms {
            @if is_timer { " for " } @else if step.is_failure { " after " } @else { " ran for " }
            (duration(ms))
        }
        @if let Some(principal) = &step.principal { " from " (principal) }
        @if let Some(detail) = step.detail.as_ref().filter(|_| !is_timer) {
            p.error[step.is_failure] { (capitalize(detail)) }
        }
        @if let Some(recorded) = &step.value { p.error[step.is_failure] { (value(recorded)) } }
        @if let Some(spawned) = &step.children { (children(task, spawned)) }
    }
}

/// Describes the steps that come before the shown ones.
pub(super) fn omitted(task: &Task, steps: u64) -> Markup {
    html! {
        (count(steps, "earlier step", "earlier steps"))
        p.quiet { code { "danube ctl tasks get " (task.id) " --steps 10000" } " lists them all." }
    }
}

fn value(value: &TaskResult) -> Markup {
    html! {
        @if value.encoding != "text" { span.quiet { (bytes(value.bytes)) " of binary data" } }
        @else if value.is_truncated {
            code { (value.payload) "…" } " " span.quiet.word { (bytes(value.bytes)) }
        }
        @else { code { (value.payload) } }
    }
}

fn children(parent: &Task, children: &TaskChildren) -> Markup {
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
                @if let Some(detail) = &child.detail { " " span.error { (detail) } }
                @if let Some(result) = &child.value { " " (value(result)) }
            } }
            @if unlisted > 0 { li { a href=(tree) { (number(unlisted)) " more in the tree" } } }
        }
    }
}
