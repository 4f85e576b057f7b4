//! Records the end offsets of deleted task queues, and identifies the changes that depend on them.

use super::{Change, Outcome, Stamp};
use crate::Catalog;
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
