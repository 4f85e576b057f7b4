//! Appends signals to the step log of a task, and reads that log.

use super::{deleted, retries};
use crate::tasks::deps::TaskDeps;
use danube_broker_access::guard::Caller;
use danube_broker_access::shares::Resource;
use danube_broker_telemetry::Clock;
use danube_broker_topics::task_logs::{LogQuery, PagedEntry, steps_lost};
use danube_core::delivery::TaskPhase;
use danube_core::task::{TaskId, TaskState};
use danube_core::{Fault, FaultKind, SubscriptionName};
use danube_wire::proto::task::{
    GetResultsRequest, ReadStepsRequest, ReadStepsResponse, SignalTaskRequest, SignalTaskResponse,
    StepEntry,
};
use danube_wire::task_log::StoredStep;

pub(super) async fn signal(
    deps: &TaskDeps,
    caller: Caller,
    request: SignalTaskRequest,
) -> Result<SignalTaskResponse, Fault> {
    let SignalTaskRequest { task, subscription, name, value, content_type, id, allow_large } =
        request;
    if allow_large {
        deps.catalog.check_workflows()?;
    }
    let task: TaskId = task.parse()?;
    let only = parse_subscription(&subscription)?;
    deps.catalog.view().check_publishable(&task.topic)?;
    deleted::check_not_expired(deps, &task).await?;
    let shares = deps.access.shares();
    let holder = caller.holder();
    let _memory = shares.try_take(Resource::PublishBytes, &holder, value.len() as u64)?;
    caller.clone().into_stream_authorization().publish(&deps.access, 1)?;
    let principal = caller.principal();
    let retry = last_retry(deps, caller, &task, subscription).await?;
    let topic = deps.topics.get(&task.topic).await?;
    topic.admit_signal()?;
    for offset in retry.iter().chain([&task]).map(|id| id.offset) {
        deps.topics.inherit_steps(&topic, offset, &shares.read_budget(holder.clone())).await?;
    }
    let signal = StepEntry { name, value, content_type, id, principal, ..StepEntry::default() };
    let Some(retry) = retry else {
        topic.signal(task.offset, only, signal, allow_large).await?;
        return Ok(SignalTaskResponse {});
    };
    // A retry continues the task in one subscription. Others may still run the task itself.
    let original = topic.signal(task.offset, only.clone(), signal.clone(), allow_large).await;
    let has_ended = |result: &Result<(), Fault>| {
        result.as_ref().is_err_and(|fault| fault.kind == FaultKind::Precondition)
    };
    let retried = topic.signal(retry.offset, only, signal, allow_large).await;
    match (has_ended(&original), has_ended(&retried)) {
        (true, _) => retried,
        (false, true) => original,
        (false, false) => original.and(retried),
    }?;
    Ok(SignalTaskResponse {})
}

/// Returns the last retry of `task`, if it has any.
///
/// # Errors
/// `NotFound` if there is no such task. `Precondition` if it was cancelled, which its topic does
/// not know until a subscription has read it.
async fn last_retry(
    deps: &TaskDeps,
    caller: Caller,
    task: &TaskId,
    subscription: String,
) -> Result<Option<TaskId>, Fault> {
    let request = GetResultsRequest {
        topic: task.topic.to_string(),
        offsets: vec![task.offset.0],
        subscription,
        ..GetResultsRequest::default()
    };
    let mut found = retries::results(deps, caller, request).await?;
    if !found.unknown.is_empty() {
        return Err(Fault::not_found(format!("task `{task}` does not exist")));
    }
    let Some(row) = found.tasks.pop() else { return Ok(None) };
    if row.state() == TaskState::Cancelled {
        return Err(Fault::precondition(format!("task `{task}` has ended: it was cancelled")));
    }
    Ok(row.retried_as.parse().ok())
}

pub(super) async fn read(
    deps: &TaskDeps,
    caller: Caller,
    request: ReadStepsRequest,
    is_forwarded: bool,
) -> Result<ReadStepsResponse, Fault> {
    let task: TaskId = request.task.parse()?;
    let subscription = parse_subscription(&request.subscription)?;
    // The time is taken first, so that a reader has every entry that was durable by then.
    let empty = ReadStepsResponse { now: Clock::wall().0, ..ReadStepsResponse::default() };
    if deleted::is_expired(deps, &task).await {
        return Ok(ReadStepsResponse { is_expired: true, ..empty });
    }
    let topic = deps.topics.get(&task.topic).await?;
    let mut budget = deps.access.shares().read_budget(caller.holder());
    // The broker that has forwarded a call holds its response.
    if !is_forwarded {
        budget = budget.for_large_response();
    }
    deps.topics.inherit_steps(&topic, task.offset, &budget).await?;
    let query = || LogQuery { task: task.offset, subscription: subscription.clone(), follow: None };
    let logs = deps.topics.task_logs(&topic, query(), &budget).await?;
    // A former owner lacks later entries, and a worker would run their steps again.
    deps.topics.confirm_ownership(&task.topic).await?;
    let Some(head) = logs.heads.steps else {
        return Ok(ReadStepsResponse { is_expired: logs.is_expired, ..empty });
    };
    if request.after >= head.len {
        return Ok(ReadStepsResponse { len: head.len, ..empty });
    }
    let page = deps.topics.read_steps(topic.identity().id, head, request.after, &budget).await?;
    if page.has_gap {
        if matches!(logs.phase, TaskPhase::Finished(_)) {
            deps.topics.confirm_ownership(&task.topic).await?;
            return Ok(ReadStepsResponse { is_expired: true, ..empty });
        }
        // The log may have been copied, and its old records removed, since its head was read.
        let again = deps.topics.task_logs(&topic, query(), &budget).await?;
        if again.log.is_some_and(|log| log.heads().steps == Some(head)) {
            return Err(steps_lost(&task));
        }
        return Err(Fault::retry(format!("the steps of task `{task}` cannot be read; try again")));
    }
    let entries = page.entries.into_iter().map(|entry| shown(entry, request.value_bytes_max));
    Ok(ReadStepsResponse { entries: entries.collect(), len: head.len, ..empty })
}

fn shown(paged: PagedEntry<StoredStep>, value_bytes_max: u32) -> StepEntry {
    let mut entry = StepEntry { position: paged.position, ..paged.entry.entry };
    if value_bytes_max > 0 && entry.value.len() > value_bytes_max as usize {
        entry.cut_from = entry.value.len() as u32;
        let is_text = str::from_utf8(&entry.value);
        // A text stays a text, and is not cut within a character.
        let len = is_text.map_or(value_bytes_max as usize, |text| {
            text.floor_char_boundary(value_bytes_max as usize)
        });
        entry.value.truncate(len);
    }
    entry
}

pub(super) fn parse_subscription(name: &str) -> Result<Option<SubscriptionName>, Fault> {
    Some(name).filter(|name| !name.is_empty()).map(SubscriptionName::parse).transpose()
}
