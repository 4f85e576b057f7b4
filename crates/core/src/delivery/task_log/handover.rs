//! The state between the end of a task and the beginning of the next in its session. A *handover*
//! publishes that next task, and passes on or reports the signals that the finished task has not
//! consumed. See `docs/design/sessions.md`.

use super::deferral::DEFERRAL_BYTES;
use super::{
    CHAIN_BYTES, Deferral, LOG_STATE_BYTES, LogHead, LogTable, ParentEnd, SpawnId, TaskLog,
};
use crate::delivery::records::TaskStep;
use crate::ids::{Offset, SubscriptionId};

/// An upper bound of the journal size of a [`Handover`].
pub(super) const HANDOVER_BYTES: usize = 44;
/// An upper bound of the journal size of a [`FirstLog`] without its log and its deferrals.
const FIRST_LOG_BYTES: usize = 20;

/// The outcome of a task that has ended with unconsumed signals, or with a successor task to
/// publish. The order of the variants defines the stored codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HandoverKind {
    Unacked,
    Succeeded,
    Continued,
}

impl HandoverKind {
    pub const ALL: [HandoverKind; 3] =
        [HandoverKind::Unacked, HandoverKind::Succeeded, HandoverKind::Continued];
}

/// The step log of a task that has ended with signals or with a successor. It is kept until those
/// have been dealt with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Handover {
    /// The offset of the log's first record.
    pub oldest: Offset,
    pub head: LogHead,
    pub kind: HandoverKind,
    /// The session's next task, once the handover has published it.
    pub next: Option<Offset>,
}

/// The finished task whose end has caused the next task of its session to be published.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Predecessor {
    pub subscription: SubscriptionId,
    pub task: Offset,
}

/// A new task's initial step log. It is journaled with the task's message, and kept until the
/// subscriptions have journaled their own copies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FirstLog {
    pub log: TaskLog,
    /// The deferred tasks in the initial step log, each with the id of its log entry. Their
    /// parent's offset is not filled in, because the parent is not published yet.
    pub deferrals: Vec<(SpawnId, Deferral)>,
    /// The previous task of the same workflow session. If set, only that task's subscription gets
    /// this initial step log.
    pub predecessor: Option<Predecessor>,
}

impl FirstLog {
    /// The [journal size](Self::bytes) of an initial step log without deferred tasks.
    pub const SMALLEST_BYTES: usize = FIRST_LOG_BYTES + LOG_STATE_BYTES + CHAIN_BYTES;

    /// Returns an upper bound of the journal size of this initial step log.
    pub fn bytes(&self) -> usize {
        FIRST_LOG_BYTES + self.log.bytes() + DEFERRAL_BYTES * self.deferrals.len()
    }

    pub fn is_for(&self, subscription: SubscriptionId) -> bool {
        self.predecessor.is_none_or(|predecessor| predecessor.subscription == subscription)
    }
}

impl TaskLog {
    /// Returns the handover to journal if the task ends with `end`, or `None` if it leaves neither
    /// a successor nor tracked signals.
    pub fn handover(&self, end: ParentEnd) -> Option<Handover> {
        let kind = match end {
            ParentEnd::Done if self.has_successor => HandoverKind::Continued,
            _ if !self.tracks_signals => return None,
            ParentEnd::Done => HandoverKind::Succeeded,
            ParentEnd::Unacked(_) => HandoverKind::Unacked,
        };
        let chain = self.steps?;
        Some(Handover { oldest: chain.oldest, head: chain.head(), kind, next: None })
    }
}

impl LogTable {
    pub fn handover(&self, task: Offset) -> Option<Handover> {
        self.handovers.get(&task).copied()
    }

    pub fn handovers(&self) -> impl Iterator<Item = (Offset, Handover)> {
        self.handovers.iter().map(|(task, handover)| (*task, *handover))
    }

    #[inline]
    pub fn has_handovers(&self) -> bool {
        !self.handovers.is_empty()
    }

    /// Returns the initial step logs with which the tasks from offset `first` on were published.
    pub fn first_logs(&self, first: Offset) -> impl Iterator<Item = (Offset, &FirstLog)> {
        self.first_logs.range(first..).map(|(task, log)| (*task, log))
    }

    /// Returns the `Handover` records to journal if the tasks in `first..end` end with the outcome
    /// `how`. A task needs one to pass on its signals or start its successor, unless it already has
    /// one.
    #[inline]
    pub(in crate::delivery) fn missing_handovers(
        &self,
        first: Offset,
        end: Offset,
        how: ParentEnd,
    ) -> Vec<(Offset, Handover)> {
        if self.log_bytes == 0 {
            return Vec::new();
        }
        self.by_task
            .range(first..end.max(first))
            .filter_map(|(task, log)| Some((*task, log.unpack().handover(how)?)))
            .filter(|(task, new)| self.handover(*task).is_none_or(|old| old.head != new.head))
            .collect()
    }

    pub(in crate::delivery) fn set_handover(&mut self, task: Offset, handover: Option<Handover>) {
        match handover {
            Some(handover) => self.handovers.insert(task, handover),
            None => self.handovers.remove(&task),
        };
    }

    pub(in crate::delivery) fn set_first_log(&mut self, task: Offset, log: Option<FirstLog>) {
        match log {
            Some(log) => self.first_logs.insert(task, log),
            None => self.first_logs.remove(&task),
        };
    }

    pub fn handover_steps(&self) -> impl Iterator<Item = TaskStep> {
        self.handovers().map(|(task, handover)| TaskStep::HandingOver(task, Some(handover)))
    }
}
