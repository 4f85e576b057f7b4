//! Handles requests for tasks whose queue was deleted. Such tasks are reported as expired, even if
//! a new topic has the queue's name.

use crate::tasks::deps::TaskDeps;
use danube_broker_access::guard::Caller;
use danube_catalog::access::Permission::ReadPayload;
use danube_core::task::{TaskId, UnknownOutcome};
use danube_core::{Fault, Offset, TopicName};
use danube_wire::proto::task::{
    GetResultsRequest, GetResultsResponse, ListTasksRequest, ListTasksResponse, Task,
};

pub(super) fn row(id: &TaskId) -> Task {
    let mut task = Task { id: id.to_string(), ..Task::default() };
    task.set_unknown_outcome(UnknownOutcome::QueueDeleted);
    task
}

/// Returns whether `id` belongs to a task of a deleted queue.
pub(super) async fn is_expired(deps: &TaskDeps, id: &TaskId) -> bool {
    if !deps.catalog.view().is_of_deleted_queue(id) {
        return false;
    }
    // Catch up and check again: a lagging catalog replica could mistake a task of a new queue for
    // one of a deleted queue with the same name.
    deps.catalog.catch_up_if_missing(&id.topic).await;
    deps.catalog.view().is_of_deleted_queue(id)
}

/// Returns whether `text` parses as the id of a task whose queue was deleted.
pub(super) async fn names_expired(deps: &TaskDeps, text: &str) -> bool {
    let Ok(id) = text.parse::<TaskId>() else { return false };
    is_expired(deps, &id).await
}

/// Checks that a task can still be changed.
///
/// # Errors
/// `NotFound` if its queue was deleted.
pub(super) async fn check_not_expired(deps: &TaskDeps, id: &TaskId) -> Result<(), Fault> {
    if is_expired(deps, id).await {
        return Err(Fault::not_found(format!("task `{id}` has expired: its queue was deleted")));
    }
    Ok(())
}

/// Responds to a listing of one task or task tree whose queue was deleted, with a single row that
/// shows it as expired.
pub(super) async fn list(
    deps: &TaskDeps,
    caller: Caller,
    request: ListTasksRequest,
) -> Result<ListTasksResponse, Fault> {
    let text = if request.task.is_empty() { &request.root } else { &request.task };
    let id: TaskId = text.parse()?;
    caller.check(&deps.access, ReadPayload, &id.topic)?;
    Ok(ListTasksResponse {
        tasks: vec![row(&id)],
        // List the deleted queue, because a client that cancels the tree calls each listed topic,
        // and thereby learns that the root task has expired.
        topics: vec![id.topic.to_string()],
        knows_paging: true,
        ..ListTasksResponse::default()
    })
}

/// Reports the requested tasks as expired if their queue was deleted, and otherwise looks up their
/// results with `find`. If only some have expired, the client asks again for the rest.
pub(super) async fn results_or<F>(
    deps: &TaskDeps,
    request: GetResultsRequest,
    find: impl FnOnce(GetResultsRequest) -> F,
) -> Result<GetResultsResponse, Fault>
where
    F: Future<Output = Result<GetResultsResponse, Fault>>,
{
    if let Some(expired) = results(deps, &request).await {
        return Ok(expired);
    }
    let found = find(request.clone()).await;
    // The queue may have been deleted, and even replaced, during the call.
    results(deps, &request).await.map_or(found, Ok)
}

async fn results(deps: &TaskDeps, request: &GetResultsRequest) -> Option<GetResultsResponse> {
    let topic = TopicName::parse(&request.topic).ok()?;
    let lowest = Offset(*request.offsets.iter().min()?);
    if !is_expired(deps, &TaskId { topic: topic.clone(), offset: lowest }).await {
        return None;
    }
    let view = deps.catalog.view();
    let offsets = request.offsets.iter().take(super::results::OFFSETS_MAX);
    let ids = offsets.map(|offset| TaskId { topic: topic.clone(), offset: Offset(*offset) });
    let tasks: Vec<Task> =
        ids.filter(|id| view.is_of_deleted_queue(id)).map(|id| row(&id)).collect();
    (!tasks.is_empty()).then(|| GetResultsResponse { tasks, ..GetResultsResponse::default() })
}
