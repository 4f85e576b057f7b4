//! Validates queued commands and splits the writes of a group commit into those acknowledged before
//! the fsync and those acknowledged after it. Writes to deleted or damaged topics and writes with a
//! stale epoch are rejected here.

use crate::error::AppendError;
use crate::format::frame::FRAME_HEADER_LEN;
use crate::journal::space::WritePriority;
use crate::shared::completion::Completions;
use crate::shared::{
    ConfirmRequest, LogCallback, OpenProducerRequest, WritePayload, WriteRequest, WriterCommand,
    complete,
};
use crate::topic::Topic;
use danube_core::intent::Persistence;
use danube_core::prefetch::CacheLines;
use danube_core::{Epoch, TopicId, WalSyncMode};
use std::collections::HashSet;
use std::sync::Arc;

/// Highest offset at which an append may start. The margin keeps offset arithmetic from
/// overflowing.
const OFFSET_MAX: u64 = u64::MAX - (1 << 40);

/// The commands of one group commit, partitioned by how they are processed.
#[derive(Default)]
pub(super) struct CommitPlan {
    /// Deleted topics that need a tombstone frame.
    pub deleted: Vec<Arc<Topic>>,
    /// Writes that become readable before the fsync. Those that need the fsync are [replicated
    /// during it](is_replicated_during_sync).
    pub before_sync: Vec<WriteRequest>,
    /// Writes that are acknowledged after the fsync.
    pub after_sync: Vec<WriteRequest>,
    /// Whether to start a new journal file after this group commit.
    pub roll: bool,
    /// Requests to start a new epoch for an idempotent producer, which run after the writes of this
    /// group commit.
    pub opens: Vec<OpenProducerRequest>,
    /// Requests to confirm earlier writes, which also run after those of this group commit.
    pub confirms: Vec<ConfirmRequest>,
    /// Whether to start a background sync.
    pub sync_soon: bool,
    /// Callbacks of explicit sync requests.
    pub syncs: Vec<LogCallback<u64, AppendError>>,
    /// Number of messages that are acknowledged without waiting for an fsync.
    pub early_messages: u64,
    /// Total size in bytes of the writes' frames, by priority.
    bytes: [u64; WritePriority::ALL.len()],
}

impl CommitPlan {
    /// Returns whether later writes may be written during this group's sync. They would overtake
    /// commands that run after the group, and delay topics that need no sync.
    pub fn can_overlap(&self) -> bool {
        self.before_sync.is_empty()
            && self.opens.is_empty()
            && self.confirms.is_empty()
            && self.syncs.is_empty()
            && !self.roll
            && self.after_sync.iter().all(can_overlap)
    }

    /// Returns the total size of the group's frames in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes.iter().sum::<u64>() + (self.deleted.len() * FRAME_HEADER_LEN) as u64
    }

    /// Returns the total size in bytes of the frames that have `priority`.
    pub fn bytes_of(&self, priority: WritePriority) -> u64 {
        self.bytes[priority as usize]
    }

    /// Removes the writes that the predicate selects and fails them with `error`.
    pub fn reject_if(
        &mut self,
        error: &AppendError,
        completions: &mut Completions,
        mut should_reject: impl FnMut(&WriteRequest) -> bool,
    ) {
        for writes in [&mut self.before_sync, &mut self.after_sync] {
            for write in writes.extract_if(.., |write| should_reject(write)) {
                self.bytes[WritePriority::of(&write) as usize] -= frame_len(&write.work) as u64;
                write.work.fail(error.clone(), completions);
            }
        }
    }
}

/// Partitions `commands` for a group commit and rejects invalid writes. The frames below
/// `durable_lsn` are synced.
pub(super) fn plan_commit(
    commands: Vec<WriterCommand>,
    durable_lsn: u64,
    completions: &mut Completions,
) -> CommitPlan {
    commands.iter().for_each(prefetch);
    let mut plan = CommitPlan::default();
    let count = commands.len();
    let mut waits_for_sync: HashSet<TopicId, foldhash::fast::RandomState> = HashSet::default();
    for command in commands {
        match command {
            WriterCommand::DeleteTopic(topic) => plan.deleted.push(topic),
            WriterCommand::Roll => plan.roll = true,
            WriterCommand::SyncSoon => plan.sync_soon = true,
            WriterCommand::Barrier(done) => completions.add(Some(done), Ok(())),
            WriterCommand::Open(open) => plan.opens.push(open),
            WriterCommand::Confirm(request) => plan.confirms.push(request),
            WriterCommand::SyncBelow { end, done } if end <= durable_lsn => {
                complete(Some(done), Ok(durable_lsn));
            }
            WriterCommand::Sync(done) | WriterCommand::SyncBelow { done, .. } => {
                plan.syncs.push(done);
            }
            WriterCommand::Write(mut write) => {
                if let Err(error) = check_write(&write) {
                    write.work.fail(error, completions);
                    continue;
                }
                plan.bytes[WritePriority::of(&write) as usize] += frame_len(&write.work) as u64;
                let waits = |(topic, _): (&Topic, Epoch)| waits_for_sync.contains(&topic.id);
                let needs_sync = write.sync == WalSyncMode::FsyncBatch;
                let jumps = !needs_sync && skips_lost_offsets(&write);
                if jumps {
                    // Override `async` mode, which would acknowledge at once: a topic's first write
                    // after a power loss must wait for an fsync.
                    write.sync = WalSyncMode::OsCacheFlush;
                }
                let late = jumps
                    || (needs_sync && !is_replicated_during_sync(&write))
                    || affected_topics(&write).any(waits);
                if late {
                    waits_for_sync.extend(affected_topics(&write).map(|(topic, _)| topic.id));
                } else if !needs_sync {
                    plan.early_messages += records(&write.work);
                }
                let part = if late { &mut plan.after_sync } else { &mut plan.before_sync };
                part.reserve(count - part.len());
                part.push(write);
            }
        }
    }
    plan
}

/// Returns whether `write` has its topic's first messages after a power loss. They must wait for an
/// fsync, or a second power loss could erase them and let the topic reuse their offsets.
fn skips_lost_offsets(write: &WriteRequest) -> bool {
    records(&write.work) > 0 && write.topic.state.lock().tail_lost
}

/// Prefetches the memory needed to encode the command's frame.
pub(super) fn prefetch(command: &WriterCommand) {
    let WriterCommand::Write(WriteRequest { topic, work, .. }) = command else { return };
    CacheLines::shared(topic).prefetch();
    match work {
        WritePayload::Append { batch, .. } => batch.lines().prefetch(),
        WritePayload::Record { payload, .. } => CacheLines::list(payload).prefetch(),
        WritePayload::Branch { .. } | WritePayload::State { .. } => {}
    }
}

/// Returns the number of messages that a write appends; 0 for writes of acks or metadata.
pub(crate) fn records(work: &WritePayload) -> u64 {
    match work {
        WritePayload::Append { batch, .. } => batch.len() as u64,
        WritePayload::Record { .. } | WritePayload::Branch { .. } | WritePayload::State { .. } => 0,
    }
}

/// Returns whether `write` allows pipelining, in which a group commit is written during the fsync
/// of the previous one. Imports and branches may be in neither group, because applying them changes
/// how the topic's next write is framed.
pub(super) fn can_overlap(write: &WriteRequest) -> bool {
    write.sync == WalSyncMode::FsyncBatch
        && matches!(
            write.work,
            WritePayload::Append { imported: None, .. } | WritePayload::Record { .. }
        )
}

/// Returns whether `write` is replicated in parallel with its local fsync, for which it must be
/// readable early. Its acknowledgement and its delivery still wait for replication, which completes
/// only after the fsync.
pub(super) fn is_replicated_during_sync(write: &WriteRequest) -> bool {
    if write.is_staged || !can_overlap(write) {
        return false;
    }
    let state = write.topic.state.lock();
    state.unreplicated.is_some() && state.persistence == Persistence::Tier
}

/// Checks that all topics of `write` accept writes at its epoch.
pub(super) fn check_write(write: &WriteRequest) -> Result<(), AppendError> {
    affected_topics(write).try_for_each(|(topic, epoch)| check_epoch(topic, epoch))
}

pub(super) fn check_epoch(topic: &Topic, epoch: Epoch) -> Result<(), AppendError> {
    let id = topic.id;
    let mut state = topic.state.lock();
    if state.deleted {
        Err(AppendError::TopicDeleted(id))
    } else if let Some(damage) = &state.damage {
        Err(AppendError::Damaged(damage.clone()))
    } else if epoch.0 < state.epoch {
        Err(AppendError::Fenced { topic: id, epoch, current: Epoch(state.epoch) })
    } else if state.next_free(false) > OFFSET_MAX {
        Err(AppendError::Exhausted(id))
    } else {
        state.epoch = epoch.0;
        CacheLines::end(&state.index).prefetch();
        CacheLines::end(&state.cached).prefetch();
        Ok(())
    }
}

/// Iterates over the topics that `write` modifies, with their epochs; its own topic comes first.
fn affected_topics(write: &WriteRequest) -> impl Iterator<Item = (&Topic, Epoch)> {
    let attached = match &write.work {
        WritePayload::Append { attached, .. } => attached.as_slice(),
        WritePayload::Record { .. } | WritePayload::Branch { .. } | WritePayload::State { .. } => {
            &[]
        }
    };
    let others = attached.iter().map(|progress| (&*progress.topic, progress.epoch));
    std::iter::once((&*write.topic, write.epoch)).chain(others)
}

/// Returns the size in bytes of the journal frame for a write, including the frame header.
pub(crate) fn frame_len(work: &WritePayload) -> usize {
    FRAME_HEADER_LEN
        + match work {
            WritePayload::Append { batch, .. } => batch.byte_len(),
            WritePayload::Record { payload, .. }
            | WritePayload::Branch { payload, .. }
            | WritePayload::State { payload, .. } => payload.len(),
        }
}
