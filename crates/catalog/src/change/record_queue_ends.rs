//! Records the end offsets of deleted task queues, and identifies the changes that depend on them.

use super::{Change, Command, Outcome, Stamp};
use crate::{Catalog, QUEUE_ENDS_LEVEL};
use danube_core::{Fault, Offset, TopicId, TopicName};
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &["recorded or skipped"];

/// Reports the end offsets of deleted queues that the proposer owned and has stopped. A queue whose
/// name is in use again is skipped, so the change is idempotent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecordQueueEnds {
    pub ends: Vec<QueueEnd>,
}

/// Where a deleted queue or partition ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct QueueEnd {
    pub name: TopicName,
    pub topic: TopicId,
    /// The offset that the deleted queue's next message would have got.
    pub end: Offset,
}

impl RecordQueueEnds {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        for QueueEnd { name, topic, end } in &self.ends {
            catalog.record_queue_end(name, *topic, stamp.node, *end);
        }
        Ok(Outcome::TopicDeleted { deleted: Vec::new() })
    }
}

impl Catalog {
    /// Raises the format level of a command that deletes a queue or accepts a lost log, so that the
    /// queue's end offset is recorded. A cluster whose upgrade is not finalized records no end
    /// offsets.
    #[must_use]
    pub fn with_queue_ends(&self, mut command: Command) -> Command {
        // Only a standalone broker raises its format level here. A cluster stays at the level that
        // its operator has chosen.
        if self.level < QUEUE_ENDS_LEVEL
            && command.stamp.node.is_alone()
            && self.accepts_level(QUEUE_ENDS_LEVEL)
            && self.ends_a_queue(&command.change)
        {
            command.level = command.level.max(QUEUE_ENDS_LEVEL);
        }
        command
    }

    fn ends_a_queue(&self, change: &Change) -> bool {
        let is_queue = |name: &TopicName| {
            let partitions = self.partitions(name);
            let mut topics = partitions.iter().filter_map(|partition| self.topic(partition));
            topics.any(|topic| self.has_task_ids(topic))
        };
        match change {
            Change::DeleteTopic(delete) => is_queue(&delete.name),
            Change::ExpireTopics(expire) => expire.topics.iter().any(|idle| is_queue(&idle.name)),
            Change::AcceptLog(_) => true,
            Change::ApplySteps(apply) => {
                let mut changes = apply.steps.iter().flat_map(|step| &step.changes);
                changes.any(|change| self.ends_a_queue(change))
            }
            _ => false,
        }
    }

    /// Returns whether `change` should wait because it reuses the name of a deleted queue whose end
    /// offset is not yet recorded. Not waiting is safe, but the new topic's offsets would then
    /// start far beyond the old queue's.
    pub fn should_await_queue_end(&self, change: &Change) -> bool {
        let is_awaited = |name: &TopicName| {
            let base = name.base();
            self.awaits_queue_end(&name.namespace(), |queue| queue.base() == base)
        };
        match change {
            Change::CreateTopic(create) => is_awaited(&create.name),
            Change::BranchTopic(branch) => is_awaited(&branch.target),
            Change::AddPartitions(add) => is_awaited(&add.topic),
            Change::ApplySteps(apply) => {
                let mut changes = apply.steps.iter().flat_map(|step| &step.changes);
                changes.any(|change| self.should_await_queue_end(change))
            }
            _ => false,
        }
    }
}
