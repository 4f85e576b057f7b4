//! Reads the step log of a task.

use super::{chain, deleted, results};
use crate::tasks::deps::TaskDeps;
use danube_broker_access::guard::Caller;
use danube_broker_telemetry::Clock;
use danube_broker_topics::task_logs::{LogQuery, PagedEntry, steps_lost};
use danube_core::delivery::TaskPhase;
use danube_core::{Fault, SubscriptionName};
use danube_wire::proto::task::{ReadStepsRequest, ReadStepsResponse, StepEntry};
use danube_wire::task_log::StoredStep;

pub(super) async fn read(
    deps: &TaskDeps,
    caller: Caller,
    request: ReadStepsRequest,
    is_forwarded: bool,
) -> Result<ReadStepsResponse, Fault> {
    let task = chain::resolve(deps, &caller, &request.task).await?;
    let subscription = parse_subscription(&request.subscription)?;
    results::check_unambiguous(deps, &task.topic, subscription.is_some())?;
    // Read the clock before the step log, so that the reader gets every entry that was durable at
    // the reported time.
    let empty = ReadStepsResponse { now: Clock::wall().0, ..ReadStepsResponse::default() };
    if deleted::is_expired(deps, &task).await {
        return Ok(ReadStepsResponse { is_expired: true, ..empty });
    }
    let topic = deps.topics.get(&task.topic).await?;
    let mut budget = deps.access.shares().read_budget(caller.holder());
    // The response to a forwarded call is buffered at the forwarding broker, not here.
    if !is_forwarded {
        budget = budget.for_large_response();
    }
    deps.topics.inherit_steps(&topic, task.offset, &budget).await?;
    let query = || LogQuery { task: task.offset, subscription: subscription.clone(), follow: None };
    let logs = deps.topics.task_logs(&topic, query(), &budget).await?;
    // Confirm that this broker still owns the partition. A former owner lacks later entries, and a
    // worker would run their steps again.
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
        // The missing records may not be lost: the step log may have moved to new offsets since its
        // position was looked up. Look it up again to find out.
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
        // Truncate UTF-8 text at a character boundary, so that it stays valid.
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
