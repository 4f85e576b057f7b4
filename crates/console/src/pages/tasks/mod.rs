//! The Tasks section: lists by state or key, a page per task, task trees and schedules.

mod actions;
mod bars;
mod counts;
pub(super) mod detail;
mod held;
mod list;
mod named;
mod navigation;
pub(super) mod output;
mod paging;
pub(super) mod schedules;
mod status;
mod steps;
mod timeline;
mod traceback;
mod tree;
pub(super) mod value;

pub(super) use navigation::needs_input_path;

use crate::layout::ConsolePage;
use crate::problem::ConsoleError;
use crate::request::PageRequest;
use crate::state::ConsoleState;
use danube_ops::tasks::TaskRef;
use navigation::Scope;

/// Builds the page that the query selects. The search field `id` takes a task ID, an offset in the
/// selected queue, or the name of a task or a tree. The field `queue` takes a task ID too.
pub(super) async fn show(
    shared: &ConsoleState,
    request: &PageRequest,
) -> Result<ConsolePage, ConsoleError> {
    if let Some(root) = request.query("root") {
        return tree::show(shared, root, request.query("state")).await;
    }
    let searched = |name| request.query(name).map(str::trim).filter(|text| !text.is_empty());
    let queue = searched("queue");
    let Some(id) = searched("id").or(queue.filter(|text| text.contains('@'))) else {
        let scope = Scope { queue, key: request.query("key"), signal: request.query("signal") };
        return list::show(shared, request, scope).await;
    };
    // Try the untrimmed text first, because the spaces around a task name are a part of it.
    let typed = request.query("id").filter(|text| text.trim() == id).unwrap_or(id);
    for task in [shared.qualify(typed.trim_start()), shared.qualify(id)] {
        if task.parse::<TaskRef>().is_ok() {
            return detail::show(shared, request, &task).await;
        }
    }
    if let Some(queue) = queue.filter(|_| id.parse::<u64>().is_ok()) {
        return detail::show(shared, request, &format!("{}@{id}", shared.qualify(queue))).await;
    }
    match named::search(shared, request, queue, typed).await {
        Some(page) => page,
        None if id.contains('@') => detail::show(shared, request, &shared.qualify(id)).await,
        None => tree::show(shared, id, None).await,
    }
}
