//! Validates queued commands and splits the writes of a group commit into those acknowledged before
//! the fsync and those acknowledged after it. Writes to deleted or damaged topics and writes with a
//! stale epoch are rejected here.

use crate::error::AppendError;
use crate::format::frame::FRAME_HEADER_LEN;
use crate::journal::space::WritePriority;
use crate::shared::{
    LogCallback, OpenProducerRequest, WritePayload, WriteRequest, WriterCommand, complete,
};
use crate::topic::Topic;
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
    /// Writes that are acknowledged without waiting for an fsync.
    pub before_sync: Vec<WriteRequest>,
    /// Writes that are acknowledged after the fsync.
    pub after_sync: Vec<WriteRequest>,
    /// Whether to start a new journal file after this group commit.
    pub roll: bool,
    /// Requests to start a new epoch for an idempotent producer, which run after the writes of this
    /// group commit.
    pub opens: Vec<OpenProducerRequest>,
    /// Whether to start a background sync.
    pub sync_soon: bool,
    /// Callbacks of explicit sync requests.
    pub syncs: Vec<LogCallback<u64, AppendError>>,
}

impl CommitPlan {
    /// Iterates over the writes in journal order.
    pub fn writes(&self) -> impl Iterator<Item = &WriteRequest> {
        self.before_sync.iter().chain(&self.after_sync)
    }

    /// Returns the total size of the group's frames in bytes.
    pub fn bytes(&self) -> u64 {
        let bytes: usize = self.writes().map(|write| frame_len(&write.work)).sum();
        (bytes + self.deleted.len() * FRAME_HEADER_LEN) as u64
    }

    /// Returns the total size in bytes of the frames that have `priority`.
    pub fn bytes_of(&self, priority: WritePriority) -> u64 {
        let matching = self.writes().filter(|write| WritePriority::of(&write.work) == priority);
        matching.map(|write| frame_len(&write.work) as u64).sum()
    }

    /// Removes the writes that the predicate selects and fails them with `error`.
    pub fn reject_if(
        &mut self,
        error: &AppendError,
        mut should_reject: impl FnMut(&WriteRequest) -> bool,
    ) {
        for writes in [&mut self.before_sync, &mut self.after_sync] {
            for write in writes.extract_if(.., |write| should_reject(write)) {
                write.work.fail(error.clone());
            }
        }
    }
}

/// Partitions `commands` for a group commit and rejects invalid writes.
pub(super) fn plan_commit(commands: Vec<WriterCommand>) -> CommitPlan {
    commands.iter().for_each(prefetch);
    let mut plan =
        CommitPlan { before_sync: Vec::with_capacity(commands.len()), ..CommitPlan::default() };
    let mut waits_for_sync: HashSet<TopicId, foldhash::fast::RandomState> = HashSet::default();
    for command in commands {
        match command {
            WriterCommand::DeleteTopic(topic) => plan.deleted.push(topic),
            WriterCommand::Roll => plan.roll = true,
            WriterCommand::SyncSoon => plan.sync_soon = true,
            WriterCommand::Barrier(done) => complete(Some(done), Ok(())),
            WriterCommand::Open(open) => plan.opens.push(open),
            WriterCommand::Sync(done) => plan.syncs.push(done),
            WriterCommand::Write(write) => {
                let Some(write) = check_write(write) else { continue };
                let waits = |(topic, _): (&Topic, Epoch)| waits_for_sync.contains(&topic.id);
                let late =
                    write.sync == WalSyncMode::FsyncBatch || affected_topics(&write).any(waits);
                if late {
                    waits_for_sync.extend(affected_topics(&write).map(|(topic, _)| topic.id));
                }
                if late { plan.after_sync.push(write) } else { plan.before_sync.push(write) }
            }
        }
    }
    plan
}

/// Prefetches the memory needed to encode the command's frame.
fn prefetch(command: &WriterCommand) {
    let WriterCommand::Write(WriteRequest { topic, work, .. }) = command else { return };
    CacheLines::shared(topic).prefetch();
    match work {
        WritePayload::Append { batch, .. } => batch.lines().prefetch(),
        WritePayload::Record { payload, .. } => CacheLines::list(payload).prefetch(),
        WritePayload::Branch { .. } | WritePayload::State { .. } => {}
    }
}

/// Returns the number of messages that a write appends; 0 for writes of acks or metadata.
pub(super) fn records(work: &WritePayload) -> u64 {
    match work {
        WritePayload::Append { batch, .. } => batch.len() as u64,
        WritePayload::Record { .. } | WritePayload::Branch { .. } | WritePayload::State { .. } => 0,
    }
}

/// Returns `write` if all its topics accept writes at its epoch. Otherwise fails it and returns
/// `None`.
fn check_write(write: WriteRequest) -> Option<WriteRequest> {
    let checked = affected_topics(&write).try_for_each(|(topic, epoch)| check_epoch(topic, epoch));
    match checked {
        Ok(()) => Some(write),
        Err(error) => {
            write.work.fail(error);
            None
        }
    }
}

fn check_epoch(topic: &Topic, epoch: Epoch) -> Result<(), AppendError> {
    let (id, mut state) = (topic.id, topic.state.lock());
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
    let others = attached.iter().map(|(topic, epoch, _)| (&**topic, *epoch));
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
