//! The Tasks section: lists by state, a page per task, task trees and schedules.

mod actions;
mod counts;
pub(super) mod detail;
mod list;
mod navigation;
pub(super) mod schedules;
mod status;
mod timeline;

use crate::layout::ConsolePage;
use crate::problem::ConsoleError;
use crate::request::PageRequest;
use crate::state::ConsoleState;

/// Builds the page that the query selects. The search field `id` takes a task ID, an offset in the
/// selected queue, or the name of a tree. The field `queue` takes a task ID too.
pub(super) async fn show(
    shared: &ConsoleState,
    request: &PageRequest,
) -> Result<ConsolePage, ConsoleError> {
    if let Some(root) = request.query("root") {
        return list::tree(shared, root).await;
    }
    let searched = |name| request.query(name).map(str::trim).filter(|text| !text.is_empty());
    let queue = searched("queue");
    let Some(id) = searched("id").or(queue.filter(|text| text.contains('@'))) else {
        return list::by_state(shared, request, queue).await;
    };
    match queue {
        _ if id.contains('@') => detail::show(shared, &shared.qualify(id)).await,
        Some(queue) if id.parse::<u64>().is_ok() => {
            detail::show(shared, &format!("{}@{id}", shared.qualify(queue))).await
        }
        _ => list::tree(shared, id).await,
    }
}
