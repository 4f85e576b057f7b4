//! Finds the task that a request addresses, and its place in a chain of successors. All lookups run
//! at the owner of its partition.

use super::list::read_messages;
use super::results::{self, Awaited};
use super::{names, row};
use crate::tasks::deps::TaskDeps;
use danube_broker_access::guard::Caller;
use danube_broker_topics::topic::sessions;
use danube_core::task::{NamedTask, TaskId, TaskName, TaskRef};
use danube_core::{Delivery, Fault, Offset, TopicName};
use danube_store::TopicLog;
use danube_wire::proto::task::GetResultsRequest;
use std::collections::BTreeMap;

pub(super) fn offset_of(id: &str) -> Option<Offset> {
    id.parse().ok().map(|id: TaskId| id.offset)
}

/// Parses a request's `task` field as a task name. Returns `None` if the field holds an id.
pub(super) fn named(task: &str) -> Result<Option<NamedTask>, Fault> {
    Ok(match task.parse()? {
        TaskRef::Id(_) => None,
        TaskRef::Name(named) => Some(named),
    })
}

/// Resolves a request's `task` field, which holds an id or a task name, to an id.
///
/// # Errors
/// `NotFound` if no task has the name.
pub(super) async fn resolve(deps: &TaskDeps, caller: &Caller, task: &str) -> Result<TaskId, Fault> {
    let named = match task.parse()? {
        TaskRef::Id(id) => return Ok(id),
        TaskRef::Name(named) => named,
    };
    let holder = Box::pin(names::holder(deps, caller, &named.queue, &named.name)).await?;
    let offset = holder.ok_or_else(|| names::unknown(&named))?.task;
    Ok(TaskId { topic: named.queue, offset })
}

/// Returns the task of `partition` that has `name`. Does not load the partition for an unknown
/// name.
pub(super) async fn local_holder(
    deps: &TaskDeps,
    caller: &Caller,
    partition: &TopicName,
    name: &TaskName,
) -> Result<Option<TaskId>, Fault> {
    if sessions::name_entry(&log_of(deps, partition)?, name).is_none() {
        return Ok(None);
    }
    let holder = Box::pin(names::holder(deps, caller, partition, name)).await?;
    Ok(holder.map(|holder| TaskId { topic: partition.clone(), offset: holder.task }))
}

pub(super) fn log_of(deps: &TaskDeps, partition: &TopicName) -> Result<TopicLog, Fault> {
    let view = deps.catalog.view();
    let deleted = || Fault::not_found(format!("topic `{partition}` was deleted"));
    deps.topics.log_of(partition, view.topic(partition).ok_or_else(deleted)?)
}

/// Returns the first task in the chain of successors to which `task` belongs. That is `task` itself
/// if it has no predecessor, or if neither its message nor its history is kept.
pub(super) async fn first_of(
    deps: &TaskDeps,
    caller: &Caller,
    task: &TaskId,
) -> Result<Offset, Fault> {
    Ok(known_first(deps, caller, task).await?.unwrap_or(task.offset))
}

/// Like [`first_of`], but returns `None` for an expired task that may have been a successor.
pub(super) async fn known_first(
    deps: &TaskDeps,
    caller: &Caller,
    task: &TaskId,
) -> Result<Option<Offset>, Fault> {
    let delivery = deps.catalog.view().topic(&task.topic).map(|topic| topic.delivery);
    if delivery != Some(Delivery::Reliable) {
        return Ok(Some(task.offset));
    }
    let log = log_of(deps, &task.topic)?;
    if !sessions::has_names(&log) || log.end() <= task.offset {
        return Ok(Some(task.offset));
    }
    let budget = deps.access.shares().read_budget(caller.holder());
    let mut messages =
        BTreeMap::from_iter(read_messages(&log, [task.offset].into(), &budget).await?);
    drop(budget);
    let mut row = messages.remove(&task.offset);
    if row.is_none() {
        let request = GetResultsRequest {
            topic: task.topic.to_string(),
            offsets: vec![task.offset.0],
            ..GetResultsRequest::default()
        };
        let pinned = BTreeMap::new();
        let found = results::look_up(deps, caller.clone(), &request, &pinned, Awaited::Finished);
        row = Box::pin(found).await?.tasks.pop();
    }
    let is_known = row.as_ref().is_some_and(|row| !row.is_expired)
        || sessions::last_link(&log, task.offset).is_some();
    Ok(row.as_ref().and_then(row::first_task).or(is_known.then_some(task.offset)))
}
