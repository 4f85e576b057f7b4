//! The write methods of [`TopicLog`]: appends, subscription progress and opening idempotent
//! producers. Empty or oversized writes are rejected before they enter the queue.

use super::TopicLog;
use crate::error::AppendError;
use crate::format::batch::{RecordBatch, RecordBatchBuilder};
use crate::format::extras::{Also, Extras};
use crate::format::frame::{FRAME_HEADER_LEN, FRAME_PAYLOAD_MAX, RECORD_LEN_BYTES};
use crate::format::step;
use crate::journal::writer::frame_len;
use crate::shared::Appended;
use crate::shared::queue::Refused;
use crate::shared::{Command, Open, Shared, Work, Write, answer};
use bytes::{BufMut, Bytes};
use danube_core::delivery::progress::ProgressRecord;
use danube_core::prefetch::Footprint;
use danube_core::sequence::Opened;
use danube_core::{ProducerId, WalSyncMode};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

impl TopicLog {
    /// Atomically appends `records` as one batch. Offsets are assigned in arrival order.
    ///
    /// `done` is called once: with the offsets when the batch has the durability that `sync` asks
    /// for, or with an error. It runs on the writer thread, or on the caller's if the append is
    /// rejected at once, so it must be cheap, must not block and must not take a lock that the
    /// caller holds. An `async` append is acknowledged before it is readable; see
    /// [`once_written`](Self::once_written).
    pub fn append(
        &self,
        records: Vec<Bytes>,
        sync: WalSyncMode,
        done: impl FnOnce(Result<Appended, AppendError>) + Send + 'static,
    ) {
        match self.lay_out(&Extras::default(), &records) {
            Ok(batch) => self.append_batch(batch, sync, &mut Appends::default(), done),
            Err(error) => done(Err(error)),
        }
    }

    /// Adds `batch` to `appends`; once those are sent, it is appended as by
    /// [`append`](Self::append). A duplicate from an idempotent producer is not stored again and
    /// completes with its original offsets.
    ///
    /// `done` receives [`AppendError::Sequence`] if the batch is out of sequence.
    pub fn append_batch(
        &self,
        batch: RecordBatch,
        sync: WalSyncMode,
        appends: &mut Appends,
        done: impl FnOnce(Result<Appended, AppendError>) + Send + 'static,
    ) {
        let also = Vec::new();
        let work = Work::Append { batch, place: None, also, done: Some(Box::new(done)) };
        let Some(write) = self.command(work, sync) else { return };
        match &appends.shared {
            Some(shared) if Arc::ptr_eq(shared, &self.shared) => {}
            _ => {
                appends.send();
                appends.shared = Some(Arc::clone(&self.shared));
            }
        }
        appends.writes.push(write);
    }

    /// Calls `then` on the writer thread once every append acknowledged so far is readable or has
    /// failed.
    pub fn once_written(&self, then: impl FnOnce() + Send + 'static) {
        // Bypassing the queue limit is safe: there is at most one of these per append of a group.
        let pushed = self.shared.commands.push_always(Command::Call(Box::new(|_| then())));
        if let Err(Command::Call(then)) = pushed {
            then(Ok(()));
        }
    }

    /// Starts a new epoch for the idempotent `producer`, which fences its earlier epochs. It runs
    /// after all earlier writes, so the last sequence number in the result is final.
    ///
    /// `done` is called in the same way as for [`append`](Self::append).
    pub fn open_producer(
        &self,
        producer: ProducerId,
        done: impl FnOnce(Result<Opened, AppendError>) + Send + 'static,
    ) {
        let open = Open { topic: Arc::clone(&self.topic), producer, done: Box::new(done) };
        if let Err((refused, Command::Open(open))) =
            self.shared.commands.push(Command::Open(open), 0)
        {
            answer(Some(open.done), Err(refused.into()));
        }
    }

    /// Appends `records` and atomically records subscription progress of any topics in the same
    /// log. `sync` must be the strongest mode that any of those topics requires. If any of the
    /// topics rejects the write, nothing is written.
    pub fn append_with(
        &self,
        records: Vec<Bytes>,
        also: Vec<(TopicLog, Vec<ProgressRecord>)>,
        sync: WalSyncMode,
        done: impl FnOnce(Result<Appended, AppendError>) + Send + 'static,
    ) {
        if let Some((other, _)) = also.iter().find(|(it, _)| !Arc::ptr_eq(&it.shared, &self.shared))
        {
            return done(Err(AppendError::Elsewhere(other.id())));
        }
        let also: Vec<_> = also.into_iter().filter(|(_, records)| !records.is_empty()).collect();
        let each = also.iter().map(|(log, records)| Also {
            topic: log.id(),
            epoch: log.epoch.0,
            records: records.clone(),
        });
        let extras = Extras { origin: None, also: each.collect() };
        let batch = match self.lay_out(&extras, &records) {
            Ok(batch) => batch,
            Err(error) => return done(Err(error)),
        };
        let also = also.into_iter().map(|(log, records)| (log.topic, log.epoch, records)).collect();
        let done = Some(Box::new(done) as _);
        self.write(Work::Append { batch, place: None, also, done }, sync);
    }

    /// Records subscription progress (acks, failed deliveries, seeks) for this topic. An empty list
    /// succeeds at once.
    ///
    /// `done` is called in the same way as for [`append`](Self::append).
    pub fn record(
        &self,
        progress: Vec<ProgressRecord>,
        sync: WalSyncMode,
        done: impl FnOnce(Result<(), AppendError>) + Send + 'static,
    ) {
        drop(self.record_soon(progress, sync, done));
    }

    /// Records progress like [`record`](Self::record), in order with other writes, but does not
    /// wake an idle writer until the returned [`WriterWakeup`] is dropped or another write arrives.
    /// This lets the acks of many topics share one group commit.
    pub fn record_soon(
        &self,
        progress: Vec<ProgressRecord>,
        sync: WalSyncMode,
        done: impl FnOnce(Result<(), AppendError>) + Send + 'static,
    ) -> Option<Wakeup> {
        if progress.is_empty() {
            done(Ok(()));
            return None;
        }
        let payload = step::encode(&progress);
        let work = Work::Record { records: progress, payload, done: Some(Box::new(done)) };
        let (write, bytes) = self.command(work, sync)?;
        let pushed = self.shared.commands.push_quietly(write, bytes);
        let is_first = pushed.map_err(|refused| refuse(&self.shared, refused)).ok()?;
        is_first.then(|| Wakeup(Arc::clone(&self.shared)))
    }

    /// Encodes `extras` and `records` as a batch.
    fn lay_out(&self, extras: &Extras, records: &[Bytes]) -> Result<RecordBatch, AppendError> {
        let bytes: usize = records.iter().map(Bytes::len).sum();
        let laid = bytes.saturating_add(records.len() * RECORD_LEN_BYTES);
        // Check the size before copying. It is checked again later, including the extras.
        self.fits(FRAME_HEADER_LEN + laid)?;
        let mut builder = RecordBatchBuilder::begin(extras, records.len(), bytes);
        records.iter().for_each(|record| builder.push(|out| out.put_slice(record)));
        builder.build().ok_or(AppendError::Empty)
    }

    fn fits(&self, bytes: usize) -> Result<(), AppendError> {
        let frame_max = FRAME_HEADER_LEN + FRAME_PAYLOAD_MAX;
        let max = frame_max.min(self.shared.options.queue_bytes_max);
        if bytes > max { Err(AppendError::TooLarge { bytes, max }) } else { Ok(()) }
    }

    fn write(&self, work: Work, sync: WalSyncMode) {
        if let Some((write, bytes)) = self.command(work, sync)
            && let Err(refused) = self.shared.commands.push(write, bytes)
        {
            refuse(&self.shared, refused);
        }
    }

    /// Builds the writer command for `work` and returns it with its size. Fails an oversized write
    /// and returns `None`.
    fn command(&self, work: Work, sync: WalSyncMode) -> Option<(Command, usize)> {
        let bytes = frame_len(&work);
        if let Err(error) = self.fits(bytes) {
            work.refuse(error);
            return None;
        }
        let write = Write {
            topic: Arc::clone(&self.topic),
            epoch: self.epoch,
            sync,
            work,
            answer: Footprint::default(),
        };
        Some((Command::Write(write), bytes))
    }
}

fn refuse(shared: &Shared, (refused, command): (Refused, Command)) {
    if let Command::Write(write) = command {
        shared.counters.refused.fetch_add(1, Relaxed);
        write.work.refuse(refused.into());
    }
}

/// Wakes the log's writer thread when dropped.
pub struct Wakeup(Arc<Shared>);

impl Drop for Wakeup {
    fn drop(&mut self) {
        self.0.commands.wake();
    }
}

/// Collects appends to any topics of one log and submits them together, so that the writer wakes
/// once and can commit them as one group. Dropping it submits any remaining appends.
#[derive(Default)]
pub struct Appends {
    /// The log that the collected appends belong to.
    shared: Option<Arc<Shared>>,
    writes: Vec<(Command, usize)>,
}

impl Appends {
    /// Declares the memory that the last append's callback touches, so that the writer can prefetch
    /// it.
    pub fn answered_at(&mut self, footprint: Footprint) {
        if let Some((Command::Write(last), _)) = self.writes.last_mut() {
            last.answer = footprint;
        }
    }

    /// Submits the collected appends. Call this before blocking on anything.
    pub fn send(&mut self) {
        if let Some(shared) = &self.shared
            && !self.writes.is_empty()
        {
            let refused = shared.commands.push_all(self.writes.drain(..));
            refused.into_iter().for_each(|refused| refuse(shared, refused));
        }
    }
}

impl Drop for Appends {
    fn drop(&mut self) {
        self.send();
    }
}
