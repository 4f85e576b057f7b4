//! A naive reference model of a task queue: a list that is scanned for every query. It computes its
//! own deadlines, and learns from the engine only which duplicates it dropped and its deliveries.

use super::{ATTEMPTS_MAX, Held, LEASE_MS, RETRY_MS};
use danube_core::ConsumerId;
use danube_core::delivery::{AttemptId, RECONNECT_GRACE_MS_MAX};
use danube_core::task::TaskOptions;
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum State {
    Waiting { from: u64 },
    Running { by: AttemptId, until: u64, promised: u64, is_disconnected: bool },
    Parked { until: u64 },
    Cancelled,
    Ended,
}

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) key: Arc<str>,
    pub(super) task: TaskOptions,
    pub(super) state: State,
    pub(super) attempts: u32,
    /// Whether the engine must have read this task by now, so that it competes for delivery.
    pub(super) is_read: bool,
    /// Whether an attempt has failed. The retry delay may then start over after a restart.
    pub(super) has_failed: bool,
}

#[derive(Debug, Default)]
pub(super) struct Model {
    pub(super) list: Vec<Entry>,
    /// The concurrency of each connected worker, by worker ID.
    pub(super) workers: BTreeMap<u64, usize>,
    /// Whether pulls count as a consumer, so that the engine reads the log.
    pub(super) has_pulls: bool,
    /// How many more messages the current pull may get, and for how long.
    pub(super) pull_capacity: u32,
    pub(super) pull_lease_ms: u64,
    pub(super) per_key: usize,
    pub(super) is_shared: bool,
    /// Every delivery so far.
    pub(super) deliveries: Vec<Held>,
}

impl Entry {
    pub(super) fn holder(&self) -> Option<AttemptId> {
        if let State::Running { by, .. } = self.state { Some(by) } else { None }
    }

    pub(super) fn fail(&mut self, from: u64) {
        self.has_failed = true;
        self.state =
            if self.attempts < ATTEMPTS_MAX { State::Waiting { from } } else { State::Ended };
    }

    /// Moves the task to `state`. A running delivery ends without counting as an attempt.
    pub(super) fn release(&mut self, state: State) {
        self.attempts -= u32::from(self.holder().is_some());
        self.is_read &= matches!(state, State::Waiting { .. });
        self.state = state;
    }

    /// Marks the task's worker as disconnected and limits the lease to the reconnect grace period.
    /// A pulled lease keeps its deadline, or expires now if that has passed during an outage.
    pub(super) fn disconnect(&mut self, now: u64, is_restart: bool) {
        if let State::Running { by, until, is_disconnected, .. } = &mut self.state {
            if by.consumer == ConsumerId::PULL {
                *until = now.max(*until);
                return;
            }
            *until = if is_restart { u64::MAX } else { *until }.min(now + RECONNECT_GRACE_MS_MAX);
            *is_disconnected = true;
        }
    }

    fn is_due(&self, now: u64) -> bool {
        matches!(self.state, State::Waiting { from } if from <= now)
            && self.task.deliver_at.is_none_or(|at| at.0 <= now)
    }
}

impl Model {
    pub(super) fn pass_time(&mut self, now: u64) {
        for entry in &mut self.list {
            match entry.state {
                State::Running { until, is_disconnected, .. } if until <= now => {
                    entry.fail(until + if is_disconnected { 0 } else { RETRY_MS })
                }
                State::Parked { until } if until <= now => entry.state = State::Waiting { from: 0 },
                _ => {}
            }
        }
    }

    fn running(&self, predicate: impl Fn(&Entry, AttemptId) -> bool) -> usize {
        self.list
            .iter()
            .filter(|entry| entry.holder().is_some_and(|by| predicate(entry, by)))
            .count()
    }

    fn is_below_key_limit(&self, entry: &Entry) -> bool {
        self.running(|other, _| other.key == entry.key) < self.per_key
    }

    pub(super) fn has_consumers(&self) -> bool {
        self.has_pulls || !self.workers.is_empty()
    }

    fn has_capacity(&self, worker: u64) -> bool {
        if worker == ConsumerId::PULL.0 {
            return self.pull_capacity > 0;
        }
        self.workers
            .get(&worker)
            .is_some_and(|max| self.running(|_, by| by.consumer.0 == worker) < *max)
    }

    /// Returns the tasks that the engine must consider deliverable at `now`.
    pub(super) fn ready(&self, now: u64) -> impl Iterator<Item = &Entry> {
        let is_plain =
            |entry: &Entry| self.is_shared && entry.is_read && entry.task.dedup_key.is_none();
        self.list.iter().filter(move |entry| {
            is_plain(entry) && entry.is_due(now) && self.is_below_key_limit(entry)
        })
    }

    /// Checks a delivery against the guarantees and records it.
    pub(super) fn deliver(&mut self, now: u64, (offset, by): Held) -> Result<(), &'static str> {
        let entry = &self.list[offset.0 as usize];
        let is_same_job = |other: &Entry, _| {
            entry.task.dedup_key.is_some() && other.task.dedup_key == entry.task.dedup_key
        };
        let broken = [
            ("G1: one live lease", entry.holder().is_some()),
            ("G3: nothing starts after a cancel", entry.state == State::Cancelled),
            ("G4: a finished task does not run again", entry.state == State::Ended),
            ("G5: attempts count deliveries", by.number != entry.attempts + 1),
            ("G6: per-key concurrency limit", !self.is_below_key_limit(entry)),
            (
                "G7: higher priority first",
                self.ready(now).any(|other| other.task.priority < entry.task.priority),
            ),
            ("never early, nor while parked", !entry.is_due(now)),
            ("per-worker concurrency limit", !self.has_capacity(by.consumer.0)),
            ("one running task per dedup key", self.running(is_same_job) > 0),
            ("tokens do not repeat", self.deliveries.contains(&(offset, by))),
        ];
        if let Some((violation, _)) = broken.into_iter().find(|(_, is_broken)| *is_broken) {
            return Err(violation);
        }
        self.deliveries.push((offset, by));
        let is_pulled = by.consumer == ConsumerId::PULL;
        self.pull_capacity -= u32::from(is_pulled);
        let lease_ms = if is_pulled { self.pull_lease_ms } else { LEASE_MS };
        let entry = &mut self.list[offset.0 as usize];
        entry.attempts = by.number;
        entry.state =
            State::Running { by, until: now + lease_ms, promised: 0, is_disconnected: false };
        Ok(())
    }

    /// Checks that no worker is idle while a task is ready. Call it only when no log read is
    /// pending. `since_start` is the time since the last restart, in milliseconds.
    pub(super) fn check_no_idle_worker(
        &mut self,
        now: u64,
        since_start: u64,
    ) -> Result<(), &'static str> {
        let has_consumers = self.has_consumers();
        for entry in self.list.iter_mut().filter(|entry| entry.is_due(now) && has_consumers) {
            entry.is_read |= !entry.has_failed || since_start >= RETRY_MS;
        }
        let is_idle = self.workers.keys().any(|worker| self.has_capacity(*worker));
        if is_idle && self.ready(now).next().is_some() {
            Err("no worker is idle while a task is ready")
        } else {
            Ok(())
        }
    }
}
