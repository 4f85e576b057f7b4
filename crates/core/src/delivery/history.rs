//! Reports the ends of attempts and tasks, from which the broker builds a queue's history.
//!
//! A task that succeeds at its first attempt and sets no result or status gets no history entry, so
//! a queue of only such tasks does no extra work.

use super::notes::TaskNote;
use super::records::{EndReason, Lease};
use super::task_log::LogHeads;
use super::{DeliveryEngine, EngineEffect};
use crate::ids::{Offset, WallMs};
use crate::task::TaskState;
use std::sync::Arc;

/// The end of an attempt or of a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryEntry {
    pub offset: Offset,
    pub ending: Ending,
    /// The lease that has ended, if a worker held the task.
    pub lease: Option<Lease>,
    /// The worker's last status report, and its time.
    pub status: Option<(Arc<str>, WallMs)>,
    /// Who has parked, answered or unblocked the task. Empty if the task will be retried, because
    /// these records then stay with the unfinished task.
    pub notes: Vec<TaskNote>,
    /// The root and the ancestors of a cancelled task, if the engine tracks them.
    pub lineage: Vec<String>,
    /// The ends of the task's step log and of its streamed output.
    pub heads: LogHeads,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ending {
    Succeeded {
        attempt: u32,
    },
    /// An attempt failed. If it `is_final`, the poison policy applies.
    Failed {
        attempt: u32,
        reason: String,
        is_final: bool,
    },
    Unacked(EndReason),
}

impl Ending {
    /// Returns the task's state after this ending.
    pub fn state(&self) -> TaskState {
        match self {
            Ending::Succeeded { .. } => TaskState::Done,
            Ending::Failed { is_final: false, .. } => TaskState::Retrying,
            Ending::Failed { is_final: true, .. } => TaskState::Blocked,
            Ending::Unacked(reason) => reason.state(),
        }
    }
}

impl DeliveryEngine {
    /// Reports an ending. Call this before it is recorded, which removes the lease and the status.
    pub(super) fn report_ending(
        &self,
        offset: Offset,
        ending: Ending,
        out: &mut Vec<EngineEffect>,
    ) {
        let saved = self.progress.tasks().saved.get(&offset);
        let status = saved.map(|saved| (saved.status, saved.reported));
        let lease = self.lease(offset).cloned();
        let is_retried = matches!(ending, Ending::Failed { is_final: false, .. });
        let notes = if is_retried { Vec::new() } else { self.notes(offset) };
        let mut lineage = Vec::new();
        if ending == Ending::Unacked(EndReason::Cancelled) {
            lineage.extend(self.lineages.ids(offset).map(str::to_owned));
        }
        let heads = self.task_log(offset).map(|log| log.heads()).unwrap_or_default();
        let entry = HistoryEntry { offset, ending, lease, status, notes, lineage, heads };
        out.push(EngineEffect::History(Box::new(entry)));
    }
}
