//! Reads the step log of a failed task, and plans or writes that of its retry.

use super::session_copies::Placement;
use super::{CopyKind, Topics};
use crate::scan;
use crate::step_retry::{Cut, DeadLog, Ending, LaterTask, inherited_log, retry_wait};
use crate::task_logs::{LogReader, steps_lost};
use crate::topic::{TaskSelector, TopicHandle};
use bytes::Bytes;
use danube_broker_access::shares::ReadBudget;
use danube_broker_telemetry::Clock;
use danube_catalog::{Companion, Subscription, Topic};
use danube_core::delivery::TaskPhase;
use danube_core::delivery::task_log::{LogHead, TaskLog};
use danube_core::intent::PoisonPolicy;
use danube_core::task::TaskId;
use danube_core::{Fault, FaultKind, Offset, SubscriptionId, SubscriptionName, TopicId};
use danube_store::{ReadLimit, TopicLog};
use danube_wire::proto::task::RetryPlan;
use danube_wire::record::Record;
use danube_wire::retry_options::RetryOptions;
use danube_wire::task_log::StoredStep;
use futures::future::BoxFuture;

/// Whether a retry has inherited the recorded steps of the task that failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Inheritance {
    /// The task has inherited its steps, or there were none to inherit.
    Complete,
    Expired,
}

/// Returns whether a task can still inherit steps in `subscription`: it is unfinished there, and
/// has never had any steps.
fn may_inherit(queue: &TopicLog, subscription: &Subscription, task: Offset) -> bool {
    queue.read_subscription(subscription.id, subscription.start, |progress| {
        !progress.is_finished(task)
            && progress.tasks().logs.get(task).is_none_or(TaskLog::may_inherit)
    })
}

/// Locates the step log of a failed task that is blocked in one subscription.
#[derive(Clone, Copy)]
struct BlockedLog {
    subscription: SubscriptionId,
    task: Offset,
    head: LogHead,
}

impl Topics {
    /// Plans which recorded steps the retry `message` would keep and rerun in `queue`. Returns
    /// `None` if it would start from scratch. Call it before publishing the retry.
    ///
    /// # Errors
    /// `Precondition` if the retry is refused, or the error of a read.
    pub fn plan_retry<'a>(
        &'a self,
        queue: &'a TopicHandle,
        message: Bytes,
    ) -> BoxFuture<'a, Result<Option<RetryPlan>, Fault>> {
        Box::pin(async move {
            let message =
                Record::parse(message).map_err(|error| Fault::invalid(error.to_string()))?;
            let mut replaced = None;
            if message.is_in_session()
                && let Placement::After { copied, previous: Some(holder) } =
                    self.place_copy(queue, &message, CopyKind::Retry).await?
            {
                replaced = Some(holder.task).filter(|holder| copied < *holder);
            }
            let options = RetryOptions::of(&message);
            let view = self.deps.catalog.view();
            let identity = queue.identity();
            let dead = view.topic(&identity.name).and_then(|topic| {
                let mut names = topic.subscriptions.keys();
                names.find_map(|name| inherited_log(&message, identity.original_id, name))
            });
            let Some(dead) = dead else {
                if options.names_steps() {
                    return Err(no_steps());
                }
                return Cut::of_retry(None, &message, &options).map(|_| None);
            };
            let later = self.later_task(queue, replaced).await?;
            let _turn = self.rewrite_turns.take(identity.name.namespace()).await;
            let log = self.read_failed_log(identity.id, dead, &options).await?;
            let cut = Cut::of_retry(log.as_deref(), &message, &options)?.after(later);
            Ok(log.map(|log| cut.report(&log)))
        })
    }

    /// Reads what a retry needs to know of the task `replaced`, from which it takes its name back.
    async fn later_task(
        &self,
        queue: &TopicHandle,
        replaced: Option<Offset>,
    ) -> Result<Option<LaterTask>, Fault> {
        let Some(offset) = replaced else { return Ok(None) };
        let taken = Box::pin(self.recent_signals(queue, offset)).await?.into_iter().collect();
        Ok(Some(LaterTask { id: TaskId { topic: queue.identity().name.clone(), offset }, taken }))
    }

    /// Copies a failed task's recorded steps to its retry, `task`, if that has not been done yet.
    /// Call it before reading a task's steps or signalling it: the copy normally follows the
    /// retry's publish, but a crash can prevent it, and a worker can receive the retry first.
    ///
    /// # Errors
    /// `Precondition` if a workflow's log has gone since its retry was planned, or the error of a
    /// read or a write.
    pub async fn inherit_steps(
        &self,
        queue: &TopicHandle,
        task: Offset,
        budget: &ReadBudget,
    ) -> Result<(), Fault> {
        if let Some(message) = self.retry_without_steps(queue, task, budget).await? {
            self.inherit_as(queue, task, &message, &RetryOptions::of(&message)).await?;
        }
        Ok(())
    }

    /// Returns the message of `task` if it is a retry to which the failed task's steps have not
    /// been copied yet.
    async fn retry_without_steps(
        &self,
        queue: &TopicHandle,
        task: Offset,
        budget: &ReadBudget,
    ) -> Result<Option<Record>, Fault> {
        let view = self.deps.catalog.view();
        let identity = queue.identity();
        let topic = view.topic(&identity.name);
        let Some(topic) = topic.filter(|_| view.companion(identity.id, Companion::Steps).is_some())
        else {
            return Ok(None);
        };
        let log = self.log_of(&identity.name, topic)?;
        if !topic.subscriptions.values().any(|subscription| may_inherit(&log, subscription, task)) {
            return Ok(None);
        }
        let limit = ReadLimit { records_max: 1, bytes_max: 1 };
        let batch = scan::read_within(&log, task, limit, budget).await?;
        let found = batch.records.into_iter().find(|(offset, _)| *offset == task);
        let Some(message) = found.and_then(|(_, stored)| Record::parse(stored).ok()) else {
            return Ok(None);
        };
        // A retry inherits steps only in the subscription where the task failed. `may_inherit`
        // alone is not enough, because it stays true in the other subscriptions.
        let is_due = topic.subscriptions.iter().any(|(name, subscription)| {
            inherited_log(&message, identity.original_id, name).is_some()
                && may_inherit(&log, subscription, task)
        });
        Ok(is_due.then_some(message))
    }

    /// Like [`inherit_steps`](Self::inherit_steps), given the task's message.
    pub(super) fn inherit_as<'a>(
        &'a self,
        queue: &'a TopicHandle,
        task: Offset,
        message: &'a Record,
        options: &'a RetryOptions,
    ) -> BoxFuture<'a, Result<Inheritance, Fault>> {
        Box::pin(async move {
            let view = self.deps.catalog.view();
            let identity = queue.identity();
            let Some(topic) = view.topic(&identity.name) else { return Ok(Inheritance::Complete) };
            let found = topic.subscriptions.iter().find_map(|(name, subscription)| {
                Some((subscription, inherited_log(message, identity.original_id, name)?))
            });
            let Some((subscription, dead)) = found else { return Ok(Inheritance::Complete) };
            let queue_log = self.log_of(&identity.name, topic)?;
            let is_due = || may_inherit(&queue_log, subscription, task);
            let later = self.later_task(queue, queue.replaced_by(task)).await?;
            let _turn = self.rewrite_turns.take(identity.name.namespace()).await;
            // A concurrent call may have copied the step log while this one waited for its permit.
            if !is_due() {
                if options.from_start {
                    return Ok(Inheritance::Complete);
                }
                return self.past_inheritance(identity.id, dead).await;
            }
            let log = self.read_failed_log(identity.id, dead, options).await?;
            let is_complete = log.is_some() || options.from_start;
            if is_due() {
                let cut = Cut::of_retry(log.as_deref(), message, options)?.after(later);
                let mut log = log.unwrap_or_default();
                cut.apply(&mut log, dead.head, task, retry_wait(topic, Clock::wall()));
                queue.replace_steps(subscription.id, task, None, log).await?;
            }
            Ok(if is_complete { Inheritance::Complete } else { Inheritance::Expired })
        })
    }

    /// Drops from a blocked task's step log the entries that a retry would drop, and returns what
    /// then runs again. Does nothing in subscriptions where the task is not blocked.
    ///
    /// # Errors
    /// `Precondition` if the retry is refused, the task waits to become a dead letter or its steps
    /// are lost, `Retry` if the log changes meanwhile, or the error of a read or a write.
    pub async fn cut_blocked_steps(
        &self,
        queue: &TopicHandle,
        task: Offset,
        only: Option<&SubscriptionName>,
        options: &RetryOptions,
        budget: &ReadBudget,
    ) -> Result<Option<RetryPlan>, Fault> {
        if let Some(message) = self.retry_without_steps(queue, task, budget).await? {
            match self.inherit_as(queue, task, &message, &RetryOptions::of(&message)).await {
                Err(fault) if fault.kind == FaultKind::Precondition && options.from_start => {
                    self.inherit_as(queue, task, &message, options).await?
                }
                inherited => inherited?,
            };
        }
        let view = self.deps.catalog.view();
        let Some(topic) = view.topic(&queue.identity().name) else { return Ok(None) };
        let mut blocked = Vec::new();
        for found in queue.inspect_tasks(TaskSelector::At(vec![task])).await?.tasks {
            let is_blocked =
                matches!(found.status.phase, TaskPhase::Blocked | TaskPhase::Exhausted);
            let name = found.subscription.filter(|name| only.is_none_or(|only| only == name));
            let policy = name.as_ref().and_then(|name| topic.failure_policy(name));
            let is_dying = matches!(found.status.phase, TaskPhase::Blocked)
                && policy.is_some_and(|policy| policy.poison_policy == PoisonPolicy::DeadLetter);
            let subscription = name.and_then(|name| topic.subscriptions.get(&name));
            let head = found.status.log.as_ref().and_then(|log| log.heads().steps);
            let has_spawns = found.status.log.is_some_and(|log| log.counts.unconfirmed > 0);
            let Some((subscription, head)) = subscription.zip(head).filter(|_| is_blocked) else {
                continue;
            };
            if is_dying && has_spawns {
                return Err(Fault::precondition(
                    "it becomes a dead letter once its children are published; retry it then",
                ));
            }
            blocked.push(BlockedLog { subscription: subscription.id, task, head });
        }
        if options.names_steps() && blocked.is_empty() {
            return Err(no_steps());
        }
        if options.names_steps() && blocked.len() > 1 {
            return Err(Fault::precondition("it has steps in several subscriptions; name one"));
        }
        let mut first_plan = None;
        for log in blocked {
            let plan = self.cut_blocked_log(queue, topic, log, options).await?;
            first_plan = first_plan.or(plan);
        }
        Ok(first_plan)
    }

    async fn cut_blocked_log(
        &self,
        queue: &TopicHandle,
        topic: &Topic,
        BlockedLog { subscription, task, head }: BlockedLog,
        options: &RetryOptions,
    ) -> Result<Option<RetryPlan>, Fault> {
        let identity = queue.identity();
        let _turn = self.rewrite_turns.take(identity.name.namespace()).await;
        let log = self.read_failed_log(identity.id, DeadLog { head, copy: None }, options).await?;
        let cut = match &log {
            Some(log) => {
                let message = queue.read_message(task).await?;
                let is_in_session = message.is_some_and(|message| message.is_in_session());
                Cut::decide(log, options, Ending::Blocked)?.in_session(is_in_session)
            }
            None => Cut::without_log(options, true)
                .map_err(|_| steps_lost(&TaskId { topic: identity.name.clone(), offset: task }))?,
        };
        let plan = log.as_ref().map(|log| cut.report(log));
        let mut log = log.unwrap_or_default();
        cut.apply(&mut log, head, task, retry_wait(topic, Clock::wall()));
        let is_changed = log.len() != head.len as usize;
        if is_changed && !queue.replace_steps(subscription, task, Some(head), log).await? {
            return Err(Fault::retry("the task's step log has just changed; try again"));
        }
        Ok(plan)
    }

    /// Returns the log of a failed task, or `None` if it is no longer kept.
    async fn read_failed_log(
        &self,
        queue: TopicId,
        dead: DeadLog,
        options: &RetryOptions,
    ) -> Result<Option<Vec<StoredStep>>, Fault> {
        for (kind, head) in dead.heads() {
            match self.read_log_in(queue, kind, head).await {
                Ok(None) => {}
                // Ignore a permanent read error with `--from-start`, which is how an operator
                // recovers from a damaged step log.
                Err(fault)
                    if options.from_start
                        && !matches!(fault.kind, FaultKind::Retry | FaultKind::Exhausted) => {}
                found => return found,
            }
        }
        Ok(None)
    }

    /// Returns the outcome for a retry whose steps a concurrent call has already copied: `Expired`
    /// if the first page of the failed task's step log is no longer retained.
    async fn past_inheritance(&self, queue: TopicId, dead: DeadLog) -> Result<Inheritance, Fault> {
        for (kind, head) in dead.heads() {
            if let Some(log) = self.companion_log(queue, kind).await?
                && !LogReader::new(&log, None).page::<StoredStep>(head, 0).await?.has_gap
            {
                return Ok(Inheritance::Complete);
            }
        }
        Ok(Inheritance::Expired)
    }
}

fn no_steps() -> Fault {
    Fault::precondition("it has no steps in this queue that --from-step or --new-key could name")
}
