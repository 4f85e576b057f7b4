//! The search for tasks by a name without its queue.

use super::navigation::{List, SECTION, Scope};
use super::{detail, list};
use crate::admin::OpResult;
use crate::layout::ConsolePage;
use crate::links::{base_topic, task_path};
use crate::model::Tasks;
use crate::problem::ConsoleError;
use crate::request::PageRequest;
use crate::state::ConsoleState;
use maud::html;
use serde_json::json;

/// Builds the page of the task that has `name`, or a table if several queues have one. Returns
/// `None` if none is found, since the text may be something else, such as a tree's root.
pub(super) async fn search(
    shared: &ConsoleState,
    request: &PageRequest,
    queue: Option<&str>,
    name: &str,
) -> Option<Result<ConsolePage, ConsoleError>> {
    let arguments = json!({"task_name": name, "topic": queue.map(|queue| shared.qualify(queue))});
    // Treat an error as no match: a tree's root need not be a valid task name, and an older broker
    // does not support names.
    let OpResult::<Tasks> { mut data, command } =
        shared.admin.read(("tasks", "list"), arguments).await.ok()?;
    let first = data.tasks.first()?;
    if data.gaps.is_empty() && data.tasks.iter().all(|task| task.id == first.id) {
        let task = format!("{}@name:{name}", base_topic(first.topic()));
        return Some(detail::show(shared, request, &task).await);
    }
    list::name_brokers(shared, &mut data.gaps).await;
    let body = html! {
        (list::table(shared, &data, &task_path(name)))
        @if data.is_truncated { p { "The list is cut short. Give a queue to narrow it." } }
        (list::gaps(&data))
    };
    Some(Ok(ConsolePage {
        title: format!("Tasks named {name}"),
        section: SECTION,
        breadcrumbs: vec![("Tasks".to_owned(), SECTION.to_owned())],
        top: list::search_form(List::ALL, Scope { queue, ..Scope::default() }),
        commands: vec![command],
        body,
        ..ConsolePage::default()
    }))
}
