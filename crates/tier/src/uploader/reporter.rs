//! Measures the progress of the upload, and publishes it to other tasks.

use super::object_writer::InFlightObject;
use super::options::UploadMode;
use crate::pacing::{JournalMark, Pacer, Transfer};
use crate::progress::UploadProgress;
use std::ops::Range;
use tokio::sync::watch;
use tokio::time::Instant;

/// The upload's progress and the channels that report it. Watchers see a recorded change only after
/// a call of a `publish` method.
pub(super) struct ProgressReporter {
    pacer: Pacer,
    /// Log sequence number up to which WAL chunks are committed. Updated even while the log is not
    /// yet restorable.
    journal_end: watch::Sender<u64>,
    /// The lowest log sequence number from which a checkpoint may be replayed.
    checkpoint_lsn_min: watch::Sender<u64>,
    /// Number of the last committed object, published once the log is restorable.
    committed: watch::Sender<u64>,
    progress: UploadProgress,
    progress_tx: watch::Sender<UploadProgress>,
}

impl ProgressReporter {
    pub(super) fn new(
        mode: &UploadMode,
        progress_tx: watch::Sender<UploadProgress>,
    ) -> ProgressReporter {
        let pacer = match mode {
            UploadMode::ObjectStore => Pacer::default(),
            UploadMode::Replicas { .. } => Pacer::for_replicas(),
        };
        let is_replicated = mode.is_replicas();
        ProgressReporter {
            pacer,
            journal_end: watch::Sender::new(0),
            checkpoint_lsn_min: watch::Sender::new(0),
            committed: watch::Sender::new(0),
            progress: UploadProgress { is_replicated, ..UploadProgress::default() },
            progress_tx,
        }
    }

    /// Returns the log sequence number of the first frame that is not uploaded.
    pub(super) fn end(&self) -> u64 {
        self.progress.end
    }

    pub(super) fn watch_journal_end(&self) -> watch::Receiver<u64> {
        self.journal_end.subscribe()
    }

    /// Waits until the WAL chunks are committed up to the end of `frames`, which a restore from a
    /// checkpoint must replay. Returns false if the upload has skipped some of those frames, in
    /// which case the checkpoint must be given up.
    pub(super) fn until_uploaded(&self, frames: Range<u64>) -> impl Future<Output = bool> + use<> {
        let mut journal_end = self.watch_journal_end();
        let lsn_min = self.checkpoint_lsn_min.subscribe();
        async move {
            let _ = journal_end.wait_for(|stored| frames.start.max(*stored) >= frames.end).await;
            frames.is_empty() || frames.start >= *lsn_min.borrow()
        }
    }

    pub(super) fn publish_checkpoint_lsn_min(&self, lsn: u64) {
        self.checkpoint_lsn_min.send_replace(lsn);
    }

    pub(super) fn watch_committed(&self) -> watch::Receiver<u64> {
        self.committed.subscribe()
    }

    /// Records that a log object is committed. If that has started the upload of a pack (a bundle
    /// of small objects), `pack_bytes` is the pack's size. `journaled` is the total number of bytes
    /// written to the journal.
    pub(super) fn record_object(
        &mut self,
        object: &InFlightObject,
        pack_bytes: u64,
        journaled: u64,
    ) {
        let bytes = object.payload.content_length() as u64;
        self.progress.objects += 1;
        self.progress.bytes += bytes + pack_bytes;
        self.progress.end = object.end.unwrap_or(self.progress.end);
        let transfer = Transfer { bytes, duration: object.started.elapsed() };
        self.record_transfer(transfer, object.covers_until, journaled);
    }

    /// Records that the upload had caught up with the journal at the position `mark`.
    pub(super) fn record_caught_up(&mut self, mark: JournalMark) {
        self.record_transfer(Transfer::default(), Some(mark), mark.bytes);
    }

    /// Records a committed upload, which extends the journal's remote copy to the position
    /// `reached`.
    fn record_transfer(
        &mut self,
        transfer: Transfer,
        reached: Option<JournalMark>,
        journaled: u64,
    ) {
        let now = Instant::now();
        self.progress.pace_at = Some(self.pacer.on_progress(now, transfer, reached, journaled));
        self.progress.backlog_allowance = self.pacer.allowance();
        self.progress.safe_at = reached.map(|mark| mark.at).or(self.progress.safe_at);
        self.progress.advanced_at = Some(now);
    }

    /// Records an uploaded checkpoint of `bytes` that covers the frames below `lsn`.
    pub(super) fn record_checkpoint(&mut self, lsn: u64, bytes: u64) {
        // A checkpoint can advance the uploaded position: frames that were sealed before this
        // generation of the remote log began are in no WAL chunk.
        self.progress.end = self.progress.end.max(lsn);
        self.progress.bytes += bytes;
    }

    /// Sets the backpressure threshold, and returns whether it has changed.
    pub(super) fn set_backpressure_at(&mut self, threshold: Option<u64>) -> bool {
        std::mem::replace(&mut self.progress.backpressure_at, threshold) != threshold
    }

    /// Sends the upload's progress to its watchers. Call it only once enough is uploaded to restore
    /// the log.
    pub(super) fn publish(&self) {
        self.progress_tx.send_replace(self.progress);
    }

    pub(super) fn publish_journal_end(&self) {
        self.journal_end.send_replace(self.progress.end);
    }

    /// Sends the number of the last committed log object to its watchers. Call it only once enough
    /// is uploaded to restore the log.
    pub(super) fn publish_committed(&self, stored: u64) {
        self.committed.send_if_modified(|last| std::mem::replace(last, stored) != stored);
    }

    /// Requests another upload of the `committed` marker object, although its value has not
    /// changed.
    pub(super) fn refresh_marker(&self) {
        self.committed.send_modify(|_| {});
    }
}
