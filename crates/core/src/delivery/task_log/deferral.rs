//! The tasks that a parent has deferred to its end. See `docs/design/steps.md`.
//!
//! A deferral is *armed* while its parent is unfinished, and *due* from the parent's end until it
//! becomes a [`PendingSpawn`].
//!
//! Invariant: a finished task has no armed deferral, and one is dropped only by an end that it does
//! not name, or in favour of its equal.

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
    /// Returns the parent's state.
    pub fn state(self) -> TaskState {
        match self {
            ParentEnd::Done => TaskState::Done,
            ParentEnd::Unacked(reason) => reason.state(),
        }
    }
}

/// The ends at which a deferred task is published, with the bits that the journal stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EndSet(pub u8);

const DONE: u8 = 1;
const FAILED: u8 = 2;
const CANCELLED: u8 = 4;
const EXPIRED: u8 = 8;
const PURGED: u8 = 16;
const SUSPENDED: u8 = 32;

impl EndSet {
    /// Parses the `on` of a deferred task.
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

    /// Returns whether the set contains no end until its task is delivered.
    pub(in crate::delivery) fn is_suspended(self) -> bool {
        self.0 & SUSPENDED != 0
    }

    pub(in crate::delivery) fn set_suspended(&mut self, is_suspended: bool) {
        self.0 = if is_suspended { self.0 | SUSPENDED } else { self.0 & !SUSPENDED };
    }

    /// Every end is exactly one of `done`, `failed` and `cancelled`.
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
    /// Identifies the entry in all copies of its log. Nothing is published under it.
    pub entry: SpawnId,
}

/// What an entry defers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeferralTerms {
    pub on: EndSet,
    pub count: u32,
    /// A hash of its name, its topic and its payloads.
    pub digest: KeyHash,
}

/// The journaled state of one entry that defers tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deferral {
    pub terms: DeferralTerms,
    /// What it will become. It has a `parent_end` once it is due.
    pub spawn: PendingSpawn,
}

impl Deferral {
    pub fn is_armed(&self) -> bool {
        self.spawn.parent_end.is_none()
    }

    /// Returns the deferral once its entry has left its parent's log.
    pub(in crate::delivery) fn detached(mut self) -> Deferral {
        self.spawn.is_detached = true;
        self
    }

    /// Returns what remains of an armed deferral when its parent ends.
    pub(in crate::delivery) fn after(mut self, end: ParentEnd) -> Option<Deferral> {
        self.spawn.parent_end = Some(end);
        self.terms.on.contains(end).then_some(self.detached())
    }
}

/// The deferrals of one subscription.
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

    /// Returns the armed deferrals of the tasks in `first..end`.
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

    /// Returns the number of tasks that this end of `task` would publish.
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

    /// Applies the end of the tasks in `first..end`, where the engine has not journaled its effect.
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
