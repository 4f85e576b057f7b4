//! The write methods of [`TopicLog`]: appends, subscription progress and opening idempotent
//! producers. Empty or oversized writes are rejected before they enter the queue.

use super::TopicLog;
use crate::error::AppendError;
use crate::format::batch::{RecordBatch, RecordBatchBuilder};
use crate::format::extras::{AttachedProgress, FrameExtras};
use crate::format::frame::{FRAME_HEADER_LEN, FRAME_PAYLOAD_MAX, RECORD_LEN_BYTES};
use crate::format::step;
use crate::journal::writer::{frame_len, records};
use crate::shared::Appended;
use crate::shared::completion::{CompletionSink, WriteCallback};
use crate::shared::queue::{LoneTicket, Refused};
use crate::shared::{
    AttachedProgressWrite, ConfirmRequest, OpenProducerRequest, PlacedProgress, ProgressCondition,
    SharedLog, WritePayload, WritePurpose, WriteRequest, WriterCommand,
};
use bytes::{BufMut, Bytes};
use danube_core::delivery::progress::ProgressRecord;
use danube_core::sequence::{BatchOrigin, OpenedProducer};
use danube_core::{Offset, ProducerId, WalSyncMode};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

/// Size in bytes of the largest frame that a caller may write on its own thread.
const LONE_FRAME_BYTES: usize = 16 << 10;

/// Subscription progress that refers to the messages of an append, and is stored with them only if
/// they get the expected offset.
pub struct ConditionalProgress {
    /// The offset that the first message must get.
    pub first: Offset,
    pub records: Vec<ProgressRecord>,
    /// Returns whether to store the subscription progress with the batch. The writer's thread calls
    /// it if the batch is not a duplicate and begins at `first`. Every write submitted after that
    /// call follows the batch in the journal.
    pub claim: Box<dyn FnOnce() -> bool + Send>,
}

impl TopicLog {
    /// Returns a handle whose writes, producer opens and barriers complete through `sink`. A
    /// request that is rejected before it is queued still completes on the caller's thread. Reads
    /// are not affected.
    pub fn completing_on(self, sink: Arc<dyn CompletionSink>) -> TopicLog {
        TopicLog { sink: Some(sink), ..self }
    }

    /// Returns a handle whose appends have `purpose`.
    pub fn writing_for(self, purpose: WritePurpose) -> TopicLog {
        TopicLog { purpose, ..self }
    }

    fn callback<T: Send + 'static>(
        &self,
        done: impl FnOnce(Result<T, AppendError>) + Send + 'static,
    ) -> WriteCallback<T> {
        WriteCallback::new(self.sink.clone(), done)
    }

    /// Atomically appends `records` as one batch. Offsets are assigned in arrival order.
    ///
    /// `done` is called once: with the offsets when the batch has the durability that `sync` asks
    /// for, or with an error. Unless the handle [has a sink](Self::completing_on), it runs on the
    /// thread that writes or rejects the append, so it must be cheap, must not block and must not
    /// take a lock that the caller holds.
    ///
    /// An `async` append is acknowledged before it is readable, unless it waits for remote storage;
    /// see [`once_written`](Self::once_written).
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
        self.append_batch_with(batch, None, sync, appends, done);
    }

    /// Like [`append_batch`](Self::append_batch), and stores `progress` in the same frame if its
    /// conditions hold. The batch is appended either way.
    pub fn append_batch_with(
        &self,
        mut batch: RecordBatch,
        progress: Option<ConditionalProgress>,
        sync: WalSyncMode,
        appends: &mut PendingAppends,
        done: impl FnOnce(Result<Appended, AppendError>) + Send + 'static,
    ) {
        let mut attached = Vec::new();
        if let Some(progress) = progress {
            attached.extend(self.attach(&mut batch, progress));
        }
        let work = WritePayload::Append {
            batch,
            imported: None,
            attached,
            done: Some(self.callback(done)),
        };
        if let Some(write) = self.command(work, sync) {
            self.queue(write, appends);
        }
    }

    /// Like [`append_batch`](Self::append_batch), and stores progress of this topic that depends on
    /// the batch's offset in the same frame. Readers see both at once, and before `done` is called.
    pub fn append_placed(
        &self,
        batch: RecordBatch,
        progress: PlacedProgress,
        sync: WalSyncMode,
        appends: &mut PendingAppends,
        done: impl FnOnce(Result<Appended, AppendError>) + Send + 'static,
    ) {
        let records = progress(self.end());
        let own =
            AttachedProgress { topic: self.id(), epoch: self.epoch.0, records: records.clone() };
        let batch = batch.with_progress(own);
        let attached = vec![AttachedProgressWrite {
            topic: Arc::clone(&self.topic),
            epoch: self.epoch,
            records,
            condition: None,
            placed: Some(progress),
        }];
        let done = Some(self.callback(done));
        let work = WritePayload::Append { batch, imported: None, attached, done };
        if let Some(write) = self.command(work, sync.max(WalSyncMode::OsCacheFlush)) {
            self.queue(write, appends);
        }
    }

    /// Re-encodes `batch` with the subscription `progress` attached, unless the frame would exceed
    /// the size limit.
    fn attach(
        &self,
        batch: &mut RecordBatch,
        progress: ConditionalProgress,
    ) -> Option<AttachedProgressWrite> {
        let ConditionalProgress { first, records, claim } = progress;
        let own = AttachedProgress { topic: self.id(), epoch: self.epoch.0, records };
        let mut extras = FrameExtras { origin: batch.origin().copied(), attached: vec![own] };
        let encoded = self.encode_batch(&extras, &Vec::from_iter(batch.records())).ok()?;
        self.check_size(FRAME_HEADER_LEN + encoded.byte_len()).ok()?;
        let records = extras.attached.pop()?.records;
        let plain = std::mem::replace(batch, encoded);
        let condition = Some(Box::new(ProgressCondition { first, claim, plain }));
        let topic = Arc::clone(&self.topic);
        Some(AttachedProgressWrite { topic, epoch: self.epoch, records, condition, placed: None })
    }

    /// Like [`append_batch`](Self::append_batch), but completes as soon as the records are written
    /// and readable, whatever the topic's durability. The journal is synced and uploaded in order,
    /// so they are as durable as any write to any topic that is submitted after `done` is called.
    pub fn append_staged(
        &self,
        records: &[Bytes],
        appends: &mut PendingAppends,
        done: impl FnOnce(Result<Appended, AppendError>) + Send + 'static,
    ) {
        let batch = match self.encode_batch(&FrameExtras::default(), records) {
            Ok(batch) => batch,
            Err(error) => return done(Err(error)),
        };
        let done = Some(self.callback(done));
        let work = WritePayload::Append { batch, imported: None, attached: Vec::new(), done };
        let Some(mut write) = self.command(work, WalSyncMode::OsCacheFlush) else { return };
        if let (WriterCommand::Write(request), _) = &mut write {
            request.is_staged = true;
        }
        self.queue(write, appends);
    }

    #[inline]
    fn queue(&self, write: (WriterCommand, usize), appends: &mut PendingAppends) {
        match &appends.shared {
            Some(shared) if Arc::ptr_eq(shared, &self.shared) => {}
            _ => {
                appends.send();
                appends.shared = Some(Arc::clone(&self.shared));
            }
        }
        appends.writes.push(write);
    }

    /// Calls `then` once every append acknowledged so far is readable or has failed, in the same
    /// way as the callback of an [`append`](Self::append).
    pub fn once_written(&self, then: impl FnOnce() + Send + 'static) {
        // Bypassing the queue limit is safe: there is at most one of these per append of a group.
        let pushed =
            self.shared.commands.push_always(WriterCommand::Barrier(self.callback(|_| then())));
        if let Err(WriterCommand::Barrier(then)) = pushed {
            then.complete_now(Ok(()));
        }
    }

    /// Calls `done` once the topic's earlier writes are as durable as a new write with `sync` would
    /// be. A request that changes nothing must wait for this before it reports the topic's state.
    /// An earlier write that failed has told its own caller, and does not fail this.
    pub fn confirm(
        &self,
        sync: WalSyncMode,
        done: impl FnOnce(Result<(), AppendError>) + Send + 'static,
    ) {
        let topic = Arc::clone(&self.topic);
        let request = ConfirmRequest { topic, epoch: self.epoch, sync, done: self.callback(done) };
        if let Err((refused, WriterCommand::Confirm(request))) =
            self.shared.commands.push(WriterCommand::Confirm(request), 0)
        {
            request.done.complete_now(Err(refused.into()));
        }
    }

    /// Returns the current epoch of the idempotent `producer`, or `None` if it must be opened.
    pub fn producer_epoch(&self, producer: ProducerId) -> Option<u32> {
        self.topic.state.lock().sequences.epoch(producer)
    }

    /// Returns the number of idempotent producers that the topic remembers.
    pub fn producer_count(&self) -> usize {
        self.topic.state.lock().sequences.len()
    }

    /// Returns the estimated memory of the idempotent producers that the topic remembers.
    pub fn producer_bytes(&self) -> usize {
        self.topic.state.lock().sequences.memory_bytes()
    }

    /// Returns whether a batch begins with a sequence number that its producer has already passed.
    /// Such a batch is not stored.
    pub fn is_repeat(&self, origin: &BatchOrigin) -> bool {
        let last = self.topic.state.lock().sequences.last(origin.producer);
        last.is_some_and(|(sequence, _)| origin.first_sequence <= sequence)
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
        let open = OpenProducerRequest {
            topic: Arc::clone(&self.topic),
            producer,
            done: self.callback(done),
        };
        if let Err((refused, WriterCommand::Open(open))) =
            self.shared.commands.push(WriterCommand::Open(open), 0)
        {
            open.done.complete_now(Err(refused.into()));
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
        let attached = attached
            .into_iter()
            .map(|(log, records)| AttachedProgressWrite {
                topic: log.topic,
                epoch: log.epoch,
                records,
                condition: None,
                placed: None,
            })
            .collect();
        let done = Some(self.callback(done));
        self.write(WritePayload::Append { batch, imported: None, attached, done }, sync);
    }

    /// Records subscription progress (acks, failed deliveries, seeks) for this topic. An empty list
    /// writes nothing, and [confirms](Self::confirm) the earlier writes.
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
            self.confirm(sync, done);
            return None;
        }
        let payload = step::encode(&progress);
        let work =
            WritePayload::Record { records: progress, payload, done: Some(self.callback(done)) };
        let (write, bytes) = self.command(work, sync)?;
        let pushed = self.shared.commands.push_quietly(write, bytes);
        let is_first = pushed
            .map_err(|(refused, command)| reject_write(&self.shared, refused, command))
            .ok()?;
        is_first.then(|| WriterWakeup { shared: Some(Arc::clone(&self.shared)), lone: None })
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
            && let Err((refused, command)) = self.shared.commands.push(write, bytes)
        {
            reject_write(&self.shared, refused, command);
        }
    }

    /// Builds the writer command for `work` and returns it with its size. Fails an oversized write
    /// and returns `None`.
    fn command(&self, work: WritePayload, sync: WalSyncMode) -> Option<(WriterCommand, usize)> {
        let bytes = frame_len(&work);
        if let Err(error) = self.check_size(bytes) {
            work.reject(error);
            return None;
        }
        let topic = Arc::clone(&self.topic);
        let write = WriteRequest {
            topic,
            epoch: self.epoch,
            sync,
            is_staged: false,
            purpose: self.purpose,
            work,
        };
        Some((WriterCommand::Write(write), bytes))
    }
}

fn reject_write(shared: &SharedLog, refused: Refused, command: WriterCommand) {
    if let WriterCommand::Write(write) = command {
        shared.counters.refused.fetch_add(1, Relaxed);
        write.work.reject(refused.into());
    }
}

/// Wakes the log's writer thread when dropped.
pub struct WriterWakeup {
    /// `None` once the writer has nothing to wake up for.
    shared: Option<Arc<SharedLog>>,
    lone: Option<LoneTicket>,
}

impl WriterWakeup {
    /// Returns whether this is from [`PendingAppends::send_lone`], its append is still the only
    /// queued command, and the writer still sleeps.
    pub fn is_lone(&self) -> bool {
        self.shared.as_ref().zip(self.lone).is_some_and(|(log, lone)| log.commands.is_lone(lone))
    }

    /// Does the writer's work for the append on this thread if it [is lone](Self::is_lone), and
    /// otherwise wakes the writer. Blocks for as long as the disk does.
    pub fn write_here(mut self) {
        let Some(shared) = self.shared.take() else { return };
        if let Some(role) = shared.writer_role.get().and_then(Weak::upgrade)
            && let Some((command, _loan)) =
                self.lone.and_then(|lone| shared.commands.take_lone(lone))
        {
            return role.process(vec![command]);
        }
        shared.commands.wake();
    }
}

impl Drop for WriterWakeup {
    fn drop(&mut self) {
        if let Some(shared) = &self.shared {
            shared.commands.wake();
        }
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
    /// Works like [`send`](Self::send), but does not wake an idle writer for a single small message
    /// that waits for no fsync. The caller can then [write it](WriterWakeup::write_here) itself.
    pub fn send_lone(&mut self) -> Option<WriterWakeup> {
        let is_lone = matches!(
            &self.writes[..],
            [(WriterCommand::Write(write), ..=LONE_FRAME_BYTES)]
                if write.sync != WalSyncMode::FsyncBatch && records(&write.work) == 1
        );
        if !is_lone {
            self.send();
            return None;
        }
        let shared = self.shared.as_ref()?;
        let (write, bytes) = self.writes.pop()?;
        let pushed = shared.commands.push_lone(write, bytes);
        let ticket =
            pushed.map_err(|(refused, command)| reject_write(shared, refused, command)).ok()??;
        Some(WriterWakeup { shared: Some(Arc::clone(shared)), lone: Some(ticket) })
    }

    /// Submits the collected appends. Call this before blocking on anything.
    pub fn send(&mut self) {
        if let Some(shared) = &self.shared
            && !self.writes.is_empty()
        {
            let refused = shared.commands.push_all(self.writes.drain(..));
            refused
                .into_iter()
                .for_each(|(refused, command)| reject_write(shared, refused, command));
        }
    }
}

impl Drop for PendingAppends {
    fn drop(&mut self) {
        self.send();
    }
}
