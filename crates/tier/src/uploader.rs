//! Uploads the journal to the object store as a sequence of numbered objects, each created once.
//!
//! This module does the I/O; a state machine in `danube-core` decides which objects are committed
//! and when the log is fenced. Remote checkpoints are uploaded periodically, and a restore replays
//! the objects after the newest one.
//!
//! Invariant: the journal releases only data that is in the object store, and a write reported as
//! durable can be restored from there.

use crate::adopt::RemoteCheckpoints;
use crate::committed;
use crate::cost::StorageCosts;
use crate::fence_record::FenceWatch;
use crate::local_damage::{ProtectedTopics, check_snapshot, unreadable_segment};
use crate::location::RemoteBackend;
use crate::monitored::RemoteStoreHealth;
use crate::objects::{
    ObjectKind, RETRY_DELAY, create, encode_object, generation_prefix, identify_object,
    log_object_path, random_write_id,
};
use crate::pacing::{JournalMark, Pacer, Transfer, UnreadMarks};
use crate::pack::Packer;
use crate::progress::{CatalogSnapshotFn, UploadProgress};
use crate::remote_checkpoint::{self, UploadedCheckpoint};
use crate::remote_store::RemoteStore;
use crate::scrub::{ScrubStop, Scrubber};
use crate::tiered_disk::TieredDisk;
use crate::tiered_disk::retention::{LocalRetention, UploadedSegment};
use danube_core::upload::{
    CreateOutcome, ObjectContent, ObjectRequest, UploadStop, UploadTracker, WriteId,
};
use danube_store::{LogSnapshot, LogSnapshotter, MaintenanceError, WalChunk, WalReader};
use futures::future::BoxFuture;
use object_store::PutPayload;
use object_store::path::Path;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Size limit of one uploaded WAL chunk.
const CHUNK_BYTES: usize = 4 << 20;
/// Size limit of a WAL chunk for replicas, so that it normally fits into one Raft entry.
const REPLICA_CHUNK_BYTES: usize = 768 << 10;
/// Size limit of the objects that are packed for replicas.
const REPLICA_PACKED_BYTES_MAX: usize = 4 << 10;
/// How often new journal data is uploaded when no producer waits for it.
const UPLOAD_INTERVAL: Duration = Duration::from_secs(1);
/// Shorter upload interval, used under heavy load and when a producer waits while other uploads are
/// in flight.
const URGENT_UPLOAD_INTERVAL: Duration = Duration::from_millis(100);
/// Uploaded bytes after which a new remote checkpoint is taken.
const CHECKPOINT_INTERVAL_BYTES: u64 = 256 << 20;
/// Age at which the newest remote checkpoint is replaced, however little was written.
const CHECKPOINT_INTERVAL: Duration = Duration::from_hours(1);
/// Bytes beyond one journal file that may follow the newest remote checkpoint before writers get
/// backpressure. This bounds failover time: a successor replays 100 MB in about 0.4 s.
const REPLAY_SLACK_BYTES: u64 = 32 << 20;
/// Hourly checkpoints to upload after the last write. Garbage collection measures age against the
/// newest checkpoint, so an idle log needs them to expire old objects.
const IDLE_CHECKPOINTS: u8 = 2;
/// Minimum time between garbage collection runs. Each run reads all remote checkpoints of the last
/// hour.
const GC_INTERVAL: Duration = Duration::from_mins(10);
/// Minimum time between two checkpoints, or two attempts at garbage collection, that only free
/// space in replicas.
const SHRINK_INTERVAL: Duration = Duration::from_secs(1);

/// How long to wait for a requested update of the `committed` marker. It exceeds the idle time that
/// the marker's task waits for.
const MARKER_WAIT: Duration = Duration::from_secs(2);

/// Why the uploader has stopped.
#[derive(Debug, thiserror::Error)]
pub enum UploadError {
    #[error("log `{0}` was fenced by another broker; uploads have stopped")]
    Fenced(Path),
    #[error(
        "object `{0}` already exists and was not written by this broker; either two brokers \
         write to the same log or the object store is faulty"
    )]
    Foreign(Path),
    #[error("failed to read the journal for upload: {0}")]
    Journal(#[from] MaintenanceError),
    /// An object of this generation is lost. The caller repairs that by beginning a new generation.
    #[error("{0}")]
    Lost(String),
    /// Uploading more would replace an intact copy with a damaged one.
    #[error("this broker's log is damaged: {0}")]
    LocalDamage(String),
}

/// Response to an object store request, with the number of the object concerned.
enum UploadResponse {
    Created(u64, CreateOutcome),
    Found(u64, Option<ObjectContent>),
    /// The generation is recorded as fenced, whatever the response was.
    Fenced,
}

/// A completed step of taking a remote checkpoint.
enum CheckpointStep {
    /// The local checkpoint was captured, followed by a catalog snapshot.
    Taken(LogSnapshot, Vec<u8>),
    Uploaded(UploadedCheckpoint),
    /// The upload was given up in favour of a newer checkpoint.
    GivenUp,
}

/// A log object whose upload has not started yet.
struct QueuedObject {
    id: WriteId,
    payload: PutPayload,
    /// For a WAL chunk: its first log sequence number, its exclusive end, and the total bytes
    /// journaled before it.
    frames: Option<(u64, u64, u64)>,
    /// Once this object is committed, everything written before this mark is in the object store.
    covers_until: Option<JournalMark>,
}

/// A log object whose upload has started but is not yet committed.
struct InFlightObject {
    payload: PutPayload,
    /// For a WAL chunk: the log sequence number of the first frame after it.
    end: Option<u64>,
    covers_until: Option<JournalMark>,
    started: Instant,
}

/// Uploads one log generation to the object store: WAL chunks, catalog snapshots and remote
/// checkpoints.
pub struct LogUploader {
    store: RemoteStore,
    generation: u64,
    catalog_snapshot: CatalogSnapshotFn,
    sequencer: UploadTracker,
    packer: Packer,
    marks: UnreadMarks,
    pacer: Pacer,
    fence_watch: Arc<FenceWatch>,
    scrubber: Option<Scrubber>,
    queue: VecDeque<QueuedObject>,
    in_flight: BTreeMap<u64, InFlightObject>,
    /// Object store requests in flight. They run as tasks, so that they proceed while the next WAL
    /// chunk is read.
    requests: JoinSet<UploadResponse>,
    /// For each recent WAL chunk: its object number, its first log sequence number, and the total
    /// bytes journaled before it.
    chunk_starts: VecDeque<(u64, u64, u64)>,
    /// Approximate number of journaled bytes that have been read into WAL chunks.
    bytes_chunked: u64,
    /// Total bytes journaled before the point where replay starts for the newest uploaded
    /// checkpoint.
    replay_from: u64,
    /// The value that `replay_from` takes when the checkpoint in progress is uploaded.
    pending_replay_from: u64,
    /// Segments known to be in the object store. `None` before the first checkpoint and while one
    /// is being uploaded.
    uploaded_segments: Option<BTreeSet<Path>>,
    /// Number of the first object written after this generation's first checkpoint. No write is
    /// acknowledged until that object is stored, because a successor that missed the checkpoint
    /// would have fenced the log before it.
    confirmed_by: Option<u64>,
    /// Whether a checkpoint has been uploaded and the object that confirms it (`confirmed_by`) is
    /// still to be queued.
    is_confirming: bool,
    /// Time of the last garbage collection run.
    last_gc: Instant,
    /// Log sequence number at which the next WAL chunk should start. A later start means that the
    /// journal dropped frames before they were uploaded.
    chunk_end: Option<u64>,
    /// Log sequence number after a gap in the uploaded frames. The log is not restorable until a
    /// checkpoint covers the gap.
    gap_end: Option<u64>,
    /// Bytes uploaded since the last remote checkpoint, and the time of that checkpoint.
    since_checkpoint: (u64, Option<Instant>),
    checkpoint_interval_bytes: u64,
    upload_interval: Duration,
    chunk_bytes: usize,
    /// Set for replicas: the topics whose damage ends the upload.
    protected: Option<ProtectedTopics>,
    /// Count of sealed journal files at the last checkpoint. `None` unless each sealed file
    /// triggers a checkpoint.
    sealed: Option<u64>,
    /// How often the log had dropped segments at the last checkpoint.
    releases: u64,
    /// Consecutive remote checkpoints with no write between them.
    idle_checkpoints: u8,
    /// Number in the object name of the last remote checkpoint.
    last_checkpoint_number: u64,
    checkpoints: RemoteCheckpoints,
    checkpoint_requests: mpsc::Receiver<oneshot::Sender<()>>,
    /// Notified when the requested remote checkpoint has been uploaded.
    checkpoint_waiter: Option<oneshot::Sender<()>>,
    /// Segments referenced by the newest remote checkpoint, published for local retention.
    files: watch::Sender<Vec<UploadedSegment>>,
    /// Log sequence number up to which WAL chunks are committed. Updated even while the log is not
    /// yet restorable.
    journal_end: watch::Sender<u64>,
    /// Number of the last committed object, published once the log is restorable.
    committed: watch::Sender<u64>,
    progress: UploadProgress,
    progress_tx: watch::Sender<UploadProgress>,
    /// Notified when a producer waits for its write to be uploaded.
    flush_requested: Arc<Notify>,
    costs: Arc<StorageCosts>,
}

impl LogUploader {
    /// Creates the uploader for a log generation that this broker has
    /// [begun](crate::begin_generation). Progress is published on `progress_tx`.
    pub fn new(
        store: RemoteStore,
        generation: u64,
        catalog_snapshot: CatalogSnapshotFn,
        progress_tx: watch::Sender<UploadProgress>,
    ) -> LogUploader {
        let (requests, checkpoint_requests) = mpsc::channel(1);
        LogUploader {
            checkpoints: RemoteCheckpoints::new(store.clone(), requests),
            packer: Packer::new(store.clone(), generation),
            marks: UnreadMarks::default(),
            pacer: Pacer::default(),
            fence_watch: Arc::new(FenceWatch::new(store.clone(), generation)),
            scrubber: None,
            checkpoint_requests,
            checkpoint_waiter: None,
            last_checkpoint_number: 0,
            idle_checkpoints: 0,
            store,
            generation,
            catalog_snapshot,
            sequencer: UploadTracker::default(),
            queue: VecDeque::new(),
            in_flight: BTreeMap::new(),
            requests: JoinSet::new(),
            chunk_starts: VecDeque::new(),
            bytes_chunked: 0,
            replay_from: 0,
            pending_replay_from: 0,
            uploaded_segments: None,
            confirmed_by: None,
            is_confirming: false,
            last_gc: Instant::now(),
            chunk_end: None,
            gap_end: None,
            since_checkpoint: (0, None),
            checkpoint_interval_bytes: CHECKPOINT_INTERVAL_BYTES,
            upload_interval: UPLOAD_INTERVAL,
            chunk_bytes: CHUNK_BYTES,
            protected: None,
            sealed: None,
            releases: 0,
            files: watch::Sender::default(),
            journal_end: watch::Sender::new(0),
            committed: watch::Sender::new(0),
            progress: UploadProgress::default(),
            progress_tx,
            flush_requested: Arc::new(Notify::new()),
            costs: Arc::default(),
        }
    }

    /// Sets the number of uploaded bytes between remote checkpoints.
    #[must_use]
    pub fn with_checkpoint_interval_bytes(self, bytes: u64) -> LogUploader {
        LogUploader { checkpoint_interval_bytes: bytes, ..self }
    }

    /// Takes a remote checkpoint whenever a journal file is sealed, and signals
    /// [backpressure](UploadProgress::backpressure_at) when checkpoints lag. This bounds the data
    /// that a failover must replay.
    #[must_use]
    pub fn with_checkpoint_per_file(self) -> LogUploader {
        LogUploader { sealed: Some(0), ..self }
    }

    /// Checks periodically that the store has everything that a restore needs, and repairs losses
    /// from the local disk. `health` [reports them](RemoteStoreHealth::damage), and counts the
    /// copies of adopted segments. Call this before [`checkpoints`](Self::checkpoints).
    #[must_use]
    pub fn with_scrub(
        mut self,
        backend: RemoteBackend,
        health: Arc<RemoteStoreHealth>,
    ) -> LogUploader {
        self.checkpoints.health = Arc::clone(&health);
        self.scrubber = Some(Scrubber::new(self.store.clone(), self.generation, backend, health));
        self
    }

    /// Adapts the upload to replicas on other brokers, where requests are cheap and space is not.
    /// Objects are deleted as soon as a checkpoint supersedes them, and only tiny ones are packed.
    /// Call this before [`with_offloading`](Self::with_offloading).
    #[must_use]
    pub fn for_replicas(mut self, protected: ProtectedTopics) -> LogUploader {
        self.protected = Some(protected);
        self.checkpoints.gc_grace = Duration::ZERO;
        self.packer.object_bytes_max = REPLICA_PACKED_BYTES_MAX;
        self.upload_interval = URGENT_UPLOAD_INTERVAL;
        self.chunk_bytes = REPLICA_CHUNK_BYTES;
        self.pacer = Pacer::for_replicas();
        self.progress.is_replicated = true;
        self
    }

    /// Sets the time between two passes of the [scrub](Self::with_scrub), once that is enabled.
    #[must_use]
    pub fn with_scrub_interval(mut self, interval: Duration) -> LogUploader {
        if let Some(scrubber) = &mut self.scrubber {
            scrubber.interval = interval;
        }
        self
    }

    /// Offloads uploaded segments from `disk` according to `retention`. Offloaded segments are then
    /// read from the object store.
    #[must_use]
    pub fn with_offloading(
        self,
        disk: Arc<TieredDisk>,
        retention: watch::Receiver<LocalRetention>,
    ) -> LogUploader {
        disk.set_remote_store(self.store.clone());
        disk.set_segment_finder(|store, number| {
            Box::pin(remote_checkpoint::find_segment(store, number))
        });
        // The tasks end when the uploader is dropped.
        if self.protected.is_some() {
            tokio::spawn(Arc::clone(&disk).run_repair(self.store.clone(), self.files.subscribe()));
        }
        tokio::spawn(disk.run_retention(self.files.subscribe(), retention));
        self
    }

    /// Returns the handle that a caller notifies to request an immediate upload.
    pub fn flush_notifier(&self) -> Arc<Notify> {
        Arc::clone(&self.flush_requested)
    }

    /// Returns a handle for requesting remote checkpoints and adopting another broker's segments.
    pub fn checkpoints(&self) -> RemoteCheckpoints {
        self.checkpoints.clone()
    }

    /// Returns the per-topic counters of object store usage.
    pub fn costs(&self) -> Arc<StorageCosts> {
        Arc::clone(&self.costs)
    }

    /// Uploads the journal continuously until the future is dropped or a fatal error occurs.
    ///
    /// # Errors
    /// See [`UploadError`]. After [`Fenced`](UploadError::Fenced) and [`Lost`](UploadError::Lost),
    /// writes that wait for an upload stay pending and are handed to the next WAL reader.
    pub async fn run(
        mut self,
        mut wal_reader: WalReader,
        snapshotter: LogSnapshotter,
    ) -> Result<(), UploadError> {
        let mut marker = JoinSet::new();
        marker.spawn(committed::keep_marker(
            self.store.clone(),
            self.generation,
            self.committed.subscribe(),
            self.journal_end.subscribe(),
        ));
        let mut interval = tokio::time::interval(self.upload_interval);
        let snapshotter = Arc::new(snapshotter);
        let flush_requested = Arc::clone(&self.flush_requested);
        let notifier = Arc::clone(&flush_requested);
        wal_reader.on_waiter(move || notifier.notify_one());
        let mut is_due = true;
        let mut is_flush_requested = false;
        let mut last = Instant::now();
        let mut busy_until = last;
        let mut damaged_reads = 0;
        self.bytes_chunked = wal_reader.bytes_journaled();
        let mut checkpoint_step: Option<BoxFuture<'static, Result<CheckpointStep, UploadError>>> =
            None;
        loop {
            // If a producer waits, upload at once when nothing is in flight; otherwise batch the
            // writes for a short interval.
            let is_urgent = is_flush_requested
                && (self.in_flight.is_empty() || last.elapsed() >= URGENT_UPLOAD_INTERVAL);
            if (is_due || is_urgent) && self.queue.is_empty() && self.sequencer.has_capacity() {
                let follows_recent_upload = last.elapsed() < 2 * URGENT_UPLOAD_INTERVAL;
                is_flush_requested = false;
                last = Instant::now();
                let len;
                (wal_reader, len) = self.queue_next_chunk(wal_reader).await?;
                is_due = len >= self.chunk_bytes;
                // Under heavy load keep the short interval: uploading once a second would cause
                // bursts, and their transfer time adds to the lag.
                if follows_recent_upload && len >= self.chunk_bytes / 2 {
                    busy_until = Instant::now() + UPLOAD_INTERVAL;
                }
            }
            while self.sequencer.has_capacity()
                && let Some(next) = self.queue.pop_front()
            {
                self.start_upload(next);
            }
            let replay_bytes_max = wal_reader.file_bytes_max().saturating_add(REPLAY_SLACK_BYTES);
            let backpressure_at =
                self.sealed.map(|_| self.replay_from.saturating_add(replay_bytes_max));
            if std::mem::replace(&mut self.progress.backpressure_at, backpressure_at)
                != backpressure_at
            {
                self.publish_progress();
            }
            let sealed = self.sealed.map(|_| wal_reader.files_sealed());
            let has_new_damage =
                self.protected.is_some() && wal_reader.damaged_reads() != damaged_reads;
            if checkpoint_step.is_none()
                && (self.is_checkpoint_due() || sealed != self.sealed || has_new_damage)
            {
                self.sealed = sealed;
                damaged_reads = wal_reader.damaged_reads();
                checkpoint_step = Some(self.take_checkpoint(Arc::clone(&snapshotter)));
            }
            if self.protected.is_some() && checkpoint_step.is_none() {
                checkpoint_step = self.shrink_replicas(&wal_reader, &snapshotter);
            }
            if self.is_restorable()
                && let Some(scrubber) = &mut self.scrubber
            {
                scrubber.start_if_due(self.packer.sizes());
            }
            let pass_done = async {
                match &mut self.scrubber {
                    Some(scrubber) => scrubber.finish_pass().await,
                    None => std::future::pending().await,
                }
            };
            let is_idle = checkpoint_step.is_none();
            let may_read_chunk = self.queue.is_empty() && self.sequencer.has_capacity();
            let step_done = async {
                match &mut checkpoint_step {
                    Some(checkpoint_step) => checkpoint_step.await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                Some(response) = self.requests.join_next() => match self.handle_response(response.expect("an object store request task does not panic"), &wal_reader) {
                    Err(fenced @ UploadError::Fenced(_)) => {
                        wal_reader.hand_over();
                        return Err(fenced);
                    }
                    result => result?,
                },
                checked = pass_done => if let Err(stop) = checked {
                    let error = self.end_generation(stop).await;
                    wal_reader.hand_over();
                    return Err(error);
                },
                done = step_done => {
                    checkpoint_step = self.advance_checkpoint(done?);
                    is_due |= self.is_confirming || checkpoint_step.is_some();
                }
                Some(waiter) = self.checkpoint_requests.recv(), if is_idle => self.checkpoint_waiter = Some(waiter),
                () = std::future::ready(()), if is_due && may_read_chunk => {}
                () = flush_requested.notified() => is_flush_requested = true,
                () = tokio::time::sleep_until(last + URGENT_UPLOAD_INTERVAL), if is_flush_requested && last.elapsed() < URGENT_UPLOAD_INTERVAL => {}
                _ = interval.tick() => is_due = true,
                () = tokio::time::sleep_until(last + URGENT_UPLOAD_INTERVAL), if last < busy_until && !is_due => is_due = true,
            }
        }
    }

    /// Returns the error with which the scrub ends this generation.
    async fn end_generation(&mut self, stop: ScrubStop) -> UploadError {
        let ScrubStop::Lost(damage) = stop else {
            return UploadError::Fenced(generation_prefix(self.generation));
        };
        // No generation begins at a location that shows no trace of the previous one, since its
        // volume may not be mounted. This store is known to be the same, so the marker is restored.
        while !matches!(
            committed::read_marker(&self.store).await,
            Ok(Some(marker)) if marker.generation >= self.generation
        ) {
            self.committed.send_modify(|_| {});
            tokio::time::sleep(MARKER_WAIT).await;
        }
        UploadError::Lost(damage)
    }

    /// Queues the next WAL chunk for upload, preceded by a catalog snapshot if one is due. Returns
    /// the reader and the chunk's size in bytes.
    async fn queue_next_chunk(
        &mut self,
        mut wal_reader: WalReader,
    ) -> Result<(WalReader, usize), UploadError> {
        let number = self.sequencer.next();
        let id = committed::write_id(self.sequencer.stored());
        let now = Instant::now();
        let confirms = self.is_confirming;
        let catalog_snapshot = Arc::clone(&self.catalog_snapshot);
        let before = self.bytes_chunked;
        let journaled = wal_reader.bytes_journaled();
        let mark = JournalMark { at: now, end: wal_reader.written_end(), bytes: journaled };
        let chunk_bytes = self.chunk_bytes;
        let chunk = tokio::task::spawn_blocking(move || {
            let chunk = wal_reader.next_chunk(number, id.0, chunk_bytes);
            // Take the catalog snapshot after reading the chunk and store it before the chunk, so
            // that it covers every topic in the chunk.
            (wal_reader, chunk, catalog_snapshot(confirms))
        });
        // The blocking task is never cancelled.
        let (wal_reader, chunk, catalog_snapshot) =
            chunk.await.expect("the WAL reader task does not panic");
        let chunk = chunk.map_err(|error| match error {
            MaintenanceError::Io { path, error, .. }
                if self.protected.is_some() && wal_reader.is_at_damage() =>
            {
                UploadError::LocalDamage(format!("{error} in {}", path.display()))
            }
            error => error.into(),
        })?;
        if let Some(catalog_snapshot) = catalog_snapshot {
            self.queue_catalog_snapshot(&catalog_snapshot);
        }
        if std::mem::take(&mut self.is_confirming) {
            self.confirmed_by = Some(number);
        }
        let Some(WalChunk { bytes, begin, end, topics: shares }) = chunk else {
            self.mark_caught_up(mark);
            return Ok((wal_reader, 0));
        };
        if self.chunk_end.is_some_and(|end| end < begin) {
            self.gap_end = Some(begin);
            self.confirmed_by = None;
        }
        self.chunk_end = Some(end);
        self.costs.add(&shares);
        let len = bytes.len();
        let covers_until = self.marks.on_chunk(mark, end);
        // Chunks may include frames from before this process started, which `journaled` does not
        // count.
        self.bytes_chunked =
            if len < self.chunk_bytes { journaled } else { journaled.min(before + len as u64) };
        let frames = Some((begin, end, before));
        self.queue.push_back(QueuedObject { id, payload: bytes.into(), frames, covers_until });
        Ok((wal_reader, len))
    }

    /// Queues a catalog snapshot for upload.
    fn queue_catalog_snapshot(&mut self, catalog_snapshot: &[u8]) {
        let id = random_write_id();
        let payload = encode_object(ObjectKind::CatalogSnapshot, id, catalog_snapshot).into();
        self.queue.push_back(QueuedObject { id, payload, frames: None, covers_until: None });
    }

    /// Records that the journal had no new data at `mark`: the log is durable up to then once all
    /// queued and in-flight objects are committed.
    fn mark_caught_up(&mut self, mark: JournalMark) {
        let last_in_flight =
            self.in_flight.values_mut().next_back().map(|last| &mut last.covers_until);
        match self.queue.back_mut().map(|next| &mut next.covers_until).or(last_in_flight) {
            Some(covers_until) => *covers_until = Some(mark),
            None => {
                self.record_progress(Transfer::default(), Some(mark), mark.bytes);
                self.publish_progress();
            }
        }
    }

    /// Records a committed transfer, which completes the journal up to `reached`.
    /// `journaled` is the total size of the journal's writes.
    fn record_progress(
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

    /// Returns whether the log can be restored from a confirmed checkpoint of this generation.
    fn is_restorable(&self) -> bool {
        self.confirmed_by.is_some_and(|number| number <= self.sequencer.stored())
    }

    /// Publishes upload progress, but only once the log is restorable.
    fn publish_progress(&self) {
        if self.is_restorable() {
            self.progress_tx.send_replace(self.progress);
        }
    }

    fn start_upload(&mut self, QueuedObject { id, payload, frames, covers_until }: QueuedObject) {
        let number = self.sequencer.next();
        self.since_checkpoint.0 += payload.content_length() as u64;
        if let Some((begin, _, bytes)) = frames {
            self.chunk_starts.push_back((number, begin, bytes));
        }
        let end = frames.map(|(_, end, _)| end);
        self.in_flight
            .insert(number, InFlightObject { payload, end, covers_until, started: Instant::now() });
        let request = self.sequencer.start_upload(id);
        self.spawn_request(request, Duration::ZERO);
    }

    fn spawn_request(&mut self, request: Option<ObjectRequest>, after: Duration) {
        let Some(request) = request else { return };
        let (ObjectRequest::Create(number) | ObjectRequest::Read(number)) = request;
        let Some(InFlightObject { payload, .. }) = self.in_flight.get(&number) else { return };
        let store = self.store.clone();
        let at = log_object_path(self.generation, number);
        let payload = payload.clone();
        let fence_watch = Arc::clone(&self.fence_watch);
        self.requests.spawn(async move {
            // Even a zero sleep would wait for the timer's next millisecond tick.
            if !after.is_zero() {
                tokio::time::sleep(after).await;
            }
            let response = async {
                match request {
                    ObjectRequest::Create(_) => {
                        UploadResponse::Created(number, create(&store, &at, payload).await)
                    }
                    ObjectRequest::Read(_) => {
                        UploadResponse::Found(number, identify_object(&store, &at).await)
                    }
                }
            };
            fence_watch.unless_fenced(response).await.unwrap_or(UploadResponse::Fenced)
        });
    }

    fn handle_response(
        &mut self,
        response: UploadResponse,
        wal_reader: &WalReader,
    ) -> Result<(), UploadError> {
        let (request, delay) = match response {
            UploadResponse::Created(number, response) => {
                (self.sequencer.on_create(number, response), Duration::ZERO)
            }
            UploadResponse::Found(number, found) => {
                let delay = if found.is_none() { RETRY_DELAY } else { Duration::ZERO };
                (self.sequencer.on_read(number, found), delay)
            }
            UploadResponse::Fenced => {
                return Err(UploadError::Fenced(generation_prefix(self.generation)));
            }
        };
        self.spawn_request(request, delay);
        match self.sequencer.stop_reason() {
            Some(UploadStop::Fenced) => {
                return Err(UploadError::Fenced(generation_prefix(self.generation)));
            }
            Some(UploadStop::Foreign(number)) => {
                return Err(UploadError::Foreign(log_object_path(self.generation, number)));
            }
            None => {}
        }
        let stored = self.sequencer.stored();
        let uncommitted = self.in_flight.split_off(&(stored + 1));
        for (number, object) in std::mem::replace(&mut self.in_flight, uncommitted) {
            let InFlightObject { payload, end, covers_until, started } = object;
            if let Some(scrubber) = &mut self.scrubber {
                scrubber.add_log_object(number, payload.content_length() as u64);
            }
            self.progress.objects += 1;
            self.progress.bytes +=
                payload.content_length() as u64 + self.packer.add(number, &payload);
            self.progress.end = end.unwrap_or(self.progress.end);
            let bytes = payload.content_length() as u64;
            let transfer = Transfer { bytes, duration: started.elapsed() };
            self.record_progress(transfer, covers_until, wal_reader.bytes_journaled());
        }
        wal_reader.mark_uploaded(self.progress.end);
        self.journal_end.send_replace(self.progress.end);
        if self.is_restorable() {
            wal_reader.mark_restorable(self.progress.end);
            self.committed.send_if_modified(|last| std::mem::replace(last, stored) != stored);
        }
        self.publish_progress();
        Ok(())
    }

    /// Returns the first step of a remote checkpoint.
    fn take_checkpoint(
        &self,
        snapshotter: Arc<LogSnapshotter>,
    ) -> BoxFuture<'static, Result<CheckpointStep, UploadError>> {
        let store = self.store.clone();
        let protected = self.protected.clone();
        let catalog_snapshot = Arc::clone(&self.catalog_snapshot);
        Box::pin(async move {
            // Snapshot the catalog second, so that it covers every topic in the checkpoint.
            let take =
                move || snapshotter.take().map(|snapshot| (snapshot, catalog_snapshot(true)));
            let taken = tokio::task::spawn_blocking(take).await;
            // A panic in the task is a bug, so propagate it.
            let (mut snapshot, catalog_snapshot) =
                taken.expect("the checkpoint task does not panic").map_err(|error| {
                    let damage = unreadable_segment(&error).filter(|_| protected.is_some());
                    damage.map_or_else(|| error.into(), UploadError::LocalDamage)
                })?;
            if let Some(protected) = protected {
                snapshot = check_snapshot(&store, snapshot, protected)
                    .await?
                    .map_err(UploadError::LocalDamage)?;
            }
            Ok(CheckpointStep::Taken(snapshot, catalog_snapshot.unwrap_or_default()))
        })
    }

    /// Frees in the replicas what the log has dropped, even if nothing is written. Returns the
    /// first step of a checkpoint if that takes one.
    fn shrink_replicas(
        &mut self,
        wal_reader: &WalReader,
        snapshotter: &Arc<LogSnapshotter>,
    ) -> Option<BoxFuture<'static, Result<CheckpointStep, UploadError>>> {
        if self.last_gc.elapsed() < SHRINK_INTERVAL {
            return None;
        }
        // The journal may have started a new file since the last upload.
        wal_reader.mark_uploaded(self.progress.end);
        if wal_reader.releases() != self.releases {
            return Some(self.take_checkpoint(Arc::clone(snapshotter)));
        }
        if self.checkpoints.is_gc_unfinished() {
            self.last_gc = Instant::now();
            self.checkpoints.start_gc();
        }
        None
    }

    fn is_checkpoint_due(&self) -> bool {
        let (bytes, at) = self.since_checkpoint;
        self.gap_end.is_some()
            || self.checkpoint_waiter.is_some()
            || self.scrubber.as_ref().is_some_and(Scrubber::needs_checkpoint)
            || at.is_none_or(|at| {
                let needs_checkpoint = bytes > 0 || self.idle_checkpoints < IDLE_CHECKPOINTS;
                bytes >= self.checkpoint_interval_bytes
                    || (needs_checkpoint && at.elapsed() >= CHECKPOINT_INTERVAL)
            })
    }

    /// Handles a completed checkpoint step and returns the next step, if any.
    fn advance_checkpoint(
        &mut self,
        done: CheckpointStep,
    ) -> Option<BoxFuture<'static, Result<CheckpointStep, UploadError>>> {
        match done {
            CheckpointStep::Taken(snapshot, catalog_snapshot) => {
                while self.chunk_starts.get(1).is_some_and(|(_, begin, _)| *begin <= snapshot.lsn) {
                    self.chunk_starts.pop_front();
                }
                let next = self.sequencer.next();
                let (from, _, bytes) =
                    *self.chunk_starts.front().unwrap_or(&(next, 0, self.bytes_chunked));
                self.pending_replay_from = bytes;
                self.releases = snapshot.releases;
                self.idle_checkpoints = if self.since_checkpoint.0 == 0 {
                    self.idle_checkpoints.saturating_add(1)
                } else {
                    0
                };
                self.since_checkpoint = (0, Some(Instant::now()));
                let mut uploaded_segments = self.uploaded_segments.take();
                for lost in self.scrubber.iter_mut().flat_map(Scrubber::begin_checkpoint) {
                    uploaded_segments.as_mut().map(|uploaded| uploaded.remove(&lost));
                }
                self.last_checkpoint_number = next.max(self.last_checkpoint_number + 1);
                let name = (self.generation, self.last_checkpoint_number);
                let store = self.store.clone();
                let journal_end = self.journal_end.subscribe();
                Some(Box::pin(async move {
                    let stored = remote_checkpoint::upload_checkpoint(
                        &store,
                        name,
                        from,
                        catalog_snapshot,
                        snapshot,
                        uploaded_segments,
                        journal_end,
                    )
                    .await;
                    Ok(stored.map_or(CheckpointStep::GivenUp, CheckpointStep::Uploaded))
                }))
            }
            CheckpointStep::GivenUp => {
                self.since_checkpoint.1 = None;
                None
            }
            CheckpointStep::Uploaded(uploaded) => {
                if let Some(scrubber) = &mut self.scrubber {
                    scrubber.finish_checkpoint(&uploaded);
                }
                self.packer.forget_before(uploaded.from);
                let UploadedCheckpoint { objects: uploaded_segments, bytes, lsn, files, .. } =
                    uploaded;
                if self.last_gc.elapsed() >= GC_INTERVAL.min(self.checkpoints.gc_grace) {
                    self.last_gc = Instant::now();
                    self.checkpoints.start_gc();
                }
                self.replay_from = self.pending_replay_from;
                self.files.send_replace(files);
                self.uploaded_segments = Some(uploaded_segments);
                self.checkpoint_waiter.take().map(|waiter| waiter.send(()));
                // Frames sealed before this generation began are covered by the checkpoint but by
                // no WAL chunk.
                self.progress.end = self.progress.end.max(lsn);
                self.progress.bytes += bytes;
                self.gap_end = self.gap_end.filter(|begin| *begin > lsn);
                self.is_confirming = self.confirmed_by.is_none() && self.gap_end.is_none();
                None
            }
        }
    }
}
