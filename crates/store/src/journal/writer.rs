//! The writer thread, which implements group commit: it drains the queue, encodes frames, writes
//! them and acknowledges.
//!
//! A group is one vectored write and at most one fsync. Writes that are acknowledged after the
//! write come first, followed by those that wait for the fsync, so a failed fsync is undone by
//! truncating the second part. Once a write of a topic waits for the fsync, its later writes in the
//! group do too, which preserves order. A replicated write belongs to the first part even if it
//! needs the fsync, because its acknowledgement waits for an upload that includes the fsync.
//!
//! Invariant: writes are acknowledged in order within a topic, and a write that is reported as
//! failed consumes no offset and no log sequence number.

use crate::error::{AppendError, Damage};
use crate::format::extent::BatchLocation;
use crate::format::frame::FrameHeader;
use crate::format::frame::JournalTip;
use crate::journal::Journal;
use crate::journal::group::FrameGroup;
use crate::journal::space::WritePriority;
use crate::journal::{FramePayload, UnsyncedFrame};
use crate::shared::completion::{Completions, WriteCallback};
use crate::shared::deferred::DeferredAckQueue;
use crate::shared::{SharedLog, WritePayload, WriterCommand, complete};
use crate::topic::cache::TailCache;
use crate::topic::export::ImportedState;
use crate::topic::unreplicated::PendingBatch;
use crate::topic::{CachedBatch, Topic, UNSYNCED_MESSAGES_MAX};
use danube_core::intent::Persistence;
use danube_core::{Epoch, Offset, WalSyncMode};
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, Release};
use std::time::Duration;

mod admission;
mod commit;
mod confirm;
mod framed;
mod idempotence;
mod run;
mod sorted;

use commit::PendingCommit;
use framed::{FramedWrite, StrongestTopic, appended, apply_attached_progress, roll_back};
use idempotence::open_producer;
use sorted::{CommitPlan, plan_commit};

pub(crate) use sorted::{frame_len, records};

/// State of the writer thread.
pub(crate) struct Writer {
    shared: Arc<SharedLog>,
    journal: Journal,
    cache: TailCache,
    group: FrameGroup,
    /// Results for sinks. They are delivered before each step that may block on the disk.
    completions: Completions,
    tip: JournalTip,
    /// Deleted topics whose tombstones could not be written. They open the next group, because
    /// recovery would otherwise merge such a topic with a later one of the same id.
    unwritten_tombstones: Vec<Arc<Topic>>,
    /// Number of messages acknowledged without an fsync since the writer last waited for one.
    unsynced_messages: u64,
    /// Timestamp for the frames of the current group commit, in milliseconds since the Unix epoch.
    now: u64,
}

impl Writer {
    /// Creates a writer that continues the journal at the position that recovery found.
    pub(crate) fn new(shared: Arc<SharedLog>, next_sequence: u64, tip: JournalTip) -> Writer {
        let cache = TailCache::new(shared.options.cache_bytes_max);
        let journal = Journal::new(Arc::clone(&shared), next_sequence, tip.lsn);
        let (group, completions) = Default::default();
        Writer {
            shared,
            journal,
            cache,
            group,
            completions,
            tip,
            unwritten_tombstones: Vec::new(),
            unsynced_messages: 0,
            now: 0,
        }
    }

    fn process_commands(&mut self, commands: Vec<WriterCommand>) {
        let mut plan = plan_commit(commands, self.journal.durable_lsn(), &mut self.completions);
        self.completions.deliver();
        let options = &self.shared.options;
        let overlap = options.overlap_syncs
            && options.background
            && options.flush_interval_ms == 0
            && plan.can_overlap();
        self.now = options.clock.wall().0;
        let syncs = std::mem::take(&mut plan.syncs);
        let CommitPlan { roll, sync_soon, .. } = plan;
        let opens = std::mem::take(&mut plan.opens);
        let confirms = std::mem::take(&mut plan.confirms);
        if !self.unwritten_tombstones.is_empty() {
            plan.deleted.append(&mut self.unwritten_tombstones);
            plan.deleted.sort_by_key(|topic| topic.id);
            plan.deleted.dedup_by_key(|topic| topic.id);
        }
        let has_tombstones = !plan.deleted.is_empty();
        if has_tombstones || !(plan.before_sync.is_empty() && plan.after_sync.is_empty()) {
            self.write_group(plan, overlap);
        }
        if has_tombstones {
            self.shared.lacks_tombstones.store(!self.unwritten_tombstones.is_empty(), Release);
        }
        opens.into_iter().for_each(|open| open_producer(open, &mut self.completions));
        confirms.into_iter().for_each(|request| self.confirm(request));
        self.completions.deliver();
        if sync_soon {
            self.journal.sync_soon(self.tip.lsn);
        }
        if !syncs.is_empty() || self.journal.needs_rewrite() {
            // After a failed sync, acknowledged frames may exist only in memory. Rewrite them
            // promptly.
            let synced = self.journal.flush(self.tip.lsn);
            let synced = synced.inspect_err(|error| self.shared.record_disk_failure(error));
            if synced.is_err() && self.journal.needs_rewrite() {
                // Rewrite at once, because the kernel may drop the pages that readers need.
                let _ = self.journal.flush(self.tip.lsn);
            }
            self.unsynced_messages = if synced.is_ok() { 0 } else { self.unsynced_messages };
            let result = synced.map(|()| self.tip.lsn);
            syncs.into_iter().for_each(|done| complete(Some(done), result.clone()));
        }
        if roll {
            self.journal.rotate(self.tip);
        }
        self.shared.durability.set_has_unsynced(self.journal.has_unsynced());
        self.shared.durability.set_durable_lsn(self.journal.durable_lsn());
        let due = self.shared.commands.load().0 > 0;
        self.group.clear(due);
    }

    /// Syncs everything written so far. If that fails, the last `unacked_bytes` are discarded.
    fn sync(&mut self, unacked_bytes: u64) -> Result<(), AppendError> {
        self.journal.sync(unacked_bytes, self.tip.lsn)?;
        self.unsynced_messages = 0;
        Ok(())
    }

    /// Syncs early if necessary, so that at most `UNSYNCED_MESSAGES_MAX` messages are acknowledged
    /// but not durable.
    fn limit_unsynced_messages(&mut self, plan: &mut CommitPlan) -> Result<(), AppendError> {
        let new_messages = plan.early_messages;
        if new_messages > UNSYNCED_MESSAGES_MAX {
            // This group alone exceeds the limit, so acknowledge all of it after the sync.
            let after_sync = std::mem::take(&mut plan.after_sync);
            plan.after_sync = std::mem::take(&mut plan.before_sync);
            plan.after_sync.iter_mut().for_each(|write| write.sync = WalSyncMode::FsyncBatch);
            plan.after_sync.extend(after_sync);
            return Ok(());
        }
        if self.unsynced_messages + new_messages > UNSYNCED_MESSAGES_MAX {
            self.sync(0)?;
        }
        self.unsynced_messages += new_messages;
        Ok(())
    }

    /// Preallocates disk space for a group commit and rejects the writes that do not fit: large
    /// appends first, acks last.
    fn reserve_space(&mut self, plan: &mut CommitPlan) {
        for priority in WritePriority::ALL {
            if plan.bytes_of(priority) == 0 {
                continue;
            }
            let reserved = self.journal.reserve(plan.bytes(), priority, self.tip);
            let Err(error) = reserved else { continue };
            self.shared.counters.failures.fetch_add(1, Relaxed);
            if priority == WritePriority::Progress {
                self.shared.record_disk_failure(&error);
            }
            let others: u64 = plan.bytes() - plan.bytes_of(priority);
            let mut available = self.journal.available_bytes(priority).saturating_sub(others);
            plan.reject_if(&error, &mut self.completions, |write| {
                let bytes = frame_len(&write.work) as u64;
                let fits = WritePriority::of(write) != priority || bytes <= available;
                if fits && WritePriority::of(write) == priority {
                    available -= bytes;
                }
                !fits
            });
            self.completions.deliver();
        }
    }

    fn write_group(&mut self, mut plan: CommitPlan, overlap: bool) {
        if plan.bytes() > self.shared.unchecked_bytes() {
            self.refuse_beyond_budget(&mut plan);
        }
        let synced = self.sync_before_duplicates(&plan);
        let limited = synced.and_then(|()| self.limit_unsynced_messages(&mut plan));
        let ready = limited.and_then(|()| self.journal.ensure_active_file(plan.bytes(), self.tip));
        if let Err(error) = ready {
            self.record_failure(&error);
            plan.reject_if(&error, &mut self.completions, |_| true);
            self.unwritten_tombstones = plan.deleted;
            return;
        }
        self.reserve_space(&mut plan);
        let CommitPlan { deleted, before_sync, after_sync, .. } = plan;
        let Some((file, start)) = self.journal.write_position() else {
            self.unwritten_tombstones = deleted;
            return;
        };
        let start_tip = self.tip;
        let tombstones: Vec<_> =
            deleted.iter().map(|topic| self.frame_tombstone(topic, file)).collect();
        // Check producers' sequence numbers only after the check for disk space, so that no batch
        // overtakes one of the same producer that was rejected for lack of space.
        let before_sync = self.frame_all(before_sync, start_tip, file, start);
        let early_tip = self.tip;
        let early_len = self.group.len();
        let after_sync = self.frame_all(after_sync, start_tip, file, start);
        self.completions.deliver();
        if self.group.frames() == 0 {
            return;
        }

        let started = self.shared.options.clock.elapsed();
        let will_sync = !after_sync.is_empty() || before_sync.iter().any(|write| write.needs_sync);
        if let Err(error) = self.journal.write(&self.group, will_sync, start_tip.lsn) {
            self.tip = start_tip;
            self.unwritten_tombstones = deleted;
            self.record_failure(&error);
            let framed = before_sync.into_iter().chain(after_sync).collect();
            return roll_back(framed, &error, &mut self.completions);
        }
        self.count_group();
        self.shared.durability.set_written_lsn(early_tip.lsn);
        tombstones.into_iter().for_each(|frame| self.journal.track_unsynced(frame));
        self.publish_all(before_sync, false);
        if !will_sync {
            self.journal.sync_if_over_limit(self.tip.lsn);
            return self.record_flush_time(started);
        }
        if after_sync.is_empty() {
            return self.sync_published(started);
        }
        let position = start + early_len;
        let bytes = self.group.len() - early_len;
        let pending =
            PendingCommit { writes: after_sync, tip: early_tip, file, position, bytes, started };
        self.commit(pending, overlap);
    }

    fn count_group(&self) {
        let counters = &self.shared.counters;
        counters.groups.fetch_add(1, Relaxed);
        counters.bytes.fetch_add(self.group.len(), Relaxed);
        counters.frames.fetch_add(self.group.frames(), Relaxed);
    }

    fn record_flush_time(&self, started: Duration) {
        let SharedLog { options, counters, .. } = &*self.shared;
        counters.flushes.count(options.clock.elapsed().saturating_sub(started));
    }

    /// Records a disk failure. Call it before reporting the error to any caller.
    fn record_failure(&self, error: &AppendError) {
        self.shared.counters.failures.fetch_add(1, Relaxed);
        self.shared.record_disk_failure(error);
    }

    fn publish_all(&mut self, framed: Vec<FramedWrite>, durable: bool) {
        let mut framed = framed.into_iter();
        while let Some(next) = framed.next() {
            framed.as_slice().get(1).inspect(|later| later.prefetch());
            self.publish(next, durable);
        }
        self.completions.deliver();
    }

    /// Makes a written frame visible to readers and acknowledges it to the caller. If it is not
    /// `durable` yet, also keeps a copy in memory until it is fsynced.
    fn publish(&mut self, framed: FramedWrite, durable: bool) {
        let FramedWrite { topic, mut work, batch, header, is_staged, needs_sync } = framed;
        if !durable {
            self.track_unsynced(header, &mut work, batch);
        }
        let mut state = topic.state.lock();
        if state.deleted {
            drop(state);
            return work.fail(AppendError::TopicDeleted(topic.id), &mut self.completions);
        }
        state.recorded = true;
        let lsn = header.lsn;
        let epoch = Epoch(header.epoch);
        state.frames_end = lsn + 1;
        // A write that still needs its fsync must wait for the upload, which includes that fsync,
        // even if the topic's persistence level has changed meanwhile.
        let level = if needs_sync && !durable { Persistence::Tier } else { state.persistence };
        let queue = self.shared.deferred_acks.queue_for(level).filter(|_| !is_staged);
        let mut remote_wait = queue.map(|queue| RemoteWait { queue, lsn, topic: &topic, epoch });
        match work {
            WritePayload::Append { batch: encoded, imported, mut attached, done } => {
                // Apply the progress that depends on the batch's offset under the same lock, so
                // that no reader sees the messages without it.
                if let Some(own) = attached.pop_if(|own| own.placed.is_some()) {
                    own.records.iter().for_each(|record| state.apply(record));
                }
                if header.offset_gap {
                    let next = state.committed_end;
                    state.record_gap(next, batch.first);
                    state.is_start_unwritten = false;
                }
                state.committed_end = batch.end();
                state.time = batch.time;
                state.synced_mode = header.synced_mode;
                state.tail_lost = false;
                state.push_location(batch);
                if state.holds_tasks {
                    self.shared.drain.add_tasks(batch.count.into());
                }
                if let Some(unreplicated) = &mut state.unreplicated {
                    let stored_below = self.shared.deferred_acks.object_store.stored_below();
                    unreplicated.push(PendingBatch { lsn, first: batch.first }, stored_below);
                }
                if let Some(origin) = encoded.origin() {
                    state.sequences.mark_stored(origin, batch.count, Offset(batch.first));
                }
                // Imported messages are history, so they must not evict what tailing consumers
                // need.
                let cost = imported.is_none().then(|| TailCache::cost(&encoded));
                if cost.is_some() {
                    state.push_cached(CachedBatch { first: batch.first, batch: encoded });
                }
                drop(state);
                if let Some(strongest) = apply_attached_progress(&attached, lsn, level)
                    && let Some(queue) = self.shared.deferred_acks.queue_for(strongest.level)
                {
                    let StrongestTopic { topic, epoch, .. } = strongest;
                    remote_wait = Some(RemoteWait { queue, lsn, topic, epoch });
                }
                cost.into_iter().for_each(|cost| self.cache.record_insert(&topic, cost));
                let bytes = self.cache.bytes() as u64;
                self.shared.counters.cache_bytes.store(bytes, Relaxed);
                acknowledge(done, remote_wait, appended(&batch), &mut self.completions);
            }
            WritePayload::Record { records, done, .. } => {
                records.iter().for_each(|record| state.apply(record));
                drop(state);
                acknowledge(done, remote_wait, (), &mut self.completions);
            }
            WritePayload::Branch { source, end, done, .. } => {
                let shared = source.state.lock().branch(source.id, end);
                state.init_branch(shared);
                drop(state);
                self.completions.add(done, Ok(header.lsn));
            }
            WritePayload::State { point, done, .. } => {
                match point {
                    ImportedState::Snapshot(snapshot) => state.import_snapshot(*snapshot, lsn),
                    ImportedState::Blocks(payload) => {
                        if let Err(what) = state.apply_blocks(&payload) {
                            let file = self.shared.path(batch.file);
                            let position = batch.position;
                            let damage = Damage { topic: topic.id, file, position, what };
                            self.shared.stop_topic(&mut state, damage.clone());
                            drop(state);
                            return self.completions.add(done, Err(AppendError::Damaged(damage)));
                        }
                    }
                    ImportedState::AppliedBlocks => {}
                }
                drop(state);
                acknowledge(done, remote_wait, (), &mut self.completions);
            }
        }
    }

    fn track_unsynced(
        &mut self,
        header: FrameHeader,
        work: &mut WritePayload,
        batch: BatchLocation,
    ) {
        let (content, batch) = match work {
            WritePayload::Append { batch: encoded, .. } => {
                (FramePayload::Messages(encoded.clone()), Some(batch))
            }
            WritePayload::Record { payload, .. }
            | WritePayload::Branch { payload, .. }
            | WritePayload::State { payload, .. } => {
                (FramePayload::Payload(std::mem::take(payload)), None)
            }
        };
        self.journal.track_unsynced(UnsyncedFrame { header, content, batch });
    }
}

/// Describes an acknowledgement that must be deferred until frame `lsn` is stored remotely.
struct RemoteWait<'a> {
    queue: &'a DeferredAckQueue,
    lsn: u64,
    topic: &'a Arc<Topic>,
    epoch: Epoch,
}

/// Acknowledges a write by calling `done` with `outcome`: at once, or after its frame is in remote
/// storage if `remote_wait` is set. A deferred write fails as fenced if the topic has failed over
/// meanwhile, because the new owner does not have it.
fn acknowledge<T: Send + 'static>(
    done: Option<WriteCallback<T>>,
    remote_wait: Option<RemoteWait<'_>>,
    outcome: T,
    completions: &mut Completions,
) {
    let Some(RemoteWait { queue, lsn, topic, epoch }) = remote_wait.filter(|_| done.is_some())
    else {
        return completions.add(done, Ok(outcome));
    };
    let topic = Arc::clone(topic);
    let unless_fenced = move |()| match Epoch(topic.state.lock().epoch) {
        current if current > epoch => Err(AppendError::Fenced { topic: topic.id, epoch, current }),
        _ => Ok(outcome),
    };
    queue.push_after(
        completions,
        lsn,
        Box::new(|stored, due| due.add(done, stored.and_then(unless_fenced))),
    );
}
