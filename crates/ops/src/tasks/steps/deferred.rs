//! A deferred task, as the timeline of its parent shows it.

use danube_core::delivery::records::EndReason;
use danube_core::delivery::task_log::{EndSet, ParentEnd};
use danube_core::task::DiscardReason;
use danube_wire::proto::task::Task;
use schemars::JsonSchema;
use serde::Serialize;

#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Deferred {
    pub(super) topic: String,
    /// The ends of the task that start it.
    pub(super) on: Vec<String>,
    /// Null until the task has ended or withdrawn it, and while it is pending or passed on.
    pub(super) is_started: Option<bool>,
    /// Whether it is due, while the publishing of what this task has deferred is failing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_pending: bool,
    /// Whether an earlier task of the chain has deferred it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_inherited: bool,
    /// Whether it now waits for the end of the task's successor.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_passed_on: bool,
    /// Whether the task has withdrawn it. It is then never started.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_withdrawn: bool,
}

impl Deferred {
    /// Records whether the outcome of `parent` has started this deferred task.
    pub(super) fn conclude(&mut self, parent: &Task) {
        if self.is_withdrawn {
            self.is_started = Some(false);
            return;
        }
        if !parent.continued_as.is_empty() {
            self.is_passed_on = true;
            return;
        }
        let ends = EndSet::parse(&self.on).ok();
        let has_run =
            ends.is_some_and(|ends| ends.contains(ParentEnd::Unacked(EndReason::DeadLettered)));
        let is_suspended = has_run && is_undelivered_retry(parent);
        let is_due =
            ends.zip(end_of(parent)).map(|(ends, end)| ends.contains(end) && !is_suspended);
        self.is_pending = is_due == Some(true) && parent.is_publish_failing;
        self.is_started = is_due.filter(|_| !self.is_pending);
    }

    pub(super) fn summary(&self) -> String {
        let state = match self.is_started {
            _ if self.is_withdrawn => ": withdrawn",
            Some(true) => ": started",
            Some(false) => ": not needed",
            None if self.is_pending => ": pending",
            None if self.is_passed_on => ": passed on",
            None => "",
        };
        let inherited = if self.is_inherited { "inherited, " } else { "" };
        format!("{inherited}to {} on {}{state}", self.topic, self.on.join(", "))
    }
}

fn is_undelivered_retry(task: &Task) -> bool {
    let has_worker = task.events.iter().any(|event| event.started > 0);
    !task.retry_of.is_empty() && task.attempts == 0 && task.history.is_empty() && !has_worker
}

fn end_of(task: &Task) -> Option<ParentEnd> {
    let discard =
        task.error.as_ref().and_then(|error| DiscardReason::from_error_type(&error.r#type));
    let reasons =
        [EndReason::DeadLettered, EndReason::Dropped, EndReason::Cancelled, EndReason::Duplicate];
    let unacked =
        reasons.into_iter().chain(discard.map(EndReason::Discarded)).map(ParentEnd::Unacked);
    unacked.chain([ParentEnd::Done]).find(|end| end.state() == task.state())
}
