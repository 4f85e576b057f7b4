//! Refuses the writes of a group that would take the space for emptying a full disk.

use super::Writer;
use super::sorted::{CommitPlan, frame_len, records};
use crate::error::AppendError;
use crate::journal::space::WritePriority;
use crate::shared::WritePurpose;
use crate::shared::budget::SpaceBudget;
use std::sync::atomic::Ordering::Relaxed;

const WHY: &str = "No space left on device, except what is kept for finishing tasks and purging";

impl Writer {
    /// Removes the writes from `plan` for which the [`SpaceBudget`] has no room.
    #[cold]
    pub(super) fn refuse_beyond_budget(&mut self, plan: &mut CommitPlan) {
        self.journal.report_allocation();
        let Some(measured) = self.shared.measure_space(plan.bytes()) else { return };
        let error = AppendError::Io {
            action: "allocate space in",
            path: self.shared.options.dir.clone(),
            error: WHY.to_owned(),
            is_full: true,
        };
        let mut room = measured.room;
        let mut has_refused = false;
        plan.reject_if(&error, &mut self.completions, |write| {
            let bytes = frame_len(&write.work) as u64;
            let cost_with_tasks = || {
                let holds_tasks = write.topic.state.lock().holds_tasks;
                SpaceBudget::cost(bytes, if holds_tasks { records(&write.work) } else { 0 })
            };
            let (left, cost) = match write.purpose {
                _ if WritePriority::of(write) == WritePriority::Progress => return false,
                WritePurpose::Essential => return false,
                WritePurpose::Draining => (&mut room.draining, bytes),
                WritePurpose::Spawned => (&mut room.spawned, cost_with_tasks()),
                WritePurpose::Publish => (&mut room.publishes, cost_with_tasks()),
            };
            if cost <= *left {
                *left -= cost;
                return false;
            }
            if !std::mem::replace(&mut has_refused, true) {
                self.shared.counters.failures.fetch_add(1, Relaxed);
                self.shared.drain.record_refusal(cost);
                self.shared.record_full_disk(&error);
            }
            true
        });
        self.completions.deliver();
    }
}
