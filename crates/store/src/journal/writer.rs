//! The writer thread, which implements group commit: it drains the queue, encodes frames, writes
//! them and acknowledges.
//!
//! A group is one vectored write and at most one fsync. Writes that are acknowledged after the
//! write come first, followed by those that wait for the fsync, so a failed fsync is undone by
//! truncating the second part. Once a write of a topic waits for the fsync, its later writes in the
//! group do too, which preserves order.
//!
//! Invariant: writes are acknowledged in order within a topic, and a write that is reported as
//! failed consumes no offset and no log sequence number.

use crate::error::AppendError;
use crate::format::extent::BatchLocation;
use crate::format::frame::FrameHeader;
use crate::format::frame::JournalTip;
use crate::journal::Journal;
use crate::journal::group::FrameGroup;
use crate::journal::space::WritePriority;
use crate::journal::{FramePayload, UnsyncedFrame};
use crate::shared::deferred::DeferredAckQueue;
use crate::shared::{LogCallback, SharedLog, WritePayload, WriterCommand, complete};
use crate::topic::cache::TailCache;
use crate::topic::{CachedBatch, Topic, UNSYNCED_MESSAGES_MAX};
use danube_core::{Epoch, Offset, WalSyncMode};
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, Release};
use std::time::Duration;

mod framed;
mod idempotence;
mod run;
mod sorted;

use framed::{FramedWrite, appended, apply_attached_progress, roll_back};
use idempotence::{check_sequence, open_producer};
use sorted::{CommitPlan, plan_commit, records};

pub(crate) use sorted::frame_len;

/// State of the writer thread.
pub(crate) struct Writer {
    shared: Arc<SharedLog>,
    journal: Journal,
    cache: TailCache,
    group: FrameGroup,
    tip: JournalTip,
    /// Number of messages acknowledged since the last blocking sync.
    unsynced_messages: u64,
    /// Timestamp for the frames of the current group, in milliseconds since the Unix epoch.
    now: u64,
}

impl Writer {
    /// Creates a writer that continues the journal at the position that recovery found.
    pub(crate) fn new(shared: Arc<SharedLog>, next_sequence: u64, tip: JournalTip) -> Writer {
        let cache = TailCache::new(shared.options.cache_bytes_max);
        let journal = Journal::new(Arc::clone(&shared), next_sequence, tip.lsn);
        let group = FrameGroup::default();
        Writer { shared, journal, cache, group, tip, unsynced_messages: 0, now: 0 }
    }

    fn process_commands(&mut self, commands: Vec<WriterCommand>) {
        let mut sorted = plan_commit(commands);
        self.now = self.shared.options.clock.wall().0;
        let syncs = std::mem::take(&mut sorted.syncs);
        let CommitPlan { roll, sync_soon, .. } = sorted;
        let opens = std::mem::take(&mut sorted.opens);
        if !(sorted.before_sync.is_empty()
            && sorted.after_sync.is_empty()
            && sorted.deleted.is_empty())
        {
            self.write_group(sorted);
        }
        opens.into_iter().for_each(open_producer);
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
            let answers = synced.map(|()| self.tip.lsn);
            syncs.into_iter().for_each(|done| complete(Some(done), answers.clone()));
        }
        if roll {
            self.journal.rotate(self.tip);
        }
        self.shared.unsynced.store(self.journal.has_unsynced(), Release);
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
    fn limit_unsynced_messages(&mut self, sorted: &mut CommitPlan) -> Result<(), AppendError> {
        let new_messages: u64 = sorted.before_sync.iter().map(|write| records(&write.work)).sum();
        if new_messages > UNSYNCED_MESSAGES_MAX {
            // This group alone exceeds the limit, so acknowledge all of it after the sync.
            let late = std::mem::take(&mut sorted.after_sync);
            sorted.after_sync = std::mem::take(&mut sorted.before_sync);
            sorted.after_sync.iter_mut().for_each(|write| write.sync = WalSyncMode::FsyncBatch);
            sorted.after_sync.extend(late);
            return Ok(());
        }
        if self.unsynced_messages + new_messages > UNSYNCED_MESSAGES_MAX {
            self.sync(0)?;
        }
        self.unsynced_messages += new_messages;
        Ok(())
    }

    /// Preallocates space for the group and rejects the writes that do not fit: large appends
    /// first, progress records last.
    fn reserve_space(&mut self, sorted: &mut CommitPlan) {
        for priority in WritePriority::ALL {
            if !sorted.writes().any(|write| WritePriority::of(&write.work) == priority) {
                continue;
            }
            let reserved = self.journal.reserve(sorted.bytes(), priority, self.tip);
            let Err(error) = reserved else { continue };
            self.shared.counters.failures.fetch_add(1, Relaxed);
            if priority == WritePriority::Progress {
                self.shared.record_disk_failure(&error);
            }
            let others: u64 = sorted.bytes() - sorted.bytes_of(priority);
            let mut available = self.journal.available_bytes(priority).saturating_sub(others);
            sorted.reject_if(&error, |write| {
                let bytes = frame_len(&write.work) as u64;
                let fits = WritePriority::of(&write.work) != priority || bytes <= available;
                if fits && WritePriority::of(&write.work) == priority {
                    available -= bytes;
                }
                !fits
            });
        }
    }

    fn write_group(&mut self, mut sorted: CommitPlan) {
        let limited = self.limit_unsynced_messages(&mut sorted);
        let ready =
            limited.and_then(|()| self.journal.ensure_active_file(sorted.bytes(), self.tip));
        if let Err(error) = ready {
            self.record_failure(&error);
            return sorted.reject_if(&error, |_| true);
        }
        self.reserve_space(&mut sorted);
        let CommitPlan { deleted, before_sync: early, after_sync: late, .. } = sorted;
        let Some((file, start)) = self.journal.write_position() else { return };
        // Check sequence numbers after the space check, so that no batch overtakes a rejected one
        // of the same producer.
        let (shared, tip) = (Arc::clone(&self.shared), self.tip);
        let in_sequence = |write| check_sequence(write, &shared.deferred_acks, tip);
        let early: Vec<_> = early.into_iter().filter_map(in_sequence).collect();
        let late: Vec<_> = late.into_iter().filter_map(in_sequence).collect();
        if early.is_empty() && late.is_empty() && deleted.is_empty() {
            return;
        }
        let begun = self.tip;
        let tombstones: Vec<_> =
            deleted.iter().map(|topic| self.frame_tombstone(topic, file)).collect();
        let early: Vec<_> = early.into_iter().map(|w| self.frame(w, file, start)).collect();
        let early_tip = self.tip;
        let early_len = self.group.len();
        let late: Vec<_> = late.into_iter().map(|w| self.frame(w, file, start)).collect();

        let started = self.shared.options.clock.elapsed();
        if let Err(error) = self.journal.write(&self.group, !late.is_empty(), begun.lsn) {
            self.tip = begun;
            self.record_failure(&error);
            return roll_back(early.into_iter().chain(late).collect(), &error);
        }
        let counters = &self.shared.counters;
        counters.groups.fetch_add(1, Relaxed);
        counters.bytes.fetch_add(self.group.len(), Relaxed);
        counters.frames.fetch_add(self.tip.lsn - begun.lsn, Relaxed);
        self.shared.written_lsn.store(early_tip.lsn, Release);
        tombstones.into_iter().for_each(|kept| self.journal.track_unsynced(kept));
        self.publish_all(early, false);
        if late.is_empty() {
            self.journal.sync_if_over_limit(self.tip.lsn);
            return self.record_flush_time(started);
        }
        if let Err(error) = self.sync(self.group.len() - early_len) {
            self.tip = early_tip;
            self.record_failure(&error);
            return roll_back(late, &error);
        }
        self.shared.counters.syncs.fetch_add(1, Relaxed);
        if !self.shared.waits_for_syncs.swap(true, Relaxed) {
            self.shared.wake.notify();
        }
        self.record_flush_time(started);
        self.shared.written_lsn.store(self.tip.lsn, Release);
        self.publish_all(late, true);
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
    }

    /// Makes a written frame visible to readers and acknowledges it. Unless it is `durable`, also
    /// keeps a copy until it is synced.
    fn publish(&mut self, framed: FramedWrite, durable: bool) {
        let FramedWrite { topic, mut work, batch, header, .. } = framed;
        if !durable {
            self.track_unsynced(header, &mut work, batch);
        }
        let mut state = topic.state.lock();
        if state.deleted {
            drop(state);
            return work.fail(AppendError::TopicDeleted(topic.id));
        }
        state.recorded = true;
        let (lsn, epoch) = (header.lsn, Epoch(header.epoch));
        let waiting = self.shared.deferred_acks.queue_for(state.persistence);
        let waits = waiting.map(|waiting| RemoteWait { queue: waiting, lsn, topic: &topic, epoch });
        match work {
            WritePayload::Append { batch: encoded, imported: place, attached: also, done } => {
                if header.offset_gap {
                    let next = state.committed_end;
                    state.record_gap(next, batch.first);
                }
                state.committed_end = batch.end();
                (state.time, state.synced_mode) = (batch.time, header.synced_mode);
                state.tail_lost = false;
                state.index.push_back(batch);
                if let Some(origin) = encoded.origin() {
                    state.sequences.mark_stored(origin, batch.count, Offset(batch.first));
                }
                // Imported messages are history, so they must not evict what tailing consumers
                // need.
                let cost = place.is_none().then(|| TailCache::cost(&encoded));
                if cost.is_some() {
                    state.cached.push_back(CachedBatch { first: batch.first, batch: encoded });
                }
                drop(state);
                apply_attached_progress(also);
                cost.into_iter().for_each(|cost| self.cache.record_insert(&topic, cost));
                let bytes = self.cache.bytes() as u64;
                self.shared.counters.cache_bytes.store(bytes, Relaxed);
                acknowledge(done, waits, appended(&batch));
            }
            WritePayload::Record { records, done, .. } => {
                records.iter().for_each(|record| state.apply(record));
                drop(state);
                acknowledge(done, waits, ());
            }
            WritePayload::Branch { source, end, done, .. } => {
                let shared = source.state.lock().branch(source.id, end);
                state.init_branch(shared);
                drop(state);
                complete(done, Ok(header.lsn));
            }
            WritePayload::State { point, done, .. } => {
                state.import_snapshot(*point);
                drop(state);
                acknowledge(done, waits, ());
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

/// Calls `done` with `outcome`: at once, or after the frame is stored remotely if `waits` is set. A
/// deferred write fails as fenced if the topic has failed over meanwhile, because the new owner
/// continued without it.
fn acknowledge<T: Send + 'static>(
    done: Option<LogCallback<T, AppendError>>,
    waits: Option<RemoteWait<'_>>,
    outcome: T,
) {
    let Some(RemoteWait { queue: waiting, lsn, topic, epoch }) = waits.filter(|_| done.is_some())
    else {
        return complete(done, Ok(outcome));
    };
    let topic = Arc::clone(topic);
    let unless_fenced = move |()| match Epoch(topic.state.lock().epoch) {
        current if current > epoch => Err(AppendError::Fenced { topic: topic.id, epoch, current }),
        _ => Ok(outcome),
    };
    waiting.push(lsn, Box::new(|safe| complete(done, safe.and_then(unless_fenced))));
}
