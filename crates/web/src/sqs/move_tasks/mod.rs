//! The SQS actions that move the messages of a dead-letter queue back, or to another queue.
//!
//! A move task runs at the broker that received `StartMessageMoveTask`, with the caller's token.
//! Any broker can list or cancel it through its [record] in the topic's labels.

mod mover;
mod record;
mod replays;
mod start_guard;

use super::address::{is_fifo, topic_of_arn, topic_of_name};
use super::call::{Call, LOOKUP};
use super::error::{ErrorCode, SqsError, invalid};
use super::inspect::count;
use super::manage::{CONFIGURE, configure};
use super::params::{Params, TextMap};
use super::queue::Queue;
use crate::backend::Backend;
use danube_broker_access::guard::CallContext;
use danube_broker_access::shares::Resource;
use danube_broker_telemetry::Clock;
use danube_catalog::access::{Access, of_method};
use danube_core::TopicName;
use mover::{BATCH_BYTES, Mover};
use record::{MOVE_TASKS_KEPT_MAX, MoveTask, Reader, Status};
use serde::Serialize;
use serde_json::{Value, json};
use start_guard::StartGuard;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

const PUBLISH: &Access = &of_method("Queues", "publish");
const PULL: &Access = &of_method("Queues", "pull");
/// Maximum number of messages that a move task moves in a second, and the default.
const MOVE_RATE_MAX: u64 = 500;

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct TaskList {
    results: Vec<ListedTask>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ListedTask {
    #[serde(skip_serializing_if = "Option::is_none")]
    task_handle: Option<String>,
    status: Status,
    source_arn: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    destination_arn: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_number_of_messages_per_second: Option<u64>,
    approximate_number_of_messages_moved: u64,
    approximate_number_of_messages_to_move: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    failure_reason: Option<String>,
    started_timestamp: u64,
}

pub(super) async fn start(call: &Call<'_>, mut params: Params) -> Result<Value, SqsError> {
    let topic = topic_of_arn(call.namespace, &params.required("SourceArn")?)?;
    let destination = params.text("DestinationArn")?.filter(|arn| !arn.is_empty());
    let destination = destination.map(|arn| topic_of_arn(call.namespace, &arn)).transpose()?;
    let rate = params.number("MaxNumberOfMessagesPerSecond", 1..=MOVE_RATE_MAX)?;
    call.authorize(PULL, &topic).await?;
    let source = find(call, CONFIGURE, &topic).await?;
    check_source(&source)?;
    if let Some(destination) = &destination {
        find(call, PUBLISH, destination).await?;
        if *destination == topic || is_fifo(destination) != is_fifo(&topic) {
            return Err(invalid(
                "the destination must be another queue of the same type, standard or FIFO",
            ));
        }
    }
    let guard = StartGuard::acquire(call.backend, &topic).ok_or_else(|| already_running(&topic))?;
    // Look the queue up again, because a concurrent request may have started a move task since.
    let source = Queue::find(call.backend.catalog.view(), &topic).unwrap_or(source);
    let previous = tasks_of(call.backend, &source).into_iter().next();
    if previous.as_ref().is_some_and(|task| task.status.is_active()) {
        return Err(already_running(&topic));
    }
    let holder = call.identify().await?.holder();
    let shares = call.backend.access.shares();
    let memory = shares.try_take(Resource::RequestBytes, &holder, BATCH_BYTES.into())?;
    let to_move = count(call, &source).await?.ready;
    let now = Clock::wall().0;
    let task = MoveTask {
        id: RandomState::new().hash_one(now),
        number: previous.map_or(0, |task| task.number.saturating_add(1)),
        node: call.backend.node.0,
        started_ms: now,
        reported_ms: now,
        status: Status::Running,
        moved: 0,
        to_move,
        rate,
        destination: destination.as_ref().map(|name| name.topic().to_owned()),
        failure: None,
    };
    let labels = task.store(source.labels());
    labels.check(source.labels())?;
    let handle = handle_of(&topic, &task);
    // The move task outlives the client's connection, so it must not keep that connection counted
    // against the connection limit.
    let credentials = CallContext::new(call.credentials.headers.clone(), None);
    let mover = Mover::new(Arc::clone(call.backend), credentials, topic, destination, task, memory);
    mover.start(call.credentials.clone(), guard).await?;
    Ok(json!({ "TaskHandle": handle }))
}

pub(super) async fn list(call: &Call<'_>, mut params: Params) -> Result<TaskList, SqsError> {
    let arn = params.required("SourceArn")?;
    let source = find(call, LOOKUP, &topic_of_arn(call.namespace, &arn)?).await?;
    let len = params.number("MaxResults", 1..=MOVE_TASKS_KEPT_MAX)?.unwrap_or(1);
    let (region_and_account, _) = arn.rsplit_once(':').unwrap_or_default();
    let listed = |task: MoveTask| ListedTask {
        task_handle: (task.status == Status::Running).then(|| handle_of(&source.topic, &task)),
        status: task.status,
        source_arn: arn.clone(),
        destination_arn: task.destination.map(|name| format!("{region_and_account}:{name}")),
        max_number_of_messages_per_second: task.rate,
        approximate_number_of_messages_moved: task.moved,
        approximate_number_of_messages_to_move: task.to_move,
        failure_reason: task.failure,
        started_timestamp: task.started_ms,
    };
    let tasks = tasks_of(call.backend, &source);
    Ok(TaskList { results: tasks.into_iter().take(len as usize).map(listed).collect() })
}

pub(super) async fn cancel(call: &Call<'_>, mut params: Params) -> Result<Value, SqsError> {
    let handle = params.required("TaskHandle")?;
    let Some((name, _)) = handle.split_once(':') else {
        return Err(invalid(format!("`{handle}` is not the handle of a move task")));
    };
    let source = find(call, CONFIGURE, &topic_of_name(call.namespace, name)?).await?;
    let tasks = tasks_of(call.backend, &source);
    let Some(task) = tasks.iter().find(|task| handle_of(&source.topic, task) == handle) else {
        return Err(ErrorCode::ResourceNotFoundException
            .because(format!("queue `{name}` has no move task `{handle}`")));
    };
    if !task.status.is_active() {
        return Err(invalid(format!("move task `{handle}` has already ended")));
    }
    let labels = task.cancel(source.labels());
    configure(call.backend, &call.credentials, &source.topic, labels, TextMap::new()).await?;
    Ok(json!({ "ApproximateNumberOfMessagesMoved": task.moved }))
}

async fn find(
    call: &Call<'_>,
    rule: &'static Access,
    topic: &TopicName,
) -> Result<Queue, SqsError> {
    call.find_latest(rule, topic).await?.ok_or_else(|| {
        ErrorCode::ResourceNotFoundException
            .because(format!("queue `{}` does not exist", topic.topic()))
    })
}

fn check_source(source: &Queue) -> Result<(), SqsError> {
    let is_dead_letter_queue = source.view.topics_in(&source.topic.namespace()).any(|(name, _)| {
        Queue::find(Arc::clone(&source.view), &name.base())
            .is_some_and(|queue| queue.redrive_target() == Some(&source.topic))
    });
    if !is_dead_letter_queue {
        return Err(invalid(format!(
            "queue `{}` is not a dead-letter queue: no queue names it in its `RedrivePolicy`",
            source.topic.topic()
        )));
    }
    Ok(())
}

fn tasks_of(backend: &Backend, queue: &Queue) -> Vec<MoveTask> {
    let reader = Reader { node: backend.node, started_at: backend.started_at, now: Clock::wall() };
    record::load(queue.labels(), reader)
}

fn handle_of(source: &TopicName, task: &MoveTask) -> String {
    format!("{}:{:016x}", source.topic(), task.id)
}

fn already_running(source: &TopicName) -> SqsError {
    invalid(format!(
        "queue `{}` already has a running move task; wait for it, or cancel it",
        source.topic()
    ))
}
