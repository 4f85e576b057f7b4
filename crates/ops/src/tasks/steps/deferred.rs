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
    /// Null until the task has ended.
    pub(super) is_started: Option<bool>,
}

impl Deferred {
    /// Notes whether the end of `parent` has started it.
    pub(super) fn conclude(&mut self, parent: &Task) {
        let ends = EndSet::parse(&self.on).ok();
        self.is_started = ends.zip(end_of(parent)).map(|(ends, end)| ends.contains(end));
    }

    pub(super) fn summary(&self) -> String {
        let state = match self.is_started {
            Some(true) => ": started",
            Some(false) => ": not needed",
            None => "",
        };
        format!("to {} on {}{state}", self.topic, self.on.join(", "))
    }
}

fn end_of(task: &Task) -> Option<ParentEnd> {
    let discard =
        task.error.as_ref().and_then(|error| DiscardReason::from_error_type(&error.r#type));
    let reasons = [EndReason::DeadLettered, EndReason::Dropped, EndReason::Cancelled];
    let unacked =
        reasons.into_iter().chain(discard.map(EndReason::Discarded)).map(ParentEnd::Unacked);
    unacked.chain([ParentEnd::Done]).find(|end| end.state() == task.state)
}
