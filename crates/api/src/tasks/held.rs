//! Finds *held* tasks, whose workflow code no longer fits their step log, and accepts the code
//! change so that they go on.

use super::TaskService;
use super::deps::TaskDeps;
use super::list::check_exists;
use super::steps::parse_subscription;
use super::{chain, names};
use crate::CallError;
use crate::dispatch::{CallFuture, Method, decode_message};
use danube_broker_access::guard::{CallContext, Caller};
use danube_catalog::Topic;
use danube_core::task::TaskId;
use danube_core::{Fault, FaultKind, Offset, SubscriptionId, SubscriptionName, TopicName};
use danube_store::TopicLog;
use danube_wire::proto::task::{AcceptChangeRequest, AcceptChangeResponse};
use futures::{StreamExt, stream};
use std::cmp::Reverse;
use std::sync::Arc;

const METHOD: Method = Method::of("Tasks", "accept_change");
/// Maximum number of distinct reasons that a listing counts for tasks on hold after a code change.
const REASONS_MAX: usize = 20;
/// The number of tasks on hold for which a change of workflow code is accepted in one write.
const TASKS_AT_ONCE: usize = 128;
const PARTITIONS_AT_ONCE: usize = 8;

pub(super) struct HeldTask {
    subscription: SubscriptionId,
    pub(super) offset: Offset,
    pub(super) reason: Arc<str>,
}

/// Returns a partition's tasks that the journal records as on hold after a code change, in one
/// subscription or in all.
pub(super) fn find(
    topic: &Topic,
    log: &TopicLog,
    only: Option<&SubscriptionName>,
) -> Vec<HeldTask> {
    let mut held = Vec::new();
    for (name, subscription) in topic.subscriptions.iter() {
        if only.is_some_and(|only| only != name) {
            continue;
        }
        log.read_subscription(subscription.id, subscription.start, |progress| {
            held.extend(progress.tasks().holds().map(|(offset, hold)| HeldTask {
                subscription: subscription.id,
                offset,
                reason: Arc::clone(&hold.reason),
            }));
        });
    }
    held
}

pub(super) fn most_frequent(
    reasons: impl IntoIterator<Item = (String, u64)>,
) -> impl Iterator<Item = (String, u64)> {
    let mut reasons = Vec::from_iter(reasons);
    reasons.sort();
    reasons.sort_by_key(|(_, count)| Reverse(*count));
    reasons.into_iter().take(REASONS_MAX)
}

impl TaskService {
    /// Accepts a change of workflow code, so that the tasks that it put on hold continue. Covers
    /// one task, or a queue's tasks on all brokers.
    pub fn accept_change<'a>(
        &'a self,
        context: &'a CallContext,
        mut request: AcceptChangeRequest,
    ) -> CallFuture<'a, AcceptChangeResponse> {
        Box::pin(async move {
            names::route(&self.deps, &mut request.task).await;
            let queue = TopicName::parse(&request.topic).ok().filter(|_| request.task.is_empty());
            let partitions =
                queue.map(|queue| self.deps.catalog.view().partitions(&queue)).unwrap_or_default();
            if partitions.is_empty() {
                return self.accept_at_owner(context, request).await;
            }
            let accept = |partition: TopicName| {
                let topic = partition.to_string();
                self.accept_at_owner(context, AcceptChangeRequest { topic, ..request.clone() })
            };
            let mut responses = stream::iter(partitions).map(accept).buffered(PARTITIONS_AT_ONCE);
            let mut accepted = 0;
            let mut failure = None;
            while let Some(response) = responses.next().await {
                match response {
                    Ok(response) => accepted += response.accepted,
                    Err(error) if accepted == 0 && is_denial(&error.fault) => return Err(error),
                    Err(error) => _ = failure.get_or_insert(error),
                }
            }
            match failure {
                Some(error) => Err(CallError { fault: after(accepted, error.fault), ..error }),
                None => Ok(AcceptChangeResponse { accepted }),
            }
        })
    }

    async fn accept_at_owner(
        &self,
        context: &CallContext,
        request: AcceptChangeRequest,
    ) -> Result<AcceptChangeResponse, CallError> {
        let handler = |caller, request| accept(&self.deps, caller, request);
        self.dispatcher.routed(&METHOD, context, request, decode_message, handler).await
    }
}

fn is_denial(fault: &Fault) -> bool {
    matches!(fault.kind, FaultKind::Unauthenticated | FaultKind::Denied)
}

/// Adds to an error how many tasks were `accepted` despite it.
fn after(accepted: u64, fault: Fault) -> Fault {
    if accepted == 0 {
        return fault;
    }
    fault.reworded(format!("{}; other tasks accepted: {accepted}", fault.message))
}

/// Returns the partition of a request, and its task if it names one.
async fn target(
    deps: &TaskDeps,
    caller: &Caller,
    request: &AcceptChangeRequest,
) -> Result<(TopicName, Option<TaskId>), Fault> {
    if request.task.is_empty() == request.topic.is_empty() {
        return Err(Fault::invalid("give either `task` or `topic`"));
    }
    if request.topic.is_empty() {
        let task = chain::resolve(deps, caller, &request.task).await?;
        return Ok((task.topic.clone(), Some(task)));
    }
    if request.reason.is_empty() {
        return Err(Fault::invalid("give the `reason` of the held tasks that may continue"));
    }
    Ok((TopicName::parse(&request.topic)?, None))
}

async fn accept(
    deps: &TaskDeps,
    caller: Caller,
    request: AcceptChangeRequest,
) -> Result<AcceptChangeResponse, Fault> {
    let (name, task) = target(deps, &caller, &request).await?;
    let only = parse_subscription(&request.subscription)?;
    if let Some(task) = &task {
        check_exists(deps, task).await?;
    }
    let queue = deps.topics.get(&name).await?;
    // Wait for pending writes, because the caller may have seen a task on hold before that state
    // reached the journal.
    queue.barrier().await?;
    let view = deps.catalog.view();
    let topic = view.topic(&name).ok_or_else(|| Fault::retry(format!("`{name}` was deleted")))?;
    if let Some(only) = only.as_ref().filter(|only| topic.subscriptions.get(*only).is_none()) {
        return Err(Fault::not_found(format!("topic `{name}` has no subscription `{only}`")));
    }
    let mut held = find(topic, &deps.topics.log_of(&name, topic)?, only.as_ref());
    held.retain(|held| task.as_ref().is_none_or(|task| task.offset == held.offset));
    held.retain(|held| request.reason.is_empty() || *held.reason == request.reason);

    let principal = caller.principal();
    let mut accepted = 0;
    let mut failure = None;
    for batch in held.chunks(TASKS_AT_ONCE) {
        let mut appends = Vec::new();
        for held in batch {
            appends.push(queue.accept_change(
                held.subscription,
                held.offset,
                &held.reason,
                &principal,
            ));
        }
        for appended in futures::future::join_all(appends).await {
            match appended {
                Ok(is_accepted) => accepted += u64::from(is_accepted),
                Err(fault) => _ = failure.get_or_insert(fault),
            }
        }
        // Stop at any error except a full step log, which concerns only a single task.
        if failure.as_ref().is_some_and(|fault| fault.kind != FaultKind::Precondition) {
            break;
        }
    }
    if let Some(fault) = failure {
        return Err(after(accepted, fault));
    }
    if accepted == 0 {
        deps.topics.confirm_ownership(&name).await?;
        if let Some(task) = task {
            let so = if request.reason.is_empty() { "held" } else { "held for that reason" };
            return Err(Fault::precondition(format!(
                "task `{task}` is not {so}; see danube ctl tasks get {task}"
            )));
        }
    }
    Ok(AcceptChangeResponse { accepted })
}
