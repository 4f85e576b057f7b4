//! The sequence of RPCs that retries one task: it unblocks the task, or finds and replays its dead
//! letter. The broker runs it for `RetryTask`. The CLI runs it itself, which also works with
//! brokers that lack that RPC.

use crate::proto::control::{ReplayDeadLettersRequest, ReplayDeadLettersResponse};
use crate::proto::task::{
    Changed, ListTasksResponse, RetryTaskRequest, RetryTaskResponse, Task, UnblockTaskRequest,
};
use crate::record::header::{ORIGINAL_TOPIC, ORIGINAL_TOPIC_OFFSET, REPLAYED_AS};
use danube_core::delivery::task_log::Awaited;
use danube_core::task::{TaskId, TaskState};

/// The RPCs that a retry makes.
pub trait RetryCalls {
    type Error;

    fn unblock(
        &self,
        request: UnblockTaskRequest,
    ) -> impl Future<Output = Result<Changed, Self::Error>> + Send;

    fn replay(
        &self,
        request: ReplayDeadLettersRequest,
    ) -> impl Future<Output = Result<ReplayDeadLettersResponse, Self::Error>> + Send;

    fn is_not_found(error: &Self::Error) -> bool;

    /// Returns the error that reports `refusal` to the user.
    fn refuse(&self, refusal: RetryRefusal) -> Self::Error;
}

/// Why a task cannot be retried.
#[derive(Debug, thiserror::Error)]
pub enum RetryRefusal {
    #[error("it has expired")]
    Expired,
    #[error("it was already retried as `{0}`")]
    RetriedAs(String),
    #[error("it was already retried or discarded")]
    RetriedOrDiscarded,
    #[error("its topic has no such subscription")]
    NoSubscription,
    #[error("its dead letter is no longer kept")]
    DeadLetterExpired,
    #[error("it is {0} and has no dead letter")]
    NoDeadLetter(String),
    #[error("{0}")]
    ReplayFailed(String),
}

/// Retries the task `id`, for which `ListTasks` has returned `found`.
///
/// # Errors
/// The error of a call, or a [`RetryRefusal`].
pub async fn retry<C: RetryCalls>(
    calls: &C,
    id: &TaskId,
    found: ListTasksResponse,
    request: RetryTaskRequest,
) -> Result<RetryTaskResponse, C::Error> {
    let mut tasks = found.tasks;
    if tasks.iter().all(|task| task.is_expired && task.subscription.is_empty()) {
        return Err(calls.refuse(RetryRefusal::Expired));
    }
    tasks
        .retain(|task| request.subscription.as_ref().is_none_or(|name| *name == task.subscription));
    if let Some(task) = tasks.iter().find(|task| task.state() == TaskState::Blocked) {
        return unblock(calls, id, task, request).await;
    }
    for task in &tasks {
        if let Some(dead_letter) = select_dead_letter(calls, id, task).await? {
            return replay(calls, task, dead_letter, request).await;
        }
    }
    Err(calls.refuse(match tasks.first() {
        None => RetryRefusal::NoSubscription,
        Some(task) if task.state() == TaskState::DeadLettered => RetryRefusal::DeadLetterExpired,
        Some(task) if task.awaits == Awaited::Code.as_str() => {
            RetryRefusal::NoDeadLetter("held".to_owned())
        }
        Some(task) => RetryRefusal::NoDeadLetter(task.state.clone()),
    }))
}

async fn unblock<C: RetryCalls>(
    calls: &C,
    id: &TaskId,
    task: &Task,
    request: RetryTaskRequest,
) -> Result<RetryTaskResponse, C::Error> {
    let request = UnblockTaskRequest {
        task: id.to_string(),
        subscription: task.subscription.clone(),
        from_start: request.from_start,
        from_step: request.from_step,
        new_keys: request.new_keys,
    };
    let changed = calls.unblock(request).await?;
    Ok(RetryTaskResponse {
        new_task: Some(id.to_string()),
        subscription: task.subscription.clone(),
        plan: changed.plan,
        has_expired_steps: false,
    })
}

async fn replay<C: RetryCalls>(
    calls: &C,
    task: &Task,
    dead_letter: ReplayDeadLettersRequest,
    request: RetryTaskRequest,
) -> Result<RetryTaskResponse, C::Error> {
    let request = ReplayDeadLettersRequest {
        once: !request.again,
        from_start: request.from_start,
        from_step: request.from_step,
        new_keys: request.new_keys,
        only_failed_subscription: !request.all_subscriptions,
        all_subscriptions: request.all_subscriptions,
        take_name: request.take_name,
        ..dead_letter
    };
    let mut response = calls.replay(request).await?;
    let Some(replayed) = response.letters.pop() else {
        return Err(calls.refuse(match task.retried_as.as_str() {
            "" => RetryRefusal::RetriedOrDiscarded,
            retry => RetryRefusal::RetriedAs(retry.to_owned()),
        }));
    };
    if let Some(why) = replayed.error {
        return Err(calls.refuse(RetryRefusal::ReplayFailed(why)));
    }
    Ok(RetryTaskResponse {
        new_task: replayed.new_task,
        subscription: task.subscription.clone(),
        plan: replayed.plan,
        has_expired_steps: replayed.has_expired_steps,
    })
}

/// Returns the request that replays the task's dead letter, if it has one.
async fn select_dead_letter<C: RetryCalls>(
    calls: &C,
    id: &TaskId,
    task: &Task,
) -> Result<Option<ReplayDeadLettersRequest>, C::Error> {
    // Also search for the dead letter of an expired or `done` task. A dead letter can outlive the
    // record of its task's failure, and the task is then reported as expired, or by an earlier
    // release as `done`.
    if !task.is_expired && !matches!(task.state(), TaskState::DeadLettered | TaskState::Done) {
        return Ok(None);
    }
    let mut request = ReplayDeadLettersRequest {
        name: id.topic.base().to_string(),
        subscription: Some(task.subscription.clone()).filter(|name| !name.is_empty()),
        limit: 1,
        ..ReplayDeadLettersRequest::default()
    };
    request.offset = find_dead_letter(calls, id, &request).await?;
    if request.offset.is_none() && task.state() == TaskState::DeadLettered {
        // Search again with this queue as the explicit target, because an earlier dead-letter
        // replay may have moved the task here from another queue.
        request.to = Some(request.name.clone());
        request.offset = find_dead_letter(calls, id, &request).await?;
    }
    Ok(request.offset.is_some().then_some(request))
}

/// Returns the offset of the task's dead letter. Of several, the earlier ones may be from a deleted
/// topic of the same name.
async fn find_dead_letter<C: RetryCalls>(
    calls: &C,
    id: &TaskId,
    request: &ReplayDeadLettersRequest,
) -> Result<Option<u64>, C::Error> {
    let original = vec![
        (ORIGINAL_TOPIC, id.topic.to_string()),
        (ORIGINAL_TOPIC_OFFSET, id.offset.to_string()),
    ];
    let mut newest = None;
    // A copy that fails again keeps the origin of the first failure, and has its own ID besides.
    for (is_copy, filters) in [(false, original), (true, vec![(REPLAYED_AS, id.to_string())])] {
        let filters = filters.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        let mut scan =
            ReplayDeadLettersRequest { filters, dry_run: true, again: true, ..request.clone() };
        loop {
            let page = match calls.replay(scan.clone()).await {
                Err(error) if C::is_not_found(&error) => return Ok(None),
                page => page?,
            };
            let own = page.letters.iter().filter(|letter| is_copy == (letter.replay_count > 1));
            newest = newest.max(own.map(|letter| letter.offset).max());
            if page.next >= page.end {
                break;
            }
            scan.from = Some(page.next);
            scan.end = Some(page.end);
        }
    }
    Ok(newest)
}
