//! The tasks that a parent has deferred to its end. See `docs/design/steps.md`.
//!
//! A *deferral* is a step log entry that defers tasks. It is *armed* while its parent is
//! unfinished, and *due* from the parent's end until it becomes a [`PendingSpawn`]. It is
//! *detached* once it is no longer part of its parent's log.
//!
//! Invariant: no deferred task still waits for a parent that has finished. It is dropped only if
//! its parent withdraws it or ends in a way that does not trigger it, or if an identical one
//! replaces it.

use super::{PendingSpawn, SpawnId};
use crate::chunk_map::ChunkMap;
use crate::delivery::records::{EndReason, TaskStep};
use crate::fault::Fault;
use crate::ids::Offset;
use crate::task::{DiscardReason, KeyHash, TaskState};
use crate::text::excerpt;
use std::collections::BTreeSet;

/// An upper bound of the journal size of a [`Deferral`].
pub(super) const DEFERRAL_BYTES: usize = 80;

/// How the parent of a deferred task has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ParentEnd {
    Done,
    Unacked(EndReason),
}

impl ParentEnd {
    /// Returns whether a worker has run the parent to this end.
    pub fn follows_run(self) -> bool {
        matches!(
            self,
            ParentEnd::Done
                | ParentEnd::Unacked(
                    EndReason::DeadLettered | EndReason::Replayed | EndReason::Dropped
                )
        )
    }

    /// Returns the final state of a parent task that has ended in this way.
    pub fn state(self) -> TaskState {
        match self {
            ParentEnd::Done => TaskState::Done,
            ParentEnd::Unacked(reason) => reason.state(),
        }
    }
}

/// The outcomes of a parent that trigger a deferred task, as the bit set that the journal stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EndSet(pub u8);

const DONE: u8 = 1;
const FAILED: u8 = 2;
const CANCELLED: u8 = 4;
const EXPIRED: u8 = 8;
const PURGED: u8 = 16;
const SUSPENDED: u8 = 32;

impl EndSet {
    /// Parses a deferred task's option `on`, which lists the outcomes of the parent that trigger
    /// it.
    ///
    /// # Errors
    /// `Invalid` for an unknown name.
    pub fn parse(names: &[impl AsRef<str>]) -> Result<EndSet, Fault> {
        let mut bits = 0;
        for name in names {
            bits |= match name.as_ref() {
                "done" => DONE,
                "failed" => FAILED,
                "cancelled" => CANCELLED,
                "expired" => EXPIRED,
                "purged" => PURGED,
                other => {
                    return Err(Fault::invalid(format!(
                        "`on` has `{}`; give done, failed, cancelled, expired or purged",
                        excerpt(other, 40)
                    )));
                }
            };
        }
        Ok(EndSet(bits))
    }

    /// Returns whether the deferred task is suspended, so that no outcome of its parent triggers
    /// it. That is the case while the parent is a retried task that has not been delivered yet.
    pub(in crate::delivery) fn is_suspended(self) -> bool {
        self.0 & SUSPENDED != 0
    }

    pub(in crate::delivery) fn set_suspended(&mut self, is_suspended: bool) {
        self.0 = if is_suspended { self.0 | SUSPENDED } else { self.0 & !SUSPENDED };
    }

    /// Returns whether the parent's outcome `end` triggers the deferred task. Every outcome counts
    /// as exactly one of `done`, `failed` and `cancelled`.
    pub fn contains(self, end: ParentEnd) -> bool {
        if self.is_suspended() {
            return false;
        }
        let ParentEnd::Unacked(reason) = end else { return self.0 & DONE != 0 };
        let bits = match reason {
            EndReason::DeadLettered | EndReason::Replayed | EndReason::Dropped => FAILED,
            EndReason::Cancelled | EndReason::Duplicate => CANCELLED,
            EndReason::Discarded(reason) => match reason {
                DiscardReason::NotStartedInTime | DiscardReason::TooOld => FAILED | EXPIRED,
                DiscardReason::Deleted | DiscardReason::Lost => FAILED,
                DiscardReason::Purged => CANCELLED | PURGED,
                DiscardReason::Skipped
                | DiscardReason::Unmatched
                | DiscardReason::NotSubscribed => CANCELLED,
            },
        };
        self.0 & bits != 0
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct DeferralId {
    pub task: Offset,
    /// Identifies the deferring entry in all copies of its step log. The deferred tasks are not
    /// published under this id.
    pub entry: SpawnId,
}

/// Describes the tasks that one step log entry defers: their trigger, number and content hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeferralTerms {
    pub on: EndSet,
    pub count: u32,
    /// A hash of the deferring entry's name, topic and payloads.
    pub digest: KeyHash,
}

/// The journaled state of one entry that defers tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deferral {
    pub terms: DeferralTerms,
    /// The spawn that will publish the deferred tasks. Its `parent_end` is set once the parent has
    /// ended.
    pub spawn: PendingSpawn,
}

impl Deferral {
    pub fn is_armed(&self) -> bool {
        self.spawn.parent_end.is_none()
    }

    /// Returns this deferral, marked as no longer part of its parent's step log.
    pub(in crate::delivery) fn detached(mut self) -> Deferral {
        self.spawn.is_detached = true;
        self
    }

    /// Returns the deferral as due for publishing if the parent's outcome `end` triggers it, and
    /// otherwise `None`.
    pub(in crate::delivery) fn after(mut self, end: ParentEnd) -> Option<Deferral> {
        self.spawn.parent_end = Some(end);
        self.terms.on.contains(end).then_some(self.detached())
    }
}

/// The tasks that the parent tasks of one subscription have deferred until they end.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Deferrals {
    all: ChunkMap<DeferralId, Deferral>,
    due: BTreeSet<DeferralId>,
}

impl Deferrals {
    pub(super) const EMPTY: Deferrals = Deferrals { all: ChunkMap::new(), due: BTreeSet::new() };

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub fn get(&self, id: DeferralId) -> Option<Deferral> {
        self.all.get(&id).copied()
    }

    pub fn iter(&self) -> impl Iterator<Item = (DeferralId, Deferral)> {
        self.all.iter().map(|(id, deferral)| (*id, *deferral))
    }

    pub fn due(&self) -> impl Iterator<Item = (DeferralId, Deferral)> {
        self.due.iter().filter_map(|id| Some((*id, self.get(*id)?)))
    }

    /// Returns the deferrals that still wait for the end of a parent in `first..end`.
    pub fn armed_in(
        &self,
        first: Offset,
        end: Offset,
    ) -> impl Iterator<Item = (DeferralId, Deferral)> {
        let start = DeferralId { task: first, entry: SpawnId { producer: 0, first_sequence: 0 } };
        self.all
            .range(start..)
            .take_while(move |(id, _)| id.task < end)
            .filter(|(_, deferral)| deferral.is_armed())
            .map(|(id, deferral)| (*id, *deferral))
    }

    /// Returns the number of deferred tasks that would be published if `task` ended with the
    /// outcome `end`.
    pub fn count_at(&self, task: Offset, end: ParentEnd) -> u32 {
        let terms = self.armed_in(task, task.next()).map(|(_, deferral)| deferral.terms);
        terms.filter(|terms| terms.on.contains(end)).map(|terms| terms.count).sum()
    }

    pub(super) fn bytes(&self) -> usize {
        DEFERRAL_BYTES * self.all.len()
    }

    pub(in crate::delivery) fn set(&mut self, id: DeferralId, deferral: Option<Deferral>) {
        if deferral.is_some_and(|deferral| !deferral.is_armed()) {
            self.due.insert(id);
        } else {
            self.due.remove(&id);
        }
        match deferral {
            Some(deferral) => self.all.insert(id, deferral),
            None => self.all.remove(&id),
        };
    }

    /// Triggers or drops the deferred tasks of the parent tasks in `first..end`. Used when a parent
    /// ends before the engine can handle its deferred tasks, as when it is dead-lettered or lost.
    pub(in crate::delivery) fn end(&mut self, first: Offset, end: Offset, how: ParentEnd) {
        for (id, deferral) in Vec::from_iter(self.armed_in(first, end)) {
            self.set(id, deferral.after(how));
        }
    }

    pub(super) fn snapshot_steps(&self) -> impl Iterator<Item = TaskStep> {
        self.iter().map(|(id, deferral)| TaskStep::deferring(id, Some(deferral)))
    }
}

impl TaskStep {
    pub fn deferring(id: DeferralId, deferral: Option<Deferral>) -> TaskStep {
        TaskStep::Deferring(id, deferral.map(Box::new))
    }
}
