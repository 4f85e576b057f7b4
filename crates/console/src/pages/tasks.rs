//! The Tasks page: state, worker and progress of all unfinished tasks, or of one task tree.

use crate::admin::{OpResult, expect_op};
use crate::display::{StatusLevel, chip, number, table_time};
use crate::form::{self, button};
use crate::layout::{ConsolePage, Tab};
use crate::links::table_header;
use crate::model::{Task, Tasks};
use crate::problem::ConsoleError;
use crate::request::{PageRequest, topic_path, with_query};
use crate::state::ConsoleState;
use danube_ops::tasks::{STATES, has_ended};
use maud::{Markup, html};
use serde_json::json;

const HERE: &str = "/tasks";
const TABS: [(&str, Option<&str>); 5] = [
    ("All", None),
    ("Running", Some("running")),
    ("Parked", Some("parked")),
    ("Waiting", Some("waiting")),
    ("Delayed", Some("delayed")),
];

pub(super) async fn show(
    shared: &ConsoleState,
    request: &PageRequest,
) -> Result<ConsolePage, ConsoleError> {
    if let Some(root) = request.query("root") {
        return tree(shared, root).await;
    }
    let state = request.query("state");
    let OpResult { data, command: line } =
        shared.admin.read(("tasks", "list"), json!({"state": state})).await?;
    let path = |state: Option<&str>| {
        state.map_or(HERE.to_owned(), |state| with_query(HERE, &[("state", state)]))
    };
    Ok(ConsolePage {
        title: "Tasks".to_owned(),
        section: HERE,
        tabs: TABS.map(|(name, of)| Tab { name, path: path(of), is_current: of == state }).into(),
        live: Some(table(shared, &data, &path(state))),
        commands: vec![line],
        ..ConsolePage::default()
    })
}

async fn tree(shared: &ConsoleState, root: &str) -> Result<ConsolePage, ConsoleError> {
    let OpResult::<Tasks> { data, command: line } =
        shared.admin.read(("tasks", "tree"), json!({"root": root})).await?;
    let here = with_query(HERE, &[("root", root)]);
    let live = html! {
        (table(shared, &data, &here))
        @if data.states.keys().any(|state| !has_ended(state)) {
            div.actions { (button(shared, expect_op(("tasks", "cancel")), &[("root", root)], &here, "Cancel this tree …")) }
        }
    };
    Ok(ConsolePage {
        title: format!("Tree {root}"),
        section: HERE,
        breadcrumbs: vec![("Tasks".to_owned(), HERE.to_owned())],
        live: Some(live),
        commands: vec![line],
        ..ConsolePage::default()
    })
}

fn table(shared: &ConsoleState, tasks: &Tasks, here: &str) -> Markup {
    let counts = STATES.iter().filter_map(|state| Some((*state, *tasks.states.get(*state)?)));
    html! {
        p { @for (state, count) in counts { (chip(level(state), &format!("{} {}", number(count), word(state)))) " " } }
        @if tasks.tasks.is_empty() { p { "No matching tasks. A task is a message in a topic with the intent task_queue." } }
        @else {
            table.cards {
                (table_header("Tasks", &["Task", "State", "Worker", "Since (UTC)", "Progress", "Actions"]))
                tbody { @for task in &tasks.tasks { (row(shared, task, here)) } }
            }
        }
        @for gap in &tasks.gaps { p.quiet { (gap.replace('`', "")) } }
    }
}

fn row(shared: &ConsoleState, task: &Task, here: &str) -> Markup {
    let (topic, offset) = task.id.rsplit_once('@').unwrap_or_default();
    let tree = with_query(HERE, &[("root", task.root.as_ref().unwrap_or(&task.id))]);
    let fields = [
        ("task", task.id.as_str()),
        ("subscription", task.subscription.as_deref().unwrap_or_default()),
    ];
    html! {
        tr {
            th scope="row" {
                @if task.depth > 0 { ("\u{2003}".repeat(task.depth - 1)) "↳\u{a0}" }
                a href=(topic_path(topic, &["messages", offset])) { (task.id) }
                @if let Some(subscription) = &task.subscription { span.under { (subscription) } }
            }
            td.chips data-label="State" {
                (chip(level(&task.state), &word(&task.state)))
                @if let Some(detail) = &task.detail { span.under { (detail) } }
                @if let (Some(until), None) = (task.until, &task.worker) { span.under { "until " (table_time(until)) } }
            }
            td.none[task.worker.is_none()] data-label="Worker" {
                (task.worker.as_deref().unwrap_or("—"))
                @if task.attempts > 1 { span.under { "attempt " (task.attempts) } }
            }
            td.word.none[task.since.is_none()] data-label="Since" { (task.since.map_or(html! { "—" }, table_time)) }
            td.none[task.reported.is_none()] data-label="Progress" {
                @if let Some(at) = task.reported { (task.status.as_deref().unwrap_or("checkpoint")) span.under { (table_time(at)) } }
                @else { "—" }
            }
            td.doing data-label="Actions" {
                @if tree != here { a.action href=(tree) { "Tree" } }
                @if !has_ended(&task.state) {
                    @if task.state == "parked" { (form::link(expect_op(("tasks", "resume")), &fields, here, "Resume …")) }
                    @else if task.subscription.is_some() { (form::link(expect_op(("tasks", "park")), &fields, here, "Park …")) }
                    (button(shared, expect_op(("tasks", "cancel")), &[("root", &task.id)], here, "Cancel …"))
                }
            }
        }
    }
}

fn word(state: &str) -> String {
    state.replace('_', "-")
}

fn level(state: &str) -> StatusLevel {
    match state {
        "running" | "done" => StatusLevel::Good,
        "parked" | "retrying" => StatusLevel::Warn,
        "blocked" | "dead_lettered" | "dropped" => StatusLevel::Bad,
        _ => StatusLevel::Info,
    }
}
