//! Classifies what a suspended task is waiting for, for display to operators.

use super::{LogWait, SignalNames, TaskLog};
use crate::delivery::records::ParkState;

/// The prefix that the worker libraries give the park reason of a task that waits for signals. The
/// signals' names follow as JSON strings, separated by ` or `.
pub const SIGNAL_REASON: &str = "waiting for signal ";

/// What is expected to end a wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Awaited {
    Signal,
    Children,
    Time,
    /// The task is held, and waits for workflow code that fits its step log.
    Code,
}

impl Awaited {
    pub fn as_str(self) -> &'static str {
        match self {
            Awaited::Signal => "signal",
            Awaited::Children => "children",
            Awaited::Time => "time",
            Awaited::Code => "code",
        }
    }

    /// Returns whether the suspended task resumes by itself, without an answer or a signal from
    /// outside.
    pub fn is_self_resuming(self) -> bool {
        self != Awaited::Signal
    }
}

impl ParkState {
    pub(in crate::delivery) fn asks_question(&self) -> bool {
        SignalNames::has_question(&self.reason)
    }

    /// Returns whether the task, which waits for `awaited`, is parked for an answer or has an open
    /// question.
    pub(in crate::delivery) fn needs_answer(&self, awaited: Option<Awaited>) -> bool {
        awaited.is_none() || self.asks_question()
    }
}

impl TaskLog {
    /// Returns what the parked task waits for: a signal, child tasks, a time or matching workflow
    /// code. Returns `None` if it was parked for an answer instead.
    pub fn awaited(&self, park: &ParkState) -> Option<Awaited> {
        Some(self.wait?.awaited(park))
    }
}

impl LogWait {
    pub(in crate::delivery) fn awaited(self, park: &ParkState) -> Awaited {
        // Any signal wakes any waiting task, so only the park's reason text distinguishes a sleep
        // from a wait for a signal with a timeout.
        if park.reason.starts_with(SIGNAL_REASON) {
            Awaited::Signal
        } else if self.outcomes > 0 {
            Awaited::Children
        } else if park.until.is_some() {
            Awaited::Time
        } else {
            Awaited::Signal
        }
    }
}
