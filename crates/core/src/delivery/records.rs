//! The journaled task state of a subscription: leases, checkpoints, deduplication keys and
//! outcomes.
//!
//! Invariant: each [`TaskStep`] overwrites the entry for its offset or key, so it is idempotent. A
//! finished message has no lease or checkpoint.

mod outcomes;
mod saved;

pub(super) use outcomes::ENDED_RANGES_MAX;
pub use outcomes::{EndedRange, OutcomeScope, Outcomes};
pub use saved::SavedTasks;

use super::lease_token::LeaseToken;
use super::notes::{TaskNote, TaskNotes};
use super::task_log::{
    CancelledLog, Deferral, DeferralId, FirstLog, Handover, LogTable, ParentEnd, PendingSpawn,
    SpawnId, TaskLog,
};
use crate::chunk_map::ChunkMap;
use crate::ids::{ConsumerId, Offset, WallMs};
use crate::lazy_box::{LazyBox, SharedDefault};
use crate::policy::RetryPolicy;
use crate::task::{DiscardReason, KeyHash, TaskState};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum number of individual messages for which a subscription remembers why they ended without
/// an ack. Beyond it, those with the lowest offsets are merged into [ranges](EndedRange).
pub(super) const END_REASONS_MAX: usize = 16_384;
/// The approximate journal size of a record with an offset and one other number.
pub(super) const SHORT_RECORD_BYTES: usize = 22;
/// The approximate journal size of a deduplication key, and of a lease without its key and root id.
const LONG_RECORD_BYTES: usize = 44;

/// A journaled change to the task state of a subscription.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TaskStep {
    /// The message at this offset was leased to a consumer. The lease lasts until the message is
    /// acked, fails or is given back.
    Leased(Offset, Lease),
    /// Records which authentication token holds the lease at this offset, until the lease ends.
    Held(Offset, LeaseToken),
    /// Replaces the checkpoint, status text and park state of the task at this offset.
    Saved(Offset, SavedTaskState),
    /// Records which task currently holds a deduplication key, or forgets the key if `None`.
    Dedup(KeyHash, Option<DedupEntry>),
    /// Records why the message at this offset ended without an ack, such as by cancellation.
    Ended(Offset, EndReason),
    /// The message at this offset has failed permanently.
    Rejected(Offset),
    /// Records why consecutive messages ended without an ack.
    EndedRange(EndedRange),
    /// The message at `offset` is a duplicate, and the one at `original` runs instead.
    Duplicated { offset: Offset, original: Offset },
    /// Replaces the subscription's [`OutcomeScope`].
    Scoped(OutcomeScope),
    /// Replaces the notes (who parked, answered or unblocked it) of the task at this offset.
    Noted(Offset, Arc<[TaskNote]>),
    /// The task at this offset has started, so its expiry time no longer applies.
    Started(Offset),
    /// Replaces the counts of lost workers, and the isolation state, of the task at this offset.
    Suspected(Offset, Suspicion),
    /// Records when the task at this offset is due, so that the time survives a restart: the end of
    /// its redelivery delay, or its scheduled time if it has had no attempt.
    RetriesAt(Offset, WallMs),
    /// Replaces the state of the step log and the output of the task at this offset.
    Logged(Offset, Box<TaskLog>),
    /// Records a spawn whose children are still to be published, or forgets it if `None`.
    Spawning(SpawnId, Option<PendingSpawn>),
    /// Records that the cancellation of the task at this offset is still to be passed on to its
    /// children, or forgets that if `None`.
    Cancelling(Offset, Option<CancelledLog>),
    /// Records tasks that are deferred to the end of their parent, or forgets them if `None`.
    Deferring(DeferralId, Option<Box<Deferral>>),
    /// Records that the finished task at this offset still has a successor to publish, or
    /// unconsumed signals to pass on or report. `None` clears the record.
    HandingOver(Offset, Option<Handover>),
    /// Records the initial step log of the new task at this offset, or forgets it if `None`.
    Beginning(Offset, Option<Box<FirstLog>>),
    /// Replaces the retry options of the worker that last got the task at this offset.
    Declared(Offset, RetryPolicy),
}

/// Tracks whether a task may be crashing its workers: how many it has lost, and how the next loss
/// is counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Suspicion {
    /// The number of attempts that ended because the worker was lost or the lease expired. Counting
    /// stops at two.
    pub deaths: u8,
    /// The number of leases that expired or lost their worker while the task was waiting to run (on
    /// standby), and so did not count as attempts.
    pub standby_deaths: u8,
    pub isolation: Isolation,
    /// Whether the current lease is on standby, in which losing the worker costs the task no
    /// attempt.
    pub is_standby: bool,
}

impl Suspicion {
    /// Returns this state after the current lease has ended. Only the counts of lost workers
    /// remain.
    pub(super) fn without_lease(self) -> Suspicion {
        Suspicion { isolation: Isolation::None, is_standby: false, ..self }
    }
}

/// Whether the worker that leases a task must run it alone in its process. The order of the
/// variants defines the stored codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Isolation {
    #[default]
    None,
    Unstarted,
    Started,
}

impl Isolation {
    pub const ALL: [Isolation; 3] = [Isolation::None, Isolation::Unstarted, Isolation::Started];
}

/// A consumer's exclusive, time-limited hold on a message. It is persisted, so it survives a
/// consumer reconnect and a broker restart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lease {
    /// The consumer that holds the lease.
    pub consumer: ConsumerId,
    /// The delivery attempt number.
    pub attempt: u32,
    /// Distinguishes this lease from other deliveries with the same attempt number.
    pub epoch: u32,
    /// When the lease was granted.
    pub since: WallMs,
    /// The expiry time set by the last persisted extension of the lease, or 0 if there was none. It
    /// applies again when the holder reconnects.
    pub until: WallMs,
    /// The message's ordering or fairness key, stored so that per-key limits apply before the
    /// message is read again after a restart.
    pub key: Arc<str>,
    /// The root id of the message's task tree, stored so that cancellation applies before the
    /// message is read again after a restart.
    pub root: Option<Arc<str>>,
}

/// The persisted state of a task that has not ended: its checkpoint, status text and park state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SavedTaskState {
    /// When a worker last saved a checkpoint or status, or 0 if none has.
    pub reported: WallMs,
    /// The human-readable progress text that the worker last reported.
    pub status: Arc<str>,
    /// The checkpoint to pass to the task's next delivery. Empty if there is none.
    pub checkpoint: Arc<[u8]>,
    /// The value with which the task was resumed. While it is parked, this is the default for when
    /// the park timeout expires.
    pub answer: Option<Arc<[u8]>>,
    /// Set while the task is parked (suspended until it is resumed).
    pub parked: Option<ParkState>,
    /// Whether the task's last park asked a yes-or-no question.
    pub is_yes_or_no: bool,
    /// Set while the task is held because its workflow code no longer fits its step log. The reason
    /// in `parked` is then empty.
    pub hold: Option<Arc<Hold>>,
}

/// Since when and why a task is held because its workflow code no longer fits its step log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hold {
    pub since: WallMs,
    pub reason: Arc<str>,
}

/// The journal size of a [`Hold`] without its reason.
pub const HOLD_BYTES: usize = 12;

/// The state of a parked task, which is suspended until it is resumed or times out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParkState {
    /// When the task was parked.
    pub since: WallMs,
    /// When the task resumes automatically, if it has a timeout.
    pub until: Option<WallMs>,
    /// A human-readable description of what the task is waiting for.
    pub reason: Arc<str>,
}

/// The state of one deduplication key: the offset of the latest task accepted with that key, and
/// how long it suppresses duplicates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DedupEntry {
    pub offset: Offset,
    /// An earlier message with the same deduplication key that must finish first.
    pub after: Option<Offset>,
    /// When the deduplication window ends.
    pub until: WallMs,
}

/// The reason why a message ended without being acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndReason {
    /// The task was cancelled, directly or through the root task that it descends from.
    Cancelled,
    /// The message was a duplicate, and another with the same deduplication key runs instead.
    Duplicate,
    /// The message exhausted its redeliveries and was copied to the dead-letter topic.
    DeadLettered,
    /// The message exhausted its redeliveries and was discarded by the `drop` policy.
    Dropped,
    /// The message was dead-lettered, and its dead letter was published to the topic again.
    Replayed,
    /// The message ended without an ack for a reason that no other variant covers.
    Discarded(DiscardReason),
}

impl From<DiscardReason> for EndReason {
    fn from(reason: DiscardReason) -> EndReason {
        EndReason::Discarded(reason)
    }
}

impl EndReason {
    /// Returns the state of a task that ended for this reason.
    pub fn state(self) -> TaskState {
        match self {
            EndReason::Cancelled => TaskState::Cancelled,
            EndReason::Duplicate => TaskState::Duplicate,
            EndReason::DeadLettered | EndReason::Replayed => TaskState::DeadLettered,
            EndReason::Dropped => TaskState::Dropped,
            EndReason::Discarded(_) => TaskState::Discarded,
        }
    }
}

impl Lease {
    /// Returns whether the lease has been extended, which shows that its consumer is working on the
    /// message.
    pub fn is_extended(&self) -> bool {
        self.until.0 > 0
    }

    fn text_bytes(&self) -> usize {
        self.key.len() + self.root.as_ref().map_or(0, |root| root.len())
    }
}

impl SavedTaskState {
    /// Returns the approximate size of this state's journal record, in bytes.
    pub fn bytes(&self) -> usize {
        let reason = self.parked.as_ref().map_or(0, |parked| parked.reason.len());
        let answer = self.answer.as_ref().map_or(0, |answer| answer.len());
        let hold = self.hold.as_ref().map_or(0, |hold| HOLD_BYTES + hold.reason.len());
        64 + self.status.len() + self.checkpoint.len() + answer + reason + hold
    }
}

/// The task state of one subscription, built by applying its [`TaskStep`]s.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TaskRecords {
    /// The persisted leases that consumers hold, by message offset.
    pub leases: BTreeMap<Offset, Lease>,
    /// Total size, in bytes, of the keys and root ids in `leases`.
    pub lease_text_bytes: usize,
    /// The authentication token of each lease's holder, where one is [recorded](TaskStep::Held).
    pub lease_tokens: BTreeMap<Offset, LeaseToken>,
    /// The checkpoint, status text and park state of tasks that have not ended, by message offset.
    pub saved: SavedTasks,
    /// For each deduplication key, the latest task accepted with it.
    pub keys: ChunkMap<KeyHash, DedupEntry>,
    /// Why each of the most recent messages that ended without an ack did so, by offset.
    pub end_reasons: BTreeMap<Offset, EndReason>,
    /// Why messages ended without an ack, for those too old for `end_reasons` and those that ended
    /// in bulk.
    pub outcomes: Outcomes,
    /// The unfinished messages that have failed permanently.
    pub rejected: BTreeMap<Offset, ()>,
    /// Who has parked, answered or unblocked the unfinished tasks.
    pub notes: TaskNotes,
    /// The unfinished tasks that are recorded as [started](TaskStep::Started).
    pub started: ChunkMap<Offset, ()>,
    /// The unfinished tasks that have lost a worker, or whose lease is on standby (losing the
    /// worker would cost no attempt).
    pub suspicions: LazyBox<BTreeMap<Offset, Suspicion>>,
    /// The [retry options](TaskStep::Declared) of the unfinished tasks that have their own.
    pub declared_retries: LazyBox<BTreeMap<Offset, RetryPolicy>>,
    /// The times at which tasks become due, kept across restarts. They are recorded for retries
    /// whose delay must not start over, and for delayed tasks when there are many of them.
    pub due_times: LazyBox<ChunkMap<Offset, WallMs>>,
    /// The step logs and the output of the unfinished tasks, and the pending spawns.
    pub logs: LazyBox<LogTable>,
}

impl SharedDefault for TaskRecords {
    fn shared_default() -> &'static TaskRecords {
        static EMPTY: TaskRecords = TaskRecords {
            leases: BTreeMap::new(),
            lease_text_bytes: 0,
            lease_tokens: BTreeMap::new(),
            saved: SavedTasks::EMPTY,
            keys: ChunkMap::new(),
            end_reasons: BTreeMap::new(),
            outcomes: Outcomes::EMPTY,
            rejected: BTreeMap::new(),
            notes: TaskNotes::new(),
            started: ChunkMap::new(),
            suspicions: LazyBox::UNALLOCATED,
            declared_retries: LazyBox::UNALLOCATED,
            due_times: LazyBox::UNALLOCATED,
            logs: LazyBox::UNALLOCATED,
        };
        &EMPTY
    }
}

impl TaskRecords {
    pub(super) fn apply(&mut self, step: &TaskStep) {
        match step.clone() {
            TaskStep::Leased(offset, lease) => {
                self.lease_text_bytes += lease.text_bytes();
                let replaced = self.leases.insert(offset, lease);
                self.lease_text_bytes -= replaced.map_or(0, |old| old.text_bytes());
            }
            TaskStep::Held(offset, token) => {
                if self.leases.contains_key(&offset) {
                    self.lease_tokens.insert(offset, token);
                }
            }
            TaskStep::Saved(offset, saved) => self.saved.set(offset, saved),
            TaskStep::Noted(offset, notes) => self.notes.set(offset, notes),
            TaskStep::Dedup(key, Some(entry)) => drop(self.keys.insert(key, entry)),
            TaskStep::Dedup(key, None) => drop(self.keys.remove(&key)),
            TaskStep::Rejected(offset) => _ = self.rejected.insert(offset, ()),
            TaskStep::Started(offset) => _ = self.started.insert(offset, ()),
            TaskStep::Suspected(offset, suspicion) => self.set_suspicion(offset, suspicion),
            TaskStep::Declared(offset, retry) => self.set_declared_retry(offset, retry),
            TaskStep::RetriesAt(offset, at) => _ = self.due_times.insert(offset, at),
            TaskStep::Logged(offset, log) => self.logs.set(offset, &log),
            TaskStep::Spawning(id, spawn) => self.logs.set_spawn(id, spawn),
            TaskStep::Cancelling(offset, log) => self.logs.set_cancellation(offset, log),
            TaskStep::HandingOver(offset, handover) => self.logs.set_handover(offset, handover),
            TaskStep::Beginning(offset, log) => {
                self.logs.set_first_log(offset, log.map(|log| *log))
            }
            TaskStep::Deferring(id, deferral) => {
                self.logs.deferrals.set(id, deferral.map(|deferral| *deferral));
            }
            TaskStep::Ended(offset, reason) => {
                // Trigger or drop the task's deferred tasks here too. A dead-lettered task ends in
                // the journal frame that stores its dead letter, before the engine can handle them.
                if let Some(logs) = self.logs.allocated_mut() {
                    logs.deferrals.end(offset, offset.next(), ParentEnd::Unacked(reason));
                }
                self.add_end_reason(offset, reason);
            }
            TaskStep::EndedRange(range) => self.add_ended_range(range),
            TaskStep::Duplicated { offset, original } => {
                self.outcomes.add_original(offset, original)
            }
            TaskStep::Scoped(scope) => self.outcomes.scope = Some(scope),
        }
    }

    fn set_suspicion(&mut self, offset: Offset, suspicion: Suspicion) {
        if suspicion == Suspicion::default() {
            self.suspicions.remove(&offset);
        } else {
            self.suspicions.insert(offset, suspicion);
        }
    }

    pub(super) fn set_declared_retry(&mut self, offset: Offset, retry: RetryPolicy) {
        if retry != RetryPolicy::default() {
            self.declared_retries.insert(offset, retry);
        } else if let Some(declared) = self.declared_retries.allocated_mut() {
            declared.remove(&offset);
        }
    }

    /// Ends a message's lease and its redelivery delay, with all that belongs to them.
    pub(super) fn end_lease(&mut self, offset: Offset) {
        if let Some(suspicion) = self.suspicions.get(&offset).copied() {
            self.set_suspicion(offset, suspicion.without_lease());
        }
        if let Some(due_times) = self.due_times.allocated_mut() {
            due_times.remove(&offset);
        }
        self.lease_tokens.remove(&offset);
        self.lease_text_bytes -= self.leases.remove(&offset).map_or(0, |lease| lease.text_bytes());
    }

    pub(super) fn finish(&mut self, first: Offset, end: Offset) {
        take_range(&mut self.leases, first, end, |old| self.lease_text_bytes -= old.text_bytes());
        take_range(&mut self.lease_tokens, first, end, drop);
        self.started.remove_range(first, end, drop);
        take_range(&mut self.rejected, first, end, drop);
        if let Some(suspicions) = self.suspicions.allocated_mut() {
            take_range(suspicions, first, end, drop);
        }
        if let Some(declared) = self.declared_retries.allocated_mut() {
            take_range(declared, first, end, drop);
        }
        if let Some(due_times) = self.due_times.allocated_mut() {
            due_times.remove_range(first, end, drop);
        }
        if let Some(logs) = self.logs.allocated_mut() {
            logs.finish(first, end);
        }
        self.notes.finish(first, end);
        self.saved.finish(first, end);
    }

    pub(super) fn snapshot_steps(&self) -> impl Iterator<Item = TaskStep> {
        let started = self.started.keys().copied().map(TaskStep::Started);
        let leases =
            self.leases.iter().map(|(offset, value)| TaskStep::Leased(*offset, value.clone()));
        let tokens =
            self.lease_tokens.iter().map(|(offset, token)| TaskStep::Held(*offset, *token));
        let saved = self.saved.iter().map(|(offset, value)| TaskStep::Saved(offset, value));
        let keys = self.keys.iter().map(|(key, value)| TaskStep::Dedup(*key, Some(*value)));
        let end_reasons =
            self.end_reasons.iter().map(|(offset, value)| TaskStep::Ended(*offset, *value));
        let rejected = self.rejected.keys().copied().map(TaskStep::Rejected);
        let suspicions =
            self.suspicions.iter().map(|(offset, value)| TaskStep::Suspected(*offset, *value));
        let due_times = self.due_times.iter().map(|(offset, at)| TaskStep::RetriesAt(*offset, *at));
        let declared =
            self.declared_retries.iter().map(|(offset, retry)| TaskStep::Declared(*offset, *retry));
        leases
            .chain(tokens)
            .chain(saved)
            .chain(self.notes.snapshot_steps())
            .chain(keys)
            .chain(end_reasons)
            .chain(self.outcomes.snapshot_steps())
            .chain(rejected)
            .chain(started)
            .chain(suspicions)
            .chain(declared)
            .chain(due_times)
            .chain(self.logs.snapshot_steps())
    }

    /// Returns the size of the state that counts against a topic's limit on saved task state.
    pub fn limited_bytes(&self) -> usize {
        self.saved.bytes() + self.logs.bytes()
    }

    /// Estimates the journal size of the snapshot.
    pub(super) fn stored_bytes(&self) -> usize {
        let short_records = self.lease_tokens.len()
            + self.end_reasons.len()
            + self.outcomes.record_count()
            + self.rejected.len()
            + self.started.len()
            + self.suspicions.len()
            + self.declared_retries.len()
            + self.due_times.len();
        short_records * SHORT_RECORD_BYTES
            + (self.leases.len() + self.keys.len()) * LONG_RECORD_BYTES
            + self.lease_text_bytes
            + self.notes.bytes()
            + self.limited_bytes()
    }

    /// Returns since when, until when and why the task at `offset` is parked (suspended), or `None`
    /// if it is not.
    pub fn parked(&self, offset: Offset) -> Option<&ParkState> {
        self.saved.parked(offset)
    }
}

/// Removes the entries in `first..end` and passes each value to `take`. Fast for the usual case of
/// an empty map.
#[inline]
pub(super) fn take_range<T>(
    map: &mut BTreeMap<Offset, T>,
    first: Offset,
    end: Offset,
    mut take: impl FnMut(T),
) {
    while !map.is_empty()
        && let Some((&offset, _)) = map.range(first..end).next()
        && let Some(taken) = map.remove(&offset)
    {
        take(taken);
    }
}
