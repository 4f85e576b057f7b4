//! Derives means, the failure rate and the time to drain from the sums in [`Figures`].

use crate::proto::control::{Figures, TaskTimes};

impl TaskTimes {
    /// Adds the task attempt statistics of `self` and `other`.
    #[must_use]
    pub fn plus(self, other: TaskTimes) -> TaskTimes {
        TaskTimes {
            started: self.started.saturating_add(other.started),
            wait_ms: self.wait_ms.saturating_add(other.wait_ms),
            ended: self.ended.saturating_add(other.ended),
            run_ms: self.run_ms.saturating_add(other.run_ms),
            failed: self.failed.saturating_add(other.failed),
        }
    }

    /// Adds two optional sets of task attempt statistics, skipping one that is `None`.
    pub fn sum(one: Option<TaskTimes>, other: Option<TaskTimes>) -> Option<TaskTimes> {
        one.into_iter().chain(other).reduce(TaskTimes::plus)
    }
}

impl Figures {
    /// Returns the mean time for which recent tasks were ready before an attempt started.
    pub fn wait_ms(&self) -> Option<u64> {
        let times = self.task_times?;
        times.wait_ms.checked_div(times.started)
    }

    /// Returns the mean duration of recent attempts.
    pub fn run_ms(&self) -> Option<u64> {
        let times = self.task_times?;
        times.run_ms.checked_div(times.ended)
    }

    /// Returns the part of the recent attempts that failed, from 0 to 1.
    pub fn failure_rate(&self) -> Option<f64> {
        let times = self.task_times.filter(|times| times.ended > 0)?;
        Some(times.failed as f64 / times.ended as f64)
    }

    /// Estimates the time to consume the ready messages at the current rate. Only messages with a
    /// consumer count, because the measured rate persists after a consumer has left. Returns `None`
    /// if there are no such messages, or the rate is 0.
    pub fn drain_ms(&self) -> Option<u64> {
        let depth = self.depth?;
        let ready = depth.ready.saturating_sub(depth.unattended);
        let is_draining = ready > 0 && self.out_per_s > 0.0;
        is_draining.then(|| (ready as f64 * 1_000.0 / self.out_per_s) as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::task::Depth;

    #[test]
    fn tasks_without_a_worker_do_not_drain() {
        let drain_ms = |unattended| {
            let depth = Some(Depth { ready: 10, unattended, ..Depth::default() });
            Figures { depth, out_per_s: 0.25, ..Figures::default() }.drain_ms()
        };
        assert_eq!([0, 4, 10].map(drain_ms), [Some(40_000), Some(24_000), None]);
    }
}
