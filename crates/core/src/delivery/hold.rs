//! Held tasks, which are suspended because their workflow code no longer fits their step log. See
//! `docs/design/steps.md`.
//!
//! A held task is parked, and is *rechecked* at growing intervals: it is delivered again, in case
//! its code has changed back. The hold lasts through the rechecks, until the task records an entry,
//! parks in another way, fails or ends, or until its change is accepted.
//!
//! Invariant: tasks that are on hold after a code change get at most a quarter of the deliveries
//! while other tasks can be delivered.

use super::records::{Hold, TaskRecords};
use super::{DeliveryEngine, EngineEffect};
use crate::ids::{Offset, Tick, WallMs};
use std::collections::BTreeSet;
use std::sync::Arc;

const RECHECK_MS_MIN: u64 = 1_000;
/// Maximum interval at which a task on hold is redelivered to check whether its workflow code fits
/// again, in milliseconds.
const RECHECK_MS_MAX: u64 = 120_000;
/// A task on hold counts as ready once the delivery that rechecks its code is overdue by this many
/// milliseconds. An autoscaler that has stopped all workers then starts one.
pub(super) const RECHECK_OVERDUE_MS: u64 = 60_000;
/// The number of held tasks that are made ready together to recheck their code.
const BATCH_LEN: usize = 16;
/// The number of deliveries after which a busy subscription rechecks the next batch of held tasks.
const DELIVERIES_PER_BATCH: u32 = 64;
/// How long, in milliseconds, a batch of held tasks that is blocked by per-key limits delays the
/// redelivery of the next batch. Applies only while the look-ahead window is at least half full.
const BATCH_TIMEOUT_MS: u64 = 10_000;

impl Hold {
    /// Returns the time until a held task is delivered again to recheck its code. That is the time
    /// for which it has been held, so it doubles with each recheck.
    pub(super) fn interval_ms(&self, now: WallMs) -> u64 {
        now.0.saturating_sub(self.since.0).clamp(RECHECK_MS_MIN, RECHECK_MS_MAX)
    }
}

impl TaskRecords {
    pub fn hold(&self, task: Offset) -> Option<&Hold> {
        self.saved.hold(task)
    }

    /// Returns the tasks that are on hold because their workflow code has changed, in offset order.
    pub fn holds(&self) -> impl Iterator<Item = (Offset, &Hold)> {
        self.saved.holds()
    }
}

/// The queue of held tasks that are due to be delivered again to recheck their code. None of this
/// is journaled.
#[derive(Debug, Clone)]
pub(super) struct Rechecks {
    /// The tasks on hold, ordered by when they became due for a delivery that rechecks their code.
    pub due: BTreeSet<(WallMs, Offset)>,
    last_batch: Vec<Offset>,
    last_batch_at: Tick,
    /// The number of deliveries since tasks on hold were last made ready to recheck their code.
    deliveries: u32,
}

impl Rechecks {
    pub const fn new() -> Rechecks {
        Rechecks {
            due: BTreeSet::new(),
            last_batch: Vec::new(),
            last_batch_at: Tick(0),
            deliveries: 0,
        }
    }

    pub fn count_delivery(&mut self) {
        self.deliveries = self.deliveries.saturating_add(1);
    }
}

impl DeliveryEngine {
    pub fn hold(&self, task: Offset) -> Option<&Hold> {
        self.progress.tasks().hold(task)
    }

    /// Returns the `Hold` to store when a worker suspends a task because its workflow code has
    /// changed. If the task is already on hold, `since` stays the same.
    pub(super) fn next_hold(&self, now: Tick, task: Offset, reason: &Arc<str>) -> Arc<Hold> {
        let since = self.hold(task).map_or(self.clock.wall_at(now), |hold| hold.since);
        Arc::new(Hold { since, reason: Arc::clone(reason) })
    }

    /// Releases a task if it is on hold after a code change, and records who has released it.
    pub(super) fn end_hold(
        &mut self,
        task: Offset,
        principal: Arc<str>,
        detail: Arc<str>,
        out: &mut Vec<EngineEffect>,
    ) {
        if self.hold(task).is_none() {
            return;
        }
        self.note_end_of_wait(task, principal, detail, out);
        self.update_saved_state(task, out, |saved| saved.hold = None);
        if self.progress.tasks().parked(task).is_some() {
            self.unpark(task, None, out);
        }
    }

    /// Queues a task that is on hold for a delivery that rechecks its workflow code, if one is due.
    /// Returns whether the task was queued.
    pub(super) fn queue_recheck(&mut self, task: Offset) -> bool {
        let until = self.hold(task).and_then(|_| self.progress.tasks().parked(task)?.until);
        let Some(until) = until.filter(|until| *until <= self.clock.wall()) else { return false };
        self.deferred.rechecks.due.insert((until, task));
        true
    }

    /// Begins to read the next batch of tasks on hold that are due to recheck their code, if other
    /// tasks have had their share of the deliveries.
    pub(super) fn recall_rechecks(&mut self, now: Tick) {
        let rechecks = &self.deferred.rechecks;
        if rechecks.due.is_empty() || !self.members.any_open() {
            return;
        }
        if rechecks.deliveries < DELIVERIES_PER_BATCH {
            if self.has_other_work() {
                return;
            }
            let timeout = rechecks.last_batch_at.after_ms(BATCH_TIMEOUT_MS);
            let is_ready = |task: &Offset| {
                self.slots.find(*task).is_some_and(|id| self.slots.get(id).is_ready())
            };
            // Nothing is deliverable, so a task of the previous recheck batch that is still ready
            // must be blocked by a per-key limit. The next batch of held tasks may start anyway, if
            // enough of the look-ahead window remains for new tasks.
            let is_crowded = self.lookahead_capacity() <= self.config.lookahead_max / 2;
            if is_crowded && now < timeout && rechecks.last_batch.iter().any(is_ready) {
                self.deferred.timer = Tick::earlier(self.deferred.timer, Some(timeout));
                return;
            }
        }
        let mut batch = Vec::new();
        while batch.len() < BATCH_LEN
            && let Some((_, task)) = self.deferred.rechecks.due.pop_first()
        {
            if self.hold(task).is_some() && self.start_recall(task) {
                batch.push(task);
            }
        }
        let rechecks = &mut self.deferred.rechecks;
        rechecks.last_batch = batch;
        rechecks.last_batch_at = now;
        rechecks.deliveries = 0;
    }

    /// Returns whether a message can be delivered, or is being read.
    fn has_other_work(&self) -> bool {
        let has_unread = self.progress.first_unfinished(self.reader.next()) < self.tail;
        self.has_sendable()
            || !self.deferred.recalled.is_empty()
            || (has_unread && self.would_fetch())
    }
}
