//! Describes what a cancellation has not reached.

use crate::proto::task::CancelTasksResponse;
use danube_core::{Fault, Reason};

/// Maximum number of descriptions in a response.
const LEFT_MAX: usize = 16;

impl CancelTasksResponse {
    /// Notes that the tasks that `what` describes may go on.
    pub fn note_left(&mut self, what: impl Into<String>) {
        let what = what.into();
        self.is_incomplete = true;
        if self.left.len() < LEFT_MAX && !self.left.contains(&what) {
            self.left.push(what);
        }
    }

    /// Describes the tasks that may go on, if there are any.
    pub fn describe_left(&self) -> Option<String> {
        // A broker of the previous release gives no description.
        let unknown = "descendants that were not found, or that the caller may not cancel";
        let left = if self.left.is_empty() { unknown.to_owned() } else { self.left.join("; ") };
        self.is_incomplete.then_some(left)
    }

    /// Returns the number of interrupted deliveries.
    ///
    /// # Errors
    /// `Precondition` if tasks may go on.
    pub fn require_complete(&self) -> Result<u32, Fault> {
        let Some(left) = self.describe_left() else { return Ok(self.interrupted) };
        let why = format!(
            "the cancellation is incomplete (interrupted: {}), and these may go on: {left}",
            self.interrupted
        );
        Err(Fault::precondition(why).because(Reason::CancelIncomplete))
    }
}
