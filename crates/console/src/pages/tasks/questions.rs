//! The open questions of a workflow, with the buttons that answer them.
//!
//! Invariant: no question can be approved on a page that does not show its whole text.

use super::actions::selector;
use crate::admin::expect_op;
use crate::form::button;
use crate::links::task_path;
use crate::model::Task;
use crate::state::ConsoleState;
use danube_ops::questions::Question;
use maud::{Html, html};

/// Renders the questions of a task in a table. One whose text is cut links to the task's page,
/// which has all of it.
pub(super) fn in_row(shared: &ConsoleState, task: &Task, here: &str) -> Html {
    html! {
        @for question in &task.questions {
            div.question {
                (text(question))
                div.actions {
                    @if question.is_cut {
                        a.action href=(task_path(&task.id)) { "Read and answer" }
                    } @else {
                        (buttons(shared, task, question, here))
                    }
                }
            }
        }
    }
}

/// Renders the questions on a task's own page.
pub(super) fn in_full(shared: &ConsoleState, task: &Task, here: &str) -> Html {
    html! {
        @for question in &task.questions {
            div.question {
                (text(question))
                @if question.is_cut {
                    p.quiet {
                        "The whole question could not be read from the task's steps, "
                        "so it cannot be approved here."
                    }
                }
                div.actions { (buttons(shared, task, question, here)) }
            }
        }
    }
}

pub(super) fn text(question: &Question) -> Html {
    html! {
        @if question.text.is_empty() { p.quiet { "A question whose text is not shown" } }
        @else { p.asked { (question.text) } }
    }
}

/// Renders the buttons of one question. They name no wait, because the question's signal identifies
/// it, and stays valid while the task's other waits come and go.
fn buttons(shared: &ConsoleState, task: &Task, question: &Question, here: &str) -> Html {
    let answer = |value: &'static str, label: &str| {
        let mut fields = selector(task);
        fields.extend([("name", question.signal.as_str()), ("value", value)]);
        button(shared, expect_op(("tasks", "signal")), &fields, here, label)
    };
    html! {
        @if !question.is_cut && !question.text.trim().is_empty() { (answer("true", "Approve")) }
        (answer("false", "Reject"))
    }
}
