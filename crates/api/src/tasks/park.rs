//! Parks a task until it receives human input, and lets a parked or blocked task run again.

use super::list::check_exists;
use crate::tasks::deps::TaskDeps;
use danube_broker_topics::topic::{self, ClientDisposition, ClientSettlement};
use danube_catalog::time_limits::check_duration;
use danube_core::task::TaskId;
use danube_core::{Fault, SubscriptionName};
use danube_wire::proto::task as proto;

pub(super) async fn park(
    deps: &TaskDeps,
    request: proto::ParkTaskRequest,
) -> Result<proto::Changed, Fault> {
    check_duration("timeout_ms", request.timeout_ms)?;
    let disposition = topic::park(&request.reason, request.timeout_ms, request.default_answer);
    apply_disposition(
        deps,
        &request.task,
        &request.subscription,
        disposition,
        "is finished, or has no subscription yet",
    )
    .await
}

pub(super) async fn resume(
    deps: &TaskDeps,
    request: proto::ResumeTaskRequest,
) -> Result<proto::Changed, Fault> {
    let disposition = ClientDisposition::Resume(request.answer.into());
    apply_disposition(deps, &request.task, &request.subscription, disposition, "is not parked")
        .await
}

pub(super) async fn unblock(
    deps: &TaskDeps,
    request: proto::UnblockTaskRequest,
) -> Result<proto::Changed, Fault> {
    let disposition = ClientDisposition::Unblock;
    apply_disposition(deps, &request.task, &request.subscription, disposition, "is not blocked")
        .await
}

async fn apply_disposition(
    deps: &TaskDeps,
    task: &str,
    subscription: &str,
    disposition: ClientDisposition,
    why_not: &str,
) -> Result<proto::Changed, Fault> {
    let id: TaskId = task.parse()?;
    let only = Some(subscription)
        .filter(|name| !name.is_empty())
        .map(SubscriptionName::parse)
        .transpose()?;
    check_exists(deps, &id).await?;
    let changed = deps
        .topics
        .get(&id.topic)
        .await?
        .change_task(only, ClientSettlement::of(id.offset, disposition))
        .await?;
    if changed.is_empty() {
        return Err(Fault::precondition(format!(
            "task `{id}` {why_not}; see danube ctl tasks get {id}"
        )));
    }
    Ok(proto::Changed { subscriptions: changed.iter().map(ToString::to_string).collect() })
}
