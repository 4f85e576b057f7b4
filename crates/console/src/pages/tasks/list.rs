//! The table of tasks, filtered by state, by fairness, routing or deduplication key, or by whether
//! they wait for input.

use super::counts::{self, TabCounts};
use super::navigation::{List, SECTION, Scope, key_path, list_path, tabs, tree_path};
use super::paging::Paging;
use super::status::{short_detail, task_chip};
use super::{actions, held, questions};
use crate::admin::{OpResult, expect_op};
use crate::broker_names::BrokerNames;
use crate::display::{number, sentence, table_time};
use crate::form;
use crate::layout::{ConsolePage, error_notice, live_tab_counts};
use crate::links::{fits_a_column, table_header, task_path};
use crate::model::{BrokerOverview, Task, Tasks};
use crate::problem::ConsoleError;
use crate::request::PageRequest;
use crate::state::ConsoleState;
use axum::http::StatusCode;
use danube_ops::text::excerpt;
use danube_ops::view::duration;
use maud::{Html, html};
use serde_json::json;

/// Number of topics considered as suggestions when a search names no queue.
const SUGGESTIONS: u32 = 20;
/// Number of bytes that a row shows of a task's name, or fairness, routing or deduplication key.
const SHOWN_KEY_LEN: usize = 48;

pub(super) async fn show(
    shared: &ConsoleState,
    request: &PageRequest,
    scope: Scope<'_>,
) -> Result<ConsolePage, ConsoleError> {
    let Scope { queue, key, signal } = scope;
    let selected = List::parse(request.query("state").unwrap_or_default())?;
    let list = if signal.is_some() { List::NeedsInput } else { selected };
    let needs_input = list == List::NeedsInput;
    let path = list_path(list, scope);
    let paging = Paging::of(request, &path);
    let page = ConsolePage {
        title: "Tasks".to_owned(),
        section: SECTION,
        tabs: tabs(&path, scope, &TabCounts::new()),
        top: search_form(list, scope),
        ..ConsolePage::default()
    };
    let topic = queue.map(|queue| shared.qualify(queue));
    let filters = json!({
        "state": list.name().filter(|_| !needs_input),
        "topic": topic,
        "key": key,
        "signal": signal,
        "needs_input": needs_input.then_some(true),
    });
    let listed = paging.read(shared, filters).await;
    let OpResult { mut data, command } = match (listed, queue) {
        (Err(problem), Some(queue))
            if !paging.has_cursor()
                && [StatusCode::NOT_FOUND, StatusCode::BAD_REQUEST].contains(&problem.status) =>
        {
            let similar = similar_queues(shared, list, queue, scope).await;
            return Ok(ConsolePage {
                body: similar.unwrap_or_else(|| error_notice(&problem)),
                ..page
            });
        }
        (listed, _) => listed?,
    };
    name_brokers(shared, &mut data.gaps).await;
    let single_queue = topic.as_deref().filter(|topic| !topic.contains('*'));
    let rows = html! {
        // With the `key` filter, omit the buttons that accept changed workflow code for a whole
        // queue, because they would also affect tasks that are not listed.
        @if key.is_none() { (held::groups(shared, &data, single_queue, &paging.path())) }
        (table(shared, &data, &paging.path()))
        (paging.footer(&data))
    };
    let page = ConsolePage { commands: vec![command], ..page };
    if key.is_some() {
        // This page has no live updates, because each would read the queues again.
        let body = html! {
            (gaps(&data))
            (rows)
            p.quiet {
                "A finished task is found while its queue stores its message or a record of an \
                 attempt. The setting " code { "keep_finished" } " keeps both."
            }
        };
        if needs_input || paging.has_cursor() {
            // Show no tab counts, because this response has only some of the tasks that match the
            // `key` filter.
            return Ok(ConsolePage { body, ..page });
        }
        let tabs = tabs(&path, scope, &counts::of_search(&data));
        return Ok(ConsolePage { tabs, body, ..page });
    }
    let mut counts = counts::read(shared, topic.as_deref()).await;
    if signal.is_some() {
        counts.remove(&List::NeedsInput);
    }
    let tabs = tabs(&path, scope, &counts);
    if paging.has_cursor() {
        // A live update would move tasks between this page and the next one.
        return Ok(ConsolePage { tabs, body: html! { (rows) (gaps(&data)) }, ..page });
    }
    let fields = single_queue.map(|topic| ("topic", topic));
    let body = html! {
        div.actions {
            (form::link(expect_op(("tasks", "submit")), fields.as_slice(), &path, "Submit a task"))
        }
    };
    let live = html! { (live_tab_counts(&tabs)) (rows) (gaps(&data)) };
    // Without JavaScript, a reload could put another task's button under the pointer.
    let skips_reload = data.tasks.iter().any(Task::offers_approval);
    Ok(ConsolePage { tabs, live: Some(live), skips_reload, body, ..page })
}

pub(super) fn search_form(list: List, scope: Scope<'_>) -> Html {
    html! {
        form.search method="get" action=(SECTION) role="search" {
            @if let Some(state) = list.name() {
                input type="hidden" name="state" value=(state);
            }
            div {
                label for="queue" { "Queue" }
                input #queue type="search" name="queue"
                value=[scope.queue] placeholder="emails or /shop/**" autocapitalize="none"
                spellcheck="false";
            }
            div {
                label for="key" { "Key" }
                input #key type="search" name="key" value=[scope.key] placeholder="tenant-7"
                title="A fairness, routing or deduplication key" autocapitalize="none"
                spellcheck="false";
            }
            div {
                label for="signal" { "Awaited signal" }
                input #signal type="search" name="signal" value=[scope.signal]
                placeholder="approval" autocapitalize="none" spellcheck="false";
            }
            div {
                label for="task-id" { "Task ID, name or tree" }
                input #task-id type="search" name="id" placeholder="emails@17" autocapitalize="none"
                spellcheck="false";
            }
            button.action type="submit" { "Search" }
        }
    }
}

/// Renders links to the queues whose name contains `text`, if there are any.
async fn similar_queues(
    shared: &ConsoleState,
    list: List,
    text: &str,
    scope: Scope<'_>,
) -> Option<Html> {
    let arguments = json!({"search": text.trim_matches('*'), "sort": "name", "limit": SUGGESTIONS});
    let BrokerOverview { mut rows, found, .. } =
        shared.admin.read::<BrokerOverview>(("", "overview"), arguments).await.ok()?.data;
    rows.retain(|row| row.delivery == "Reliable" && row.topic != shared.qualify(text));
    let links = html! {
        p { "Queues whose name contains " q { (text.trim_matches('*')) } ":" }
        ul {
            @for row in &rows {
                @let scope = Scope { queue: Some(&row.topic), ..scope };
                li { a href=(list_path(list, scope)) { (row.topic) } }
            }
        }
        @if found > u64::from(SUGGESTIONS) {
            p.quiet { "Only the first " (SUGGESTIONS) " of " (number(found)) " were considered." }
        }
    };
    (!rows.is_empty()).then_some(links)
}

/// Replaces the IDs of the brokers that did not respond by their names.
pub(super) async fn name_brokers(shared: &ConsoleState, gaps: &mut [String]) {
    let needed = gaps.iter().any(|gap| gap.starts_with("broker "));
    let names = BrokerNames::read_if(needed, shared).await;
    for gap in gaps {
        *gap = names.in_text(gap);
    }
}

/// Renders the notes on what the broker has not searched.
pub(super) fn gaps(tasks: &Tasks) -> Html {
    html! { @for gap in &tasks.gaps { p.quiet { (sentence(&gap.replace('`', ""))) } } }
}

pub(super) fn table(shared: &ConsoleState, tasks: &Tasks, here: &str) -> Html {
    let columns = ["Task", "State", "Key", "Worker", "Since (UTC)", "#Waited", "#Ran", "Actions"];
    html! {
        @if tasks.tasks.is_empty() {
            p.notice { "No matching tasks" @if tasks.is_truncated { " so far" } "." }
        }
        @else {
            table.cards.tasks {
                (table_header("Tasks", &columns))
                tbody { @for task in &tasks.tasks { (row(shared, task, here)) } }
            }
        }
    }
}

fn row(shared: &ConsoleState, task: &Task, here: &str) -> Html {
    let keys: Vec<&String> =
        [&task.key, &task.routing_key, &task.dedup_key].into_iter().flatten().collect();
    html! {
        tr {
            th scope="row" {
                a.whole[fits_a_column(&task.id)] href=(task_path(&task.id)) { (task.id) }
                @if let Some(name) = &task.task_name {
                    span.under { code { (excerpt(name, SHOWN_KEY_LEN)) } }
                }
                @if let Some(subscription) = &task.subscription { span.under { (subscription) } }
            }
            td.chips data-label="State" {
                (task_chip(task))
                (questions::in_row(shared, task, here))
                @if let Some(detail) = short_detail(task) { span.under { (detail) } }
                @if !task.untaken_signals.is_empty() { span.under { "has untaken signals" } }
                @if let Some(step) = task.failed_step() { span.under { "in step " q { (step) } } }
                @if let Some(parent) = &task.deferred_by {
                    span.under { "deferred by " a href=(task_path(parent)) { (parent) } }
                }
                @if let (Some(until), None) = (task.until, &task.worker) {
                    span.under {
                        @if task.hold_reason().is_some() { "next replay " } @else { "until " }
                        (table_time(until))
                    }
                }
                @if task.reported.is_some() {
                    span.under { "progress: " (task.status.as_deref().unwrap_or("checkpoint")) }
                }
            }
            td.keys.none[keys.is_empty()] data-label="Key" {
                @for key in &keys { a href=(key_path(key)) { (excerpt(key, SHOWN_KEY_LEN)) } " " }
                @if keys.is_empty() { "—" }
            }
            td.worker.none[task.worker.is_none()] data-label="Worker" {
                (task.worker.as_deref().unwrap_or("—"))
                @if task.attempts > 1 { span.under { "attempt " (task.attempts) } }
            }
            td.word.none[task.since.is_none()] data-label="Since" {
                (task.held_since.or(task.since).map_or(html! { "—" }, table_time))
            }
            (durations(task))
            td.doing data-label="Actions" {
                @if task.needs_signal() { (actions::signal_link(task, here)) }
                (actions::buttons(shared, task, here))
                @if let Some(root) = &task.root { a.action href=(tree_path(root)) { "Tree" } }
            }
        }
    }
}

/// Renders the cells that say how long a task has waited and run.
pub(super) fn durations(task: &Task) -> Html {
    html! {
        @for (label, ms) in [("Waited", task.waited_ms), ("Ran", task.ran_ms)] {
            td.n.none[ms.is_none()] data-label=(label) {
                @if let Some(ms) = ms { (duration(ms)) } @else { "—" }
            }
        }
    }
}
