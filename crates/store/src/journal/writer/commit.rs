//! Syncs and acknowledges the writes that wait for an fsync. If more such writes are already
//! queued, they are written while the sync runs, and the next sync covers them.
//!
//! Invariant: nothing that follows a frame which waits for its sync is acknowledged, rejected or
//! visible before that frame. Any failure is therefore undone by one truncation.

use super::framed::{FramedWrite, roll_back};
use super::sorted::{can_overlap, check_write, is_replicated_during_sync, prefetch};
use super::{Writer, frame_len};
use crate::error::AppendError;
use crate::format::frame::JournalTip;
use crate::shared::WriterCommand;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Consecutive frames that are written and wait for the same fsync.
pub(super) struct PendingCommit {
    pub writes: Vec<FramedWrite>,
    /// The journal's tip before the first frame.
    pub tip: JournalTip,
    /// Sequence number of the frames' file.
    pub file: u64,
    /// Byte offset of the first frame.
    pub position: u64,
    pub bytes: u64,
    pub started: Duration,
}

impl Writer {
    /// Fsyncs the group commit `pending` and completes its writes. With `overlap`, also commits
    /// queued writes, as long as each group can be written during the previous group's fsync.
    pub(super) fn commit(&mut self, mut pending: PendingCommit, overlap: bool) {
        while !pending.writes.is_empty() {
            let queued = if overlap { self.take_overlapping(0) } else { Vec::new() };
            let end = self.tip;
            let sync =
                if queued.is_empty() { None } else { self.journal.start_overlapped_sync(end.lsn) };
            let Some(sync) = sync else {
                self.put_back(queued);
                return match self.sync(pending.bytes) {
                    Ok(()) => self.publish_commit(pending, end.lsn),
                    Err(error) => self.fail_commit(pending, &error),
                };
            };
            let mut next = PendingCommit {
                writes: Vec::new(),
                tip: end,
                file: pending.file,
                position: pending.position + pending.bytes,
                bytes: 0,
                started: pending.started,
            };
            let written = self.extend_commit(&mut next, queued);
            if let Err(error) = self.journal.finish_overlapped_sync(sync, written) {
                pending.writes.append(&mut next.writes);
                return self.fail_commit(pending, &error);
            }
            self.unsynced_messages = 0;
            self.publish_commit(pending, end.lsn);
            // This loop can run for a whole journal file, which must not look like a hung disk.
            self.shared.health.writer.record_progress();
            pending = PendingCommit { started: self.shared.options.clock.elapsed(), ..next };
            // Add what arrived during the sync, so that the group is as large as without overlap.
            let arrived = self.take_overlapping(pending.bytes);
            if let Err(error) = self.extend_commit(&mut pending, arrived) {
                return self.fail_commit(pending, &error);
            }
        }
    }

    /// Takes the queued commands that fill a group which already has `bytes`, if all can overlap.
    fn take_overlapping(&self, bytes: u64) -> Vec<WriterCommand> {
        let left = (self.shared.options.flush_max_batch_bytes as u64).saturating_sub(bytes);
        let room = left.min(self.journal.overlap_room()) as usize;
        self.shared.commands.take_if_all(
            room,
            |command| matches!(command, WriterCommand::Write(write) if can_overlap(write)),
        )
    }

    fn put_back(&self, commands: Vec<WriterCommand>) {
        self.shared.commands.put_back(commands, |command| match command {
            WriterCommand::Write(write) => frame_len(&write.work),
            _ => 0,
        });
    }

    /// Writes `commands` to the journal as part of the group commit `pending`. Stops at the first
    /// duplicate, invalid or replicated write, and requeues it and the rest. The result of a
    /// duplicate or invalid write may depend on an unfinished fsync, and a replicated write's
    /// upload would have to wait for two fsyncs.
    fn extend_commit(
        &mut self,
        pending: &mut PendingCommit,
        commands: Vec<WriterCommand>,
    ) -> Result<(), AppendError> {
        commands.iter().for_each(prefetch);
        self.group.clear(true);
        // The topics do not know the time of their unpublished frames yet.
        self.now = self.now.max(self.shared.options.clock.wall().0);
        pending.writes.reserve(commands.len());
        let start = pending.position + pending.bytes;
        let mut commands = commands.into_iter();
        while let Some(WriterCommand::Write(write)) = commands.as_slice().first()
            && check_write(write).is_ok()
            && !is_replicated_during_sync(write)
            && let Ok(placement) = self.place(write)
            && let Some(WriterCommand::Write(write)) = commands.next()
        {
            pending.writes.push(self.frame(write, placement, pending.file, start));
        }
        self.put_back(commands.collect());
        if self.group.frames() > 0 {
            self.journal.write_ahead(&self.group)?;
            self.count_group();
            pending.bytes += self.group.len();
        }
        Ok(())
    }

    /// Fsyncs a group commit whose writes are already visible to readers. If the fsync fails, the
    /// frames are rewritten with the same sequence numbers, because replicas may already have them.
    pub(super) fn sync_published(&mut self, started: Duration) {
        match self.sync(0) {
            Ok(()) => self.record_commit(started),
            Err(error) => self.record_failure(&error),
        }
    }

    /// Records a sync that writes have waited for.
    fn record_commit(&self, started: Duration) {
        self.shared.counters.syncs.fetch_add(1, Relaxed);
        if self.shared.durability.record_wait_for_sync() {
            self.shared.wake.notify();
        }
        self.record_flush_time(started);
        self.shared.durability.set_durable_lsn(self.journal.durable_lsn());
    }

    /// Publishes the synced `commit`, whose frames end before `next_lsn`.
    fn publish_commit(&mut self, commit: PendingCommit, next_lsn: u64) {
        self.record_commit(commit.started);
        self.shared.durability.set_written_lsn(next_lsn);
        self.publish_all(commit.writes, true);
    }

    fn fail_commit(&mut self, commit: PendingCommit, error: &AppendError) {
        self.journal.abandon_from(commit.position, error);
        self.tip = commit.tip;
        self.record_failure(error);
        roll_back(commit.writes, error, &mut self.completions);
    }
}
