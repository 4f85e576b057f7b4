//! The labels and severities of task states.

use super::held;
use crate::display::{StatusLevel, chip};
use crate::model::Task;
use danube_ops::questions::besides_questions;
use danube_ops::tasks::{REFUSED_CHILD, TaskState};
use danube_ops::text::excerpt;
use maud::{Html, html};

/// Maximum number of bytes of an error shown beside a state.
const ERROR_LEN_MAX: usize = 200;

/// Renders why the task is in its state. A question is not shortened, because it can be approved
/// where it is shown.
pub(super) fn short_detail(task: &Task) -> Option<Html> {
    if let Some(reason) = task.hold_reason() {
        return Some(held::reason(reason));
    }
    let detail = task.detail.as_ref()?;
    if !task.questions.is_empty() {
        // The questions are shown with their buttons.
        return besides_questions(detail).map(|rest| html! { (rest) });
    }
    Some(html! {
        @if task.state() == TaskState::Parked { (detail) }
        @else { (excerpt(detail, ERROR_LEN_MAX)) }
    })
}

/// Renders the state of `task` as a badge. A task that is parked only to sleep or to wait for its
/// children is not shown as a warning.
pub(super) fn task_chip(task: &Task) -> Html {
    if task.hold_reason().is_some() {
        return chip(StatusLevel::Warn, "held");
    }
    if task.state() == TaskState::Parked && !task.needs_input() {
        return chip(StatusLevel::Info, &label(&task.state));
    }
    state_chip(&task.state)
}

pub(super) fn state_chip(state: &str) -> Html {
    chip(level(state), &label(state))
}

pub(super) fn label(state: &str) -> String {
    state.replace('_', "-")
}

pub(super) fn level(state: &str) -> StatusLevel {
    match TaskState::from_name(state) {
        TaskState::Running | TaskState::Done => StatusLevel::Good,
        TaskState::Parked | TaskState::Retrying | TaskState::Discarded => StatusLevel::Warn,
        TaskState::Blocked | TaskState::DeadLettered | TaskState::Dropped => StatusLevel::Bad,
        _ if state == REFUSED_CHILD => StatusLevel::Bad,
        _ => StatusLevel::Info,
    }
}
