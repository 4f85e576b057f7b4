//! Ties the generic forms that resume or signal a task to a wait that the user has seen.
//!
//! Invariant: the console sends an answer or a signal only with the id of a wait, or under the name
//! of a question's signal. The broker then refuses or drops it if the task has moved on.

use super::actions::wait_selector;
use super::status::{short_detail, task_chip};
use super::{detail, questions};
use crate::form::{self, WAIT_ARGUMENT};
use crate::layout::ConsolePage;
use crate::links::task_path;
use crate::model::{Task, TaskDetails};
use crate::pages::operations;
use crate::problem::ConsoleError;
use crate::request::PageRequest;
use crate::state::ConsoleState;
use axum::http::StatusCode;
use danube_ops::Op;
use danube_ops::questions::is_answer;
use maud::{Html, html};
use serde_json::{Map, Value, json};

/// What a form is aimed at.
#[derive(Clone, Copy)]
struct Target<'a> {
    task: &'a str,
    subscription: Option<&'a str>,
    /// The signal's name, if the form has one.
    signal: Option<&'a str>,
}

impl Target<'_> {
    /// Returns the task in each subscription in which `op` can end its wait.
    async fn waiting(self, shared: &ConsoleState, op: &Op) -> Result<Vec<Task>, ConsoleError> {
        let arguments = json!({"task": shared.qualify(self.task)});
        let found = shared.admin.read::<TaskDetails>(("tasks", "get"), arguments).await?;
        let mut tasks = found.data.tasks;
        tasks.retain(|task| {
            task.wait_id.is_some()
                && self.subscription.is_none_or(|name| task.subscription.as_deref() == Some(name))
                && (op.spec.path != ("tasks", "signal") || self.is_awaited_by(task))
        });
        Ok(tasks)
    }

    fn is_awaited_by(self, task: &Task) -> bool {
        let is_named = |name| task.signals.iter().any(|awaited| awaited == name);
        task.awaits.as_deref() == Some("signal")
            && (task.has_unnamed_signals || self.signal.is_none_or(is_named))
    }
}

/// Returns whether `arguments` could end a wait that the user has not seen.
pub(crate) fn lacks_wait(op: &Op, arguments: &Map<String, Value>) -> bool {
    let names_question = arguments.get("name").and_then(Value::as_str).is_some_and(is_answer);
    form::ends_wait(op) && !arguments.contains_key(WAIT_ARGUMENT) && !names_question
}

/// Builds the form page of `op`. If its address names a task, the page shows the wait that the form
/// will end.
pub(in crate::pages) async fn form_page(
    shared: &ConsoleState,
    request: &PageRequest,
    op: &'static Op,
) -> ConsolePage {
    let linked_wait = request.query(WAIT_ARGUMENT);
    let mut waiting = Vec::new();
    if let Some(task) = request.query("task") {
        let subscription = request.query("subscription");
        let target = Target { task, subscription, signal: request.query("name") };
        // Submitting the form reports why the task cannot be read.
        waiting = target.waiting(shared, op).await.unwrap_or_default();
    }
    waiting.retain(|task| linked_wait.is_none_or(|wait| task.wait_id.as_deref() == Some(wait)));
    let top = match waiting.first() {
        Some(task) => {
            html! { (describe(task)) (detail::payload(shared, task).await.unwrap_or_default()) }
        }
        None if linked_wait.is_some() => html! {
            p.notice.warn { "The wait that you saw is over. Go back to see the task as it is now." }
        },
        None => Html::default(),
    };
    let shown = waiting.first().map(wait_selector).unwrap_or_default();
    let given = |name: &str| {
        let of_wait = shown.iter().find(|(field, _)| *field == name).map(|(_, value)| *value);
        of_wait.or_else(|| request.query(name)).map(str::to_owned)
    };
    ConsolePage { top, ..operations::form(shared, op, &given, operations::then(request), None) }
}

/// Builds the page that shows the present wait of the task in `arguments`, with a button that ends
/// that wait.
///
/// # Errors
/// Fails if the task cannot be read, or does not wait for what the form would send.
pub(crate) async fn confirm(
    shared: &ConsoleState,
    op: &'static Op,
    arguments: &Map<String, Value>,
    then: Option<&str>,
) -> Result<ConsolePage, ConsoleError> {
    op.read(Value::Object(arguments.clone()))?;
    let text = |name: &str| arguments.get(name).and_then(Value::as_str);
    let task = text("task").unwrap_or_default();
    let target = Target { task, subscription: text("subscription"), signal: text("name") };
    let waiting = target.waiting(shared, op).await?;
    let command = op.command_line(arguments);
    if waiting.is_empty() {
        return Err(not_waiting(target, &command));
    }
    let body = html! {
        @if let Some(value) = text("answer").or(text("value")) {
            p { "You are about to send " code { (value) } " to this wait:" }
        }
        @for task in &waiting {
            (describe(task))
            form method="post" action=(form::path(op)) {
                (form::csrf_field(shared))
                (form::hidden_arguments(shared, op, &for_wait(arguments, task)))
                @if let Some(then) = then { input type="hidden" name="then" value=(then); }
                div.actions {
                    button.action type="submit" { "Confirm" }
                    a.action href=(then.unwrap_or("/")) { "Cancel" }
                }
            }
        }
    };
    Ok(ConsolePage {
        title: format!("{}?", form::name(op)),
        section: "/operations",
        body,
        commands: vec![command],
        ..ConsolePage::default()
    })
}

/// Returns `arguments` for only the present wait of `task`.
fn for_wait(arguments: &Map<String, Value>, task: &Task) -> Map<String, Value> {
    let mut arguments = arguments.clone();
    for (name, value) in wait_selector(task) {
        arguments.insert(name.to_owned(), value.into());
    }
    arguments
}

fn not_waiting(target: Target<'_>, command: &str) -> ConsoleError {
    let task = target.task;
    let message = match target.signal {
        Some(name) => format!("task `{task}` is not waiting for the signal `{name}`"),
        None => format!("task `{task}` shows no wait that could be answered"),
    };
    let remedy = format!(
        "the console ends only a wait that it can show; to send this anyway, run `{command}`"
    );
    ConsoleError { status: StatusCode::CONFLICT, message, remedy: Some(remedy) }
}

fn describe(task: &Task) -> Html {
    html! {
        div.why {
            p.because {
                a href=(task_path(&task.id)) { (task.id) }
                @if let Some(name) = &task.subscription { " in " (name) }
                " " (task_chip(task)) @if let Some(detail) = short_detail(task) { " " (detail) }
            }
            @for question in &task.questions { (questions::text(question)) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::{arguments, expect_op};

    #[test]
    fn only_a_named_wait_or_a_question_is_answered_at_once() {
        let lacks = |verb, given| lacks_wait(expect_op(("tasks", verb)), &arguments(given));
        assert!(lacks("resume", json!({"task": "a@0", "answer": "yes"})));
        assert!(lacks("signal", json!({"task": "a@0", "name": "approval", "id": "1"})));
        assert!(!lacks("resume", json!({"task": "a@0", "wait_id": "1"})));
        assert!(!lacks("signal", json!({"task": "a@0", "name": "x-danube-ask-0"})));
        assert!(!lacks("park", json!({"task": "a@0"})));
    }
}
