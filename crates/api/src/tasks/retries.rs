//! Follows the links from a task to its retries and successors.
//!
//! A task, its retries and the tasks that continue it form a *chain*. A request for a task's result
//! gets the result of the chain's last task, under the requested id, so clients need not know about
//! chains.
//!
//! Invariant: a task's retry or successor has a later offset in the same partition, so following
//! them cannot loop.

use super::chain::offset_of;
use super::results::{Awaited, WAIT_MAX, look_up};
use crate::tasks::deps::TaskDeps;
use danube_broker_access::guard::Caller;
use danube_broker_topics::topic::TopicHandle;
use danube_core::task::TaskId;
use danube_core::{Fault, Offset, Position, SubscriptionName, TopicName};
use danube_wire::peer::ReadPartition;
use danube_wire::peer::read_partition::Start;
use danube_wire::proto::task::{GetResultsRequest, GetResultsResponse, Task};
use danube_wire::record::Record;
use danube_wire::unary::Message;
use futures::TryStreamExt;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// The size at which no more tasks are added to a response. Many requested ids can resolve to the
/// same large result.
const RESPONSE_BYTES: usize = 2 << 20;

/// Reads a task's message from its partition's owner, unless it has been deleted.
pub(super) async fn read_message(
    deps: &TaskDeps,
    caller: &Caller,
    task: &TaskId,
) -> Result<Option<Record>, Fault> {
    let _memory = deps.access.shares().read_budget(caller.holder()).reserve().await?;
    let start = Start::Position(Position::Offset(task.offset).to_string());
    let read = ReadPartition { start: Some(start), records_max: 1, bytes_max: 1 };
    let partition = deps.partitions.read_each(&task.topic, read)?.try_next().await?;
    let stored = partition.and_then(|(_, mut read)| read.records.remove(&task.offset.0));
    Ok(stored.and_then(|stored| Record::parse(stored).ok()))
}

/// If `task` is a retry, returns the id of the task that failed first. Returns `None` if that is in
/// another partition, or if the retry's message has been deleted.
pub(super) async fn first_failed_task(
    deps: &TaskDeps,
    caller: &Caller,
    task: &TaskId,
) -> Result<Option<TaskId>, Fault> {
    let first = read_message(deps, caller, task).await?.and_then(|task| task.first_failed_task());
    let view = deps.catalog.view();
    let is_own = |id: &TaskId| {
        id.topic == task.topic || view.topic(&task.topic).is_some_and(|topic| topic.had_id(id))
    };
    let first = first.filter(|first| is_own(first) && first.offset < task.offset);
    Ok(first.map(|first| TaskId { topic: task.topic.clone(), offset: first.offset }))
}

pub(super) async fn results(
    deps: &TaskDeps,
    caller: Caller,
    request: GetResultsRequest,
) -> Result<GetResultsResponse, Fault> {
    results_when(deps, caller, request, BTreeMap::new(), Awaited::FinishedOrBlocked).await
}

/// For the offsets in `named`, it returns the task's state in the given subscription.
pub(super) async fn results_when(
    deps: &TaskDeps,
    caller: Caller,
    mut request: GetResultsRequest,
    named: BTreeMap<Offset, SubscriptionName>,
    awaited: Awaited,
) -> Result<GetResultsResponse, Fault> {
    let deadline = Instant::now() + WAIT_MAX.min(Duration::from_millis(request.wait_ms));
    let mut response = look_up(deps, caller.clone(), &request, &named, awaited).await?;
    let is_last = |task: &Task| task.retried_as.is_empty() && task.continued_as.is_empty();
    if request.ignores_retries || response.tasks.iter().all(is_last) {
        return Ok(response);
    }
    let waits = request.wait_ms > 0;
    let name = TopicName::parse(&request.topic)?;
    let mut chains = Chains { subscriptions: named, ..Chains::new(&request.offsets) };
    let mut next = chains.advance(&deps.topics.get(&name).await?, &response.tasks);
    while !next.is_empty() {
        // First find each task's last retry or successor, without reading the other requested tasks
        // again.
        request.wait_ms = 0;
        while !next.is_empty() {
            if !chains.continued.is_empty() && deadline + WAIT_MAX <= Instant::now() {
                return Err(Fault::retry("a task continues too quickly to be read; try again"));
            }
            request.offsets = next;
            let found =
                look_up(deps, caller.clone(), &request, &chains.subscriptions, awaited).await?;
            next = chains.advance(&deps.topics.get(&name).await?, &found.tasks);
        }
        if waits {
            let left = deadline.saturating_duration_since(Instant::now());
            request.wait_ms = (left.as_millis() as u64).max(1);
        }
        request.offsets = chains.ends.values().map(|end| end.0).collect();
        response = look_up(deps, caller.clone(), &request, &chains.subscriptions, awaited).await?;
        next = chains.advance(&deps.topics.get(&name).await?, &response.tasks);
        if waits && deadline <= Instant::now() {
            break;
        }
    }
    Ok(chains.rename(response))
}

/// The state of a search for the last retry or successor of each requested task.
struct Chains {
    /// Maps each requested task to its latest known retry or successor, or else to itself.
    ends: BTreeMap<Offset, Offset>,
    /// For each retry's offset, the subscription in which the retried task had failed.
    subscriptions: BTreeMap<Offset, SubscriptionName>,
    /// The requested tasks that have been continued by a successor, directly or after a retry.
    continued: BTreeSet<Offset>,
}

impl Chains {
    fn new(requested: &[u64]) -> Chains {
        let ends = requested.iter().map(|offset| (Offset(*offset), Offset(*offset))).collect();
        Chains { ends, subscriptions: BTreeMap::new(), continued: BTreeSet::new() }
    }

    /// Advances each chain that ends at one of `tasks` to that task's retry or last successor.
    /// Returns the offsets of the new ends.
    fn advance(&mut self, queue: &TopicHandle, tasks: &[Task]) -> Vec<u64> {
        let mut links = BTreeMap::new();
        let mut continued = BTreeSet::new();
        for task in tasks {
            let Some(offset) = offset_of(&task.id) else { continue };
            let later = |id: &str| offset_of(id).filter(|next| offset < *next);
            if let Some(successor) = later(&task.continued_as) {
                let last = queue.last_link(offset_of(&task.first_task).unwrap_or(offset));
                links.insert(offset, last.map_or(successor, |last| last.max(successor)));
                continued.insert(offset);
            } else if let Some(retry) = later(&task.retried_as)
                && let Ok(subscription) = SubscriptionName::parse(&task.subscription)
            {
                links.insert(offset, retry);
                self.subscriptions.insert(retry, subscription);
            }
        }
        for (requested, end) in &mut self.ends {
            if continued.contains(end) {
                self.continued.insert(*requested);
            }
            *end = links.get(end).copied().unwrap_or(*end);
        }
        links.into_values().map(|retry| retry.0).collect()
    }

    /// Rewrites a response about the last retries or successors so that it has the ids that the
    /// client requested.
    fn rename(&self, found: GetResultsResponse) -> GetResultsResponse {
        let by_offset: BTreeMap<_, _> =
            found.tasks.iter().map(|task| (offset_of(&task.id), task)).collect();
        let mut response = GetResultsResponse::default();
        let mut bytes = 0;
        for (&requested, &end) in &self.ends {
            if found.unknown.contains(&end.0) {
                response.unknown.push(requested.0);
            }
            let Some(&last) = by_offset.get(&Some(end)) else { continue };
            bytes += last.encoded_len();
            if bytes > RESPONSE_BYTES && !response.tasks.is_empty() {
                continue;
            }
            let mut task = last.clone();
            if let Ok(id) = last.id.parse::<TaskId>()
                && requested != end
            {
                task.id = TaskId { offset: requested, ..id }.to_string();
                task.retry_of.clear();
                let has_continued = self.continued.contains(&requested);
                if has_continued {
                    task.continued_as.clone_from(&last.id);
                }
                if !has_continued || !last.retry_of.is_empty() {
                    task.retried_as.clone_from(&last.id);
                    task.is_retried = true;
                }
            }
            response.tasks.push(task);
        }
        response
    }
}
