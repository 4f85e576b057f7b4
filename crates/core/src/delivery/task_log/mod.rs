//! The step log and the output of a task, as its subscription knows them. See
//! `docs/design/steps.md`.
//!
//! The entries are in other topics. The subscription journals only where each log ends, some
//! counts, the spawns whose children are not yet published, and the cancellations that have yet to
//! reach children.
//!
//! Invariant: a written record belongs to a task's log only once it is reachable by links from a
//! journaled [`TaskLog`].

mod awaited;
mod chain;
mod deferral;
mod draft;
mod handover;
mod output_copy;
mod packed;
mod rewrite;
mod signal_names;
mod summary;
mod wait_id;

pub use awaited::{Awaited, SIGNAL_REASON};
pub use chain::{Chain, Link, LogHead, RecordLinks};
pub use deferral::{Deferral, DeferralId, DeferralTerms, Deferrals, EndSet, ParentEnd};
pub use draft::{LogDraft, LogRefusal, RefusalKind};
pub use handover::{FirstLog, Handover, HandoverKind, Predecessor};
pub use output_copy::OutputCopy;
pub use rewrite::LogRewrite;
pub use signal_names::{ANSWER_PREFIX, Question, SignalNames, is_answer};
pub use summary::KeptLogs;
pub use wait_id::WaitId;

use super::records::{EndReason, TaskStep};
use crate::chunk_map::ChunkMap;
use crate::ids::{Offset, TopicId};
use crate::lazy_box::SharedDefault;
use crate::task::DiscardReason;
use packed::PackedLog;
use std::collections::BTreeMap;
use summary::LogSummary;

/// Maximum size of the messages of a spawn, and by default of the value of a step or a signal, in
/// bytes.
pub const ENTRY_BYTES_MAX: usize = 1 << 20;
/// Maximum length of the name of a step, a signal or an output part, of a signal's id, and of a
/// content type, in bytes.
pub const ENTRY_NAME_LEN_MAX: usize = 256;
/// Maximum length of the tag of a step, in bytes.
pub const ENTRY_TAG_LEN_MAX: usize = 32;
/// Maximum length of the fingerprint of a step, in bytes.
pub const FINGERPRINT_LEN_MAX: usize = 64;
/// Maximum number of children of one spawn.
pub const SPAWN_CHILDREN_MAX: usize = 1_000;
/// Maximum size of the chunks of one record of output, in bytes.
pub const OUTPUT_RECORD_BYTES_MAX: usize = 256 << 10;
/// Maximum number of entries in a step log, including those reserved for children.
pub const STEP_LOG_LEN_MAX: u32 = 10_000;
/// Maximum size of a task's step log, and of its output, in bytes.
pub const TASK_LOG_BYTES_MAX: u32 = 64 << 20;
/// Maximum number of records in a task's output.
pub const OUTPUT_LEN_MAX: u32 = 100_000;

/// An upper bound of the journal size of a [`TaskLog`] without its fields `steps` and `output`.
pub const LOG_STATE_BYTES: usize = 72;
/// An upper bound of the journal size of a [`Chain`].
const CHAIN_BYTES: usize = 70;
/// An upper bound of the journal size of a [`PendingSpawn`].
const SPAWN_BYTES: usize = 48;
/// An upper bound of the journal size of a [`CancelledLog`].
const CANCELLED_BYTES: usize = 36;

/// One of the two logs of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogKind {
    Steps,
    Output,
}

impl LogKind {
    /// Both kinds of log, in the order of their discriminants.
    pub const ALL: [LogKind; 2] = [LogKind::Steps, LogKind::Output];
}

/// Where a task's step log and its output end. An empty log has `None`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LogHeads {
    pub steps: Option<LogHead>,
    pub output: Option<LogHead>,
}

impl LogHeads {
    pub fn is_empty(&self) -> bool {
        self.steps.is_none() && self.output.is_none()
    }

    pub fn steps_len(&self) -> u32 {
        self.steps.map_or(0, |head| head.len)
    }

    pub fn output_len(&self) -> u32 {
        self.output.map_or(0, |head| head.len)
    }
}

/// What an entry of a step log means to the broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EntryRole {
    Step,
    Spawn {
        id: SpawnId,
        children: u32,
    },
    Signal,
    /// Confirms that the children of the spawn entry with this index have been published.
    Spawned {
        index: u32,
    },
    Outcome,
}

/// The numbers of a step log's entries, by kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StepCounts {
    /// The number of entries from workers, which is the index of their next one.
    pub recorded: u32,
    pub signals: u32,
    pub signal_bytes: u32,
    /// The position of the last signal, or 0.
    pub last_signal: u32,
    /// The number of spawns whose children no `spawned` entry has confirmed as published.
    pub unconfirmed: u32,
    pub children: u32,
    pub outcomes: u32,
}

impl StepCounts {
    /// Returns the number of children without an outcome.
    pub fn open_children(&self) -> u32 {
        self.children.saturating_sub(self.outcomes)
    }

    fn add(&mut self, position: u32, role: EntryRole, bytes: u32) {
        match role {
            EntryRole::Step => self.recorded = self.recorded.saturating_add(1),
            EntryRole::Spawn { children, .. } => {
                self.recorded = self.recorded.saturating_add(1);
                self.unconfirmed = self.unconfirmed.saturating_add(1);
                self.children = self.children.saturating_add(children);
            }
            EntryRole::Signal => {
                self.signals = self.signals.saturating_add(1);
                self.signal_bytes = self.signal_bytes.saturating_add(bytes);
                self.last_signal = position;
            }
            EntryRole::Spawned { .. } => self.unconfirmed = self.unconfirmed.saturating_sub(1),
            EntryRole::Outcome => self.outcomes = self.outcomes.saturating_add(1),
        }
    }
}

/// Identifies the last delivery that emitted output, and counts its output records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Emitted {
    pub attempt: u32,
    /// The epoch of the delivery's lease.
    pub epoch: u32,
    pub records: u32,
}

/// What a worker asks its task to wait for, besides the park's timeout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StepWait {
    /// The number of entries that the worker has seen. Any later signal ends the wait.
    pub seen: u32,
    /// The wait ends once this many child outcomes have arrived that the worker has not seen. With
    /// 0, outcomes do not end it.
    pub outcomes: u32,
    /// The number of child outcomes among the entries that the worker has seen. The broker counts
    /// them if `outcomes` is set.
    pub outcomes_seen: u32,
}

/// What ends the wait of a parked task, besides its timeout and any new signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogWait {
    /// The total number of child outcomes in the step log at which the wait ends, or 0 if outcomes
    /// do not end it.
    pub outcomes: u32,
}

impl LogWait {
    pub(super) fn is_reached(self, counts: &StepCounts) -> bool {
        self.outcomes > 0 && self.outcomes <= counts.outcomes
    }
}

/// A value that changes whenever a step log gains a child's outcome, is rewritten, or begins anew.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogVersion {
    oldest: Option<Offset>,
    outcomes: u32,
}

/// The journaled state of the logs of an unfinished task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TaskLog {
    pub steps: Option<Chain>,
    pub output: Option<Chain>,
    pub counts: StepCounts,
    pub emitted: Emitted,
    /// The number of attempts that the failure policy ignores. Recording a step resets the retry
    /// count, so these are all attempts before the latest one that recorded a step.
    pub retry_base: u32,
    /// Set if the task last parked to wait for its step log, and not for an answer. A failed
    /// attempt clears it.
    pub wait: Option<LogWait>,
    /// Whether the step log has been [rewritten](LogRewrite), even if the result was empty.
    pub is_rewritten: bool,
    /// Whether the output is a workflow's, which does not expire while the task is unfinished.
    pub keeps_output: bool,
    /// Whether the step log has signals that a [`Handover`] must pass on or report if the task ends
    /// without consuming them.
    pub tracks_signals: bool,
    /// Whether the worker's last entries name a successor task, which is published when this task
    /// is acknowledged.
    pub has_successor: bool,
}

impl TaskLog {
    /// Returns the step log or the output, if it must be retained while the task is unfinished. Of
    /// outputs, that applies only to a workflow's.
    pub fn kept(&self, kind: LogKind) -> Option<Chain> {
        self.chain(kind).copied().filter(|_| kind == LogKind::Steps || self.keeps_output)
    }

    /// Returns whether the task, if it is a retry, can still inherit the step log of the failed
    /// original.
    pub fn may_inherit(self) -> bool {
        self.steps.is_none() && !self.is_rewritten
    }

    pub fn heads(&self) -> LogHeads {
        LogHeads {
            steps: self.steps.as_ref().map(Chain::head),
            output: self.output.as_ref().map(Chain::head),
        }
    }

    pub fn version(&self) -> LogVersion {
        LogVersion { oldest: self.steps.map(|chain| chain.oldest), outcomes: self.counts.outcomes }
    }

    fn chain(&self, kind: LogKind) -> Option<&Chain> {
        match kind {
            LogKind::Steps => self.steps.as_ref(),
            LogKind::Output => self.output.as_ref(),
        }
    }

    /// Returns an upper bound of the journal size of this state, in bytes.
    pub fn bytes(&self) -> usize {
        LOG_STATE_BYTES + CHAIN_BYTES * self.steps.iter().chain(&self.output).count()
    }
}

/// Identifies a spawn by the producer and the sequence numbers with which its child tasks are
/// published. A repeated publish uses the same ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SpawnId {
    /// The number of the producer that publishes the children. It is unique within the parent's
    /// partition.
    pub producer: u64,
    /// The number from which the child tasks' sequence numbers are derived. It is higher for each
    /// spawn that the producer commits, and may skip values.
    pub first_sequence: u64,
}

impl SpawnId {
    /// Returns the name under which `producer` of the partition `queue` publishes children.
    pub fn producer_name(queue: TopicId, producer: u64) -> String {
        format!("{queue}/{producer}")
    }

    /// Returns the sequence number of the spawn's first child in each partition. `first_sequence`
    /// is doubled to leave gaps between spawns, so that a resent batch is never merged with the
    /// next spawn's children.
    pub fn first_published(self) -> u64 {
        self.first_sequence.saturating_mul(2)
    }
}

/// A spawn whose children may not be published yet. It outlives its task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PendingSpawn {
    pub task: Offset,
    /// The spawn entry's index among the worker's entries. `position` is its position in the whole
    /// step log, and `record` the offset of the record that contains it.
    pub index: u32,
    pub position: u32,
    pub record: Offset,
    /// Whether a seek or a retry has ended the step log that contains the spawn's entry. The task
    /// may have a new log by now.
    pub is_detached: bool,
    /// How the parent has ended, if the children are deferred tasks.
    pub parent_end: Option<ParentEnd>,
}

impl PendingSpawn {
    /// Returns the spawn of an entry in the log of the unfinished `task`.
    fn at(task: Offset, index: u32, position: u32, record: Offset) -> PendingSpawn {
        PendingSpawn { task, index, position, record, is_detached: false, parent_end: None }
    }

    /// Returns a `LogHead` for reading the step log up to and including the spawn's entry.
    pub fn head(&self) -> LogHead {
        LogHead { last: self.record, len: self.position }
    }
}

/// The step log of a task that was cancelled while some of its children had no outcome. It names
/// the children's queues, and is kept until the cancellation has reached them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CancelledLog {
    /// The offset of the step log's first record.
    pub oldest: Offset,
    pub head: LogHead,
}

/// The logs of a subscription's unfinished tasks, its pending spawns and its pending cancellations.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LogTable {
    by_task: ChunkMap<Offset, PackedLog, LogSummary>,
    log_bytes: usize,
    spawns: BTreeMap<SpawnId, PendingSpawn>,
    cancellations: BTreeMap<Offset, CancelledLog>,
    handovers: ChunkMap<Offset, Handover>,
    first_logs: BTreeMap<Offset, FirstLog>,
    pub deferrals: Deferrals,
}

impl SharedDefault for LogTable {
    fn shared_default() -> &'static LogTable {
        static EMPTY: LogTable = LogTable {
            by_task: ChunkMap::new(),
            log_bytes: 0,
            spawns: BTreeMap::new(),
            cancellations: BTreeMap::new(),
            handovers: ChunkMap::new(),
            first_logs: BTreeMap::new(),
            deferrals: Deferrals::EMPTY,
        };
        &EMPTY
    }
}

impl LogTable {
    #[inline]
    pub fn get(&self, task: Offset) -> Option<TaskLog> {
        self.by_task.get(&task).map(PackedLog::unpack)
    }

    /// Returns whether a task has steps or output, or has waited for a step log entry.
    #[inline]
    pub fn contains(&self, task: Offset) -> bool {
        self.by_task.contains_key(&task)
    }

    /// Returns the number of tasks that the table [contains](Self::contains).
    pub fn task_count(&self) -> usize {
        self.by_task.len()
    }

    /// Returns whether a task has steps or output.
    #[inline]
    pub fn has_entries(&self, task: Offset) -> bool {
        self.get(task).is_some_and(|log| !log.heads().is_empty())
    }

    pub fn iter(&self) -> impl Iterator<Item = (Offset, TaskLog)> {
        self.by_task.iter().map(|(task, log)| (*task, log.unpack()))
    }

    pub(super) fn tasks_in(&self, first: Offset, end: Offset) -> impl Iterator<Item = Offset> {
        self.by_task.range(first..end.max(first)).map(|(task, _)| *task)
    }

    pub fn spawn(&self, id: SpawnId) -> Option<&PendingSpawn> {
        self.spawns.get(&id)
    }

    /// Returns the pending spawns, in the order of each producer's sequence numbers.
    pub fn spawns(&self) -> impl Iterator<Item = (SpawnId, &PendingSpawn)> {
        self.spawns.iter().map(|(id, spawn)| (*id, spawn))
    }

    /// Returns the tasks whose cancellation has yet to be passed on to their children.
    pub fn cancellations(&self) -> impl Iterator<Item = (Offset, CancelledLog)> {
        self.cancellations.iter().map(|(task, log)| (*task, *log))
    }

    /// Returns the parent task of each pending spawn, pending cancellation and deferral that is due
    /// for publishing. The parent may have finished.
    pub fn owing_tasks(&self) -> impl Iterator<Item = Offset> {
        let spawning = self.spawns.values().map(|spawn| spawn.task);
        let deferring = self.deferrals.due().map(|(id, _)| id.task);
        spawning.chain(self.cancellations.keys().copied()).chain(deferring)
    }

    /// Returns whether the step log that recorded a pending spawn has ended, because its task has
    /// finished or started over.
    pub fn is_orphaned(&self, spawn: &PendingSpawn) -> bool {
        spawn.is_detached || !self.contains(spawn.task)
    }

    /// Returns the lowest offset of the steps topic that must be retained: for a task's step log,
    /// for deferred tasks, or for a pending spawn, cancellation or handover.
    pub fn oldest_record(&self) -> Option<Offset> {
        let logs = self.oldest_kept(LogKind::Steps).into_iter();
        let spawns = self.spawns.values().map(|spawn| spawn.record);
        let deferrals = self.deferrals.iter().map(|(_, deferral)| deferral.spawn.record);
        let cancellations = self.cancellations.values().map(|log| log.oldest);
        let handovers = self.handovers.values().map(|handover| handover.oldest);
        let first_logs = self.first_logs.values().filter_map(|first| Some(first.log.steps?.oldest));
        let pending = spawns.chain(cancellations).chain(handovers);
        logs.chain(first_logs).chain(deferrals).chain(pending).min()
    }

    /// Returns the lowest record of the output topic that a workflow needs.
    pub fn oldest_output(&self) -> Option<Offset> {
        self.oldest_kept(LogKind::Output)
    }

    /// Returns an upper bound of the table's size in the journal.
    pub fn bytes(&self) -> usize {
        self.log_bytes
            + SPAWN_BYTES * self.spawns.len()
            + CANCELLED_BYTES * self.cancellations.len()
            + handover::HANDOVER_BYTES * self.handovers.len()
            + self.first_logs.values().map(FirstLog::bytes).sum::<usize>()
            + self.deferrals.bytes()
    }

    pub(super) fn set(&mut self, task: Offset, log: &TaskLog) {
        self.log_bytes += log.bytes();
        if let Some(replaced) = self.by_task.insert(task, PackedLog::new(log)) {
            self.log_bytes -= replaced.unpack().bytes();
        }
    }

    pub(super) fn set_spawn(&mut self, id: SpawnId, spawn: Option<PendingSpawn>) {
        match spawn {
            Some(spawn) => self.spawns.insert(id, spawn),
            None => self.spawns.remove(&id),
        };
    }

    pub(super) fn set_cancellation(&mut self, task: Offset, log: Option<CancelledLog>) {
        match log {
            Some(log) => self.cancellations.insert(task, log),
            None => self.cancellations.remove(&task),
        };
    }

    pub(super) fn finish(&mut self, first: Offset, end: Offset) {
        // The engine has normally journaled what happens to a task's successor, signals and
        // deferred tasks by now. The exceptions, handled here, are tasks finished by a gap in the
        // log or by a dead letter's journal frame.
        let lost = ParentEnd::Unacked(EndReason::Discarded(DiscardReason::Lost));
        for (task, handover) in self.missing_handovers(first, end, lost) {
            self.handovers.insert(task, handover);
        }
        self.by_task.remove_range(first, end, |log| self.log_bytes -= log.unpack().bytes());
        if !self.deferrals.is_empty() {
            self.deferrals.end(first, end, lost);
        }
    }

    pub(super) fn snapshot_steps(&self) -> impl Iterator<Item = TaskStep> {
        let logs = self.iter().map(|(task, log)| TaskStep::Logged(task, Box::new(log)));
        let spawns = self.spawns().map(|(id, spawn)| TaskStep::Spawning(id, Some(*spawn)));
        let first_logs = self
            .first_logs(Offset(0))
            .map(|(task, log)| TaskStep::Beginning(task, Some(Box::new(log.clone()))));
        let pending = spawns.chain(self.cancellation_steps()).chain(self.handover_steps());
        self.deferrals.snapshot_steps().chain(logs).chain(pending).chain(first_logs)
    }

    pub(super) fn cancellation_steps(&self) -> impl Iterator<Item = TaskStep> {
        self.cancellations().map(|(task, log)| TaskStep::Cancelling(task, Some(log)))
    }
}
