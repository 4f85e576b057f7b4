//! The restore of topics from a backup, while it is in progress.
//!
//! A restore reserves topic ids, under which one broker writes the logs before the topics exist. It
//! also blocks the topics' names, so that no write is acknowledged on a topic that the restore is
//! about to replace.
//!
//! Invariant: at most one restore is in progress, and it ends when its broker restarts or is
//! declared dead. Reserved ids that it has not used then count as deleted.

use crate::{Catalog, Topic};
use danube_core::task::TaskId;
use danube_core::{Fault, Incarnation, NodeId, Offset, TopicId, TopicName, WallMs};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::Range;

/// The format level from which single topics can be restored.
pub const TOPIC_RESTORE_LEVEL: u32 = 21;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicRestores {
    /// The number of the restore that began or was abandoned last.
    pub last_number: u64,
    pub running: Option<RunningRestore>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RunningRestore {
    pub broker: NodeId,
    pub incarnation: Incarnation,
    /// The names of the topics being restored, without partition suffixes.
    pub names: BTreeSet<TopicName>,
    pub ids: Range<TopicId>,
}

impl TopicRestores {
    pub(crate) fn is_default(&self) -> bool {
        *self == TopicRestores::default()
    }

    /// Returns the topic restore in progress, if it has this `number` and runs on `broker`.
    pub fn running_on(&self, broker: NodeId, number: u64) -> Option<&RunningRestore> {
        let running = self.running.as_ref();
        running.filter(|running| running.broker == broker && self.last_number == number)
    }

    /// Returns whether `broker` can neither begin nor finish restore `number` any more.
    pub fn has_ended(&self, broker: NodeId, number: u64) -> bool {
        number <= self.last_number && self.running_on(broker, number).is_none()
    }
}

impl Topic {
    /// Returns the id that the topic had before any restore. Identifiers that stay with a message,
    /// such as its idempotency key, are derived from it.
    pub fn original_id(&self) -> TopicId {
        self.restored_from.as_ref().map_or(self.id, |ids| ids.original)
    }

    /// Returns the id under which exporters record their progress. A restore keeps it, so that
    /// nothing is exported twice. A copy under another name has its own, since both topics grow.
    pub fn export_id(&self) -> TopicId {
        self.restored_from.as_ref().map_or(self.id, |ids| ids.under_name)
    }

    /// Returns the offset below which the tasks were restored from a topic of another name.
    pub fn copies_end(&self) -> Offset {
        let ends = self.restored_from.iter().flat_map(|ids| ids.names.values());
        ends.max().copied().unwrap_or_default()
    }

    /// Returns whether `id` identified a task of this topic before the topic was restored under
    /// another name.
    pub fn had_id(&self, id: &TaskId) -> bool {
        let end = self.restored_from.as_ref().and_then(|former| former.names.get(&id.topic));
        end.is_some_and(|end| (self.ids_from..*end).contains(&id.offset))
    }

    /// Returns the time up to which `schedule` had fired on the topic that this restored topic
    /// replaced.
    pub fn fired_before_restore(&self, schedule: &str) -> Option<WallMs> {
        self.restored_from.as_ref()?.fired_until.get(schedule).copied()
    }
}

impl Catalog {
    /// Returns the ids that `task` had before its queue was restored under a new name, which its
    /// descendants may still refer to. An id that still identifies a task of the original queue is
    /// left out, because the descendants belong to that task.
    pub fn former_ids(&self, task: &TaskId) -> Vec<TaskId> {
        let Some(topic) = self.topic(&task.topic) else { return Vec::new() };
        let names = topic.restored_from.iter().flat_map(|former| former.names.keys());
        names
            .map(|name| TaskId { topic: name.clone(), offset: task.offset })
            .filter(|id| topic.had_id(id) && self.is_of_deleted_queue(id))
            .collect()
    }

    /// Returns whether a restore has rolled `task` back to a state before it failed and was
    /// dead-lettered at `offset` of `dlq`.
    pub fn is_failure_undone(&self, task: &TaskId, dlq: &TopicName, offset: Offset) -> bool {
        let Some((queue, dlq)) = self.topic(&task.topic).zip(self.topic(dlq)) else { return false };
        queue.restored_from.iter().flat_map(|former| &former.undone).any(|undone| {
            undone.topic == dlq.export_id()
                && undone.dead_letters.contains(&offset)
                && (queue.ids_from..undone.tasks_end).contains(&task.offset)
        })
    }

    pub fn topic_restores(&self) -> &TopicRestores {
        &self.backups.restores
    }

    /// Returns [`Topic::original_id`], or `id` itself if no topic has it.
    pub fn original_id(&self, id: TopicId) -> TopicId {
        self.topic_by_id(id).map_or(id, |(_, topic)| topic.original_id())
    }

    /// Returns the topic ids that the running restore has reserved. They are below
    /// [`next_topic`](Self::next_topic), but their topics do not exist yet.
    pub fn reserved_topic_ids(&self) -> Range<TopicId> {
        let running = self.topic_restores().running.as_ref();
        running.map_or(TopicId(0)..TopicId(0), |running| running.ids.clone())
    }

    /// Checks that the topic or partition `name` may be created or loaded.
    ///
    /// # Errors
    /// `Retry` while a topic of that name is being restored.
    pub fn check_not_restoring(&self, name: &TopicName) -> Result<(), Fault> {
        match &self.topic_restores().running {
            Some(running) if running.names.contains(&name.base()) => Err(Fault::retry(format!(
                "topic `{name}` is being restored from a backup by broker {}; try again",
                running.broker
            ))),
            _ => Ok(()),
        }
    }

    pub(crate) fn end_restore(&mut self) {
        let ids = self.reserved_topic_ids();
        self.backups_mut().restores.running = None;
        for id in ids.start.0..ids.end.0 {
            self.recent_deletions.add(TopicId(id));
        }
    }

    /// Ends the running restore if its broker can no longer finish it.
    pub(crate) fn end_interrupted_restore(&mut self) {
        let Some(running) = &self.topic_restores().running else { return };
        let is_dead = !self.brokers.is_empty() && self.is_declared_dead(running.broker);
        if is_dead || self.log_opened_by(running.broker) != running.incarnation {
            self.end_restore();
        }
    }
}
