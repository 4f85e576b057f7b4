//! Measures the wait time, run time and failures of the attempts of one queue's subscription.
//!
//! A task is ready from its storage time, its delivery time, the end of its backoff or park, or a
//! seek. Only the storage and delivery times are persisted. If a task has failed or parked before
//! the topic was loaded, its next wait is therefore not measured.

use super::bodies::OffsetHasher;
use danube_broker_telemetry::metrics::QueueMetrics;
use danube_core::delivery::records::TaskStep;
use danube_core::delivery::{AttemptNotice, Progress, ProgressStep};
use danube_core::task::attribute::DELIVER_AT;
use danube_core::{Offset, Tick, WallMs};
use danube_store::TopicLog;
use danube_wire::proto::control::TaskTimes;
use danube_wire::record::Record;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::BuildHasherDefault;

/// Recent attempts are summed in two buckets. A bucket is full once it has this age and
/// [`BUCKET_ATTEMPTS`] attempts.
const BUCKET_MS: u64 = 60_000;
const BUCKET_ATTEMPTS: u64 = 10;

pub(super) struct TaskTimer {
    metrics: QueueMetrics,
    /// The time at which each dispatched task became ready to run, or will be ready again. Its size
    /// is bounded by the engine's own per-task state, plus finished tasks that are not pruned yet.
    ready_at: HashMap<Offset, WallMs, BuildHasherDefault<OffsetHasher>>,
    /// The size of `ready_at` after finished tasks were last removed from it.
    pruned_len: usize,
    last_seek: WallMs,
    previous: TaskTimes,
    current: TaskTimes,
    current_since: Tick,
}

impl TaskTimer {
    pub(super) fn new(metrics: QueueMetrics, now: Tick) -> TaskTimer {
        TaskTimer {
            metrics,
            ready_at: HashMap::default(),
            pruned_len: 0,
            last_seek: WallMs(0),
            previous: TaskTimes::default(),
            current: TaskTimes::default(),
            current_since: now,
        }
    }

    /// Records when a task became ready for its first delivery. Call this at dispatch, because the
    /// task's body may be evicted from memory before the attempt starts.
    pub(super) fn on_first_delivery(&mut self, log: &TopicLog, offset: Offset, body: &Record) {
        // Skip a retried dead letter: it has the original message's publish time, which would
        // inflate its wait time.
        if let Entry::Vacant(entry) = self.ready_at.entry(offset)
            && !body.is_retry()
        {
            let due = body.attribute(DELIVER_AT).and_then(|_| body.task()?.deliver_at);
            let stored = log.stored_at(offset, body.publish_time());
            entry.insert(stored.max(due.unwrap_or(WallMs(0))).max(self.last_seek));
        }
    }

    pub(super) fn on_attempt(&mut self, offset: Offset, notice: AttemptNotice, now: WallMs) {
        match notice {
            AttemptNotice::Started => {
                let Some(ready_at) = self.ready_at.remove(&offset) else { return };
                let wait_ms = now.0.saturating_sub(ready_at.0);
                self.metrics.started(wait_ms);
                self.current.started += 1;
                self.current.wait_ms = self.current.wait_ms.saturating_add(wait_ms);
            }
            AttemptNotice::Succeeded { ran_ms } => self.count_ended(ran_ms),
            AttemptNotice::Failed { ran_ms } => {
                self.count_ended(ran_ms);
                self.metrics.failed();
                self.current.failed += 1;
                self.ready_at.insert(offset, now);
            }
            AttemptNotice::Released => _ = self.ready_at.insert(offset, now),
        }
    }

    fn count_ended(&mut self, ran_ms: u32) {
        self.metrics.ended(ran_ms.into());
        self.current.ended += 1;
        self.current.run_ms += u64::from(ran_ms);
    }

    /// Updates the times at which tasks become ready, if the journal record `step` is a backoff, a
    /// park, a resume or a seek.
    pub(super) fn on_step(&mut self, step: &ProgressStep, now: WallMs) {
        match step {
            ProgressStep::Delayed { offset, delay_ms } => {
                self.ready_at.insert(*offset, WallMs(now.0.saturating_add(*delay_ms)));
            }
            // Forget a blocked task's ready time, because it is not known when the task will be
            // unblocked.
            ProgressStep::Failed { offset, blocked: true, .. } => _ = self.ready_at.remove(offset),
            ProgressStep::Moved { .. } => {
                self.ready_at.clear();
                self.last_seek = now;
            }
            ProgressStep::Task(step) => {
                let TaskStep::Saved(offset, saved) = &**step else { return };
                if let Some(parked) = &saved.parked {
                    self.ready_at.insert(*offset, parked.until.unwrap_or(WallMs(u64::MAX)));
                } else if let Some(ready_at) = self.ready_at.get_mut(offset) {
                    *ready_at = now.min(*ready_at);
                }
            }
            _ => {}
        }
    }

    /// Returns the total wait and run times of recent attempts, or `None` if there were none. Also
    /// prunes finished tasks from `ready_at`.
    pub(super) fn measure(&mut self, now: Tick, progress: &Progress) -> Option<TaskTimes> {
        if self.ready_at.len() > 2 * self.pruned_len || self.ready_at.is_empty() {
            self.ready_at.retain(|offset, _| !progress.is_finished(*offset));
            self.ready_at.shrink_to_fit();
            self.pruned_len = self.ready_at.len();
        }
        if self.current.ended >= BUCKET_ATTEMPTS && now >= self.current_since.after_ms(BUCKET_MS) {
            self.previous = std::mem::take(&mut self.current);
            self.current_since = now;
        }
        Some(self.previous.plus(self.current)).filter(|times| *times != TaskTimes::default())
    }
}
