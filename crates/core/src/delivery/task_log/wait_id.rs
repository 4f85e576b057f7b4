//! Identifies one wait of a parked task, so that an answer cannot reach a later wait.

use super::{Awaited, SignalNames};
use crate::delivery::DeliveryEngine;
use crate::delivery::records::ParkState;
use crate::fault::Fault;
use crate::ids::{Offset, WallMs};
use crate::text::excerpt;
use std::fmt;

/// The time at which a task was parked. Clients treat its text as opaque.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WaitId(WallMs);

impl WaitId {
    pub fn of(park: &ParkState) -> WaitId {
        WaitId(park.since)
    }

    /// Parses the field `wait_id` of a request, which may be empty.
    ///
    /// # Errors
    /// `Invalid` for a text that no task has shown.
    pub fn parse(text: &str) -> Result<Option<WaitId>, Fault> {
        if text.is_empty() {
            return Ok(None);
        }
        let since = text.strip_prefix('w').and_then(|digits| digits.parse().ok());
        since.map(|since| Some(WaitId(WallMs(since)))).ok_or_else(|| {
            let text = excerpt(text, 40);
            Fault::invalid(format!("`{text}` is not the id of a wait; pass the task's `wait_id`"))
        })
    }

    /// Returns the refusal of an answer or a signal for `task`, whose wait is over.
    pub fn is_over(task: &str) -> Fault {
        Fault::precondition(format!(
            "task `{task}` has moved on from the wait that this was meant for, so nothing was \
             sent; see danube ctl tasks get {task}"
        ))
    }
}

impl fmt::Display for WaitId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "w{}", self.0.0)
    }
}

impl DeliveryEngine {
    /// Returns the park of `task`, if it is the one that `wait` identifies.
    pub fn named_park(&self, task: Offset, wait: WaitId) -> Option<&ParkState> {
        let park = self.progress.tasks().parked(task)?;
        (WaitId::of(park) == wait && self.hold(task).is_none()).then_some(park)
    }

    /// Returns whether the `park` of `task` waits for the signal `name`.
    pub fn awaits_signal(&self, task: Offset, park: &ParkState, name: &str) -> bool {
        self.task_log(task).and_then(|log| log.awaited(park)) == Some(Awaited::Signal)
            && SignalNames::parse(&park.reason).may_include(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_read_back_and_other_text_is_refused() {
        let id = WaitId(WallMs(1_800_000_000_000));
        assert_eq!(WaitId::parse(&id.to_string()).unwrap(), Some(id));
        assert_eq!(WaitId::parse("").unwrap(), None);
        for text in ["w", "12", "w-1", "w1 ", "w99999999999999999999"] {
            assert!(WaitId::parse(text).is_err(), "{text}");
        }
    }
}
