//! Makes a new step log from an old one: for a dead letter, or at the end of the steps topic so
//! that older records can be deleted.

use super::Topics;
use crate::open_children::OpenChildren;
use crate::step_retry::{DeadCopy, is_workflow};
use crate::task_logs::LogReader;
use crate::topic::{TopicHandle, TopicIdentity};
use danube_catalog::Companion;
use danube_core::delivery::task_log::{LogHead, LogRewrite, LogTable};
use danube_core::{Fault, Offset, SubscriptionId, TopicId};
use danube_wire::peer::Copies;
use danube_wire::task_log::StoredStep;
use std::collections::BTreeMap;

/// Returns the tasks that have spawned children which are neither confirmed as published nor queued
/// for publishing. Each comes with the end of its step log.
fn lacking_spawns(logs: &LogTable) -> Vec<(Offset, LogHead)> {
    let mut pending: BTreeMap<Offset, u32> = BTreeMap::new();
    for (_, spawn) in logs.spawns().filter(|(_, spawn)| !spawn.is_detached) {
        *pending.entry(spawn.task).or_default() += 1;
    }
    logs.parents()
        .filter(|(task, log)| log.counts.unconfirmed > pending.get(task).copied().unwrap_or(0))
        .filter_map(|(task, log)| Some((task, log.heads().steps?)))
        .collect()
}

impl Topics {
    /// Queues for publishing again the unconfirmed child tasks in the step logs of unfinished
    /// tasks. A pending spawn is lost if its journal write fails, the task's next write succeeds,
    /// and the broker crashes before it has rewritten the queue's progress.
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
                // Rewriting a step log queues its unconfirmed child tasks for publishing again.
                are_restored &= self.rewrite_steps(queue, subscription.id, task, head).await?;
            }
        }
        if are_restored {
            Ok(())
        } else {
            Err(Fault::retry("the step log of a task with a lost spawn has just changed"))
        }
    }

    /// Copies a task's step log to the end of the steps topic. Returns false if it no longer ends
    /// at `head`.
    pub(super) async fn rewrite_steps(
        &self,
        queue: &TopicHandle,
        subscription: SubscriptionId,
        task: Offset,
        head: LogHead,
    ) -> Result<bool, Fault> {
        let _turn = self.rewrite_turns.take(queue.identity().name.namespace()).await;
        let Some(log) = self.read_whole_log(queue.identity().id, head).await? else {
            return Ok(false);
        };
        queue.replace_steps(subscription, task, Some(head), log).await
    }

    /// Copies the log of a task that is about to become a dead letter, and lists its open
    /// children. Returns once both are durable.
    pub(super) async fn copy_dead_log(
        &self,
        queue: &TopicIdentity,
        task: Offset,
        head: LogHead,
    ) -> Result<DeadCopy, Fault> {
        let target = self.companion_handle(queue.id, Companion::DeadSteps).await?;
        let turn = self.rewrite_turns.take(queue.name.namespace()).await;
        let log = self.read_whole_log(queue.id, head).await?.unwrap_or_default();
        let records = Vec::from_iter(OpenChildren::of(&log).iter().map(OpenChildren::encode));
        let is_workflow = is_workflow(&log);
        let last = target.write_steps(&mut LogRewrite::new(task, None), log).await?;
        drop(turn);
        if !records.is_empty() {
            target.append_copies(Copies { records, ..Copies::default() }).await?;
        }
        // Make the copied step log durable now. The dead letter's own sync does not cover it if the
        // dead letter goes to another broker.
        target.barrier().await?;
        self.deps.spawn_board.post_dead_parents(queue.id);
        let last = last.ok_or_else(|| Fault::internal("records of the step log are missing"))?;
        Ok(DeadCopy { last, is_workflow })
    }

    /// Returns all entries of a step log, or `None` if any has expired.
    async fn read_whole_log(
        &self,
        queue: TopicId,
        head: LogHead,
    ) -> Result<Option<Vec<StoredStep>>, Fault> {
        self.read_log_in(queue, Companion::Steps, head).await
    }

    pub(super) async fn read_log_in(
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
