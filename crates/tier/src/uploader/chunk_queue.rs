//! Reads WAL chunks and catalog snapshots, and holds them until their upload starts.

use crate::catalog_update::{CatalogRequest, CatalogSnapshotFn, CatalogUpdate};
use crate::objects::{ObjectKind, encode_object, random_write_id};
use crate::pacing::{JournalMark, UnreadMarks};
use danube_core::upload::WriteId;
use danube_store::{AppendError, MaintenanceError, WalChunk, WalReader};
use object_store::PutPayload;
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// The part of the journal that a WAL chunk holds.
#[derive(Debug, Clone, Copy)]
pub(super) struct ChunkSpan {
    /// Log sequence number of the first frame.
    pub begin: u64,
    /// Log sequence number of the first frame after the chunk.
    pub end: u64,
    /// Total bytes journaled before the chunk.
    pub bytes_before: u64,
}

/// Receives the result of the local sync of a WAL chunk that was read before it was synced.
pub(super) type PendingSync = oneshot::Receiver<Result<(), AppendError>>;

/// What to read from the journal.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReadRequest {
    /// The object number and the write id for the chunk's header.
    pub number: u64,
    pub id: WriteId,
    /// Whether to take a catalog snapshot even if the catalog has not changed.
    pub forces_snapshot: bool,
    /// Whether the chunk may have frames that are not synced yet.
    pub may_be_unsynced: bool,
}

/// A log object whose upload has not started yet.
pub(super) struct QueuedObject {
    pub id: WriteId,
    pub payload: PutPayload,
    /// The part of the journal that the object holds, or `None` for a catalog snapshot.
    pub span: Option<ChunkSpan>,
    /// Once this object is committed, the journal up to this position is in the object store.
    pub covers_until: Option<JournalMark>,
    /// The sync that must succeed before the object counts as stored.
    pub sync: Option<PendingSync>,
}

/// The result of one read of the journal.
pub(super) struct JournalRead {
    /// The journal's end position just before the WAL chunk was read.
    pub mark: JournalMark,
    /// The WAL chunk that was read, or `None` if the journal had no new frames.
    pub chunk: Result<Option<WalChunk>, MaintenanceError>,
    /// A catalog snapshot or delta that must be stored before the WAL chunk.
    pub catalog_snapshot: Option<CatalogUpdate>,
}

/// The log objects that wait for their upload, in order. There is at most one catalog snapshot and
/// one WAL chunk, because the uploader reads the journal only while this queue is empty.
pub(super) struct ChunkQueue {
    catalog_snapshot: CatalogSnapshotFn,
    /// Size limit of one WAL chunk.
    chunk_bytes: usize,
    queue: VecDeque<QueuedObject>,
    marks: UnreadMarks,
    /// Approximate number of journaled bytes that have been read into WAL chunks.
    bytes_chunked: u64,
    /// Whether the last WAL chunk ended before the frames that were written when it was read.
    has_unread_frames: bool,
}

impl ChunkQueue {
    pub(super) fn new(catalog_snapshot: CatalogSnapshotFn, chunk_bytes: usize) -> ChunkQueue {
        ChunkQueue {
            catalog_snapshot,
            chunk_bytes,
            queue: VecDeque::new(),
            marks: UnreadMarks::default(),
            bytes_chunked: 0,
            has_unread_frames: false,
        }
    }

    /// Sets the total bytes journaled when the upload starts.
    pub(super) fn start_at(&mut self, bytes_journaled: u64) {
        self.bytes_chunked = bytes_journaled;
    }

    pub(super) fn bytes_chunked(&self) -> u64 {
        self.bytes_chunked
    }

    pub(super) fn has_unread_frames(&self) -> bool {
        self.has_unread_frames
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Reads the next chunk on a blocking thread. Also takes a catalog snapshot if the catalog has
    /// changed. Queues neither.
    pub(super) async fn read(
        &self,
        mut wal_reader: WalReader,
        request: ReadRequest,
    ) -> (WalReader, JournalRead) {
        let ReadRequest { number, id, forces_snapshot, may_be_unsynced } = request;
        let now = Instant::now();
        let catalog_snapshot = Arc::clone(&self.catalog_snapshot);
        let journaled = wal_reader.bytes_journaled();
        let mark = JournalMark { at: now, end: wal_reader.written_end(), bytes: journaled };
        let chunk_bytes = self.chunk_bytes;
        let read = tokio::task::spawn_blocking(move || {
            let chunk = if may_be_unsynced {
                wal_reader.next_chunk_unsynced(number, id.0, chunk_bytes)
            } else {
                wal_reader.next_chunk(number, id.0, chunk_bytes)
            };
            // Take the catalog snapshot after reading the chunk and store it before the chunk, so
            // that it covers every topic in the chunk.
            let catalog_snapshot = catalog_snapshot(if forces_snapshot {
                CatalogRequest::Update
            } else {
                CatalogRequest::UpdateIfNeeded
            });
            (wal_reader, JournalRead { mark, chunk, catalog_snapshot })
        });
        // The blocking task is never cancelled.
        read.await.expect("the WAL reader task does not panic")
    }

    pub(super) fn push_catalog_snapshot(&mut self, update: CatalogUpdate) {
        let kind = match update {
            CatalogUpdate::Snapshot(_) => ObjectKind::CatalogSnapshot,
            CatalogUpdate::Delta(_) => ObjectKind::CatalogDelta,
        };
        let id = random_write_id();
        let payload = encode_object(kind, id, &update.into_bytes()).into();
        self.queue.push_back(QueuedObject {
            id,
            payload,
            span: None,
            covers_until: None,
            sync: None,
        });
    }

    /// Queues a WAL chunk. `mark` is where the journal ended just before the chunk was read.
    pub(super) fn push_chunk(
        &mut self,
        id: WriteId,
        chunk: WalChunk,
        mark: JournalMark,
        sync: Option<PendingSync>,
    ) {
        let WalChunk { bytes, begin, end, .. } = chunk;
        self.has_unread_frames = end < mark.end;
        let bytes_before = self.bytes_chunked;
        let covers_until = self.marks.on_chunk(mark, end);
        // Cap the byte count at `mark.bytes`. That counts only this process's writes, while a chunk
        // may also hold older frames.
        self.bytes_chunked = if bytes.len() < self.chunk_bytes {
            mark.bytes
        } else {
            mark.bytes.min(bytes_before + bytes.len() as u64)
        };
        let span = Some(ChunkSpan { begin, end, bytes_before });
        self.queue.push_back(QueuedObject { id, payload: bytes.into(), span, covers_until, sync });
    }

    pub(super) fn pop(&mut self) -> Option<QueuedObject> {
        self.queue.pop_front()
    }

    pub(super) fn last_mut(&mut self) -> Option<&mut QueuedObject> {
        self.queue.back_mut()
    }
}
