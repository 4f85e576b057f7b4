//! Parks a task until it receives human input, and lets a parked or blocked task run again.

use super::chain;
use super::list::check_exists;
use super::steps::parse_subscription;
use crate::tasks::deps::TaskDeps;
use danube_broker_access::guard::Caller;
use danube_broker_topics::topic::{self, ClientDisposition, ClientSettlement, OperatorCommand};
use danube_catalog::time_limits::check_duration;
use danube_core::Fault;
use danube_core::delivery::task_log::WaitId;
use danube_core::task::TaskId;
use danube_wire::proto::queue::Park;
use danube_wire::proto::task as proto;
use danube_wire::retry_options::RetryOptions;

pub(super) async fn park(
    deps: &TaskDeps,
    caller: Caller,
    request: proto::ParkTaskRequest,
) -> Result<proto::Changed, Fault> {
    let proto::ParkTaskRequest {
        task,
        subscription,
        reason,
        timeout_ms,
        default_answer,
        yes_or_no,
    } = request;
    check_duration("timeout_ms", timeout_ms)?;
    let options = Park { reason, timeout_ms, default_answer, yes_or_no, ..Park::default() };
    let disposition = topic::park(options, &caller.principal());
    let why_not = "is finished, or has no subscription yet";
    let id = chain::resolve(deps, &caller, &task).await?;
    let changed = apply_disposition(deps, &id, &subscription, disposition, None, why_not).await?;
    Ok(proto::Changed { yes_or_no, ..changed })
}

pub(super) async fn resume(
    deps: &TaskDeps,
    caller: Caller,
    request: proto::ResumeTaskRequest,
) -> Result<proto::Changed, Fault> {
    let wait = WaitId::parse(&request.wait_id)?;
    let by = caller.principal().into();
    let command = OperatorCommand::Resume { answer: request.answer.into() };
    let disposition = ClientDisposition::Command { command, by };
    let id = chain::resolve(deps, &caller, &request.task).await?;
    apply_disposition(deps, &id, &request.subscription, disposition, wait, "is not parked").await
}

pub(super) async fn unblock(
    deps: &TaskDeps,
    caller: Caller,
    request: proto::UnblockTaskRequest,
) -> Result<proto::Changed, Fault> {
    let proto::UnblockTaskRequest { task, subscription, from_start, from_step, new_keys } = request;
    let options = RetryOptions { from_start, from_step, new_keys, ..RetryOptions::default() };
    options.check()?;
    let id = chain::resolve(deps, &caller, &task).await?;
    let only = parse_subscription(&subscription)?;
    check_exists(deps, &id).await?;
    let topic = deps.topics.get(&id.topic).await?;
    let budget = deps.access.shares().read_budget(caller.holder());
    let plan =
        deps.topics.cut_blocked_steps(&topic, id.offset, only.as_ref(), &options, &budget).await?;
    let disposition = ClientDisposition::Command {
        command: OperatorCommand::Unblock,
        by: caller.principal().into(),
    };
    let changed =
        apply_disposition(deps, &id, &subscription, disposition, None, "is not blocked").await?;
    Ok(proto::Changed { plan, ..changed })
}

async fn apply_disposition(
    deps: &TaskDeps,
    id: &TaskId,
    subscription: &str,
    disposition: ClientDisposition,
    wait: Option<WaitId>,
    why_not: &str,
) -> Result<proto::Changed, Fault> {
    let only = parse_subscription(subscription)?;
    check_exists(deps, id).await?;
    let changed = deps
        .topics
        .get(&id.topic)
        .await?
        .change_task(only, ClientSettlement::of(id.offset, disposition), wait)
        .await?;
    if changed.is_empty() {
        return Err(Fault::precondition(format!(
            "task `{id}` {why_not}; see danube ctl tasks get {id}"
        )));
    }
    let subscriptions = changed.iter().map(ToString::to_string).collect();
    Ok(proto::Changed { subscriptions, ..proto::Changed::default() })
}
