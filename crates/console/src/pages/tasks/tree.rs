//! The page of a task tree: its tasks below their parents, on a common timeline.

use super::bars::{Axis, legend};
use super::navigation::{List, SECTION, Scope, tree_path};
use super::status::{label, level, short_detail, task_chip};
use super::{actions, list, questions};
use crate::admin::{OpResult, expect_op};
use crate::display::{chip, count, number, time};
use crate::form::button;
use crate::layout::ConsolePage;
use crate::links::task_path;
use crate::model::{Task, Tasks};
use crate::problem::ConsoleError;
use crate::request::append_param;
use crate::state::ConsoleState;
use danube_ops::tasks::TaskState;
use danube_ops::view::duration;
use maud::{Html, html};
use serde_json::json;
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// The stylesheet indents no task further than this many levels.
const INDENTED_LEVELS: usize = 6;
/// A tree with at least this many tasks gets a separate list of its longest runs.
const LONG_TREE_LEN: usize = 20;
const SLOWEST_LEN: usize = 3;

/// Builds the page of the tree `root`. With `state`, it shows only the tasks in that state.
pub(super) async fn show(
    shared: &ConsoleState,
    root: &str,
    state: Option<&str>,
) -> Result<ConsolePage, ConsoleError> {
    let OpResult::<Tasks> { mut data, command } =
        shared.admin.read(("tasks", "tree"), json!({"root": root})).await?;
    list::name_brokers(shared, &mut data.gaps).await;
    let page = ConsolePage {
        title: format!("Tree {root}"),
        section: SECTION,
        breadcrumbs: vec![("Tasks".to_owned(), SECTION.to_owned())],
        commands: vec![command],
        ..ConsolePage::default()
    };
    if data.tasks.is_empty() {
        let live = html! {
            p.notice { "No matching tasks." }
            (list::gaps(&data))
            p {
                "A task ID is a queue and an offset, such as " code { "emails@17" }
                ". Other text is the name of a task or a tree."
            }
        };
        let top = list::search_form(List::ALL, Scope::default());
        return Ok(ConsolePage { top, live: Some(live), ..page });
    }
    let whole = tree_path(root);
    let here = state.map_or_else(|| whole.clone(), |state| append_param(&whole, "state", state));
    let cancel = expect_op(("tasks", "cancel"));
    let axis = Axis::of(&data.tasks);
    let live = html! {
        div.bar {
            (state_links(&data, &whole, state))
            @if data.states.keys().any(|state| !TaskState::from_name(state).has_ended()) {
                (button(shared, cancel, &[("root", root)], &here, "Cancel this tree …"))
            }
        }
        @if data.is_truncated {
            p.notice.warn {
                "The tree is cut short after " (count(data.tasks.len() as u64, "task", "tasks"))
                ". The table and its times cover only these."
            }
        }
        (list::gaps(&data))
        @if let Some(axis) = axis { (totals(&data.tasks, axis)) (legend(&data.tasks)) }
        (table(shared, &data.tasks, axis, state, &here))
        @if data.tasks.iter().any(|task| task.state() == TaskState::Done && task.ran_ms.is_none()) {
            p.quiet {
                "Some tasks have no times. A queue records them once a worker has returned a \
                 result, or with the setting " code { "keep_finished" } "."
            }
        }
    };
    // Without JavaScript, a reload could put another task's button under the pointer.
    let skips_reload = data.tasks.iter().any(Task::offers_approval);
    Ok(ConsolePage { live: Some(live), skips_reload, ..page })
}

/// Renders the number of tasks in each state, as links that show only those tasks.
fn state_links(tasks: &Tasks, whole: &str, selected: Option<&str>) -> Html {
    let mut counts =
        Vec::from_iter(tasks.states.iter().map(|(state, count)| (state.as_str(), *count)));
    counts.sort_by_key(|(state, _)| TaskState::from_name(state));
    html! {
        nav.states aria-label="Tasks by state" {
            a href=(whole) aria-current=[selected.is_none().then_some("page")] {
                (count(tasks.states.values().sum(), "task", "tasks"))
            }
            @for (state, count) in counts {
                a href=(append_param(whole, "state", state))
                aria-current=[(selected == Some(state)).then_some("page")] {
                    (chip(level(state), &format!("{} {}", number(count), label(state))))
                }
            }
        }
    }
}

fn totals(tasks: &[Task], axis: Axis) -> Html {
    let mut slowest: Vec<(&Task, u64)> =
        tasks.iter().filter_map(|task| Some((task, task.ran_ms.filter(|ms| *ms > 0)?))).collect();
    slowest.sort_by_key(|(_, ms)| Reverse(*ms));
    let ran = slowest.iter().map(|(_, ms)| *ms).fold(0, u64::saturating_add);
    html! {
        dl.facts {
            div { dt { "Started" } dd { (time(axis.start)) } }
            div { dt { "Duration" } dd { (duration(axis.length)) } }
            div { dt { "Run time of all tasks" } dd { (duration(ran)) } }
            @if tasks.len() >= LONG_TREE_LEN && !slowest.is_empty() {
                div {
                    dt { "Longest runs" }
                    dd { @for (index, (task, ms)) in slowest.iter().take(SLOWEST_LEN).enumerate() {
                        @if index > 0 { ", " }
                        a href=(task_path(&task.id)) { (task.id) }
                        " " span.word { (duration(*ms)) }
                    } }
                }
            }
        }
    }
}

fn table(
    shared: &ConsoleState,
    tasks: &[Task],
    axis: Option<Axis>,
    state: Option<&str>,
    here: &str,
) -> Html {
    let ids: BTreeSet<&str> = tasks.iter().map(|task| task.id.as_str()).collect();
    let has_repeated_ids = ids.len() < tasks.len();
    let shown = tasks.iter().filter(|task| state.is_none_or(|state| task.state == state));
    html! {
        table.tree {
            caption.hidden { "The tasks of the tree, each below its parent" }
            thead { tr {
                th scope="col" { "Task" }
                th scope="col" { "State" }
                th.n scope="col" { "Waited" }
                th.n scope="col" { "Ran" }
                th.spans scope="col" {
                    span.hidden { "Timeline" } @if let Some(axis) = axis { (axis.labels()) }
                }
            } }
            tbody { @for task in shown { tr {
                th scope="row" data-depth=(task.depth.min(INDENTED_LEVELS)) {
                    a href=(task_path(&task.id)) { (task.id) }
                    @if let Some(name) = task.subscription.as_ref().filter(|_| has_repeated_ids) {
                        span.under { (name) }
                    }
                }
                td.chips { (task_chip(task)) }
                (list::durations(task))
                td.spans {
                    @if let Some(axis) = axis { (axis.bar(&task.spans)) }
                    (remarks(shared, task, here))
                }
            } } }
        }
    }
}

/// Renders what is unusual about a task, and the actions of one that cannot go on by itself.
/// Most tasks have neither, so that a long tree takes one line for each.
fn remarks(shared: &ConsoleState, task: &Task, here: &str) -> Html {
    let is_usual =
        matches!(task.state(), TaskState::Waiting | TaskState::Running | TaskState::Done);
    let needs_action = task.needs_input()
        || (matches!(task.state(), TaskState::Blocked | TaskState::DeadLettered)
            && !task.is_retried);
    let progress = task.status.as_ref().filter(|_| task.state() == TaskState::Running);
    html! {
        @if let Some(failed) = &task.retry_of { span.remark { "retry of " (failed) } }
        @if let Some(next) = &task.continued_as { span.remark { "continued as " (next) } }
        @if task.attempts > 1 { span.remark { (task.attempts) " attempts" } }
        @if let Some(progress) = progress { span.remark { (progress) } }
        @if let Some(detail) = short_detail(task).filter(|_| !is_usual) { span.remark { (detail) } }
        (questions::in_row(shared, task, here))
        @if needs_action {
            div.actions {
                @if task.needs_signal() { (actions::signal_link(task, here)) }
                (actions::buttons(shared, task, here))
            }
        }
    }
}
