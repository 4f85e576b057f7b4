//! Sets aside the children that are duplicates of a cancelled task, until it is known whether they
//! are [published again](crate::children::shared).

use super::{ChildId, Ending, ParentId, Watches};
use danube_core::task::{TaskId, TaskState};
use danube_core::{Offset, TopicName};
use danube_wire::proto::task::StepEntry;
use std::sync::Arc;

/// A child that is a duplicate of a cancelled task.
#[derive(Clone)]
pub(in crate::children) struct SharedChild {
    pub id: ChildId,
    pub original: TaskId,
    outcome: Arc<StepEntry>,
}

impl Watches {
    /// Withholds `outcome` from the parent if the child was deduplicated against a task that is now
    /// cancelled, since the child may be published again. Returns whether it was withheld.
    pub(super) fn set_aside_if_shared(
        &mut self,
        parent: ParentId,
        id: ChildId,
        partition: &TopicName,
        outcome: &Arc<StepEntry>,
    ) -> bool {
        let child = self.child_mut(parent, id);
        let child =
            child.filter(|child| child.is_duplicate && outcome.state() == TaskState::Cancelled);
        let Some(child) = child else { return false };
        let Some(offset) = child.watched.take() else { return false };
        child.cancelled_original = Some(offset);
        let original = TaskId { topic: partition.clone(), offset };
        let shared = SharedChild { id, original, outcome: Arc::clone(outcome) };
        self.shared.entry(parent).or_default().push(shared);
        true
    }

    pub(in crate::children) fn next_shared(&mut self) -> Option<(ParentId, Vec<SharedChild>)> {
        self.shared.pop_first()
    }

    /// Resumes watching a child that was deduplicated against a cancelled task. `copy` is the
    /// offset at which the child was republished. If it is `None`, the child ends as cancelled.
    pub(in crate::children) fn on_shared(
        &mut self,
        parent: ParentId,
        SharedChild { id, original, outcome }: SharedChild,
        copy: Option<Offset>,
    ) {
        let Some(child) = self.child_mut(parent, id) else { return };
        // Ignore a stale result: the parent's step log may have been read again meanwhile.
        if child.cancelled_original.take_if(|offset| *offset == original.offset).is_none() {
            return;
        }
        child.is_duplicate = false;
        match copy {
            Some(offset) => self.watch(parent, id, TaskId { offset, ..original }),
            None => self.end(parent, Ending { child: id, outcome, memory: None }),
        }
    }
}
