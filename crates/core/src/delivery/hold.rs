//! Held tasks, whose replay has left its recorded path. See `docs/design/steps.md`.
//!
//! A held task is parked, and is *rechecked* at growing intervals: it is delivered again, in case
//! its code has changed back. The hold lasts through the rechecks, until the task records an entry,
//! parks in another way, fails or ends, or until its change is accepted.
//!
//! Invariant: while other tasks can be delivered, rechecks get at most a quarter of the deliveries.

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
/// The number of rechecks that are made ready together.
const BATCH_LEN: usize = 16;
/// The number of deliveries after which a busy subscription takes the next batch.
const DELIVERIES_PER_BATCH: u32 = 64;
/// How long a batch that waits for the limits of its keys delays the next one once half of the
/// look-ahead is used, in milliseconds.
const BATCH_TIMEOUT_MS: u64 = 10_000;

impl Hold {
    /// Returns the time until the next recheck. It is the hold's age, and so doubles each time.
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

/// The rechecks that are due, and wait for their turn. None of this is journaled.
#[derive(Debug, Clone)]
pub(super) struct Rechecks {
    /// By the time since which they are due.
    pub due: BTreeSet<(WallMs, Offset)>,
    last_batch: Vec<Offset>,
    last_batch_at: Tick,
    /// The number of deliveries since the last batch.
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

    /// Returns the hold that a task has once its worker holds it for `reason`.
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

    /// Lets a held task wait for its turn, if its recheck is due. Returns whether it does.
    pub(super) fn queue_recheck(&mut self, task: Offset) -> bool {
        let until = self.hold(task).and_then(|_| self.progress.tasks().parked(task)?.until);
        let Some(until) = until.filter(|until| *until <= self.clock.wall()) else { return false };
        self.deferred.rechecks.due.insert((until, task));
        true
    }

    /// Begins to read the next batch of due rechecks, if other tasks have had their share.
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
            // Nothing can be delivered, so a ready recheck waits for the limit of its key. Those of
            // other keys pass it, but must leave room for new tasks.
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
