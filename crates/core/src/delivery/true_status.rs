//! Corrects a task's status with what only the log and the catalog know, such as purges and lost
//! offsets. Otherwise a task that no consumer can get would appear to wait for ever, or look
//! acknowledged.

use super::records::EndReason;
use super::{DeliveryEngine, TaskDeliveryStatus, TaskPhase};
use crate::ids::{Offset, Tick};
use crate::task::DiscardReason;
use std::ops::Range;

/// The offsets of a topic that no consumer will get.
#[derive(Debug, Clone, Default)]
pub struct MissingOffsets {
    /// The first offset that the log can read.
    pub log_start: Offset,
    /// The end of the last purge.
    pub purged_to: Offset,
    /// Where the topic ended when its last subscription was deleted.
    pub unsubscribed_from: Offset,
    /// The gaps of the log in which messages may have been lost.
    pub gaps: Vec<Range<Offset>>,
}

/// Ranks a topic's subscriptions by how likely each is to run a given task, with the most likely
/// sorting first. The fields are compared in order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RunnerRank {
    /// The task was published before the subscription began.
    pub is_unreceived: bool,
    /// No worker has ever used the subscription.
    lacks_workers: bool,
    /// The task has not started, and no consumer is connected.
    is_unattended: bool,
    is_discarded: bool,
}

impl MissingOffsets {
    fn is_in_gap(&self, offset: Offset) -> bool {
        self.gaps.iter().any(|gap| gap.contains(&offset))
    }

    /// Returns why the message at `offset` is unavailable even to a subscription that is created
    /// next, if it is.
    fn reason(&self, offset: Offset) -> Option<DiscardReason> {
        if offset < self.unsubscribed_from {
            Some(DiscardReason::NotSubscribed)
        } else if self.is_in_gap(offset) {
            Some(DiscardReason::Lost)
        } else if offset < self.purged_to {
            Some(DiscardReason::Purged)
        } else {
            (offset < self.log_start).then_some(DiscardReason::Deleted)
        }
    }

    /// Returns the status of a task on a topic without subscriptions.
    pub fn unsubscribed_status(&self, offset: Offset) -> TaskDeliveryStatus {
        self.reason(offset).map_or_else(TaskDeliveryStatus::default, unreceived)
    }
}

fn unreceived(reason: DiscardReason) -> TaskDeliveryStatus {
    TaskDeliveryStatus {
        phase: TaskPhase::Finished(Some(reason.into())),
        rank: RunnerRank { is_unreceived: true, ..RunnerRank::default() },
        ..TaskDeliveryStatus::default()
    }
}

impl DeliveryEngine {
    /// Returns the subscription's earliest position: its initial offset `start`, or the lowest
    /// offset to which a seek has moved it.
    pub fn first_covered(&self, start: Offset) -> Offset {
        self.progress.tasks().outcome_scope().lowest_seek.map_or(start, |seek| seek.min(start))
    }

    /// Returns the status of the task at `offset` in a subscription that began at `start`.
    pub fn true_status(
        &self,
        now: Tick,
        offset: Offset,
        start: Offset,
        missing: &MissingOffsets,
    ) -> TaskDeliveryStatus {
        let mut status = self.task_status(now, offset);
        let scope = self.progress.tasks().outcome_scope();
        match status.phase {
            TaskPhase::Finished(None) if offset < self.first_covered(start) => {
                // Do not report the task as deleted by retention, because an earlier subscription
                // may have acknowledged it first.
                let reason = missing.reason(offset).filter(|why| *why != DiscardReason::Deleted);
                return unreceived(reason.unwrap_or(DiscardReason::NotSubscribed));
            }
            TaskPhase::Finished(None) => {
                // Earlier releases did not record that a task was purged or lost. A finished task
                // in a purged range or a log gap therefore cannot be assumed to have been
                // acknowledged.
                let may_be_purged = (scope.purged_to..missing.purged_to).contains(&offset);
                let may_be_lost =
                    missing.is_in_gap(offset) && !self.knows_losses_at(offset, missing);
                status.is_acked &= !may_be_purged && !may_be_lost;
            }
            TaskPhase::Finished(Some(_)) => {}
            // The offset is in a gap at the end of the log. The log skips the gap only when its
            // next message is stored.
            _ if self.tail <= offset && missing.is_in_gap(offset) => {
                status.phase = TaskPhase::Finished(Some(DiscardReason::Lost.into()));
            }
            // Retention has deleted the message. The engine notices that only when a consumer makes
            // it read the log.
            _ if offset < missing.log_start && self.slots.find(offset).is_none() => {
                status.phase = TaskPhase::Finished(Some(DiscardReason::Deleted.into()));
            }
            _ => {}
        }
        let is_untouched = status.phase == TaskPhase::Waiting && status.attempts == 0;
        let has_worker = || self.streams.iter().any(|stream| stream.concurrency.is_some());
        status.rank = RunnerRank {
            is_unreceived: false,
            lacks_workers: !scope.has_workers && !has_worker(),
            is_unattended: is_untouched && !self.members.any_open(),
            is_discarded: matches!(
                status.phase,
                TaskPhase::Finished(Some(EndReason::Discarded(_)))
            ),
        };
        status
    }

    /// Returns whether the subscription has recorded which offsets of the log gap around `offset`
    /// were lost. The others are finished messages that a topic move did not copy.
    fn knows_losses_at(&self, offset: Offset, missing: &MissingOffsets) -> bool {
        let gap = missing.gaps.iter().find(|gap| gap.contains(&offset));
        gap.is_some_and(|gap| {
            self.progress.tasks().outcomes.range_at(Offset(gap.end.0 - 1)).is_some()
        })
    }
}
