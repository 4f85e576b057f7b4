//! Cancels a tree of tasks on a topic by committing a tombstone to the catalog.
//!
//! The RPC returns after every partition has applied the tombstone. A later owner receives the
//! topic through a later catalog change, so it sees the tombstone before it delivers anything.
//!
//! Invariant: a tombstone is kept for the topic's retention time, and while any older message is
//! unacknowledged.

use super::list::check_exists;
use super::{descendants, names, retries, token};
use crate::dispatch::Method;
use crate::tasks::deps::TaskDeps;
use danube_broker_access::guard::Caller;
use danube_broker_telemetry::Clock;
use danube_catalog::change::CancelTree;
use danube_catalog::{DEFAULT_NAMESPACE, Tombstone, Topic};
use danube_core::input::qualified_topic;
use danube_core::task::{NamedTask, TaskId, TaskName, TaskRef};
use danube_core::{Fault, NamespaceName, Position, Reason, TopicName, WallMs};
use danube_wire::proto::task as proto;

pub(super) const METHOD: Method = Method::of("Tasks", "cancel_tasks");
/// Maximum length of a cancellation reason in bytes. Longer reasons are truncated.
const REASON_LEN_MAX: usize = 256;
/// Minimum tombstone lifetime for a topic without a retention time, in milliseconds.
const TOMBSTONE_TTL_MS_MIN: u64 = 3_600_000;

/// Returns the task name that the root of a tree spells, such as `jobs@name:order-42`.
pub(super) fn spelled_name(root: &str) -> Option<NamedTask> {
    let (queue, rest) = root.split_once('@')?;
    match format!("{}@{rest}", qualified_topic(queue, DEFAULT_NAMESPACE)).parse().ok()? {
        TaskRef::Name(named) => Some(named),
        TaskRef::Id(_) => None,
    }
}

/// Returns the error for a task name that is given where the broker cannot resolve it.
pub(super) fn name_as_root(named: &NamedTask) -> Fault {
    Fault::invalid(format!("`{named}` is the name of a task; give that task's id as `root`"))
}

/// Points a request that cancels by task name at the partition that holds the name.
///
/// # Errors
/// `Invalid` for a malformed one.
pub(super) async fn route(
    deps: &TaskDeps,
    request: &mut proto::CancelTasksRequest,
) -> Result<(), Fault> {
    if request.task_name.is_empty() {
        let Some(named) = spelled_name(&request.root) else { return Ok(()) };
        if TopicName::parse(&request.topic)?.base() != named.queue.base() {
            return Err(name_as_root(&named));
        }
        request.root.clear();
        request.task_name = named.name.to_string();
    }
    if !request.root.is_empty() {
        return Err(Fault::invalid("give either `root` or `task_name`"));
    }
    let queue = TopicName::parse(&request.topic)?;
    let named = NamedTask { queue, name: TaskName::parse(&request.task_name)? };
    deps.catalog.catch_up_if_missing(&named.queue).await;
    request.topic = names::partition_of(&deps.catalog.view(), &named).to_string();
    Ok(())
}

pub(crate) async fn call(
    deps: &TaskDeps,
    caller: Caller,
    request: proto::CancelTasksRequest,
) -> Result<proto::CancelTasksResponse, Fault> {
    let proto::CancelTasksRequest { topic, mut root, mut reason, task_name } = request;
    let topic = TopicName::parse(&topic)?;
    if !task_name.is_empty() {
        let named = NamedTask { queue: topic.clone(), name: TaskName::parse(&task_name)? };
        root = token::resolve(deps, &caller, &METHOD, &named.to_string()).await?.to_string();
    } else if let Ok(id) = root.parse() {
        token::check(deps, &caller, &METHOD, &id).await?;
    }
    // Require the task to exist, or a future message at that offset would be cancelled.
    if let Some(id) = root.parse::<TaskId>().ok().filter(|id| id.topic.base() == topic.base()) {
        check_exists(deps, &id).await?;
    }
    let partitions = deps.catalog.partitions(&topic)?;
    reason.truncate(reason.floor_char_boundary(REASON_LEN_MAX));
    let by = caller.principal();
    let covers_namespace =
        caller.may_consume_namespace(&deps.access, &deps.catalog.view(), topic.namespace());
    let covered = covers_namespace.then(|| topic.namespace());
    let cancellation = Cancellation { reason, by, covered };
    let task = root.parse::<TaskId>().ok().filter(|id| partitions.contains(&id.topic));
    let mut response = proto::CancelTasksResponse::default();
    let mut first_link = None;
    if let Some(task) = &task {
        let first = token::known_first(deps, &caller, task).await?;
        // If the first task of the chain is unknown, the task's successors cannot be found.
        if first.is_none() {
            response.note_left("the task's successors, because its own records have expired");
        }
        let offset = first.unwrap_or(task.offset);
        first_link = (offset != task.offset).then(|| TaskId { offset, ..task.clone() });
    }
    // Cancel the first task of the chain too. That reaches all its successors, even future ones,
    // because they are its descendants.
    if let Some(first) = &first_link {
        response.interrupted += cancellation.apply(deps, &topic, first.to_string()).await?;
    }
    // Also cancel the canonical spelling of the id, which is the only one that the task's events
    // and descendants use.
    if let Some(id) = task.as_ref().map(ToString::to_string).filter(|id| *id != root) {
        response.interrupted += cancellation.apply(deps, &topic, id).await?;
    }
    response.interrupted += cancellation.apply(deps, &topic, root).await?;
    if let Some(task) = task {
        descendants::cancel(deps, &caller, &task, &cancellation, &mut response).await?;
        let mut earlier_ids = deps.catalog.view().former_ids(&task);
        if let Some(first) = &first_link {
            descendants::cancel(deps, &caller, first, &cancellation, &mut response).await?;
            earlier_ids.extend(deps.catalog.view().former_ids(first));
            earlier_ids.extend(retries::first_failed_task(deps, &caller, first).await?);
        }
        // Also cancel a retried task's original id, because the children that it submitted before
        // it failed refer to that id.
        if let Some(first) = retries::first_failed_task(deps, &caller, &task).await? {
            earlier_ids.extend(deps.catalog.view().former_ids(&first));
            earlier_ids.push(first);
        }
        for id in earlier_ids {
            response.interrupted += cancellation.apply(deps, &topic, id.to_string()).await?;
            descendants::cancel(deps, &caller, &id, &cancellation, &mut response).await?;
        }
    }
    Ok(response)
}

/// Cancels the task tree `root` on `topic`, with the reason and the author of the given tombstone.
pub(crate) async fn repeat_on(
    deps: &TaskDeps,
    topic: &TopicName,
    root: &str,
    Tombstone { reason, by, .. }: &Tombstone,
) -> Result<(), Fault> {
    let cancellation = Cancellation { reason: reason.clone(), by: by.clone(), covered: None };
    cancellation.apply(deps, topic, root.to_owned()).await.map(drop)
}

/// The fields that all tombstones of one cancellation request share.
pub(super) struct Cancellation {
    reason: String,
    by: String,
    /// If set, cancelling a task of this namespace takes effect on all of the namespace's task
    /// queues.
    pub(super) covered: Option<NamespaceName>,
}

impl Cancellation {
    /// Commits a tombstone for `root` on `topic`, and waits until it is in effect. Returns the
    /// number of deliveries that it interrupted.
    pub(super) async fn apply(
        &self,
        deps: &TaskDeps,
        topic: &TopicName,
        root: String,
    ) -> Result<u32, Fault> {
        let mut keeps_expired = false;
        for partition in &deps.catalog.partitions(topic)? {
            keeps_expired |= needs_expired_tombstones(deps, partition, &root).await?;
        }
        let is_own_task = root.parse::<TaskId>().is_ok_and(|id| id.topic.base() == topic.base());
        let change = CancelTree {
            topic: topic.clone(),
            root: root.clone(),
            reason: self.reason.clone(),
            keeps_expired,
            by: self.by.clone(),
            covers_namespace: is_own_task && self.covered == Some(topic.namespace()),
        };
        change.check()?;
        deps.catalog.commit(change).await?;
        let counts = deps.partitions.apply_cancellation(topic, root).await?;
        Ok(counts.iter().map(|(_, count)| count).sum())
    }
}

/// Checks whether a topic still needs tombstones that are older than its retention time.
///
/// # Errors
/// `Exhausted` if adding a tombstone for `root` would evict one that is still needed.
async fn needs_expired_tombstones(
    deps: &TaskDeps,
    name: &TopicName,
    root: &str,
) -> Result<bool, Fault> {
    let view = deps.catalog.view();
    let Some(topic) = view.topic(name).filter(|entry| !entry.cancelled.is_empty()) else {
        return Ok(false);
    };
    let retention_ms = deps.catalog.settings(&view, name, topic).retention_time_ms.value;
    let kept_ms = (retention_ms > 0).then_some(retention_ms);
    let horizon = Clock::horizon();
    let kept_from = horizon.expired_before(kept_ms.unwrap_or(TOMBSTONE_TTL_MS_MIN));
    if let Some(oldest) = topic.cancelled.displaced_by(root)
        && (kept_from <= oldest.at || has_unfinished(deps, name, topic, oldest.at).await?)
    {
        return Err(Fault::exhausted(format!(
            "topic `{name}` has reached its limit of cancelled task trees and still needs \
             the oldest, `{}`; process its backlog, shorten its retention time, or cancel \
             many tasks by one root",
            oldest.root.escape_debug()
        ))
        .because(Reason::LimitReached));
    }
    let Some(kept_ms) = kept_ms else { return Ok(false) };
    // The catalog measures a tombstone's age by the change's time, which includes any jump.
    let has_jumped = horizon.apparent_age_ms(kept_ms) > kept_ms;
    Ok(has_jumped || has_unfinished(deps, name, topic, kept_from).await?)
}

/// Checks whether a message published before `at` may still be delivered.
async fn has_unfinished(
    deps: &TaskDeps,
    name: &TopicName,
    topic: &Topic,
    at: WallMs,
) -> Result<bool, Fault> {
    if topic.delivery == danube_core::Delivery::NonReliable {
        return Ok(false);
    }
    let located = deps.partitions.locate(name, Position::Time(at)).await?;
    Ok(located.iter().any(|(_, offsets)| {
        let first = offsets.cursors.values().copied().min().unwrap_or_default();
        first.max(offsets.start) < offsets.located
    }))
}
