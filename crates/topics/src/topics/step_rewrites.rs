//! Makes a new step log from an old one: for a retry, for a dead letter, or to copy it forward.

use super::Topics;
use crate::open_children::OpenChildren;
use crate::scan;
use crate::step_retry::{DeadLog, inherited_log, keep_for_retry, retry_wait};
use crate::task_logs::{LogReader, steps_lost};
use crate::topic::{TaskSelector, TopicHandle, TopicIdentity};
use danube_broker_access::shares::ReadBudget;
use danube_broker_telemetry::Clock;
use danube_catalog::{Companion, Subscription};
use danube_core::delivery::TaskPhase;
use danube_core::delivery::task_log::{LogHead, LogRewrite, LogTable, TaskLog};
use danube_core::intent::PoisonPolicy;
use danube_core::task::TaskId;
use danube_core::{Fault, Offset, SubscriptionId, SubscriptionName, TopicId};
use danube_store::{ReadLimit, TopicLog};
use danube_wire::peer::Copies;
use danube_wire::record::Record;
use danube_wire::task_log::StoredStep;
use std::collections::BTreeMap;

/// What has become of the steps that a message was to inherit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Inheritance {
    /// It has them, or there are none.
    Complete,
    Expired,
}

/// Returns whether a task is unfinished in a subscription, and has never had steps there.
fn may_inherit(queue: &TopicLog, subscription: &Subscription, task: Offset) -> bool {
    queue.read_subscription(subscription.id, subscription.start, |progress| {
        !progress.is_finished(task)
            && progress.tasks().logs.get(task).is_none_or(TaskLog::may_inherit)
    })
}

/// Returns the tasks whose logs have more unconfirmed spawns than are pending, with their heads.
fn lacking_spawns(logs: &LogTable) -> Vec<(Offset, LogHead)> {
    let mut pending: BTreeMap<Offset, u32> = BTreeMap::new();
    for (_, spawn) in logs.spawns().filter(|(_, spawn)| !spawn.is_detached) {
        *pending.entry(spawn.task).or_default() += 1;
    }
    logs.iter()
        .filter(|(task, log)| log.counts.unconfirmed > pending.get(task).copied().unwrap_or(0))
        .filter_map(|(task, log)| Some((task, log.heads().steps?)))
        .collect()
}

impl Topics {
    /// Makes each spawn pending again that is unconfirmed in the log of an unfinished task. A spawn
    /// is lost if its journal write fails, the task's next one succeeds, and the broker crashes
    /// before it has rewritten the queue's progress.
    ///
    /// # Errors
    /// `Retry` if such a log changes meanwhile, or the error of a read or a write.
    pub async fn restore_spawns(&self, queue: &TopicHandle) -> Result<(), Fault> {
        let view = self.deps.catalog.view();
        let name = &queue.identity().name;
        let Some(topic) = view.topic(name) else { return Ok(()) };
        let log = self.log_of(name, topic)?;
        let mut are_restored = true;
        for subscription in topic.subscriptions.values() {
            let lacking = log.read_subscription(subscription.id, subscription.start, |progress| {
                lacking_spawns(&progress.tasks().logs)
            });
            for (task, head) in lacking {
                // A copy of a log makes its unconfirmed spawns pending.
                are_restored &=
                    self.rewrite_steps(queue, subscription.id, task, head, |_| true).await?;
            }
        }
        if are_restored {
            Ok(())
        } else {
            Err(Fault::retry("the step log of a task with a lost spawn has just changed"))
        }
    }

    /// Gives a task the steps of the task that it retries, unless it has them. That normally
    /// follows its publish, but a crash or a quick worker can come between. So call this before
    /// reading a task's steps or signalling it.
    ///
    /// # Errors
    /// That of a read or a write.
    pub async fn inherit_steps(
        &self,
        queue: &TopicHandle,
        task: Offset,
        budget: &ReadBudget,
    ) -> Result<(), Fault> {
        let view = self.deps.catalog.view();
        let identity = queue.identity();
        let topic = view.topic(&identity.name);
        let Some(topic) = topic.filter(|_| view.companion(identity.id, Companion::Steps).is_some())
        else {
            return Ok(());
        };
        let log = self.log_of(&identity.name, topic)?;
        if !topic.subscriptions.values().any(|subscription| may_inherit(&log, subscription, task)) {
            return Ok(());
        }
        let limit = ReadLimit { records_max: 1, bytes_max: 1 };
        let batch = scan::read_within(&log, task, limit, budget).await?;
        let found = batch.records.into_iter().find(|(offset, _)| *offset == task);
        let Some(message) = found.and_then(|(_, stored)| Record::parse(stored).ok()) else {
            return Ok(());
        };
        // Only one subscription inherits, so any other passes the check above at every call.
        let is_due = topic.subscriptions.iter().any(|(name, subscription)| {
            inherited_log(&message, identity.original_id, name).is_some()
                && may_inherit(&log, subscription, task)
        });
        if is_due {
            self.inherit_as(queue, task, &message).await?;
        }
        Ok(())
    }

    /// Like [`inherit_steps`](Self::inherit_steps), given the task's message.
    pub(super) async fn inherit_as(
        &self,
        queue: &TopicHandle,
        task: Offset,
        message: &Record,
    ) -> Result<Inheritance, Fault> {
        let view = self.deps.catalog.view();
        let identity = queue.identity();
        let Some(topic) = view.topic(&identity.name) else { return Ok(Inheritance::Complete) };
        let found = topic.subscriptions.iter().find_map(|(name, subscription)| {
            Some((subscription, inherited_log(message, identity.original_id, name)?))
        });
        let Some((subscription, dead)) = found else { return Ok(Inheritance::Complete) };
        let queue_log = self.log_of(&identity.name, topic)?;
        let is_due = || may_inherit(&queue_log, subscription, task);
        let _turn = self.rewrite_turns.take(identity.name.namespace()).await;
        // Another call may have made the copy while this one waited.
        if !is_due() {
            return self.past_inheritance(identity.id, dead).await;
        }
        let mut log = None;
        for (kind, head) in dead.heads() {
            if log.is_none() {
                log = self.read_log_in(identity.id, kind, head).await?;
            }
        }
        let inheritance = if log.is_some() { Inheritance::Complete } else { Inheritance::Expired };
        if is_due() {
            let wait = retry_wait(topic, Clock::wall());
            log.iter_mut().for_each(|log| keep_for_retry(log, wait));
            queue.replace_steps(subscription.id, task, None, log.unwrap_or_default()).await?;
        }
        Ok(inheritance)
    }

    /// Cuts the step log of a blocked task as for a retry, or empties it to begin `from_start`.
    /// Does nothing where the task is not blocked.
    ///
    /// # Errors
    /// `Precondition` if the task waits to become a dead letter or its steps are lost, `Retry` if
    /// the log changes meanwhile, or the error of a read or a write.
    pub async fn cut_blocked_steps(
        &self,
        queue: &TopicHandle,
        task: Offset,
        only: Option<&SubscriptionName>,
        from_start: bool,
    ) -> Result<(), Fault> {
        let id = queue.identity().id;
        let view = self.deps.catalog.view();
        let topic = view.topic(&queue.identity().name);
        let Some(topic) = topic.filter(|_| view.companion(id, Companion::Steps).is_some()) else {
            return Ok(());
        };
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
            let cut = |log: &mut Vec<StoredStep>| {
                keep_for_retry(log, retry_wait(topic, Clock::wall()));
                log.len() < head.len as usize
            };
            let is_cut = if from_start {
                queue.replace_steps(subscription.id, task, Some(head), Vec::new()).await?
            } else {
                self.rewrite_steps(queue, subscription.id, task, head, cut).await?
            };
            if !is_cut {
                if self.read_whole_log(id, head).await?.is_none() {
                    let topic = queue.identity().name.clone();
                    return Err(steps_lost(&TaskId { topic, offset: task }));
                }
                return Err(Fault::retry("the task's step log has just changed; try again"));
            }
        }
        Ok(())
    }

    /// Passes a task's log to `edit`, and writes it anew if that returns true. Returns false if the
    /// log no longer ends at `head`.
    pub(super) async fn rewrite_steps(
        &self,
        queue: &TopicHandle,
        subscription: SubscriptionId,
        task: Offset,
        head: LogHead,
        edit: impl FnOnce(&mut Vec<StoredStep>) -> bool,
    ) -> Result<bool, Fault> {
        let _turn = self.rewrite_turns.take(queue.identity().name.namespace()).await;
        let Some(mut log) = self.read_whole_log(queue.identity().id, head).await? else {
            return Ok(false);
        };
        if !edit(&mut log) {
            return Ok(true);
        }
        queue.replace_steps(subscription, task, Some(head), log).await
    }

    /// Copies the log of a task that is about to become a dead letter, and lists its open
    /// children. Returns the copy's last record once both are durable.
    pub(super) async fn copy_dead_log(
        &self,
        queue: &TopicIdentity,
        task: Offset,
        head: LogHead,
    ) -> Result<Offset, Fault> {
        let target = self.companion_handle(queue.id, Companion::DeadSteps).await?;
        let turn = self.rewrite_turns.take(queue.name.namespace()).await;
        let log = self.read_whole_log(queue.id, head).await?.unwrap_or_default();
        let records = Vec::from_iter(OpenChildren::of(&log).iter().map(OpenChildren::encode));
        let last = target.write_steps(&mut LogRewrite::new(task, None), log).await?;
        drop(turn);
        if !records.is_empty() {
            target.append_copies(Copies { records, ..Copies::default() }).await?;
        }
        // The dead letter may go to another broker, whose sync does not cover these records.
        target.barrier().await?;
        last.ok_or_else(|| Fault::internal("records of the step log are missing"))
    }

    /// Tells from its first page whether a log that another call has copied was still kept.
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

    /// Returns all entries of a step log, or `None` if any has expired.
    async fn read_whole_log(
        &self,
        queue: TopicId,
        head: LogHead,
    ) -> Result<Option<Vec<StoredStep>>, Fault> {
        self.read_log_in(queue, Companion::Steps, head).await
    }

    async fn read_log_in(
        &self,
        queue: TopicId,
        kind: Companion,
        head: LogHead,
    ) -> Result<Option<Vec<StoredStep>>, Fault> {
        let Some(log) = self.companion_log(queue, kind).await? else { return Ok(None) };
        let mut reader = LogReader::new(&log, None);
        let mut entries = Vec::new();
        while entries.len() < head.len as usize {
            let page = reader.page::<StoredStep>(head, entries.len() as u32).await?;
            if page.has_gap || page.entries.is_empty() {
                return Ok(None);
            }
            entries.extend(page.entries.into_iter().map(|paged| paged.entry));
        }
        Ok(Some(entries))
    }
}
