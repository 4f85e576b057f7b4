//! The write methods of [`TopicLog`]: appends, subscription progress and opening idempotent
//! producers. Empty or oversized writes are rejected before they enter the queue.

use super::TopicLog;
use crate::error::AppendError;
use crate::format::batch::{RecordBatch, RecordBatchBuilder};
use crate::format::extras::{AttachedProgress, FrameExtras};
use crate::format::frame::{FRAME_HEADER_LEN, FRAME_PAYLOAD_MAX, RECORD_LEN_BYTES};
use crate::format::step;
use crate::journal::writer::frame_len;
use crate::shared::Appended;
use crate::shared::queue::Refused;
use crate::shared::{
    OpenProducerRequest, SharedLog, WritePayload, WriteRequest, WriterCommand, complete,
};
use bytes::{BufMut, Bytes};
use danube_core::delivery::progress::ProgressRecord;
use danube_core::prefetch::Footprint;
use danube_core::sequence::OpenedProducer;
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
        match self.encode_batch(&FrameExtras::default(), &records) {
            Ok(batch) => self.append_batch(batch, sync, &mut PendingAppends::default(), done),
            Err(error) => done(Err(error)),
        }
    }

    /// Queues `batch` in `appends`. When the caller submits `appends`, the batch is appended as by
    /// [`append`](Self::append). A duplicate from an idempotent producer is not stored again and
    /// completes with its original offsets.
    ///
    /// `done` receives [`AppendError::Sequence`] if the batch is out of sequence.
    pub fn append_batch(
        &self,
        batch: RecordBatch,
        sync: WalSyncMode,
        appends: &mut PendingAppends,
        done: impl FnOnce(Result<Appended, AppendError>) + Send + 'static,
    ) {
        let attached = Vec::new();
        let work =
            WritePayload::Append { batch, imported: None, attached, done: Some(Box::new(done)) };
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
        let pushed = self.shared.commands.push_always(WriterCommand::Barrier(Box::new(|_| then())));
        if let Err(WriterCommand::Barrier(then)) = pushed {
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
        done: impl FnOnce(Result<OpenedProducer, AppendError>) + Send + 'static,
    ) {
        let open =
            OpenProducerRequest { topic: Arc::clone(&self.topic), producer, done: Box::new(done) };
        if let Err((refused, WriterCommand::Open(open))) =
            self.shared.commands.push(WriterCommand::Open(open), 0)
        {
            complete(Some(open.done), Err(refused.into()));
        }
    }

    /// Appends `records` and atomically records subscription progress of any topics in the same
    /// log. `sync` must be the strongest mode that any of those topics requires. If any of the
    /// topics rejects the write, nothing is written.
    pub fn append_with(
        &self,
        records: Vec<Bytes>,
        attached: Vec<(TopicLog, Vec<ProgressRecord>)>,
        sync: WalSyncMode,
        done: impl FnOnce(Result<Appended, AppendError>) + Send + 'static,
    ) {
        if let Some((other, _)) =
            attached.iter().find(|(log, _)| !Arc::ptr_eq(&log.shared, &self.shared))
        {
            return done(Err(AppendError::DifferentLog(other.id())));
        }
        let attached: Vec<_> =
            attached.into_iter().filter(|(_, records)| !records.is_empty()).collect();
        let progress = attached.iter().map(|(log, records)| AttachedProgress {
            topic: log.id(),
            epoch: log.epoch.0,
            records: records.clone(),
        });
        let extras = FrameExtras { origin: None, attached: progress.collect() };
        let batch = match self.encode_batch(&extras, &records) {
            Ok(batch) => batch,
            Err(error) => return done(Err(error)),
        };
        let attached =
            attached.into_iter().map(|(log, records)| (log.topic, log.epoch, records)).collect();
        let done = Some(Box::new(done) as _);
        self.write(WritePayload::Append { batch, imported: None, attached, done }, sync);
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
    ) -> Option<WriterWakeup> {
        if progress.is_empty() {
            done(Ok(()));
            return None;
        }
        let payload = step::encode(&progress);
        let work = WritePayload::Record { records: progress, payload, done: Some(Box::new(done)) };
        let (write, bytes) = self.command(work, sync)?;
        let pushed = self.shared.commands.push_quietly(write, bytes);
        let is_first = pushed.map_err(|refused| reject_write(&self.shared, refused)).ok()?;
        is_first.then(|| WriterWakeup(Arc::clone(&self.shared)))
    }

    /// Encodes `extras` and `records` as a batch.
    fn encode_batch(
        &self,
        extras: &FrameExtras,
        records: &[Bytes],
    ) -> Result<RecordBatch, AppendError> {
        let bytes: usize = records.iter().map(Bytes::len).sum();
        let encoded_len = bytes.saturating_add(records.len() * RECORD_LEN_BYTES);
        // Check the size before copying. It is checked again later, including the extras.
        self.check_size(FRAME_HEADER_LEN + encoded_len)?;
        let mut builder = RecordBatchBuilder::begin(extras, records.len(), bytes);
        records.iter().for_each(|record| builder.push(|out| out.put_slice(record)));
        builder.build().ok_or(AppendError::Empty)
    }

    fn check_size(&self, bytes: usize) -> Result<(), AppendError> {
        let frame_max = FRAME_HEADER_LEN + FRAME_PAYLOAD_MAX;
        let max = frame_max.min(self.shared.options.queue_bytes_max);
        if bytes > max { Err(AppendError::TooLarge { bytes, max }) } else { Ok(()) }
    }

    fn write(&self, work: WritePayload, sync: WalSyncMode) {
        if let Some((write, bytes)) = self.command(work, sync)
            && let Err(refused) = self.shared.commands.push(write, bytes)
        {
            reject_write(&self.shared, refused);
        }
    }

    /// Builds the writer command for `work` and returns it with its size. Fails an oversized write
    /// and returns `None`.
    fn command(&self, work: WritePayload, sync: WalSyncMode) -> Option<(WriterCommand, usize)> {
        let bytes = frame_len(&work);
        if let Err(error) = self.check_size(bytes) {
            work.fail(error);
            return None;
        }
        let write = WriteRequest {
            topic: Arc::clone(&self.topic),
            epoch: self.epoch,
            sync,
            work,
            callback_footprint: Footprint::default(),
        };
        Some((WriterCommand::Write(write), bytes))
    }
}

fn reject_write(shared: &SharedLog, (refused, command): (Refused, WriterCommand)) {
    if let WriterCommand::Write(write) = command {
        shared.counters.refused.fetch_add(1, Relaxed);
        write.work.fail(refused.into());
    }
}

/// Wakes the log's writer thread when dropped.
pub struct WriterWakeup(Arc<SharedLog>);

impl Drop for WriterWakeup {
    fn drop(&mut self) {
        self.0.commands.wake();
    }
}

/// Collects appends to any topics of one log and submits them together, so that the writer wakes
/// once and can commit them as one group. Dropping it submits any remaining appends.
#[derive(Default)]
pub struct PendingAppends {
    /// The log that the collected appends belong to.
    shared: Option<Arc<SharedLog>>,
    writes: Vec<(WriterCommand, usize)>,
}

impl PendingAppends {
    /// Declares which memory the completion callback of the most recently added append will access,
    /// so that the writer can prefetch it into the CPU cache.
    pub fn set_callback_footprint(&mut self, footprint: Footprint) {
        if let Some((WriterCommand::Write(last), _)) = self.writes.last_mut() {
            last.callback_footprint = footprint;
        }
    }

    /// Submits the collected appends. Call this before blocking on anything.
    pub fn send(&mut self) {
        if let Some(shared) = &self.shared
            && !self.writes.is_empty()
        {
            let refused = shared.commands.push_all(self.writes.drain(..));
            refused.into_iter().for_each(|refused| reject_write(shared, refused));
        }
    }
}

impl Drop for PendingAppends {
    fn drop(&mut self) {
        self.send();
    }
}
