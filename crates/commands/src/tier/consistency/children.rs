//! Checks that the children which a task has spawned are in their queues.

use super::{Inconsistencies, OpenBackup, StoredTopic};
use danube_catalog::{Companion, Tombstones};
use danube_core::delivery::task_log::{LogHead, SpawnId};
use danube_core::sequence::PRODUCERS_MAX;
use danube_core::task::TaskId;
use danube_core::{Fault, Offset, ProducerId, TopicName, WallMs};
use danube_store::ReadLimit;
use danube_wire::proto::task::TaskEvent;
use danube_wire::task_log::{LogRecord, StoredStep, kind};
use danube_wire::unary::Message;
use std::collections::BTreeSet;

/// The children of a finished task are checked if the task ended at most this long before the
/// backup, because they may have been published during the backup.
const RECENT_MS: u64 = 10 * 60_000;
const ONE_RECORD: ReadLimit = ReadLimit { records_max: 1, bytes_max: 1 };

/// Returns the time from which the children of finished tasks are checked.
pub(super) fn recent_from(begun_at: WallMs) -> WallMs {
    WallMs(begun_at.0.saturating_sub(RECENT_MS))
}

impl OpenBackup {
    /// Reads a task's step log backwards, as far as it is kept. `ack` is set if the task is done.
    pub(super) fn check_children(
        &self,
        queue: &StoredTopic<'_>,
        task: Offset,
        head: LogHead,
        ack: Option<&TaskEvent>,
        found: &mut Inconsistencies,
    ) -> Result<(), Fault> {
        let Some(steps) = self.companion(queue, Companion::Steps) else { return Ok(()) };
        let parent = TaskId { topic: queue.name.clone(), offset: task };
        let mut confirmed = BTreeSet::new();
        let mut next = Some(head.last);
        while let Some(at) = next {
            let mut records = steps.read(at, ONE_RECORD)?.records.into_iter();
            let stored = records.find(|(offset, _)| *offset == at);
            let Some(record) = stored.and_then(|(_, bytes)| LogRecord::parse(bytes)) else { break };
            next = record.links.previous.map(|link| link.record).filter(|earlier| *earlier < at);
            let entries = record.entries.into_iter().rev();
            for step in entries.filter_map(|entry| StoredStep::decode(entry).ok()) {
                let entry = &step.entry;
                if entry.kind == kind::SPAWNED {
                    confirmed.insert(entry.index);
                    let children = entry.children.iter().filter_map(|id| id.parse::<TaskId>().ok());
                    for child in children.filter(|id| self.lacks_child(id, WallMs(entry.at))) {
                        found.add(format!("task `{parent}` lacks its child `{child}`"));
                    }
                } else if entry.kind == kind::SPAWN
                    && !confirmed.contains(&entry.index)
                    && ack.is_some_and(|ack| was_published(queue, ack, &step))
                    && self.lacks_spawn(queue, &step)
                    && !self.has_recent_cancellations(queue)
                {
                    found.add(format!(
                        "task `{parent}` is done, but `{}` lacks the task that it has submitted",
                        entry.topic
                    ));
                }
            }
        }
        Ok(())
    }

    fn lacks_child(&self, child: &TaskId, spawned_at: WallMs) -> bool {
        !self.catalog.is_id_reused(child, spawned_at)
            && self.topic(&child.topic).is_some_and(|queue| queue.ends_before(child.offset))
    }

    /// Returns whether the child tasks of `spawn` are missing: no target partition has reached
    /// their producer sequence numbers. Their ids cannot be used, because those are not stored if
    /// the parent had finished by then.
    fn lacks_spawn(&self, queue: &StoredTopic<'_>, spawn: &StoredStep) -> bool {
        let Ok(target) = TopicName::parse(&spawn.entry.topic) else { return false };
        let at = WallMs(spawn.entry.at);
        let id = spawn.spawn_id();
        let producer = ProducerId::of_broker(&SpawnId::producer_name(queue.topic.id, id.producer));
        let lacks = |target: StoredTopic<'_>| {
            let sequences = target.log.sequences();
            // After a schema change, the target may have rejected the child tasks, so their absence
            // proves nothing.
            let schema_changes = &target.topic.schema.history;
            target.topic.created_at <= at
                && self.has_kept_since(&target, at)
                && schema_changes.last().is_none_or(|change| change.at < at)
                && sequences.len() < PRODUCERS_MAX
                && sequences.last(producer).is_none_or(|(last, _)| last < id.first_published())
        };
        let partitions = self.catalog.partitions(&target);
        // A restored queue published its earlier child tasks under another producer name, so they
        // cannot be checked.
        (queue.topic.restored_from.is_none() || self.has_kept_since(queue, at))
            && spawn.entry.count > 0
            && !partitions.is_empty()
            && partitions.iter().all(|name| self.topic(name).is_some_and(lacks))
    }

    /// Returns whether no failover or restore can have dropped what a topic stored after `at`.
    fn has_kept_since(&self, stored: &StoredTopic<'_>, at: WallMs) -> bool {
        !stored.has_skipped_offsets()
            || (at >= self.begun_at
                && stored.topic.assigned_at.is_none_or(|assigned| assigned < at)
                && !self.catalog.awaits_recovery(stored.topic.id))
    }

    /// Returns whether the cancellation of an ancestor may have kept a task of `queue` from
    /// publishing its children.
    fn has_recent_cancellations(&self, queue: &StoredTopic<'_>) -> bool {
        let since = recent_from(self.begun_at);
        let namespace = queue.name.namespace();
        self.catalog.topics_in(&namespace).any(|(_, topic)| {
            topic.cancelled.since(&Tombstones::default()).any(|tombstone| tombstone.at >= since)
        })
    }
}

/// Returns whether the subscription has finished the parent task, and no longer has the children of
/// `spawn` waiting to be published.
fn was_published(queue: &StoredTopic<'_>, ack: &TaskEvent, spawn: &StoredStep) -> bool {
    let mut subscriptions = queue.topic.subscriptions.values();
    subscriptions.find(|record| record.id.0 == ack.subscription).is_some_and(|record| {
        queue.log.read_subscription(record.id, record.start, |progress| {
            progress.is_finished(Offset(ack.offset))
                && progress.tasks().logs.spawn(spawn.spawn_id()).is_none()
        })
    })
}
