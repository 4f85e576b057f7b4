//! Validates queued commands and partitions them into the two phases of a group commit. Writes to
//! deleted or damaged topics and writes with a stale epoch are rejected here.

use crate::error::AppendError;
use crate::format::frame::FRAME_HEADER_LEN;
use crate::journal::room::Priority;
use crate::shared::{Command, Done, Open, Work, Write, answer};
use crate::topic::Topic;
use danube_core::prefetch::Lines;
use danube_core::{Epoch, TopicId, WalSyncMode};
use std::collections::HashSet;
use std::sync::Arc;

/// Highest offset at which an append may start. The margin keeps offset arithmetic from
/// overflowing.
const OFFSET_MAX: u64 = u64::MAX - (1 << 40);

/// The commands of one group commit, partitioned by how they are processed.
#[derive(Default)]
pub(super) struct Sorted {
    /// Deleted topics that need a tombstone frame.
    pub deleted: Vec<Arc<Topic>>,
    /// Writes that are acknowledged without waiting for an fsync.
    pub early: Vec<Write>,
    /// Writes that are acknowledged after the fsync.
    pub late: Vec<Write>,
    /// Whether to start a new journal file after this group.
    pub roll: bool,
    /// Idempotent producers to open after this group's writes.
    pub opens: Vec<Open>,
    /// Whether to start a background sync.
    pub sync_soon: bool,
    /// Callbacks of explicit sync requests.
    pub syncs: Vec<Done<u64, AppendError>>,
}

impl Sorted {
    /// Iterates over the writes in journal order.
    pub fn writes(&self) -> impl Iterator<Item = &Write> {
        self.early.iter().chain(&self.late)
    }

    /// Returns the total size of the group's frames in bytes.
    pub fn bytes(&self) -> u64 {
        let bytes: usize = self.writes().map(|write| frame_len(&write.work)).sum();
        (bytes + self.deleted.len() * FRAME_HEADER_LEN) as u64
    }

    /// Returns the total size in bytes of the frames that have `priority`.
    pub fn bytes_of(&self, priority: Priority) -> u64 {
        let such = self.writes().filter(|write| Priority::of(&write.work) == priority);
        such.map(|write| frame_len(&write.work) as u64).sum()
    }

    /// Removes the writes that the predicate selects and fails them with `error`.
    pub fn refuse_if(&mut self, error: &AppendError, mut refused: impl FnMut(&Write) -> bool) {
        for writes in [&mut self.early, &mut self.late] {
            for write in writes.extract_if(.., |write| refused(write)) {
                write.work.refuse(error.clone());
            }
        }
    }
}

/// Partitions `commands` for a group commit and rejects invalid writes.
pub(super) fn sort(commands: Vec<Command>) -> Sorted {
    commands.iter().for_each(prefetch);
    let mut sorted = Sorted { early: Vec::with_capacity(commands.len()), ..Sorted::default() };
    let mut waits_for_sync: HashSet<TopicId, foldhash::fast::RandomState> = HashSet::default();
    for command in commands {
        match command {
            Command::Forget(topic) => sorted.deleted.push(topic),
            Command::Roll => sorted.roll = true,
            Command::SyncSoon => sorted.sync_soon = true,
            Command::Call(done) => answer(Some(done), Ok(())),
            Command::Open(open) => sorted.opens.push(open),
            Command::Sync(done) => sorted.syncs.push(done),
            Command::Write(write) => {
                let Some(write) = check_write(write) else { continue };
                let waits = |(topic, _): (&Topic, Epoch)| waits_for_sync.contains(&topic.id);
                let late = write.sync == WalSyncMode::FsyncBatch || concerned(&write).any(waits);
                if late {
                    waits_for_sync.extend(concerned(&write).map(|(topic, _)| topic.id));
                }
                if late { sorted.late.push(write) } else { sorted.early.push(write) }
            }
        }
    }
    sorted
}

/// Prefetches the memory needed to encode the command's frame.
fn prefetch(command: &Command) {
    let Command::Write(Write { topic, work, .. }) = command else { return };
    Lines::shared(topic).prefetch();
    match work {
        Work::Append { batch, .. } => batch.lines().prefetch(),
        Work::Record { payload, .. } => Lines::list(payload).prefetch(),
        Work::Branch { .. } | Work::State { .. } => {}
    }
}

/// Returns the number of messages in `work`.
pub(super) fn records(work: &Work) -> u64 {
    match work {
        Work::Append { batch, .. } => batch.len() as u64,
        Work::Record { .. } | Work::Branch { .. } | Work::State { .. } => 0,
    }
}

/// Returns `write` if all its topics accept writes at its epoch. Otherwise fails it and returns
/// `None`.
fn check_write(write: Write) -> Option<Write> {
    let checked = concerned(&write).try_for_each(|(topic, epoch)| check_epoch(topic, epoch));
    match checked {
        Ok(()) => Some(write),
        Err(error) => {
            write.work.refuse(error);
            None
        }
    }
}

fn check_epoch(topic: &Topic, epoch: Epoch) -> Result<(), AppendError> {
    let (id, mut state) = (topic.id, topic.state.lock());
    if state.deleted {
        Err(AppendError::Forgotten(id))
    } else if let Some(damage) = &state.damage {
        Err(AppendError::Damaged(damage.clone()))
    } else if epoch.0 < state.epoch {
        Err(AppendError::Fenced { topic: id, epoch, current: Epoch(state.epoch) })
    } else if state.next_free(false) > OFFSET_MAX {
        Err(AppendError::Exhausted(id))
    } else {
        state.epoch = epoch.0;
        Lines::end(&state.index).prefetch();
        Lines::end(&state.cached).prefetch();
        Ok(())
    }
}

/// Iterates over the topics that `write` modifies, with their epochs; its own topic comes first.
fn concerned(write: &Write) -> impl Iterator<Item = (&Topic, Epoch)> {
    let also = match &write.work {
        Work::Append { also, .. } => also.as_slice(),
        Work::Record { .. } | Work::Branch { .. } | Work::State { .. } => &[],
    };
    let others = also.iter().map(|(topic, epoch, _)| (&**topic, *epoch));
    std::iter::once((&*write.topic, write.epoch)).chain(others)
}

/// Returns the size in bytes of the frame for `work`, including the header.
pub(crate) fn frame_len(work: &Work) -> usize {
    FRAME_HEADER_LEN
        + match work {
            Work::Append { batch, .. } => batch.byte_len(),
            Work::Record { payload, .. }
            | Work::Branch { payload, .. }
            | Work::State { payload, .. } => payload.len(),
        }
}
