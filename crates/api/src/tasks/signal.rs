//! Appends a signal to the step log of the task that an id or a name leads to.

use super::names::{self, LOOKUPS_MAX};
use super::{deleted, steps};
use crate::tasks::deps::TaskDeps;
use danube_broker_access::guard::Caller;
use danube_broker_access::shares::Resource;
use danube_broker_topics::topic::TopicHandle;
use danube_broker_topics::topic::sessions::{Signal, SignalOutcome};
use danube_core::delivery::task_log::WaitId;
use danube_core::task::{NamedTask, TaskId, TaskRef, TaskState};
use danube_core::{Fault, FaultKind, Offset, SubscriptionName};
use danube_wire::proto::task::{SignalTaskRequest, SignalTaskResponse, StepEntry};

/// Returns the signal of a request.
pub(super) fn parse(caller: &Caller, request: SignalTaskRequest) -> Result<Signal, Fault> {
    let SignalTaskRequest { name, value, content_type, id, allow_large, .. } = request;
    let principal = caller.principal();
    let entry = StepEntry { name, value, content_type, id, principal, ..StepEntry::default() };
    Signal::new(entry, allow_large)
}

/// A signal that is being sent, on the broker that owns its task.
pub(super) struct Sending<'a> {
    pub(super) deps: &'a TaskDeps,
    pub(super) caller: &'a Caller,
    pub(super) queue: &'a TopicHandle,
    pub(super) only: Option<SubscriptionName>,
    pub(super) signal: Signal,
    /// The only wait that may take the signal.
    pub(super) wait: Option<WaitId>,
}

pub(super) async fn call(
    deps: &TaskDeps,
    caller: Caller,
    request: SignalTaskRequest,
) -> Result<SignalTaskResponse, Fault> {
    let task: TaskRef = request.task.parse()?;
    let only = steps::parse_subscription(&request.subscription)?;
    let wait = WaitId::parse(&request.wait_id)?;
    deps.catalog.view().check_publishable(task.topic())?;
    if let TaskRef::Id(id) = &task {
        deleted::check_not_expired(deps, id).await?;
    }
    let len = request.value.len() as u64;
    let _memory = deps.access.shares().try_take(Resource::PublishBytes, &caller.holder(), len)?;
    caller.clone().into_stream_authorization().publish(&deps.access, 1)?;
    let queue = deps.topics.get(task.topic()).await?;
    queue.admit_signal()?;
    let signal = parse(&caller, request)?;
    let sending = Sending { deps, caller: &caller, queue: &queue, only, signal, wait };
    let outcome = match &task {
        TaskRef::Id(id) => sending.send_to_id(id).await?,
        TaskRef::Name(named) => sending.send_to_name(named).await?,
    };
    Ok(SignalTaskResponse { is_dropped: outcome == SignalOutcome::Dropped })
}

impl Sending<'_> {
    /// Signals this task, without following retries or successors. If it has ended, waits until any
    /// successor is published.
    pub(super) async fn send(&self, task: Offset) -> Result<SignalOutcome, Fault> {
        let budget = self.deps.access.shares().read_budget(self.caller.holder());
        self.deps.topics.inherit_steps(self.queue, task, &budget).await?;
        drop(budget);
        let outcome = self.append(task).await?;
        if outcome == SignalOutcome::TaskEnded {
            self.queue.await_handover(task).await?;
        }
        Ok(outcome)
    }

    async fn append(&self, task: Offset) -> Result<SignalOutcome, Fault> {
        let Sending { queue, only, signal, .. } = self;
        // The name of an answer identifies its wait better than an id, which any signal renews.
        if signal.is_answer() {
            return queue.answer(task, only.as_ref(), signal).await;
        }
        let is_stored = match self.wait {
            Some(wait) => queue.signal_wait(task, only.clone(), signal.clone(), wait).await?,
            None => queue.try_signal(task, only.clone(), signal.clone()).await?,
        };
        Ok(if is_stored { SignalOutcome::Stored } else { SignalOutcome::TaskEnded })
    }

    /// Refuses a signal for a task that has ended, or drops it if it is an answer, unless the task
    /// has recently received it. The sender may be retrying the signal that ended the task.
    async fn refuse_unless_taken(&self, task: Offset) -> Result<SignalOutcome, Fault> {
        if self.signal.is_among(&self.deps.topics.recent_signals(self.queue, task).await?) {
            return Ok(SignalOutcome::Stored);
        }
        if self.signal.is_answer() {
            return Ok(SignalOutcome::Dropped);
        }
        let queue = &self.queue.identity().name;
        Err(Fault::precondition(format!("task `{queue}@{task}` has ended, and takes no signal")))
    }

    async fn send_to_name(&self, named: &NamedTask) -> Result<SignalOutcome, Fault> {
        let mut refused_by = None;
        for _ in 0..LOOKUPS_MAX {
            let found = names::look_up(self.deps, self.caller, &named.queue, &named.name).await?;
            let Some(holder) = found.holder else {
                names::confirm(self.deps, &named.queue).await?;
                return Err(names::unknown(named));
            };
            if holder.is_finished || refused_by == Some(holder.task) {
                names::confirm(self.deps, &named.queue).await?;
                return self.refuse_unless_taken(holder.task).await;
            }
            match self.send(holder.task).await? {
                SignalOutcome::TaskEnded => refused_by = Some(holder.task),
                outcome => return Ok(outcome),
            }
        }
        Err(names::changes_too_fast())
    }

    async fn send_to_id(&self, task: &TaskId) -> Result<SignalOutcome, Fault> {
        let subscription = self.only.as_ref().map_or("", SubscriptionName::as_str);
        let mut refused_by = None;
        for _ in 0..LOOKUPS_MAX {
            let row = names::follow(self.deps, self.caller, task, subscription).await?;
            // Refuse to signal a cancelled task here, because the topic's actor learns of the
            // cancellation only once a subscription has read the task.
            if row.as_ref().is_some_and(|row| row.state() == TaskState::Cancelled) {
                if self.signal.is_answer() {
                    return Ok(SignalOutcome::Dropped);
                }
                let why = format!("task `{task}` has ended: it was cancelled");
                return Err(Fault::precondition(why));
            }
            let last = row.as_ref().and_then(names::last_of).unwrap_or(task.offset);
            if refused_by == Some(last) {
                return self.refuse_unless_taken(last).await;
            }
            let outcome = if last == task.offset || self.queue.runner().is_some() {
                self.send(last).await?
            } else {
                self.send_with_retry(task.offset, last).await?
            };
            if outcome != SignalOutcome::TaskEnded {
                return Ok(outcome);
            }
            // Look the task up again, because a successor may have replaced it meanwhile.
            refused_by = Some(last);
        }
        Err(names::changes_too_fast())
    }

    /// Signals both a failed task and the new task that retries it. The retry replaces the original
    /// in only one subscription, so other subscriptions may still run the original.
    async fn send_with_retry(&self, task: Offset, retry: Offset) -> Result<SignalOutcome, Fault> {
        let is_refused = |result: &Result<SignalOutcome, Fault>| match result {
            Ok(outcome) => *outcome != SignalOutcome::Stored,
            Err(fault) => fault.kind == FaultKind::Precondition,
        };
        let original = self.send(task).await;
        let retried = self.send(retry).await;
        if is_refused(&original) {
            retried
        } else if is_refused(&retried) {
            original
        } else {
            original.and(retried)
        }
    }
}
