//! Tables of tasks: those in one state, or those of one tree.

use super::actions;
use super::counts::{self, TabCounts};
use super::navigation::{SECTION, list_path, tabs, tree_path};
use super::status::{label, level, short_detail, state_chip};
use crate::admin::{OpResult, expect_op};
use crate::display::{chip, number, table_time};
use crate::form::{self, button};
use crate::layout::{ConsolePage, error_notice, live_tab_counts};
use crate::links::{table_header, task_path};
use crate::model::{BrokerOverview, Task, Tasks};
use crate::problem::ConsoleError;
use crate::request::{PageRequest, append_param};
use crate::state::ConsoleState;
use axum::http::StatusCode;
use danube_ops::tasks::{STATES, has_ended};
use maud::{Markup, html};
use serde_json::json;

/// Number of tasks in a list until the user asks for more.
const ROWS_DEFAULT: usize = 50;
const ROWS_MAX: usize = 1_000;
/// Number of topics considered as suggestions when a search names no queue.
const SUGGESTIONS: u32 = 20;

pub(super) async fn by_state(
    shared: &ConsoleState,
    request: &PageRequest,
    queue: Option<&str>,
) -> Result<ConsolePage, ConsoleError> {
    let state = request.query("state");
    let limit = request.query("limit").and_then(|text| text.parse::<usize>().ok());
    let limit = limit.unwrap_or(ROWS_DEFAULT).clamp(1, ROWS_MAX);
    let path = list_path(state, queue);
    let with_limit = |limit: usize| append_param(&path, "limit", &limit.to_string());
    let page = ConsolePage {
        title: "Tasks".to_owned(),
        section: SECTION,
        tabs: tabs(&path, queue, &TabCounts::new()),
        top: search_form(state, queue),
        ..ConsolePage::default()
    };
    let topic = queue.map(|queue| shared.qualify(queue));
    let arguments = json!({"state": state, "topic": topic, "limit": limit});
    let listed = shared.admin.read::<Tasks>(("tasks", "list"), arguments).await;
    let OpResult { data, command } = match (listed, queue) {
        (Err(problem), Some(queue))
            if [StatusCode::NOT_FOUND, StatusCode::BAD_REQUEST].contains(&problem.status) =>
        {
            let similar = similar_queues(shared, state, queue).await;
            return Ok(ConsolePage {
                body: similar.unwrap_or_else(|| error_notice(&problem)),
                ..page
            });
        }
        (listed, _) => listed?,
    };
    let tabs = tabs(&path, queue, &counts::read(shared, topic.as_deref()).await);
    let single_queue = topic.as_deref().filter(|topic| !topic.contains('*'));
    let fields = single_queue.map(|topic| ("topic", topic));
    let body = html! {
        div.actions {
            (form::link(expect_op(("tasks", "submit")), fields.as_slice(), &path, "Submit a task"))
        }
    };
    let live = html! {
        (live_tab_counts(&tabs))
        (table(shared, &data, &with_limit(limit)))
        @if data.tasks.len() >= ROWS_MAX {
            p.quiet {
                "Only " (number(ROWS_MAX as u64))
                " tasks are shown. Search by queue or task ID to find others."
            }
        }
        @else if data.tasks.len() >= limit {
            div.actions { a.action href=(with_limit(limit * 4)) { "Show more" } }
        }
    };
    Ok(ConsolePage { tabs, live: Some(live), body, commands: vec![command], ..page })
}

fn search_form(state: Option<&str>, queue: Option<&str>) -> Markup {
    html! {
        form.search method="get" action=(SECTION) role="search" {
            @if let Some(state) = state { input type="hidden" name="state" value=(state); }
            div {
                label for="queue" { "Queue" }
                input #queue type="search" name="queue"
                value=[queue] placeholder="emails or /shop/**" autocapitalize="none"
                spellcheck="false";
            }
            div {
                label for="task-id" { "Task ID or tree" }
                input #task-id type="search" name="id" placeholder="emails@17" autocapitalize="none"
                spellcheck="false";
            }
            button.action type="submit" { "Search" }
        }
    }
}

/// Renders links to the queues whose name contains `text`, if there are any.
async fn similar_queues(shared: &ConsoleState, state: Option<&str>, text: &str) -> Option<Markup> {
    let arguments = json!({"search": text.trim_matches('*'), "sort": "name", "limit": SUGGESTIONS});
    let mut rows =
        shared.admin.read::<BrokerOverview>(("", "overview"), arguments).await.ok()?.data.rows;
    rows.retain(|row| row.delivery == "Reliable" && row.topic != shared.qualify(text));
    let links = html! {
        p { "Queues whose name contains " q { (text.trim_matches('*')) } ":" }
        ul {
            @for row in &rows { li { a href=(list_path(state, Some(&row.topic))) { (row.topic) } } }
        }
    };
    (!rows.is_empty()).then_some(links)
}

pub(super) async fn tree(shared: &ConsoleState, root: &str) -> Result<ConsolePage, ConsoleError> {
    let OpResult::<Tasks> { data, command } =
        shared.admin.read(("tasks", "tree"), json!({"root": root})).await?;
    let here = tree_path(root);
    let live = html! {
        (state_counts(&data))
        (table(shared, &data, &here))
        @if data.tasks.is_empty() {
            p {
                "A task ID is a queue and an offset, such as " code { "emails@17" }
                ". Other text is the name of a tree."
            }
        }
        @if data.states.keys().any(|state| !has_ended(state)) {
            div.actions {
                (button(
                    shared,
                    expect_op(("tasks", "cancel")),
                    &[("root", root)],
                    &here,
                    "Cancel this tree …"
                ))
            }
        }
    };
    Ok(ConsolePage {
        title: format!("Tree {root}"),
        section: SECTION,
        breadcrumbs: vec![("Tasks".to_owned(), SECTION.to_owned())],
        top: if data.tasks.is_empty() { search_form(None, None) } else { Markup::default() },
        live: Some(live),
        commands: vec![command],
        ..ConsolePage::default()
    })
}

fn state_counts(tasks: &Tasks) -> Markup {
    let counts = STATES.iter().filter_map(|state| Some((*state, *tasks.states.get(*state)?)));
    html! {
        p {
            @for (state, count) in counts {
                (chip(level(state), &format!("{} {}", number(count), label(state)))) " "
            }
        }
    }
}

fn table(shared: &ConsoleState, tasks: &Tasks, here: &str) -> Markup {
    html! {
        @if tasks.tasks.is_empty() { p.notice { "No matching tasks." } }
        @else {
            table.cards.tasks {
                (table_header(
                    "Tasks", &["Task", "State", "Worker", "Since (UTC)", "Progress", "Actions"]
                ))
                tbody { @for task in &tasks.tasks { (row(shared, task, here)) } }
            }
        }
        @for gap in &tasks.gaps { p.quiet { (gap.replace('`', "")) } }
    }
}

fn row(shared: &ConsoleState, task: &Task, here: &str) -> Markup {
    let tree = task.root.as_deref().map(tree_path).filter(|tree| tree != here);
    html! {
        tr {
            th scope="row" {
                @if task.depth > 0 { ("\u{2003}".repeat(task.depth - 1)) "↳\u{a0}" }
                a href=(task_path(&task.id)) { (task.id) }
                @if let Some(subscription) = &task.subscription { span.under { (subscription) } }
            }
            td.chips data-label="State" {
                (state_chip(&task.state))
                @if let Some(detail) = short_detail(task) { span.under { (detail) } }
                @if let (Some(until), None) = (task.until, &task.worker) {
                    span.under { "until " (table_time(until)) }
                }
            }
            td.none[task.worker.is_none()] data-label="Worker" {
                (task.worker.as_deref().unwrap_or("—"))
                @if task.attempts > 1 { span.under { "attempt " (task.attempts) } }
            }
            td.word.none[task.since.is_none()] data-label="Since" {
                (task.since.map_or(html! { "—" }, table_time))
            }
            td.none[task.reported.is_none()] data-label="Progress" {
                @if let Some(at) = task.reported {
                    (task.status.as_deref().unwrap_or("checkpoint")) span.under { (table_time(at)) }
                }
                @else { "—" }
            }
            td.doing data-label="Actions" {
                (actions::buttons(shared, task, here))
                @if let Some(tree) = tree { a.action href=(tree) { "Tree" } }
            }
        }
    }
}
