//! Handles spawns that are still pending after their tasks have ended: copies their entries to the
//! end of the steps topic, and makes the deletion of their queue wait for them.

use super::Topics;
use crate::spawn_board;
use crate::step_hold::LogExtent;
use crate::task_logs::LogReader;
use crate::topic::{OrphanId, TopicHandle};
use danube_catalog::{Companion, Topic};
use danube_core::delivery::task_log::PendingSpawn;
use danube_core::{Fault, Offset, SubscriptionId, SubscriptionName, TopicName};
use danube_store::TopicLog;
use danube_wire::task_log::StoredStep;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How long the deletion of a queue waits for pending child tasks to be published. The shorter time
/// applies if one is known to be stuck.
const DRAIN_TIME: Duration = Duration::from_secs(8);
const OBSTRUCTED_DRAIN_TIME: Duration = Duration::from_secs(1);
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a queue refuses new spawns during a deletion. A deletion that takes longer renews the
/// refusal.
const REFUSAL_MS: u64 = 15_000;

/// A pending request to publish child or deferred tasks, whose entry is no longer in the step log
/// of any unfinished task.
pub(super) struct OrphanedSpawn {
    subscription: SubscriptionId,
    id: OrphanId,
    spawn: PendingSpawn,
}

/// Returns a queue's pending spawns that no unfinished task's step log contains, and that are
/// stored before offset `end` of its steps topic. The oldest comes first.
pub(super) fn orphans_before(queue: &TopicLog, end: Offset) -> Vec<OrphanedSpawn> {
    let mut found = Vec::new();
    queue.visit_subscriptions(|subscription, progress| {
        let logs = &progress.tasks().logs;
        let old = logs.spawns().filter(|(_, spawn)| spawn.record < end && logs.is_orphaned(spawn));
        for (id, &spawn) in old {
            found.push(OrphanedSpawn { subscription, id: OrphanId::Spawn(id), spawn });
        }
        for (id, deferral) in logs.deferrals.iter() {
            let spawn = deferral.spawn;
            if spawn.record < end && spawn.is_detached {
                found.push(OrphanedSpawn { subscription, id: OrphanId::Deferral(id), spawn });
            }
        }
    });
    found.sort_by_key(|orphan| orphan.spawn.record);
    found
}

/// Estimates the bytes that copying the step log entries of `orphans` would write. Their sizes are
/// not stored, so it uses the average record size between the first of them and `end`.
pub(super) fn extent_of(
    orphans: &[OrphanedSpawn],
    steps: &TopicLog,
    end: Offset,
) -> Option<LogExtent> {
    let first = orphans.first()?.spawn.record;
    let records = orphans.chunk_by(|a, b| a.spawn.record == b.spawn.record).count() as u64;
    let average = steps.bytes_in(first..end) / steps.count_in(first..end).max(1);
    Some(LogExtent { first, bytes: records * average })
}

impl Topics {
    pub(super) async fn copy_orphan(
        &self,
        queue: &TopicHandle,
        steps: &TopicLog,
        OrphanedSpawn { subscription, id, spawn }: OrphanedSpawn,
    ) -> Result<(), Fault> {
        let after = spawn.position.saturating_sub(1);
        let page = LogReader::new(steps, None).page::<StoredStep>(spawn.head(), after).await?;
        let Some(paged) = page.entries.first() else { return Ok(()) };
        queue.copy_spawn(subscription, id, spawn, &paged.entry).await.map(drop)
    }

    /// Returns the tasks, finished or not, whose children are still to be published or cancelled,
    /// in one subscription or in all. The list begins with the task whose children are handled
    /// next. Cancelling that task drops its unpublished children at once.
    pub(super) fn owing_tasks(&self, topic: &Topic, only: Option<SubscriptionId>) -> Vec<Offset> {
        let log = self.deps.store.topic(topic.id, topic.epoch);
        let mut tasks = Vec::new();
        for record in topic.subscriptions.values() {
            if only.is_none_or(|only| only == record.id) {
                log.read_subscription(record.id, record.start, |progress| {
                    let logs = &progress.tasks().logs;
                    tasks.extend(logs.owing_tasks().chain(logs.handovers().map(|(task, _)| task)));
                });
            }
        }
        let mut seen = BTreeSet::new();
        tasks.retain(|task| seen.insert(*task));
        tasks
    }

    /// Returns whether this broker has the queue `topic`, and a task of it has deferred tasks.
    pub fn has_deferrals(&self, topic: &Topic) -> bool {
        let has_steps = self.deps.catalog.view().companion(topic.id, Companion::Steps).is_some();
        if !has_steps || topic.owner != self.deps.catalog.node() {
            return false;
        }
        spawn_board::has_deferrals(&self.deps.store.topic(topic.id, topic.epoch))
    }

    /// Counts the unfinished tasks of a partition that have deferred tasks, in one subscription or
    /// in all. Those of a damaged log do not count, because they can never be published.
    pub fn count_deferring(&self, name: &TopicName, only: Option<&SubscriptionName>) -> u64 {
        let view = self.deps.catalog.view();
        let Some(topic) = view.topic(name).filter(|topic| self.can_spawn(topic)) else { return 0 };
        let log = self.deps.store.topic(topic.id, topic.epoch);
        let mut tasks = BTreeSet::new();
        for (subscription, record) in &topic.subscriptions {
            if only.is_none_or(|only| only == subscription) {
                log.read_subscription(record.id, record.start, |progress| {
                    let all = progress.tasks().logs.deferrals.iter();
                    let armed = all.filter(|(_, one)| one.is_armed()).map(|(id, _)| id.task);
                    // A copied task publishes nothing when it is purged or deleted.
                    tasks.extend(armed.filter(|task| *task >= topic.copies_end()));
                });
            }
        }
        tasks.len() as u64
    }

    /// Returns whether a queue has a steps topic, and neither log is damaged.
    fn can_spawn(&self, topic: &Topic) -> bool {
        let is_whole = |t: &Topic| self.deps.store.topic(t.id, t.epoch).damage().is_none();
        let view = self.deps.catalog.view();
        is_whole(topic) && view.companion(topic.id, Companion::Steps).is_some_and(is_whole)
    }

    /// Prepares the deletion of a partition, or of one of its subscriptions: stops new spawns, and
    /// waits for the pending ones. Returns a description of those that remain, if any do.
    pub async fn drain_spawns(
        &self,
        name: &TopicName,
        subscription: Option<&SubscriptionName>,
    ) -> Option<String> {
        let view = self.deps.catalog.view();
        let topic = view.topic(name)?;
        let only = match subscription {
            Some(subscription) => Some(topic.subscriptions.get(subscription)?.id),
            None => None,
        };
        // Do not wait if the queue's log is damaged: its pending child tasks are never published,
        // and deleting the queue must stay possible.
        if !self.can_spawn(topic) {
            return None;
        }
        let began = Instant::now();
        // Ignore a failure: an actor that cannot write to the journal, as on a full disk, accepts
        // no spawn either.
        let refuse =
            |for_ms| async move { self.get(name).await?.refuse_spawns(only, for_ms).await };
        let _ = timeout(DRAIN_TIME, refuse(REFUSAL_MS)).await;
        loop {
            let tasks = self.owing_tasks(topic, only);
            let first = *tasks.first()?;
            let obstacle = self.deps.spawn_board.obstacle(topic.id, first);
            let limit = if obstacle.is_some() { OBSTRUCTED_DRAIN_TIME } else { DRAIN_TIME };
            if began.elapsed() >= limit {
                let _ = timeout(OBSTRUCTED_DRAIN_TIME, refuse(0)).await;
                let plural = if tasks.len() == 1 { "" } else { "s" };
                let why = obstacle.map(|why| format!(" ({why})")).unwrap_or_default();
                return Some(format!(
                    "the children of {} task{plural} are still to be published or cancelled, \
                     beginning with `{name}@{first}`{why}",
                    tasks.len()
                ));
            }
            sleep(DRAIN_POLL_INTERVAL).await;
        }
    }
}
