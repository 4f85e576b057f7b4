//! What tasks are, said naively: a list, gone through for every question. It keeps its own time, and takes from the engine only
//! which of several duplicates was dropped, and to whom a task went.

use super::{ATTEMPTS_MAX, Held, LEASE_MS, RETRY_MS};
use danube_core::delivery::{AttemptId, RECONNECT_GRACE_MS_MAX};
use danube_core::task::TaskOptions;
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum State {
    Waiting { from: u64 },
    Running { by: AttemptId, until: u64, promised: u64, is_away: bool },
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
    /// It has been ready while the engine had time to read it.
    pub(super) is_read: bool,
    /// A restart may have it wait for its retry once more.
    pub(super) has_failed: bool,
}

#[derive(Debug, Default)]
pub(super) struct Model {
    pub(super) list: Vec<Entry>,
    /// Those with a stream, and their concurrency.
    pub(super) workers: BTreeMap<u64, usize>,
    pub(super) per_key: usize,
    pub(super) is_shared: bool,
    /// Every delivery so far.
    pub(super) given: Vec<Held>,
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

    /// Its delivery ends, and does not count.
    pub(super) fn give_back(&mut self, state: State) {
        self.attempts -= u32::from(self.holder().is_some());
        self.is_read &= matches!(state, State::Waiting { .. });
        self.state = state;
    }

    /// Its holder has no stream.
    pub(super) fn orphan(&mut self, now: u64, is_restart: bool) {
        if let State::Running { until, is_away, .. } = &mut self.state {
            *until = if is_restart { u64::MAX } else { *until }.min(now + RECONNECT_GRACE_MS_MAX);
            *is_away = true;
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
                State::Running { until, is_away, .. } if until <= now => {
                    entry.fail(until + if is_away { 0 } else { RETRY_MS })
                }
                State::Parked { until } if until <= now => entry.state = State::Waiting { from: 0 },
                _ => {}
            }
        }
    }

    fn running(&self, is_meant: impl Fn(&Entry, AttemptId) -> bool) -> usize {
        self.list.iter().filter(|it| it.holder().is_some_and(|by| is_meant(it, by))).count()
    }

    fn has_place(&self, entry: &Entry) -> bool {
        self.running(|other, _| other.key == entry.key) < self.per_key
    }

    fn has_room(&self, worker: u64) -> bool {
        self.workers
            .get(&worker)
            .is_some_and(|max| self.running(|_, by| by.consumer.0 == worker) < *max)
    }

    /// Those that nothing keeps from going.
    fn ready(&self, now: u64) -> impl Iterator<Item = &Entry> {
        let is_plain = |it: &Entry| self.is_shared && it.is_read && it.task.dedup_key.is_none();
        self.list.iter().filter(move |it| is_plain(it) && it.is_due(now) && self.has_place(it))
    }

    /// Judges a delivery, and takes it in.
    pub(super) fn deliver(&mut self, now: u64, (offset, by): Held) -> Result<(), &'static str> {
        let entry = &self.list[offset.0 as usize];
        let is_same_job = |other: &Entry, _| {
            entry.task.dedup_key.is_some() && other.task.dedup_key == entry.task.dedup_key
        };
        let broken = [
            ("G1: one live lease", entry.holder().is_some()),
            ("G3: nothing starts after a cancel", entry.state == State::Cancelled),
            ("G4: ended is ended", entry.state == State::Ended),
            ("G5: attempts count deliveries", by.number != entry.attempts + 1),
            ("G6: the limit of a key", !self.has_place(entry)),
            (
                "G7: the sooner first",
                self.ready(now).any(|it| it.task.priority < entry.task.priority),
            ),
            ("never early, nor while parked", !entry.is_due(now)),
            ("a worker has no more than it runs", !self.has_room(by.consumer.0)),
            ("a job never runs beside itself", self.running(is_same_job) > 0),
            ("tokens do not repeat", self.given.contains(&(offset, by))),
        ];
        if let Some((law, _)) = broken.into_iter().find(|(_, is_broken)| *is_broken) {
            return Err(law);
        }
        self.given.push((offset, by));
        let entry = &mut self.list[offset.0 as usize];
        (entry.attempts, entry.state) =
            (by.number, State::Running { by, until: now + LEASE_MS, promised: 0, is_away: false });
        Ok(())
    }

    /// The engine has had all its answers, `since_start` after its start.
    pub(super) fn rest(&mut self, now: u64, since_start: u64) -> Result<(), &'static str> {
        for entry in self.list.iter_mut().filter(|it| it.is_due(now) && !self.workers.is_empty()) {
            entry.is_read |= !entry.has_failed || since_start >= RETRY_MS;
        }
        let is_idle = self.workers.keys().any(|worker| self.has_room(*worker));
        if is_idle && self.ready(now).next().is_some() {
            Err("no worker is idle beside work")
        } else {
            Ok(())
        }
    }
}
