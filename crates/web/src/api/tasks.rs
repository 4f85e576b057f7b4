//! The routes that inspect and control tasks and schedules.

use super::call::Call;
use super::json::tasks as json;
use super::response::json_response;
use super::sessions::task_id;
use axum::response::Response;
use danube_catalog::access::Permission;
use danube_core::task::TaskRef;
use danube_core::{Fault, FaultKind, TopicName};
use danube_wire::proto::task as proto;
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::time::Instant;

pub(super) const WAIT_MS: RangeInclusive<u64> = 0..=60_000;
pub(super) const LIMIT: RangeInclusive<u64> = 1..=1_000;

/// Handles a request for one task: responds with the task's state when it has ended or `wait_ms`
/// has elapsed. Repeats the `GetResults` RPC, because one call waits for only a few seconds.
pub(super) async fn get(call: Call) -> Result<Response, Fault> {
    let wait = Duration::from_millis(call.query.number("wait_ms", WAIT_MS)?);
    let deadline = Instant::now() + wait;
    let id = task_id(&call, Permission::Produce).await?;
    let subscription = call.query.text("subscription");
    loop {
        let wait_ms = deadline.saturating_duration_since(Instant::now()).as_millis() as u64;
        let request = proto::GetResultsRequest {
            topic: id.topic.to_string(),
            offsets: vec![id.offset.0],
            subscription: subscription.clone(),
            wait_ms,
            ignores_retries: wait.is_zero(),
            ..Default::default()
        };
        let mut found = get_results(&call, request).await?;
        if let Some(task) = found.tasks.pop() {
            return Ok(json_response(&json::Task::from(task)));
        }
        if !found.unknown.is_empty() {
            return Err(Fault::not_found(format!("task `{id}` does not exist")));
        }
        if wait_ms == 0 {
            return Err(Fault::not_found(format!(
                "task `{id}` is not in subscription `{subscription}`"
            )));
        }
    }
}

pub(super) async fn results(call: Call) -> Result<Response, Fault> {
    let json::ResultsRequest { offsets, subscription, wait_ms, .. } = call.body.json()?;
    let request = proto::GetResultsRequest {
        topic: call.name.clone(),
        offsets,
        subscription: subscription.unwrap_or_default(),
        wait_ms: wait_ms.unwrap_or(0),
        ..Default::default()
    };
    let found = get_results(&call, request).await?;
    let tasks = found.tasks.into_iter().map(json::Task::from).collect();
    Ok(json_response(&json::ResultsResponse { tasks, unknown: found.unknown }))
}

async fn get_results(
    call: &Call,
    request: proto::GetResultsRequest,
) -> Result<proto::GetResultsResponse, Fault> {
    let topic = request.topic.clone();
    let response = call.backend.tasks.get_results(&call.credentials, request);
    let found = call.backend.unless_stopping(async { Ok(response.await?) }).await;
    found.map_err(|fault| match fault.kind {
        FaultKind::NotFound => partition_required(call, &topic).unwrap_or(fault),
        _ => fault,
    })
}

/// If `topic` is partitioned, returns an error that tells the caller to name the task's partition.
fn partition_required(call: &Call, topic: &str) -> Option<Fault> {
    let name = TopicName::parse(topic).ok()?;
    let partitions = call.backend.catalog.view().partitions(&name);
    let first = partitions.first().filter(|first| **first != name)?;
    Some(Fault::not_found(format!(
        "topic `{name}` has no offsets of its own; name the task's partition, such as `{first}`"
    )))
}

pub(super) async fn list(call: Call) -> Result<Response, Fault> {
    let request = proto::ListTasksRequest {
        topic: call.query.text("topic"),
        task: call.query.text("task"),
        root: call.query.text("root"),
        state: call.query.text("state"),
        limit: call.query.number("limit", LIMIT)? as u32,
        key: call.query.text("key"),
        task_name: call.query.text("task_name"),
        cursor: call.query.text("cursor"),
        signal: call.query.text("signal"),
        needs_input: call.query.flag("needs_input")?,
        needs_answer: call.query.flag("needs_answer")?,
    };
    let listed = call.backend.tasks.list_tasks(&call.credentials, request).await?;
    Ok(json_response(&json::TaskList {
        tasks: listed.tasks.into_iter().map(json::Task::from).collect(),
        states: listed.states.into_iter().collect(),
        total: listed.total,
        topics: listed.topics,
        gaps: listed.gaps,
        is_truncated: listed.is_truncated,
        next_cursor: Some(listed.next_cursor).filter(|cursor| !cursor.is_empty()),
    }))
}

pub(super) async fn cancel(call: Call) -> Result<Response, Fault> {
    let json::CancelRequest { root, task_name, reason } = call.body.json()?;
    if root.is_some() == task_name.is_some() {
        return Err(Fault::invalid("give exactly one of `root` and `task_name`"));
    }
    let request = proto::CancelTasksRequest {
        topic: call.name.clone(),
        root: root.unwrap_or_default(),
        task_name: task_name.unwrap_or_default(),
        reason: reason.unwrap_or_default(),
    };
    cancel_tree(&call, request).await
}

pub(super) async fn cancel_one(call: Call) -> Result<Response, Fault> {
    let json::CancelTaskRequest { reason } = call.body.json()?;
    let mut request =
        proto::CancelTasksRequest { reason: reason.unwrap_or_default(), ..Default::default() };
    match call.name.parse()? {
        TaskRef::Id(id) => {
            request.topic = id.topic.to_string();
            request.root = id.to_string();
        }
        TaskRef::Name(named) => {
            request.topic = named.queue.to_string();
            request.task_name = named.name.to_string();
        }
    }
    cancel_tree(&call, request).await
}

async fn cancel_tree(call: &Call, request: proto::CancelTasksRequest) -> Result<Response, Fault> {
    let cancelled = call.backend.tasks.cancel_tasks(&call.credentials, request).await?;
    Ok(json_response(&json::CancelResponse { interrupted: cancelled.require_complete()? }))
}

pub(super) async fn resume(call: Call) -> Result<Response, Fault> {
    let json::ResumeRequest { task, subscription, answer, approved, wait_id } = call.body.json()?;
    let answer = match (answer, approved) {
        (Some(_), Some(_)) => return Err(Fault::invalid("give `answer` or `approved`, not both")),
        (None, Some(is_yes)) => danube_core::task::answer::encode(is_yes).to_vec(),
        (answer, None) => answer.unwrap_or_default().0,
    };
    let topic = TopicName::parse(&call.name)?;
    let target: TaskRef = task.parse()?;
    if *target.topic() != topic && target.topic().base() != topic {
        return Err(Fault::invalid(format!("task `{task}` is not in topic `{topic}`")));
    }
    let request = proto::ResumeTaskRequest {
        task,
        subscription: subscription.unwrap_or_default(),
        answer,
        wait_id: wait_id.unwrap_or_default(),
    };
    let subscriptions =
        call.backend.tasks.resume_task(&call.credentials, request).await?.subscriptions;
    Ok(json_response(&json::ResumeResponse { subscriptions }))
}

pub(super) async fn set_schedule(call: Call) -> Result<Response, Fault> {
    let json::ScheduleRequest { name, schedule } = call.body.json()?;
    let schedule = schedule.map(|schedule| proto::Schedule {
        cron: schedule.cron,
        every: schedule.every,
        timezone: schedule.timezone,
        message: schedule.message.unwrap_or_default(),
        key: schedule.key,
        attributes: schedule.attributes.unwrap_or_default(),
    });
    let request = proto::SetScheduleRequest { topic: call.name, name, schedule };
    let next = call.backend.tasks.set_schedule(&call.credentials, request).await?.next;
    Ok(json_response(&json::ScheduleResponse { next }))
}

pub(super) async fn list_schedules(call: Call) -> Result<Response, Fault> {
    let request = proto::ListSchedulesRequest { topic: call.name };
    let listed =
        call.backend.tasks.list_schedules(&call.credentials, request).await?.schedules.into_iter();
    let schedules = listed.map(|proto::ListedSchedule { name, when, next, suspension }| {
        let suspension = Some(suspension).filter(|why| !why.is_empty());
        json::ListedSchedule { name, when, next, suspension }
    });
    Ok(json_response(&json::ScheduleList { schedules: schedules.collect() }))
}
