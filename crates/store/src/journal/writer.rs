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
use crate::format::extent::Batch;
use crate::format::frame::FrameHeader;
use crate::format::frame::Tip;
use crate::journal::Journal;
use crate::journal::group::Group;
use crate::journal::room::Priority;
use crate::journal::{Content, UnsyncedFrame};
use crate::shared::waiting::Waiting;
use crate::shared::{Command, Done, Shared, Work, answer};
use crate::topic::cache::TailCache;
use crate::topic::{CachedBatch, PROMISED_MAX, Topic};
use danube_core::{Epoch, Offset, WalSyncMode};
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, Release};
use std::time::Duration;

mod framed;
mod numbered;
mod run;
mod sorted;

use framed::{Framed, appended, record_also, take_back};
use numbered::{in_sequence, open_producer};
use sorted::{Sorted, records, sort};

pub(crate) use sorted::frame_len;

/// State of the writer thread.
pub(crate) struct Writer {
    shared: Arc<Shared>,
    journal: Journal,
    cache: TailCache,
    group: Group,
    tip: Tip,
    /// Number of messages acknowledged since the last blocking sync.
    promised: u64,
    /// Timestamp for the frames of the current group, in milliseconds since the Unix epoch.
    now: u64,
}

impl Writer {
    /// Creates a writer that continues the journal at the position that recovery found.
    pub(crate) fn new(shared: Arc<Shared>, next_sequence: u64, tip: Tip) -> Writer {
        let cache = TailCache::new(shared.options.cache_bytes_max);
        let journal = Journal::new(Arc::clone(&shared), next_sequence, tip.lsn);
        let group = Group::default();
        Writer { shared, journal, cache, group, tip, promised: 0, now: 0 }
    }

    fn work_off(&mut self, commands: Vec<Command>) {
        let mut sorted = sort(commands);
        self.now = self.shared.options.clock.wall().0;
        let syncs = std::mem::take(&mut sorted.syncs);
        let Sorted { roll, sync_soon, .. } = sorted;
        let opens = std::mem::take(&mut sorted.opens);
        if !(sorted.early.is_empty() && sorted.late.is_empty() && sorted.deleted.is_empty()) {
            self.write_group(sorted);
        }
        opens.into_iter().for_each(open_producer);
        if sync_soon {
            self.journal.sync_soon(self.tip.lsn);
        }
        if !syncs.is_empty() || self.journal.is_unsafe() {
            // After a failed sync, acknowledged frames may exist only in memory. Rewrite them
            // promptly.
            let synced = self.journal.flush(self.tip.lsn);
            let synced = synced.inspect_err(|error| self.shared.disk_failed(error));
            if synced.is_err() && self.journal.is_unsafe() {
                // Rewrite at once, because the kernel may drop the pages that readers need.
                let _ = self.journal.flush(self.tip.lsn);
            }
            self.promised = if synced.is_ok() { 0 } else { self.promised };
            let answers = synced.map(|()| self.tip.lsn);
            syncs.into_iter().for_each(|done| answer(Some(done), answers.clone()));
        }
        if roll {
            self.journal.leave(self.tip);
        }
        self.shared.unsynced.store(self.journal.has_unsynced(), Release);
        let due = self.shared.commands.load().0 > 0;
        self.group.clear(due);
    }

    /// Syncs everything written so far. If that fails, the last `unacked_bytes` are discarded.
    fn sync(&mut self, unkept: u64) -> Result<(), AppendError> {
        self.journal.sync(unkept, self.tip.lsn)?;
        self.promised = 0;
        Ok(())
    }

    /// Syncs early if necessary, so that at most `UNSYNCED_MESSAGES_MAX` messages are acknowledged
    /// but not durable.
    fn limit_promises(&mut self, sorted: &mut Sorted) -> Result<(), AppendError> {
        let promised: u64 = sorted.early.iter().map(|write| records(&write.work)).sum();
        if promised > PROMISED_MAX {
            // This group alone exceeds the limit, so acknowledge all of it after the sync.
            let late = std::mem::take(&mut sorted.late);
            sorted.late = std::mem::take(&mut sorted.early);
            sorted.late.iter_mut().for_each(|write| write.sync = WalSyncMode::FsyncBatch);
            sorted.late.extend(late);
            return Ok(());
        }
        if self.promised + promised > PROMISED_MAX {
            self.sync(0)?;
        }
        self.promised += promised;
        Ok(())
    }

    /// Preallocates space for the group and rejects the writes that do not fit: large appends
    /// first, progress records last.
    fn fit(&mut self, sorted: &mut Sorted) {
        for priority in Priority::ALL {
            if !sorted.writes().any(|write| Priority::of(&write.work) == priority) {
                continue;
            }
            let reserved = self.journal.reserve(sorted.bytes(), priority, self.tip);
            let Err(error) = reserved else { continue };
            self.shared.counters.failures.fetch_add(1, Relaxed);
            if priority == Priority::Progress {
                self.shared.disk_failed(&error);
            }
            let others: u64 = sorted.bytes() - sorted.bytes_of(priority);
            let mut room = self.journal.room(priority).saturating_sub(others);
            sorted.refuse_if(&error, |write| {
                let bytes = frame_len(&write.work) as u64;
                let fits = Priority::of(&write.work) != priority || bytes <= room;
                if fits && Priority::of(&write.work) == priority {
                    room -= bytes;
                }
                !fits
            });
        }
    }

    fn write_group(&mut self, mut sorted: Sorted) {
        let limited = self.limit_promises(&mut sorted);
        let ready = limited.and_then(|()| self.journal.ready(sorted.bytes(), self.tip));
        if let Err(error) = ready {
            self.failed(&error);
            return sorted.refuse_if(&error, |_| true);
        }
        self.fit(&mut sorted);
        let Sorted { deleted, early, late, .. } = sorted;
        let Some((file, start)) = self.journal.place() else { return };
        // Check sequence numbers after the space check, so that no batch overtakes a rejected one
        // of the same producer.
        let (shared, tip) = (Arc::clone(&self.shared), self.tip);
        let in_sequence = |write| in_sequence(write, &shared.waits, tip);
        let early: Vec<_> = early.into_iter().filter_map(in_sequence).collect();
        let late: Vec<_> = late.into_iter().filter_map(in_sequence).collect();
        if early.is_empty() && late.is_empty() && deleted.is_empty() {
            return;
        }
        let begun = self.tip;
        let gone: Vec<_> = deleted.iter().map(|topic| self.frame_forgotten(topic, file)).collect();
        let early: Vec<_> = early.into_iter().map(|w| self.frame(w, file, start)).collect();
        let kept = self.tip;
        let kept_len = self.group.len();
        let late: Vec<_> = late.into_iter().map(|w| self.frame(w, file, start)).collect();

        let started = self.shared.options.clock.elapsed();
        if let Err(error) = self.journal.write(&self.group, !late.is_empty(), begun.lsn) {
            self.tip = begun;
            self.failed(&error);
            return take_back(early.into_iter().chain(late).collect(), &error);
        }
        let counters = &self.shared.counters;
        counters.groups.fetch_add(1, Relaxed);
        counters.bytes.fetch_add(self.group.len(), Relaxed);
        counters.frames.fetch_add(self.tip.lsn - begun.lsn, Relaxed);
        self.shared.settled.store(kept.lsn, Release);
        gone.into_iter().for_each(|kept| self.journal.keep(kept));
        self.publish_all(early, false);
        if late.is_empty() {
            self.journal.sync_beside(self.tip.lsn);
            return self.flushed(started);
        }
        if let Err(error) = self.sync(self.group.len() - kept_len) {
            self.tip = kept;
            self.failed(&error);
            return take_back(late, &error);
        }
        self.shared.counters.syncs.fetch_add(1, Relaxed);
        if !self.shared.waits_for_syncs.swap(true, Relaxed) {
            self.shared.wake.set();
        }
        self.flushed(started);
        self.shared.settled.store(self.tip.lsn, Release);
        self.publish_all(late, true);
    }

    fn flushed(&self, started: Duration) {
        let Shared { options, counters, .. } = &*self.shared;
        counters.flushes.count(options.clock.elapsed().saturating_sub(started));
    }

    /// Records a disk failure. Call it before reporting the error to any caller.
    fn failed(&self, error: &AppendError) {
        self.shared.counters.failures.fetch_add(1, Relaxed);
        self.shared.disk_failed(error);
    }

    fn publish_all(&mut self, framed: Vec<Framed>, durable: bool) {
        let mut framed = framed.into_iter();
        while let Some(next) = framed.next() {
            framed.as_slice().get(1).inspect(|later| later.prefetch());
            self.publish(next, durable);
        }
    }

    /// Makes a written frame visible to readers and acknowledges it. Unless it is `durable`, also
    /// keeps a copy until it is synced.
    fn publish(&mut self, framed: Framed, durable: bool) {
        let Framed { topic, mut work, batch, header, .. } = framed;
        if !durable {
            self.keep(header, &mut work, batch);
        }
        let mut state = topic.state.lock();
        if state.deleted {
            drop(state);
            return work.refuse(AppendError::Forgotten(topic.id));
        }
        state.recorded = true;
        let (lsn, epoch) = (header.lsn, Epoch(header.epoch));
        let waiting = self.shared.waits.of(state.persistence);
        let waits = waiting.map(|waiting| Wait { waiting, lsn, topic: &topic, epoch });
        match work {
            Work::Append { batch: laid, place, also, done } => {
                if header.offset_gap {
                    let next = state.committed_end;
                    state.leave_gap(next, batch.first);
                }
                state.committed_end = batch.end();
                (state.time, state.synced_mode) = (batch.time, header.synced_mode);
                state.tail_lost = false;
                state.index.push_back(batch);
                if let Some(origin) = laid.origin() {
                    state.sequences.stored(origin, batch.count, Offset(batch.first));
                }
                // Imported messages are history, so they must not evict what tailing consumers
                // need.
                let cost = place.is_none().then(|| TailCache::cost(&laid));
                if cost.is_some() {
                    state.cached.push_back(CachedBatch { first: batch.first, batch: laid });
                }
                drop(state);
                record_also(also);
                cost.into_iter().for_each(|cost| self.cache.note(&topic, cost));
                let bytes = self.cache.bytes() as u64;
                self.shared.counters.cache_bytes.store(bytes, Relaxed);
                tell(done, waits, appended(&batch));
            }
            Work::Record { records, done, .. } => {
                records.iter().for_each(|record| state.apply(record));
                drop(state);
                tell(done, waits, ());
            }
            Work::Branch { source, end, done, .. } => {
                let shared = source.state.lock().branch(source.id, end);
                state.share(shared);
                drop(state);
                answer(done, Ok(header.lsn));
            }
            Work::State { point, done, .. } => {
                state.go_on_from(*point);
                drop(state);
                tell(done, waits, ());
            }
        }
    }

    fn keep(&mut self, header: FrameHeader, work: &mut Work, batch: Batch) {
        let (content, batch) = match work {
            Work::Append { batch: laid, .. } => (Content::Messages(laid.clone()), Some(batch)),
            Work::Record { payload, .. }
            | Work::Branch { payload, .. }
            | Work::State { payload, .. } => (Content::Payload(std::mem::take(payload)), None),
        };
        self.journal.keep(UnsyncedFrame { header, content, batch });
    }
}

/// Describes an acknowledgement that must be deferred until frame `lsn` is stored remotely.
struct Wait<'a> {
    waiting: &'a Waiting,
    lsn: u64,
    topic: &'a Arc<Topic>,
    epoch: Epoch,
}

/// Calls `done` with `outcome`: at once, or after the frame is stored remotely if `waits` is set. A
/// deferred write fails as fenced if the topic has failed over meanwhile, because the new owner
/// continued without it.
fn tell<T: Send + 'static>(
    done: Option<Done<T, AppendError>>,
    waits: Option<Wait<'_>>,
    outcome: T,
) {
    let Some(Wait { waiting, lsn, topic, epoch }) = waits.filter(|_| done.is_some()) else {
        return answer(done, Ok(outcome));
    };
    let topic = Arc::clone(topic);
    let unless_fenced = move |()| match Epoch(topic.state.lock().epoch) {
        current if current > epoch => Err(AppendError::Fenced { topic: topic.id, epoch, current }),
        _ => Ok(outcome),
    };
    waiting.push(lsn, Box::new(|safe| answer(done, safe.and_then(unless_fenced))));
}
