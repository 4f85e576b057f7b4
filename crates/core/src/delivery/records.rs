//! What a restart must know of tasks, beside what is finished and what has failed.
//!
//! Law: each [`TaskStep`] replaces what was known of its offset or key, so that taking it twice changes nothing; and a
//! finished message has neither lease nor checkpoint.

use crate::ids::{ConsumerId, Offset, WallMs};
use crate::task::KeyHash;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Messages of which it is remembered that they did not end by an ack; the lowest offsets are forgotten first.
const ENDINGS_MAX: usize = 16_384;

/// One thing to know.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TaskStep {
    /// Somebody holds this message, until it is finished, fails or is given back.
    Leased(Offset, Lease),
    /// This goes with the message from now on.
    Saved(Offset, Saved),
    /// Which message stands for a key; `None` forgets the key.
    Keyed(KeyHash, Option<Keyed>),
    /// Why a message is finished.
    Ended(Offset, Ending),
}

/// A delivery that outlasts its stream and its broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lease {
    /// Who holds it.
    pub consumer: ConsumerId,
    /// Which delivery it is.
    pub attempt: u32,
    /// Tells it from another delivery of the same number.
    pub epoch: u32,
    /// When it began.
    pub since: WallMs,
    /// Until when it lasts if its holder comes back and says nothing; 0 before its first recorded extension.
    pub until: WallMs,
    /// The key that it counts for, which must be known before the message is read again.
    pub key: Arc<str>,
    /// The same for its tree.
    pub root: Option<Arc<str>>,
}

/// What a task has beside its message.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Saved {
    /// When its worker reported last; 0 if never.
    pub reported: WallMs,
    /// How far it has come, for people.
    pub status: Arc<str>,
    /// For its next delivery; empty is none.
    pub checkpoint: Arc<[u8]>,
    /// What it was resumed with; while it is parked, what it will be resumed with if nobody answers.
    pub answer: Option<Arc<[u8]>>,
    /// It waits for somebody to resume it.
    pub parked: Option<Parked>,
}

/// The wait of a task for a person.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Parked {
    /// When it began.
    pub since: WallMs,
    /// When it ends by itself.
    pub until: Option<WallMs>,
    /// What it waits for, for people.
    pub reason: Arc<str>,
}

/// The message that stands for a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Keyed {
    /// Which.
    pub offset: Offset,
    /// An earlier one of the key that has to be finished first.
    pub after: Option<Offset>,
    /// When its window ends.
    pub until: WallMs,
}

/// How a message has ended, if not by an ack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// Its tree was cancelled.
    Cancelled,
    /// Another submit of the same job runs instead.
    Duplicate,
    /// It failed for good, and is among the dead letters.
    DeadLettered,
    /// It failed for good, and the policy dropped it.
    Dropped,
}

impl Lease {
    /// Whether its holder has asked for more time, and so is known to be at work on it.
    pub fn is_extended(&self) -> bool {
        self.until.0 > 0
    }
}

impl Saved {
    /// About as many bytes as its record has.
    pub fn bytes(&self) -> usize {
        let reason = self.parked.as_ref().map_or(0, |parked| parked.reason.len());
        let answer = self.answer.as_ref().map_or(0, |answer| answer.len());
        64 + self.status.len() + self.checkpoint.len() + answer + reason
    }
}

/// What follows from all steps of one subscription.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TaskRecords {
    /// Who holds what.
    pub leases: BTreeMap<Offset, Lease>,
    /// What unfinished tasks have beside their messages.
    pub saved: BTreeMap<Offset, Saved>,
    /// The sum of their [`Saved::bytes`].
    pub saved_bytes: usize,
    /// Which message stands for which key.
    pub keys: BTreeMap<KeyHash, Keyed>,
    /// How the latest ones have ended that nobody acknowledged.
    pub endings: BTreeMap<Offset, Ending>,
}

impl TaskRecords {
    pub(super) fn apply(&mut self, step: &TaskStep) {
        match step.clone() {
            TaskStep::Leased(offset, lease) => drop(self.leases.insert(offset, lease)),
            TaskStep::Saved(offset, saved) => {
                self.saved_bytes += saved.bytes();
                self.saved_bytes -= self.saved.insert(offset, saved).map_or(0, |old| old.bytes());
            }
            TaskStep::Keyed(key, Some(keyed)) => drop(self.keys.insert(key, keyed)),
            TaskStep::Keyed(key, None) => drop(self.keys.remove(&key)),
            TaskStep::Ended(offset, ending) => {
                self.endings.insert(offset, ending);
                if self.endings.len() > ENDINGS_MAX {
                    self.endings.pop_first();
                }
            }
        }
    }

    pub(super) fn finish(&mut self, first: Offset, end: Offset) {
        take_range(&mut self.leases, first, end, drop);
        take_range(&mut self.saved, first, end, |saved| self.saved_bytes -= saved.bytes());
    }

    pub(super) fn restate(&self) -> impl Iterator<Item = TaskStep> {
        let leases = self.leases.iter().map(|(offset, it)| TaskStep::Leased(*offset, it.clone()));
        let saved = self.saved.iter().map(|(offset, it)| TaskStep::Saved(*offset, it.clone()));
        let keys = self.keys.iter().map(|(key, it)| TaskStep::Keyed(*key, Some(*it)));
        let endings = self.endings.iter().map(|(offset, it)| TaskStep::Ended(*offset, *it));
        leases.chain(saved).chain(keys).chain(endings)
    }

    /// The wait of a task that is parked.
    pub fn parked(&self, offset: Offset) -> Option<&Parked> {
        self.saved.get(&offset)?.parked.as_ref()
    }
}

/// Takes `first .. end` out of a map that is empty as a rule.
#[inline]
pub(super) fn take_range<T>(
    map: &mut BTreeMap<Offset, T>,
    first: Offset,
    end: Offset,
    mut take: impl FnMut(T),
) {
    while !map.is_empty()
        && let Some((&offset, _)) = map.range(first..end).next()
        && let Some(taken) = map.remove(&offset)
    {
        take(taken);
    }
}
