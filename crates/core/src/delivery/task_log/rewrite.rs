//! Builds a whole step log that replaces a task's current one: a copy of it, or what a retry takes
//! over from its failed task.

use super::deferral::{Deferral, DeferralId, DeferralTerms};
use super::{
    Chain, EntryRole, FirstLog, LogHead, PendingSpawn, Predecessor, RecordLinks, SpawnId,
    StepCounts, TaskLog,
};
use crate::delivery::records::TaskStep;
use crate::ids::Offset;
use crate::task::KeyHash;
use std::collections::BTreeMap;

/// A step log whose records are being written. It changes nothing until it is committed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogRewrite {
    task: Offset,
    /// The expected end of the task's current step log. The rewrite is not committed if the log
    /// ends elsewhere.
    expected: Option<LogHead>,
    chain: Option<Chain>,
    counts: StepCounts,
    /// The spawns of child tasks that no `spawned` entry has confirmed yet, by their index in the
    /// step log.
    unconfirmed: BTreeMap<u32, (SpawnId, PendingSpawn)>,
    deferrals: BTreeMap<DeferralId, Deferral>,
    /// The deferred tasks whose step log entries were removed by a retry, as a map from the entry's
    /// content hash to its key in `deferrals`.
    detached: BTreeMap<KeyHash, DeferralId>,
    tracks_signals: bool,
}

impl LogRewrite {
    pub fn new(task: Offset, expected: Option<LogHead>) -> LogRewrite {
        LogRewrite {
            task,
            expected,
            chain: None,
            counts: StepCounts::default(),
            unconfirmed: BTreeMap::new(),
            deferrals: BTreeMap::new(),
            detached: BTreeMap::new(),
            tracks_signals: false,
        }
    }

    /// Tracks the signals in the new step log, so that unconsumed ones are passed on or reported
    /// when the task ends. See [`LogDraft::track_signals`](super::LogDraft::track_signals).
    pub fn track_signals(&mut self) {
        self.tracks_signals = true;
    }

    /// Converts the new log into the initial step log of a task that is about to be published, and
    /// has no offset yet.
    pub fn into_first(self, predecessor: Option<Predecessor>) -> FirstLog {
        let deferrals = self.deferrals.iter().map(|(id, deferral)| (id.entry, *deferral)).collect();
        FirstLog { log: self.replacing(TaskLog::default()), deferrals, predecessor }
    }

    fn replacing(&self, before: TaskLog) -> TaskLog {
        TaskLog {
            steps: self.chain,
            counts: self.counts,
            is_rewritten: true,
            tracks_signals: (before.tracks_signals || self.tracks_signals)
                && self.counts.signals > 0,
            has_successor: false,
            ..before
        }
    }

    pub fn task(&self) -> Offset {
        self.task
    }

    pub fn first_record(&self) -> Option<Offset> {
        self.chain.map(|chain| chain.oldest)
    }

    /// Returns the links to earlier records that the new step log's next record must carry.
    pub fn links(&self) -> RecordLinks {
        RecordLinks::after(self.chain.as_ref())
    }

    /// Adds the record that was written at `record`, given the role and the size of each entry.
    pub fn add_record(&mut self, record: Offset, entries: &[(EntryRole, u32)]) {
        let mut total_bytes = 0_u32;
        for (position, &(role, bytes)) in (self.links().first..).zip(entries) {
            match role {
                EntryRole::Spawn { id, .. } => {
                    let index = self.counts.recorded;
                    let spawn = PendingSpawn::at(self.task, index, position, record);
                    self.unconfirmed.insert(index, (id, spawn));
                }
                EntryRole::Spawned { index } => _ = self.unconfirmed.remove(&index),
                EntryRole::Step | EntryRole::Signal | EntryRole::Outcome => {}
            }
            self.counts.add(position, role, bytes);
            total_bytes = total_bytes.saturating_add(bytes);
        }
        let len = entries.len() as u32;
        self.chain = Some(Chain::extended(self.chain.as_ref(), record, len, total_bytes));
    }

    /// Registers a step log entry, in the record added last, that defers tasks until this task
    /// ends. `is_detached` means that a retry has removed the entry from the log; a later identical
    /// entry then replaces it.
    pub fn add_deferral(
        &mut self,
        id: SpawnId,
        terms: DeferralTerms,
        index: u32,
        position: u32,
        is_detached: bool,
    ) {
        let Some(chain) = self.chain else { return };
        let spawn = PendingSpawn::at(self.task, index, position, chain.last.record);
        let spawn = PendingSpawn { is_detached, ..spawn };
        if let Some(replaced) = self.detached.remove(&terms.digest) {
            self.deferrals.remove(&replaced);
        }
        let id = DeferralId { task: self.task, entry: id };
        if is_detached {
            self.detached.insert(terms.digest, id);
        }
        self.deferrals.insert(id, Deferral { terms, spawn });
    }

    /// Registers a step log entry that withdraws the earlier deferrals with this digest.
    pub fn withdraw_deferral(&mut self, digest: KeyHash) {
        self.deferrals.retain(|_, deferral| deferral.terms.digest != digest);
        self.detached.remove(&digest);
    }

    pub fn deferral_ids(&self) -> impl Iterator<Item = DeferralId> {
        self.deferrals.keys().copied()
    }

    pub(in crate::delivery) fn has_deferral(&self, id: DeferralId) -> bool {
        self.deferrals.contains_key(&id)
    }

    /// Returns whether the new log is one that a retry inherits from its failed task.
    pub(in crate::delivery) fn is_inherited(&self) -> bool {
        self.expected.is_none()
    }

    /// Returns whether the new log is no mere copy of the one that it replaces.
    pub(in crate::delivery) fn changes_entries(&self) -> bool {
        self.chain.map(|chain| chain.len) != self.expected.map(|head| head.len)
    }

    /// Returns whether the new log lacks entries of the one that it replaces.
    pub(in crate::delivery) fn is_cut(&self) -> bool {
        self.expected.is_some() && self.changes_entries()
    }

    pub(in crate::delivery) fn has_pending(&self, spawn: SpawnId) -> bool {
        self.unconfirmed.values().any(|(id, _)| *id == spawn)
    }

    /// Returns the journal entries that install the new step log. Returns `None` if the current log
    /// has changed since the rewrite began, or if a retry would inherit a log for the second time.
    pub fn commit(&self, current: Option<&TaskLog>) -> Option<Vec<TaskStep>> {
        let before = current.copied().unwrap_or_default();
        if before.heads().steps != self.expected
            || (self.expected.is_none() && !before.may_inherit())
        {
            return None;
        }
        let log = self.replacing(before);
        let spawns =
            self.unconfirmed.values().map(|(id, spawn)| TaskStep::Spawning(*id, Some(*spawn)));
        let deferrals =
            self.deferrals.iter().map(|(id, deferral)| TaskStep::deferring(*id, Some(*deferral)));
        Some(spawns.chain(deferrals).chain([TaskStep::Logged(self.task, Box::new(log))]).collect())
    }
}
