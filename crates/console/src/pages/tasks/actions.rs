//! The buttons and forms that change a task. Each returns to the page `here`.
//!
//! Those that resume or signal a task name the wait that their page shows.

use crate::access::Access;
use crate::admin::expect_op;
use crate::display::{StatusLevel, chip};
use crate::form::{self, button};
use crate::model::Task;
use crate::request::topic_path;
use crate::state::ConsoleState;
use danube_ops::tasks::TaskState;
use maud::{Html, html};

pub(super) fn selector(task: &Task) -> Vec<(&str, &str)> {
    vec![
        ("task", task.id.as_str()),
        ("subscription", task.subscription.as_deref().unwrap_or_default()),
    ]
}

/// Returns the fields that select the task and its present wait.
pub(super) fn wait_selector(task: &Task) -> Vec<(&str, &str)> {
    let mut fields = selector(task);
    fields.push((form::WAIT_ARGUMENT, task.wait_id.as_deref().unwrap_or_default()));
    fields
}

/// Renders the actions that the task's state allows.
pub(super) fn buttons(shared: &ConsoleState, task: &Task, here: &str) -> Html {
    let answer = |answer: &'static str, label: &str| {
        let mut fields = wait_selector(task);
        fields.push(("answer", answer));
        button(shared, expect_op(("tasks", "resume")), &fields, here, label)
    };
    let retry = || {
        // If the retry is refused, show the full form, which has the options that the error asks
        // for.
        let mut fields = selector(task);
        fields.push((form::FULL_FORM_FIELD, "yes"));
        button(shared, expect_op(("tasks", "retry")), &fields, here, "Retry")
    };
    let accept = |reason| {
        let mut fields = selector(task);
        fields.push(("reason", reason));
        button(shared, expect_op(("tasks", "accept")), &fields, here, "Accept …")
    };
    let is_unfinished = !task.state().has_ended();
    html! {
        @if task.needs_answer() { (answer("yes", "Approve")) (answer("no", "Reject")) }
        @else if let Some(reason) = task.hold_reason() { (accept(reason)) }
        @else if task.is_retried { (chip(StatusLevel::Info, "retried as a new task")) }
        @else if task.state() == TaskState::DeadLettered { (retry()) }
        @else if let Some(subscription) = &task.subscription {
            @if task.state() == TaskState::Blocked {
                (retry()) a.action href=(topic_path(
                    task.topic(), &["subscriptions", subscription]
                )) { "Resolve" }
            }
            @if is_unfinished && task.state() != TaskState::Parked {
                (form::link(expect_op(("tasks", "park")), &selector(task), here, "Park …"))
            }
        }
        @if is_unfinished {
            (button(
                shared, expect_op(("tasks", "cancel")), &[("root", &task.id)], here, "Cancel …"
            ))
        }
    }
}

/// Renders a link to the options of a retry, if `task` has steps and can be retried.
pub(super) fn retry_link(task: &Task, here: &str) -> Html {
    let has_failed = task.state() == TaskState::Blocked || task.state() == TaskState::DeadLettered;
    html! {
        @if has_failed && !task.is_retried && task.steps.is_some() {
            (form::link(expect_op(("tasks", "retry")), &selector(task), here, "Retry from …"))
        }
    }
}

/// Renders the form that resumes a parked task with any answer.
pub(super) fn answer_form(shared: &ConsoleState, task: &Task, here: &str) -> Html {
    html! {
        form.search method="post" action=(form::path(expect_op(("tasks", "resume")))) {
            (form::csrf_field(shared))
            input type="hidden" name="then" value=(here);
            @for (name, value) in wait_selector(task) {
                input type="hidden" name={ "arg." (name) } value=(value);
            }
            div {
                label {
                    "Another answer" br; input type="text" name="arg.answer" size="40"
                    autocomplete="off";
                }
            }
            button.action type="submit" disabled[shared.access != Access::On] { "Resume" }
        }
        p.hint { "Approve answers " code { "yes" } ", and Reject answers " code { "no" } "." }
    }
}

/// Renders a link to the form that sends a signal that `task` waits for.
pub(super) fn signal_link(task: &Task, here: &str) -> Html {
    let mut fields = wait_selector(task);
    fields.extend(task.plain_signals().next().map(|name| ("name", name)));
    form::link(expect_op(("tasks", "signal")), &fields, here, "Signal …")
}

/// Renders the form that sends one of the signals that a task waits for.
pub(super) fn signal_form(shared: &ConsoleState, task: &Task, here: &str) -> Html {
    let names = Vec::from_iter(task.plain_signals());
    html! {
        form.search method="post" action=(form::path(expect_op(("tasks", "signal")))) {
            (form::csrf_field(shared))
            input type="hidden" name=(form::FULL_FORM_FIELD) value="yes";
            input type="hidden" name="then" value=(here);
            @for (name, value) in wait_selector(task) {
                input type="hidden" name={ "arg." (name) } value=(value);
            }
            div {
                label {
                    "Signal" br;
                    @if names.is_empty() {
                        input type="text" name="arg.name" required autocomplete="off";
                    } @else {
                        select name="arg.name" {
                            @for name in &names { option value=(name) { (name) } }
                        }
                    }
                }
            }
            div {
                label {
                    "Value" br; input type="text" name="arg.value" size="40" autocomplete="off"
                    autocapitalize="none" spellcheck="false";
                }
            }
            button.action type="submit" disabled[shared.access != Access::On] { "Send" }
        }
        p.hint {
            "The value is " code { "yes" } ", " code { "no" } ", empty, or JSON such as "
            code { "\"later\"" } " or " code { "{\"limit\": 5}" } "."
        }
    }
}
