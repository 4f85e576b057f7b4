//! Finds a handler that goes on after its time limit, and so holds later messages back.
//!
//! Only its worker knows the limit, and says so in the task's status.

use super::records::TaskRecords;
use crate::ids::Offset;
use std::fmt;

/// A running attempt that has exceeded its time limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OverdueHandler {
    pub offset: Offset,
    pub attempt: u32,
}

impl OverdueHandler {
    /// The code of this reason in `topics why` and the overview.
    pub const CODE: &str = "handler_overdue";
    pub const REMEDY: &str = "if it hangs, restart its worker; a worker with --processes stops \
                              such a handler itself";
}

impl fmt::Display for OverdueHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let OverdueHandler { offset, attempt } = self;
        write!(
            f,
            "attempt {attempt} of offset {offset} has exceeded its time limit, and fails once its \
             handler has stopped. Later messages wait for that"
        )
    }
}

impl TaskRecords {
    /// Returns the oldest overdue handler. Takes time linear in the number of leases.
    pub fn overdue_handler(&self) -> Option<OverdueHandler> {
        self.leases.iter().find_map(|(offset, lease)| {
            // A status outlasts its attempt.
            let status = self.saved.get(offset)?.status;
            let attempt = lease.attempt;
            let is_overdue =
                status.starts_with(&format!("attempt {attempt} has exceeded its time limit"));
            is_overdue.then_some(OverdueHandler { offset: *offset, attempt })
        })
    }
}
