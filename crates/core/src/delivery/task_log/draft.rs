//! Validates new entries for a task's step log and output before they are written.
//!
//! A *draft* is an uncommitted append, which adds at most one record each to a task's step log and
//! output. The broker writes those records, gives the draft their offsets, and commits it. A draft
//! that is never committed changes nothing.

use super::deferral::{DEFERRAL_BYTES, Deferral, DeferralId, DeferralTerms};
use super::{
    CHAIN_BYTES, Chain, Emitted, EntryRole, LOG_STATE_BYTES, LogKind, LogVersion, OUTPUT_LEN_MAX,
    PendingSpawn, RecordLinks, SPAWN_BYTES, STEP_LOG_LEN_MAX, SpawnId, StepCounts,
    TASK_LOG_BYTES_MAX, TaskLog,
};
use crate::delivery::AttemptId;
use crate::delivery::records::TaskStep;
use crate::ids::Offset;
use crate::task::KeyHash;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Why entries are refused. Only `Busy` is worth another try.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefusalKind {
    StepTooLarge,
    StepLogFull,
    OutputTooLarge,
    IndexGap,
    PermissionDenied,
    Invalid,
    Unsupported,
    Busy,
}

impl RefusalKind {
    /// Returns the error type that clients see.
    pub fn as_str(self) -> &'static str {
        match self {
            RefusalKind::StepTooLarge => "StepTooLarge",
            RefusalKind::StepLogFull => "StepLogFull",
            RefusalKind::OutputTooLarge => "OutputTooLarge",
            RefusalKind::IndexGap => "IndexGap",
            RefusalKind::PermissionDenied => "PermissionDenied",
            RefusalKind::Invalid => "Invalid",
            RefusalKind::Unsupported => "Unsupported",
            RefusalKind::Busy => "Busy",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogRefusal {
    pub kind: RefusalKind,
    pub message: String,
}

impl LogRefusal {
    pub fn new(kind: RefusalKind, message: impl Into<String>) -> LogRefusal {
        LogRefusal { kind, message: message.into() }
    }
}

/// The record that an append adds to a task's step log or to its output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Addition {
    entries: u32,
    bytes: u32,
    record: Option<Offset>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct NewSpawn {
    id: SpawnId,
    index: u32,
    position: u32,
}

/// Entries that are about to be appended to the logs of one task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogDraft {
    task: Offset,
    /// The delivery that appends. `None` for a client or the broker.
    author: Option<AttemptId>,
    base: Option<TaskLog>,
    counts: StepCounts,
    /// The number of output records that the appending delivery has emitted.
    emitted: u32,
    /// The new record of the step log and of the output, indexed by [`LogKind`].
    added: [Addition; 2],
    spawns: Vec<NewSpawn>,
    deferrals: Vec<(NewSpawn, DeferralTerms)>,
    /// The digests of the deferrals that the new entries withdraw.
    withdrawn: BTreeSet<KeyHash>,
    confirmed: Option<SpawnId>,
    is_acceptance: bool,
    keeps_output: bool,
    tracks_signals: bool,
    has_successor: bool,
    /// The sender of an appended signal, and in `detail` its description. Both are shown in the
    /// task's events.
    pub(in crate::delivery) principal: Arc<str>,
    pub(in crate::delivery) detail: Arc<str>,
}

impl LogDraft {
    /// Begins an append to a task's logs, whose current state is `base`. It does not check that
    /// `author` holds the lease.
    pub fn new(task: Offset, base: Option<&TaskLog>, author: Option<AttemptId>) -> LogDraft {
        let log = base.copied().unwrap_or_default();
        let is_same_delivery = author.is_some_and(|author| {
            author.number == log.emitted.attempt && author.epoch == log.emitted.epoch
        });
        LogDraft {
            task,
            author,
            base: base.copied(),
            counts: log.counts,
            emitted: if is_same_delivery { log.emitted.records } else { 0 },
            added: Default::default(),
            spawns: Vec::new(),
            deferrals: Vec::new(),
            withdrawn: BTreeSet::new(),
            confirmed: None,
            is_acceptance: false,
            keeps_output: log.keeps_output,
            tracks_signals: log.tracks_signals,
            has_successor: false,
            principal: Arc::default(),
            detail: Arc::default(),
        }
    }

    pub fn task(&self) -> Offset {
        self.task
    }

    pub fn author(&self) -> Option<AttemptId> {
        self.author
    }

    /// Returns the version that the step log had before this append.
    pub fn version(&self) -> LogVersion {
        self.base.unwrap_or_default().version()
    }

    pub fn confirmed_spawn(&self) -> Option<SpawnId> {
        self.confirmed
    }

    /// Returns whether this append spawns child tasks or defers tasks.
    pub fn has_spawns(&self) -> bool {
        !self.spawns.is_empty() || !self.deferrals.is_empty()
    }

    pub fn deferrals(&self) -> impl Iterator<Item = (DeferralId, DeferralTerms)> {
        let id = |entry: &NewSpawn| DeferralId { task: self.task, entry: entry.id };
        self.deferrals.iter().map(move |(entry, terms)| (id(entry), *terms))
    }

    /// Returns the number of signals in the step log, including those of this append.
    pub fn signals(&self) -> u32 {
        self.counts.signals
    }

    pub(in crate::delivery) fn has_signal(&self) -> bool {
        self.counts.signals > self.base.map_or(0, |log| log.counts.signals)
    }

    /// Returns whether this append releases a task that is on hold because its workflow code has
    /// changed. A worker's new entry does that, and so does accepting the change.
    pub(in crate::delivery) fn ends_hold(&self) -> bool {
        self.is_acceptance || self.counts.recorded > self.base.map_or(0, |log| log.counts.recorded)
    }

    /// Returns the backward links of the record that this append adds to the step log or the
    /// output.
    pub fn links(&self, kind: LogKind) -> RecordLinks {
        RecordLinks::after(self.chain(kind))
    }

    fn chain(&self, kind: LogKind) -> Option<&Chain> {
        self.base.as_ref()?.chain(kind)
    }

    fn len(&self, kind: LogKind) -> u32 {
        let before = self.chain(kind).map_or(0, |chain| chain.len);
        before.saturating_add(self.added[kind as usize].entries)
    }

    /// Returns whether a log has room for this many more bytes.
    pub fn has_room(&self, kind: LogKind, bytes: u32) -> bool {
        let before = self.chain(kind).map_or(0, |chain| chain.bytes);
        let total = before.saturating_add(self.added[kind as usize].bytes).saturating_add(bytes);
        total <= TASK_LOG_BYTES_MAX
    }

    /// Returns how much the draft adds to the topic's saved task state, in bytes.
    pub fn state_bytes(&self) -> usize {
        let begins =
            |kind: &LogKind| self.chain(*kind).is_none() && self.added[*kind as usize].entries > 0;
        let chains = LogKind::ALL.into_iter().filter(begins).count();
        let log = if self.base.is_none() && chains > 0 { LOG_STATE_BYTES } else { 0 };
        log + CHAIN_BYTES * chains
            + SPAWN_BYTES * self.spawns.len()
            + DEFERRAL_BYTES * self.deferrals.len()
    }

    fn grow(&mut self, kind: LogKind, bytes: u32) {
        let added = &mut self.added[kind as usize];
        added.entries += 1;
        added.bytes = added.bytes.saturating_add(bytes);
    }

    fn push(&mut self, role: EntryRole, bytes: u32) {
        self.grow(LogKind::Steps, bytes);
        self.counts.add(self.len(LogKind::Steps), role, bytes);
    }

    fn check_step_room(&self, entries: u32, bytes: u32) -> Result<(), LogRefusal> {
        let reserved = self.counts.unconfirmed.saturating_add(self.counts.open_children());
        let len = self.len(LogKind::Steps).saturating_add(reserved).saturating_add(entries);
        if len <= STEP_LOG_LEN_MAX && self.has_room(LogKind::Steps, bytes) {
            return Ok(());
        }
        Err(LogRefusal::new(
            RefusalKind::StepLogFull,
            format!(
                "the task's step log would exceed {STEP_LOG_LEN_MAX} entries, counting one for \
                 each child, or {} MiB; continue in a new task",
                TASK_LOG_BYTES_MAX >> 20
            ),
        ))
    }

    /// Adds a worker's step or spawn. Returns false for a repeat, which is not written again.
    ///
    /// # Errors
    /// `IndexGap` or `StepLogFull`.
    pub fn add_step(
        &mut self,
        index: u32,
        role: EntryRole,
        bytes: u32,
    ) -> Result<bool, LogRefusal> {
        if !is_next(index, self.counts.recorded)? {
            return Ok(false);
        }
        if let EntryRole::Spawn { id, children } = role {
            // Reserve entries for the spawn, its `spawned` confirmation and each child's outcome.
            self.check_step_room(children.saturating_add(2), bytes)?;
            self.spawns.push(NewSpawn { id, index, position: self.len(LogKind::Steps) + 1 });
        } else {
            self.check_step_room(1, bytes)?;
        }
        self.push(role, bytes);
        Ok(true)
    }

    /// Notes that the step which was added last defers tasks.
    pub fn add_deferral(&mut self, id: SpawnId, terms: DeferralTerms) {
        let index = self.counts.recorded.saturating_sub(1);
        self.deferrals.push((NewSpawn { id, index, position: self.len(LogKind::Steps) }, terms));
    }

    /// Notes that the step which was added last withdraws the task's deferrals with this digest.
    pub fn withdraw_deferral(&mut self, digest: KeyHash) {
        self.deferrals.retain(|(_, terms)| terms.digest != digest);
        self.withdrawn.insert(digest);
    }

    pub(in crate::delivery) fn withdrawn(&self) -> &BTreeSet<KeyHash> {
        &self.withdrawn
    }

    /// Adds a record of output. Returns false for a repeat, which is not written again.
    ///
    /// # Errors
    /// `IndexGap` or `OutputTooLarge`.
    pub fn add_output(&mut self, index: u32, bytes: u32) -> Result<bool, LogRefusal> {
        if !is_next(index, self.emitted)? {
            return Ok(false);
        }
        if self.len(LogKind::Output) >= OUTPUT_LEN_MAX || !self.has_room(LogKind::Output, bytes) {
            let message = format!(
                "the task's output would exceed {OUTPUT_LEN_MAX} records or {} MiB",
                TASK_LOG_BYTES_MAX >> 20
            );
            return Err(LogRefusal::new(RefusalKind::OutputTooLarge, message));
        }
        self.emitted += 1;
        self.grow(LogKind::Output, bytes);
        Ok(true)
    }

    /// Keeps the task's output from expiring while the task is unfinished, from this append on.
    pub fn keep_output(&mut self) {
        self.keeps_output = true;
    }

    pub fn keeps_output(&self) -> bool {
        self.keeps_output
    }

    /// Has the task's unconsumed signals passed on or reported when it ends.
    pub fn track_signals(&mut self) {
        self.tracks_signals = true;
    }

    /// Adds the worker's entry that names the task's successor. Even a full step log accepts it,
    /// because continuing in a successor is how a task gets an empty log.
    ///
    /// # Errors
    /// `IndexGap`, also for an index that another entry has: the ack alone would end the chain.
    pub fn add_successor(&mut self, index: u32, bytes: u32) -> Result<(), LogRefusal> {
        if !is_next(index, self.counts.recorded)? {
            let message = format!("its index is {index}, which an earlier entry has");
            return Err(LogRefusal::new(RefusalKind::IndexGap, message));
        }
        if self.base.is_some_and(|log| log.has_successor) {
            self.check_step_room(1, bytes)?;
        }
        self.push(EntryRole::Step, bytes);
        self.has_successor = true;
        Ok(())
    }

    /// Adds the signal `name` of the principal `by`.
    ///
    /// # Errors
    /// `StepLogFull`, also if signals would take more than half of the log.
    pub fn add_signal(&mut self, name: &str, by: &str, bytes: u32) -> Result<(), LogRefusal> {
        if self.counts.signals >= STEP_LOG_LEN_MAX / 2
            || self.counts.signal_bytes.saturating_add(bytes) > TASK_LOG_BYTES_MAX / 2
        {
            let message = format!(
                "the task's signals would exceed {} entries or {} MiB",
                STEP_LOG_LEN_MAX / 2,
                TASK_LOG_BYTES_MAX >> 21
            );
            return Err(LogRefusal::new(RefusalKind::StepLogFull, message));
        }
        self.check_step_room(1, bytes)?;
        self.push(EntryRole::Signal, bytes);
        self.principal = by.into();
        self.detail = format!("signal {name:?}").into();
        Ok(())
    }

    /// Adds the signal with which the principal `by` accepts the code change for which the task is
    /// held. The limit on clients' signals does not apply to it.
    ///
    /// # Errors
    /// `StepLogFull`.
    pub fn add_acceptance(&mut self, by: &str, bytes: u32) -> Result<(), LogRefusal> {
        self.check_step_room(1, bytes)?;
        self.push(EntryRole::Signal, bytes);
        self.is_acceptance = true;
        self.principal = by.into();
        self.detail = "change accepted".into();
        Ok(())
    }

    /// Adds the entry that confirms that a spawn's children are published. The spawn has reserved
    /// log capacity for it. One append confirms at most one spawn.
    pub fn add_spawned(&mut self, id: SpawnId, index: u32, bytes: u32) {
        self.push(EntryRole::Spawned { index }, bytes);
        self.confirmed = Some(id);
    }

    /// Adds a child task's outcome, in the step log entry that was reserved when the child was
    /// spawned. The caller must keep the outcome small unless the log [has
    /// capacity](Self::has_room) for it.
    ///
    /// # Errors
    /// `Invalid` if every child has its outcome.
    pub fn add_outcome(&mut self, bytes: u32) -> Result<(), LogRefusal> {
        if self.counts.open_children() == 0 {
            return Err(LogRefusal::new(RefusalKind::Invalid, "every child has its outcome"));
        }
        self.push(EntryRole::Outcome, bytes);
        Ok(())
    }

    /// Sets the offset at which the new record of the step log or the output was written.
    pub fn place(&mut self, kind: LogKind, record: Offset) {
        self.added[kind as usize].record = Some(record);
    }

    /// Returns the offset of the new record of the step log or the output, once `place` has set it.
    pub fn record(&self, kind: LogKind) -> Option<Offset> {
        self.added[kind as usize].record
    }

    /// Returns the journal steps that make the new entries part of the task's logs. Returns `None`
    /// if the logs have changed since this append began, or if a record's offset has not been set.
    pub fn commit(&self, current: Option<&TaskLog>) -> Option<Vec<TaskStep>> {
        let mut log = current.copied().unwrap_or_default();
        if log.heads() != self.base.unwrap_or_default().heads() {
            return None;
        }
        let [steps, output] = self.added;
        let mut journal = Vec::new();
        if steps.entries > 0 {
            let record = steps.record?;
            log.steps =
                Some(Chain::extended(log.steps.as_ref(), record, steps.entries, steps.bytes));
            log.counts = self.counts;
            log.tracks_signals = self.tracks_signals;
            if let Some(author) = self.author {
                log.has_successor = self.has_successor;
                log.retry_base = author.number.saturating_sub(1);
            }
            for &NewSpawn { id, index, position } in &self.spawns {
                let spawn = PendingSpawn::at(self.task, index, position, record);
                journal.push(TaskStep::Spawning(id, Some(spawn)));
            }
            for &(NewSpawn { id, index, position }, terms) in &self.deferrals {
                let spawn = PendingSpawn::at(self.task, index, position, record);
                let id = DeferralId { task: self.task, entry: id };
                journal.push(TaskStep::deferring(id, Some(Deferral { terms, spawn })));
            }
            journal.extend(self.confirmed.map(|id| TaskStep::Spawning(id, None)));
        }
        if output.entries > 0 {
            let author = self.author?;
            let chain = log.output.as_ref();
            log.output = Some(Chain::extended(chain, output.record?, output.entries, output.bytes));
            log.keeps_output = self.keeps_output;
            log.emitted =
                Emitted { attempt: author.number, epoch: author.epoch, records: self.emitted };
        }
        if steps.entries > 0 || output.entries > 0 {
            journal.push(TaskStep::Logged(self.task, Box::new(log)));
        }
        Some(journal)
    }
}

/// Returns true if an entry's `index` is the `next` expected one, and false if it is earlier. A
/// later index is an error.
fn is_next(index: u32, next: u32) -> Result<bool, LogRefusal> {
    if index > next {
        let message = format!("its index is {index}, but the next one is {next}");
        return Err(LogRefusal::new(RefusalKind::IndexGap, message));
    }
    Ok(index == next)
}
