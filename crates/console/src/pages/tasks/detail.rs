//! The page of one task: its state, payload, result or error, and timeline.

use super::navigation::{List, SECTION, Scope, key_path, list_path, tree_path};
use super::status::{label, short_detail, task_chip};
use super::{actions, held, output, questions, timeline, traceback, value};
use crate::admin::OpResult;
use crate::display::{bytes, sentence, time};
use crate::layout::ConsolePage;
use crate::links::{self, base_topic, task_path};
use crate::model::{Message, ReplayPreview, Task, TaskDetails};
use crate::pages::{messages, topic};
use crate::payload::PayloadView;
use crate::problem::ConsoleError;
use crate::request::PageRequest;
use crate::state::ConsoleState;
use axum::http::StatusCode;
use danube_ops::tasks::{TaskRef, TaskState, result_error_type, untaken_warning};
use danube_ops::view::duration;
use maud::{Html, html};
use serde_json::json;

pub(super) async fn show(
    shared: &ConsoleState,
    request: &PageRequest,
    id: &str,
) -> Result<ConsolePage, ConsoleError> {
    let steps = request.number("steps")?;
    let arguments = json!({"task": id, "steps": steps});
    let OpResult::<TaskDetails> { data, command } =
        shared.admin.read(("tasks", "get"), arguments).await.map_err(explain_id)?;
    let first =
        data.tasks.first().ok_or_else(|| ConsoleError::not_found("there is no such task"))?;
    let payload = payload(shared, first).await?;
    let output = match data.tasks.iter().find(|task| task.output_records > 0) {
        Some(task) => output::render(shared, task, request.is_update).await,
        None => Html::default(),
    };
    let content = html! {
        @for gap in &data.gaps { div.notice.warn { p { (gap) } } }
        @for task in &data.tasks { (summary(shared, task)) (outcome(task)) }
        div.columns {
            div { @for task in &data.tasks {
                h2 {
                    "Timeline"
                    @if data.tasks.len() > 1 {
                        " in " (task.subscription.as_deref().unwrap_or_default())
                    }
                }
                (timeline::render(task))
            } }
            div { (output) (payload) }
        }
    };
    let queue = base_topic(first.topic());
    // A page that was opened by task name keeps that name as its title, because it goes on to show
    // each task that continues the current one.
    let is_name = matches!(id.parse(), Ok(TaskRef::Name(_)));
    let page = ConsolePage {
        title: if is_name { id.to_owned() } else { first.id.clone() },
        section: SECTION,
        breadcrumbs: vec![
            ("Tasks".to_owned(), SECTION.to_owned()),
            (queue.to_owned(), list_path(List::ALL, Scope::of_queue(queue))),
        ],
        commands: vec![command],
        ..ConsolePage::default()
    };
    if !is_name && data.tasks.iter().all(|task| task.state().has_ended()) {
        return Ok(ConsolePage { body: content, is_final: true, ..page });
    }
    if steps.is_some() {
        // This page has no live updates, because each would read the whole step log again.
        return Ok(ConsolePage { body: content, ..page });
    }
    // Without JavaScript, a reload would discard an answer that is being typed.
    let skips_reload = data.tasks.iter().any(Task::needs_input);
    Ok(ConsolePage { live: Some(content), skips_reload, ..page })
}

fn explain_id(problem: ConsoleError) -> ConsoleError {
    if problem.status != StatusCode::NOT_FOUND {
        return problem;
    }
    problem.with_remedy(
        "a task ID is a queue and an offset, such as `emails@17`, or `emails-part-0@17` if the \
         queue has partitions; a named task is `emails@name:order-42`",
    )
}

pub(super) async fn payload(shared: &ConsoleState, task: &Task) -> Result<Html, ConsoleError> {
    let (topic, offset) = task.id.rsplit_once('@').unwrap_or_default();
    let mut message = messages::read(shared, topic, offset).await;
    if message.is_err() && task.state() == TaskState::DeadLettered {
        message = dead_letter(shared, task, offset).await.map_or(message, Ok);
    }
    let content = match message {
        Ok(OpResult { data, .. }) => {
            html! { (PayloadView::of(&data).render_full()) (messages::metadata(&data)) }
        }
        Err(problem) if problem.status == StatusCode::NOT_FOUND => html! {
            p.quiet {
                "The payload is no longer stored. A queue's setting " code { "keep_finished" }
                " keeps the payloads of finished tasks."
            }
        },
        Err(problem) => return Err(problem),
    };
    Ok(html! { h2 { "Payload" } (content) })
}

/// Finds the dead letter of `task`, which outlives the task's own message.
async fn dead_letter(
    shared: &ConsoleState,
    task: &Task,
    offset: &str,
) -> Option<OpResult<Message>> {
    let name = topic::describe(shared, task.topic()).await.ok()?.data.dead_letter_topic()?;
    let original = vec![
        format!("x-original-topic={}", task.topic()),
        format!("x-original-topic-offset={offset}"),
    ];
    for filter in [original, vec![format!("x-replayed-as={}", task.id)]] {
        let arguments = json!({"topic": name, "filter": filter, "again": true, "dry_run": true});
        let found = shared.admin.read::<ReplayPreview>(("topics", "replay-dlq"), arguments).await;
        if let Some(newest) = found.ok()?.data.letters.pop() {
            return messages::read(shared, &name, &newest.offset.to_string()).await.ok();
        }
    }
    None
}

fn summary(shared: &ConsoleState, task: &Task) -> Html {
    let here = task_path(&task.id);
    let until = match task.state() {
        TaskState::Running => "Lease expires",
        TaskState::Parked if task.hold_reason().is_some() => "Next replay",
        TaskState::Parked if task.awaits.as_deref() != Some("time") => "Times out",
        _ => "Due",
    };
    let keys = [
        ("Key", &task.key),
        ("Routing key", &task.routing_key),
        ("Deduplication key", &task.dedup_key),
    ];
    html! {
        @if let Some(warning) = untaken_warning(&task.untaken_signals) {
            p.notice.warn { (sentence(&warning)) }
        }
        div.why {
            p.because {
                (task_chip(task)) @if let Some(detail) = short_detail(task) { " " (detail) }
            }
            (questions::in_full(shared, task, &here))
            dl.facts {
                @if let Some(name) = &task.task_name {
                    @let holder = format!("{}@name:{name}", base_topic(task.topic()));
                    div { dt { "Name" } dd { a href=(task_path(&holder)) { (name) } } }
                    div { dt { "ID" } dd { a href=(here) { (task.id) } } }
                }
                @if let Some(name) = &task.subscription {
                    div { dt { "Subscription" } dd { (links::subscription(task.topic(), name)) } }
                }
                @if let Some(worker) = &task.worker { div { dt { "Worker" } dd { (worker) } } }
                @if task.attempts > 0 { div { dt { "Attempts" } dd { (task.attempts) } } }
                @if let Some(status) = &task.status { div { dt { "Progress" } dd { (status) } } }
                @if let Some(at) = task.held_since { div { dt { "Held since" } dd { (time(at)) } } }
                @if let Some(at) = task.until { div { dt { (until) } dd { (time(at)) } } }
                @for (name, ms) in [("Waited", task.waited_ms), ("Ran", task.ran_ms)] {
                    @if let Some(ms) = ms { div { dt { (name) } dd { (duration(ms)) } } }
                }
                @for (name, key) in keys {
                    @if let Some(key) = key {
                        div { dt { (name) } dd { a href=(key_path(key)) { (key) } } }
                    }
                }
                @if let Some(priority) = &task.priority {
                    div { dt { "Priority" } dd { (priority) } }
                }
                @if let Some(failed) = &task.retry_of {
                    div { dt { "Retry of" } dd { a href=(task_path(failed)) { (failed) } } }
                }
                @if let Some(retry) = &task.retried_as {
                    div { dt { "Retried as" } dd { a href=(task_path(retry)) { (retry) } } }
                }
                @if let Some(next) = &task.continued_as {
                    div { dt { "Continued as" } dd { a href=(task_path(next)) { (next) } } }
                }
                @if let Some(first) = &task.first_task {
                    div { dt { "First task" } dd { a href=(task_path(first)) { (first) } } }
                }
                @if let Some(original) = &task.duplicate_of {
                    div { dt { "Duplicate of" } dd { a href=(task_path(original)) { (original) } } }
                }
                @if let Some(parent) = &task.deferred_by {
                    div { dt { "Deferred by" } dd { a href=(task_path(parent)) { (parent) } } }
                }
                @if let Some(end) = &task.parent_end {
                    div { dt { "Which ended as" } dd { (label(end)) } }
                }
                @if let Some(parent) = &task.parent {
                    div { dt { "Parent" } dd { a href=(task_path(parent)) { (parent) } } }
                }
            }
            div.actions {
                @if let Some(reason) = task.hold_reason() {
                    (held::accept_all(shared, base_topic(task.topic()), reason, &here))
                }
                (actions::buttons(shared, task, &here))
                (actions::retry_link(task, &here))
                a.action href=(tree_path(task.root.as_ref().unwrap_or(&task.id))) { "Tree" }
            }
            @if task.hold_reason().is_some() { (held::advice()) }
            @if task.needs_answer() && !task.yes_or_no {
                (actions::answer_form(shared, task, &here))
            }
            @if task.needs_signal() { (actions::signal_form(shared, task, &here)) }
        }
    }
}

/// Explains a failure that its worker has marked as permanent. Workers also mark the failure of a
/// workflow's last attempt that way, so the mark alone does not tell why the task has ended.
fn why_not_retried(task: &Task) -> String {
    match task.attempts {
        0 | 1 => "The task was not retried: it has no retries, or the error is permanent.".into(),
        attempts => format!("The task failed after {attempts} attempts."),
    }
}

fn outcome(task: &Task) -> Html {
    html! {
        @if let Some(refusal) = task.result.as_ref().filter(
            |result| result_error_type(&result.content_type).is_some()
        ) {
            h2 { "Result" }
            p.notice.warn { "The task has no result:  " (refusal.payload) }
        } @else if let Some(result) = &task.result {
            h2 { "Result" }
            (PayloadView::of_value(result).render_full())
            p.quiet {
                (bytes(result.bytes)) " " (result.content_type)
                @if result.is_truncated {
                    ". This is its beginning. " a href=(value::path(task, None)) { "Whole result" }
                }
            }
        } @else if let Some(error) = &task.error {
            h2 {
                @if task.state().has_ended() { "Error" } @else { "Last error" }
                @if let Some(step) = &error.step { " in step " q { (step) } }
            }
            p { strong { (error.summary()) } }
            // Omit the note if a workflow step has raised the error, because the step itself may
            // have been tried many times.
            @if error.is_permanent && error.step.is_none() && task.state().has_failed() {
                p.quiet { (why_not_retried(task)) }
            }
            @if let Some(text) = &error.traceback {
                (traceback::render(text, task.subscription.as_deref().unwrap_or_default()))
            }
        } @else if task.is_expired {
            h2 { "Result" }
            p.quiet { "The result or error of this task is no longer stored." }
        } @else if task.state() == TaskState::Done && task.continued_as.is_none() {
            h2 { "Result" }
            p.quiet { "The task returned no result." }
        }
    }
}
