//! The Tasks section: lists by state or key, a page per task, task trees and schedules.

mod actions;
mod bars;
mod counts;
mod detail;
mod held;
mod list;
mod named;
mod navigation;
pub(super) mod output;
mod paging;
mod questions;
pub(super) mod schedules;
mod status;
mod steps;
mod timeline;
mod traceback;
mod tree;
pub(super) mod value;
pub(crate) mod waits;

pub(super) use navigation::needs_input_path;

use crate::layout::ConsolePage;
use crate::problem::ConsoleError;
use crate::request::PageRequest;
use crate::state::ConsoleState;
use danube_ops::tasks::TaskRef;
use navigation::Scope;

/// Builds the page that the query selects. The search field `id` takes a task ID, an offset in the
/// selected queue, or the name of a task or a tree. A name may look like an ID or an offset. The
/// field `queue` takes a task ID too.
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
    let queue = queue.filter(|text| !text.contains('@'));
    let mut spellings = [shared.qualify(typed.trim_start()), shared.qualify(id)].into_iter();
    if let Some(task) = spellings.find(|task| task.parse::<TaskRef>().is_ok()) {
        let page = detail::show(shared, request, &task).await;
        // The console's own links are full IDs without a queue.
        if page.is_ok() && queue.is_none() && id.starts_with('/') {
            return page;
        }
        return match named::find(shared, queue, typed).await {
            Some(found) => found.show_beside(shared, request, &task, page).await,
            None => page,
        };
    }
    let found = named::find(shared, queue, typed).await;
    if let Some((queue, offset)) = queue.zip(id.parse::<u64>().ok()) {
        let task = format!("{}@{offset}", shared.qualify(queue));
        let page = detail::show(shared, request, &task).await;
        return match found {
            Some(found) => found.show_beside(shared, request, &task, page).await,
            None => Ok(ConsolePage { top: named::none_found(typed, offset), ..page? }),
        };
    }
    match found {
        Some(found) => found.show(shared, request).await,
        None if id.contains('@') => detail::show(shared, request, &shared.qualify(id)).await,
        None => tree::show(shared, id, None).await,
    }
}
