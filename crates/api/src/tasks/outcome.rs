//! Determines the outcome that the API reports for a finished task, from the subscription's state
//! and the task's history.
//!
//! Invariant: a row is `done` only with an ack on record. A task whose outcome is unknown is
//! `discarded` and expired.

use danube_broker_topics::history_search::TaskHistory;
use danube_core::delivery::records::EndReason;
use danube_core::delivery::{TaskDeliveryStatus, TaskPhase};
use danube_core::task::{DiscardReason, TaskId, TaskState, UnknownOutcome};
use danube_core::{Offset, TopicName};
use danube_wire::proto::stream::TaskError;
use danube_wire::proto::task::Task;

pub(super) struct Outcome {
    discard: Option<DiscardReason>,
    duplicate_of: Option<Offset>,
    /// Whether the task's history records how it ended.
    is_recorded: bool,
    is_unknown: bool,
}

impl Outcome {
    /// Decides how a task has ended, and reconciles its subscription's `status` with its `history`.
    pub(super) fn decide(status: &mut TaskDeliveryStatus, history: &mut TaskHistory) -> Outcome {
        let end = history.events.first().filter(|last| last.state().has_ended());
        // A task that has run keeps its outcome if a seek brings it back and it is then discarded,
        // or if its subscription is deleted.
        if let TaskPhase::Finished(None | Some(EndReason::Discarded(_))) = status.phase
            && let Some(end) = end
        {
            let discard = DiscardReason::from_error_type(&end.discard_type);
            status.phase = TaskPhase::Finished(discard.map(EndReason::from));
        }
        let outcome = Outcome {
            discard: match status.phase {
                TaskPhase::Finished(Some(EndReason::Discarded(reason))) => Some(reason),
                _ => None,
            },
            duplicate_of: status.duplicate_of.or_else(|| end?.duplicate_of.map(Offset)),
            is_recorded: end.is_some(),
            is_unknown: status.phase == TaskPhase::Finished(None) && !status.is_acked,
        };
        history.is_truncated |= outcome.is_unknown;
        outcome
    }

    /// Returns whether neither the subscription nor the history knows how the task has ended.
    pub(super) fn is_forgotten(&self) -> bool {
        self.is_unknown && !self.is_recorded
    }

    /// Adds the task's outcome to `task`, its row in the response. The row's history must already
    /// be filled in.
    pub(super) fn explain(&self, topic: &TopicName, task: &mut Task) {
        if let Some(reason) = self.discard {
            task.error = Some(error(reason.error_type(), reason.message()));
            task.is_expired = false;
            if !self.is_recorded {
                task.since = 0;
            }
            return;
        }
        match task.state() {
            TaskState::Done if self.is_forgotten() => {
                task.set_unknown_outcome(UnknownOutcome::Forgotten)
            }
            TaskState::Duplicate => {
                let original =
                    self.duplicate_of.map(|offset| TaskId { topic: topic.clone(), offset });
                task.duplicate_of = original.map(|id| id.to_string()).unwrap_or_default();
                task.detail = match task.duplicate_of.as_str() {
                    "" => "the same job as another task".to_owned(),
                    original => format!("the same job as {original}"),
                };
                task.error = Some(error("Duplicate", &task.detail));
                task.is_expired = false;
            }
            TaskState::Cancelled if task.error.is_none() => {
                let reason = match task.detail.as_str() {
                    "" if task.is_expired => "no reason is kept",
                    "" => "no reason given",
                    reason => reason,
                };
                task.error = Some(error("Cancelled", reason));
            }
            TaskState::DeadLettered | TaskState::Dropped
                if task.error.is_none() && !task.is_expired =>
            {
                task.error = Some(error("", "it used up its attempts"));
            }
            _ => {}
        }
    }
}

/// Returns whether only the partition's current owner can be trusted to report this task's outcome.
/// A former owner keeps expiring tasks and leases by its clock, but cannot invent an ack.
pub(super) fn needs_owner(task: &Task) -> bool {
    match task.state() {
        TaskState::Done => task.is_expired,
        state => state == TaskState::Blocked || state.has_ended(),
    }
}

fn error(kind: &str, message: &str) -> TaskError {
    TaskError { r#type: kind.to_owned(), message: message.to_owned(), ..TaskError::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expired_row(is_acked: bool) -> Task {
        let phase = TaskPhase::Finished(None);
        let mut status = TaskDeliveryStatus { phase, is_acked, ..TaskDeliveryStatus::default() };
        let mut task = Task { state: "done".to_owned(), is_expired: true, ..Task::default() };
        let topic = TopicName::parse("/default/jobs").expect("well formed");
        Outcome::decide(&mut status, &mut TaskHistory::default()).explain(&topic, &mut task);
        task
    }

    #[test]
    fn a_forgotten_outcome_is_not_reported_as_done() {
        assert_eq!(expired_row(true).state, "done");
        let forgotten = expired_row(false);
        let why = UnknownOutcome::Forgotten.message();
        assert_eq!(forgotten.state, "discarded");
        assert_eq!(forgotten.unknown_outcome(), Some(UnknownOutcome::Forgotten));
        assert_eq!(forgotten.error, Some(error("Forgotten", why)));
    }
}
