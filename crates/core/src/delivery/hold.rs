//! Held tasks, which are suspended because their workflow code no longer fits their step log. See
//! `docs/design/steps.md`.
//!
//! A held task is parked, and is *rechecked* at growing intervals: it is delivered again, in case
//! its code has changed back. The hold lasts through the rechecks, until the task records an entry,
//! parks in another way, fails or ends, or until its change is accepted.
//!
//! Invariant: while other tasks can be delivered, held tasks get at most a quarter of the
//! deliveries.

use super::records::{Hold, TaskRecords};
use super::{DeliveryEngine, EngineEffect};
use crate::ids::{Offset, Tick, WallMs};
use std::collections::BTreeSet;
use std::sync::Arc;

const RECHECK_MS_MIN: u64 = 1_000;
/// Maximum interval between the rechecks of a held task, in milliseconds.
const RECHECK_MS_MAX: u64 = 120_000;
/// How long a recheck may be overdue until its task counts as ready, in milliseconds. An autoscaler
/// that has stopped all workers then starts one.
pub(super) const RECHECK_OVERDUE_MS: u64 = 60_000;
/// The number of held tasks that are made ready together to recheck their code.
const BATCH_LEN: usize = 16;
/// The number of deliveries after which a busy subscription rechecks the next batch of held tasks.
const DELIVERIES_PER_BATCH: u32 = 64;
/// How long a batch of held tasks that waits for per-key limits may delay the next batch of
/// rechecks, in milliseconds. It applies only once half of the look-ahead is used.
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

    /// Returns the held tasks, in the order of their offsets.
    pub fn holds(&self) -> impl Iterator<Item = (Offset, &Hold)> {
        self.saved.holds()
    }
}

/// The queue of held tasks that are due to be delivered again to recheck their code. None of this
/// is journaled.
#[derive(Debug, Clone)]
pub(super) struct Rechecks {
    /// The held tasks, ordered by the time at which their recheck became due.
    pub due: BTreeSet<(WallMs, Offset)>,
    last_batch: Vec<Offset>,
    last_batch_at: Tick,
    /// The number of deliveries since the last batch of held tasks was made ready.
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

    /// Returns the `Hold` to store when a worker suspends a task for `reason`. A task that is
    /// already held keeps its start time.
    pub(super) fn next_hold(&self, now: Tick, task: Offset, reason: &Arc<str>) -> Arc<Hold> {
        let since = self.hold(task).map_or(self.clock.wall_at(now), |hold| hold.since);
        Arc::new(Hold { since, reason: Arc::clone(reason) })
    }

    /// Ends a task's hold, if it has one, and notes who has ended it.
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

    /// Queues a held task for a batch of rechecks, if its recheck is due. Returns whether the task
    /// was queued.
    pub(super) fn queue_recheck(&mut self, task: Offset) -> bool {
        let until = self.hold(task).and_then(|_| self.progress.tasks().parked(task)?.until);
        let Some(until) = until.filter(|until| *until <= self.clock.wall()) else { return false };
        self.deferred.rechecks.due.insert((until, task));
        true
    }

    /// Begins to read the next batch of held tasks whose recheck is due, if other tasks have had
    /// their share of the deliveries.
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
            // Nothing can be delivered, so any held task that is ready waits for a limit of its
            // key. Held tasks of other keys may overtake it, but must leave look-ahead capacity for
            // new tasks.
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
        self.dispatcher.has_sendable(&self.slots)
            || !self.deferred.recalled.is_empty()
            || (has_unread && self.would_fetch())
    }
}
