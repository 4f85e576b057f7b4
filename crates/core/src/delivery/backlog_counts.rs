//! Divides a subscription's backlog by state.

use super::DeliveryEngine;
use crate::ids::Tick;

/// The parts of a backlog. A message that has not been read from the log counts as waiting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct BacklogCounts {
    pub waiting: u64,
    pub running: u64,
    /// Messages that wait for their delivery time or for a retry.
    pub delayed: u64,
}

impl DeliveryEngine {
    /// Counts the backlog, in time linear in the number of leases and delayed messages.
    pub fn backlog_counts(&self, now: Tick) -> BacklogCounts {
        let stats = self.stats(now);
        let wall = self.wall(now);
        // After a restart, leased messages have no slot until a consumer makes the engine read.
        let leases = self.progress.tasks().leases.values().filter(|lease| wall < lease.until);
        let running =
            (stats.queued + stats.in_flight).max(leases.count() as u64).min(stats.backlog);
        let not_due =
            self.deferred.due_after(wall).filter(|offset| !self.progress.is_finished(*offset));
        let delayed =
            (not_due.count() as u64 + stats.waiting_redelivery).min(stats.backlog - running);
        BacklogCounts { waiting: stats.backlog - running - delayed, running, delayed }
    }
}
