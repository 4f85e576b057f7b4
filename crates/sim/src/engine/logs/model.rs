//! A naive model of one task with logs. It keeps every entry, and derives all else from them.

use danube_core::Offset;
use danube_core::delivery::AttemptId;
use danube_core::delivery::task_log::{
    EntryRole, LogKind, STEP_LOG_LEN_MAX, SpawnId, TASK_LOG_BYTES_MAX,
};

/// The number of redeliveries in [`task_config`](crate::engine::task_config).
const RETRIES: u32 = 3;

/// An entry of a step log, or a record of output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Entry {
    /// The entry's id, which is unique in a simulation run.
    pub id: u64,
    pub role: EntryRole,
    pub bytes: u32,
}

/// A spawn of child tasks that the broker has not confirmed yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Pending {
    pub task: Offset,
    pub index: u32,
    pub is_detached: bool,
}

/// The version of a task's log, which changes with each append or rewrite.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Version {
    pub len: usize,
    rewrites: u32,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Wait {
    pub seen: usize,
    pub outcomes: u32,
    pub until: Option<u64>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Task {
    /// The task's step log and output, indexed by `LogKind`.
    pub logs: [Vec<Entry>; 2],
    pub holder: Option<AttemptId>,
    /// All deliveries of the task, including those that have ended.
    pub deliveries: Vec<AttemptId>,
    /// The number of step log entries that the current lease holder has read.
    pub seen: usize,
    /// The number of output records that the current lease holder has emitted.
    pub emitted: u32,
    pub wait: Option<Wait>,
    pub failures: u32,
    pub failures_since_step: u32,
    /// The time by which the task's retry delay has ended.
    pub ready_by: u64,
    pub is_finished: bool,
    /// How often the task's step log has been replaced.
    pub rewrites: u32,
    /// The finished task of which this one is a retry.
    pub retry_of: Option<Offset>,
    pub is_retried: bool,
}

impl Task {
    /// Returns the versions of the task's step log and output, indexed by `LogKind`.
    pub fn versions(&self) -> [Version; 2] {
        let [steps, output] = [self.logs[0].len(), self.logs[1].len()];
        let rewrites = if steps == 0 { 0 } else { self.rewrites };
        [Version { len: steps, rewrites }, Version { len: output, rewrites: 0 }]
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

    /// Returns the index and the id of each spawn of child tasks that has no confirmation in the
    /// step log.
    pub fn unconfirmed(&self) -> impl Iterator<Item = (u32, SpawnId)> {
        self.indexed().filter_map(|(index, role)| match role {
            EntryRole::Spawn { id, .. } if !self.is_confirmed(index) => Some((index, id)),
            _ => None,
        })
    }

    pub fn open_children(&self) -> u32 {
        let children = self.roles().map(|role| match role {
            EntryRole::Spawn { children, .. } => children,
            _ => 0,
        });
        children.sum::<u32>() - self.outcomes_in_first(usize::MAX)
    }

    /// Returns how many more entries the step log can take, besides those reserved for spawn
    /// confirmations and children's outcomes.
    pub fn free_entries(&self) -> u32 {
        let used = self.logs[0].len() + self.unconfirmed().count();
        STEP_LOG_LEN_MAX - used as u32 - self.open_children()
    }

    /// Returns the bytes left in a task's log. Spawn confirmations and children's outcomes can take
    /// a step log beyond its size limit.
    pub fn free_bytes(&self, kind: LogKind) -> u32 {
        let used = self.logs[kind as usize].iter().map(|entry| entry.bytes).sum();
        TASK_LOG_BYTES_MAX.saturating_sub(used)
    }

    pub fn free_signal_bytes(&self) -> u32 {
        let signals = self.logs[0].iter().filter(|entry| entry.role == EntryRole::Signal);
        TASK_LOG_BYTES_MAX / 2 - signals.map(|entry| entry.bytes).sum::<u32>()
    }

    /// Returns whether `entry`, from a worker or a signal, fits within the limits of the task's
    /// step log or output.
    pub fn has_room(&self, kind: LogKind, entry: Entry) -> bool {
        let is_within = match (kind, entry.role) {
            (LogKind::Output, _) => true,
            (_, EntryRole::Spawn { children, .. }) => children + 2 <= self.free_entries(),
            (_, EntryRole::Signal) if entry.bytes > self.free_signal_bytes() => false,
            _ => self.free_entries() > 0,
        };
        is_within && entry.bytes <= self.free_bytes(kind)
    }

    /// Returns the step log entries that a retry inherits when it restarts at the failed step with
    /// index `end`.
    pub fn steps_before(&self, end: u32) -> Vec<Entry> {
        let mut kept = Task::default();
        for &entry in &self.logs[0] {
            let is_kept = match entry.role {
                EntryRole::Step | EntryRole::Spawn { .. } => kept.next_index() < end,
                EntryRole::Spawned { index } => index < end,
                EntryRole::Outcome => kept.open_children() > 0,
                EntryRole::Signal => true,
            };
            kept.logs[0].extend(is_kept.then_some(entry));
        }
        let [steps, _] = kept.logs;
        steps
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
