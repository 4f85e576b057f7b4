//! What a topic's handle sends to the writer: messages, progress, producers that are opened.
//!
//! Law: what can never be written is refused here, before it takes room in the queue.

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
    /// Appends `records` as one batch: all of them or none. Offsets are given in the order in
    /// which appends come.
    ///
    /// `done` is called once: with the offsets when the log has what `sync` promises, or with an
    /// error when nothing was appended. It runs on the writer's thread, or on the caller's when the
    /// append is refused at once. So it must be cheap, must not wait and must not need a lock that the
    /// caller holds: send to a channel and return.
    /// An `async` append is answered before it is written; readers see it [after](Self::once_written).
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

    /// Appends `batch` as [`append`](Self::append) does, once `appends` are sent. One that its producer
    /// numbered is stored once: if it was stored before, it is answered with the offsets that it has.
    ///
    /// `done` gets [`AppendError::Sequence`] when the batch must not be stored where it comes.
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

    /// Calls `then`, as the `done` of an append, once all appends that are answered by now can be read, or have failed.
    pub fn once_written(&self, then: impl FnOnce() + Send + 'static) {
        // No more of them wait than appends were answered in one group.
        let pushed = self.shared.commands.push_always(Command::Call(Box::new(|_| then())));
        if let Err(Command::Call(then)) = pushed {
            then(Ok(()));
        }
    }

    /// Opens `producer` anew: batches of its earlier epochs are refused from then on. It is done
    /// after everything that was asked before, so the last sequence that it answers is final.
    ///
    /// `done` is called as that of [`append`](Self::append).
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

    /// As [`append`](Self::append), and records progress of other topics of the same store, or of
    /// this one, with it: all of it or nothing, whatever happens. `sync` is to be the strongest of
    /// what the topics ask for. What would refuse an append or a recording of any of them refuses
    /// it all.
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

    /// Records `progress` of subscriptions of this topic. Nothing to record succeeds at once.
    ///
    /// `done` is called as that of [`append`](Self::append).
    pub fn record(
        &self,
        progress: Vec<ProgressRecord>,
        sync: WalSyncMode,
        done: impl FnOnce(Result<(), AppendError>) + Send + 'static,
    ) {
        drop(self.record_soon(progress, sync, done));
    }

    /// As [`record`](Self::record), in the same order with all other writes. But a writer that sleeps is left to, until the
    /// [`Wakeup`] is dropped or something else is written: what other topics record meanwhile joins the same group.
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

    /// `records` as a batch, with `extras` before them.
    fn lay_out(&self, extras: &Extras, records: &[Bytes]) -> Result<RecordBatch, AppendError> {
        let bytes: usize = records.iter().map(Bytes::len).sum();
        let laid = bytes.saturating_add(records.len() * RECORD_LEN_BYTES);
        // Before it is copied; with its extras it is looked at again.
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

    /// What the writer is to be told, and its bytes; refuses what it could never write.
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

/// Wakes the writer when it is dropped.
pub struct Wakeup(Arc<Shared>);

impl Drop for Wakeup {
    fn drop(&mut self) {
        self.0.commands.wake();
    }
}

/// Appends to any topics of one store that are sent together: the writer wakes up once for them, and
/// writes them as one group. They are sent when this is dropped, at the latest.
#[derive(Default)]
pub struct Appends {
    /// Of the store that they are for.
    shared: Option<Arc<Shared>>,
    writes: Vec<(Command, usize)>,
}

impl Appends {
    /// Says what the answer to the last one touches, so that the writer asks for that while it writes.
    pub fn answered_at(&mut self, footprint: Footprint) {
        if let Some((Command::Write(last), _)) = self.writes.last_mut() {
            last.answer = footprint;
        }
    }

    /// Sends them. Whoever is about to wait for anything does this first.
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
