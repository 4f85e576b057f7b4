//! A naive model of one task with logs. It keeps every entry, and derives all else from them.

use danube_core::delivery::AttemptId;
use danube_core::delivery::task_log::{EntryRole, SpawnId};

/// The number of redeliveries in [`task_config`](crate::engine::task_config).
const RETRIES: u32 = 3;

/// An entry of a step log, or a record of output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Entry {
    /// Unique in a history.
    pub id: u64,
    pub role: EntryRole,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Wait {
    pub seen: usize,
    pub outcomes: u32,
    pub until: Option<u64>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Task {
    /// By `LogKind`.
    pub logs: [Vec<Entry>; 2],
    pub holder: Option<AttemptId>,
    /// All its deliveries, also those that have ended.
    pub deliveries: Vec<AttemptId>,
    /// The number of entries that the holder has read.
    pub seen: usize,
    /// The number of records that the holder has emitted.
    pub emitted: u32,
    pub wait: Option<Wait>,
    pub failures: u32,
    pub failures_since_step: u32,
    /// The time by which its retry delay has ended.
    pub ready_by: u64,
    pub is_finished: bool,
}

impl Task {
    pub fn lens(&self) -> [usize; 2] {
        [self.logs[0].len(), self.logs[1].len()]
    }

    fn roles(&self) -> impl Iterator<Item = EntryRole> {
        self.logs[0].iter().map(|entry| entry.role)
    }

    fn indexed(&self) -> impl Iterator<Item = (u32, EntryRole)> {
        let is_from_worker =
            |role: &EntryRole| matches!(role, EntryRole::Step | EntryRole::Spawn { .. });
        (0..).zip(self.roles().filter(is_from_worker))
    }

    pub fn next_index(&self) -> u32 {
        self.indexed().count() as u32
    }

    fn is_confirmed(&self, index: u32) -> bool {
        self.roles().any(|role| role == EntryRole::Spawned { index })
    }

    /// Returns the index and the id of each spawn that the log does not confirm.
    pub fn unconfirmed(&self) -> impl Iterator<Item = (u32, SpawnId)> {
        self.indexed().filter_map(|(index, role)| match role {
            EntryRole::Spawn { id, .. } if !self.is_confirmed(index) => Some((index, id)),
            _ => None,
        })
    }

    pub fn has_open_child(&self) -> bool {
        let children = self.roles().map(|role| match role {
            EntryRole::Spawn { children, .. } => children,
            _ => 0,
        });
        children.sum::<u32>() > self.outcomes_in_first(usize::MAX)
    }

    pub fn outcomes_in_first(&self, entries: usize) -> u32 {
        self.roles().take(entries).filter(|role| *role == EntryRole::Outcome).count() as u32
    }

    pub fn is_waiting(&self, now: u64) -> bool {
        self.wait.is_some_and(|wait| {
            let has_signal = self.roles().skip(wait.seen).any(|role| role == EntryRole::Signal);
            let outcomes = self.outcomes_in_first(usize::MAX) - self.outcomes_in_first(wait.seen);
            let has_outcomes = wait.outcomes > 0 && outcomes >= wait.outcomes;
            !has_signal && !has_outcomes && wait.until.is_none_or(|until| now < until)
        })
    }

    pub fn deliver(&mut self, attempt: AttemptId) {
        self.holder = Some(attempt);
        self.deliveries.push(attempt);
        self.seen = 0;
        self.emitted = 0;
        self.wait = None;
    }

    pub fn fail(&mut self, ready_by: u64) {
        self.holder = None;
        self.failures += 1;
        self.failures_since_step += 1;
        self.ready_by = ready_by;
        self.is_finished = self.failures_since_step > RETRIES;
    }
}
