//! Streams journal writes to the write buffer and acknowledges them.
//!
//! After a reconnect the writer continues the server's stream where it ends, so the buffer never
//! holds a frame twice. A server that has lost the stream receives everything that the object store
//! lacks again.

use super::connection::{PrimarySearch, Server, UNKNOWN_POLICY, require_no_eviction};
use super::keys::ValkeyKeys;
use super::period::BufferPeriod;
use super::{ValkeyBuffer, WriteBufferError};
use crate::catalog_update::{CatalogRequest, CatalogSnapshotFn, CatalogUpdate};
use crate::objects::random_write_id;
use crate::progress::UploadProgress;
use crate::remote_store::RemoteStore;
use danube_store::{MaintenanceError, WalChunk, WalReader};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// Size limit of one WAL chunk sent to the write buffer.
const CHUNK_BYTES: usize = 1 << 20;
/// Delay before reconnecting to Valkey after an error.
const RECONNECT_DELAY: Duration = Duration::from_millis(500);
/// How often entries that have reached the object store are trimmed from the stream.
const TRIM_INTERVAL: Duration = Duration::from_secs(1);
/// How long the buffer may fail before its period is ended, so that a recovery does not depend on
/// it. A shorter failure keeps the period, because beginning another needs the object store.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Streams journal writes to the Valkey write buffer and trims them once the object store has them.
pub struct ValkeyWriter {
    buffer: ValkeyBuffer,
    keys: ValkeyKeys,
    store: Option<RemoteStore>,
    catalog_snapshot: CatalogSnapshotFn,
    progress: watch::Receiver<UploadProgress>,
    error_tx: watch::Sender<Option<String>>,
    has_warned_of_eviction: AtomicBool,
}

/// A primary on which the period's stream is open.
struct OpenStream {
    server: Server,
    /// Log sequence number of the first frame that neither the stream nor the object store has.
    end: u64,
}

impl ValkeyWriter {
    /// Creates the write buffer writer for a log generation. `progress` reports how far the object
    /// store has the log. `error_tx` receives the current error, or `None` while the write buffer
    /// is healthy.
    pub fn new(
        buffer: ValkeyBuffer,
        location: &str,
        generation: u64,
        catalog_snapshot: CatalogSnapshotFn,
        progress: watch::Receiver<UploadProgress>,
        error_tx: watch::Sender<Option<String>>,
    ) -> ValkeyWriter {
        ValkeyWriter {
            buffer,
            keys: ValkeyKeys::new(location, generation),
            store: None,
            catalog_snapshot,
            progress,
            error_tx,
            has_warned_of_eviction: AtomicBool::new(false),
        }
    }

    /// Records the use of the buffer in `store`, the log's own object store, before the first
    /// acknowledgement. Without that record a recovery takes a lost buffer for an empty one.
    #[must_use]
    pub fn with_store(self, store: RemoteStore) -> ValkeyWriter {
        ValkeyWriter { store: Some(store), ..self }
    }

    /// Streams the journal to Valkey, reconnecting after errors, until the log is fenced or closed,
    /// and returns that error. `wal_reader` opens a reader at a given log sequence number.
    pub async fn run(mut self, wal_reader: impl Fn(u64) -> Option<WalReader>) -> WriteBufferError {
        // Wait for an upload. A successor learns of the write buffer from the catalog snapshot in
        // the object store, and whatever earlier writers left in the buffer is then obsolete.
        let started_at = Instant::now();
        let is_uploaded =
            |progress: &UploadProgress| progress.safe_at.is_some_and(|at| at > started_at);
        if self.progress.wait_for(is_uploaded).await.is_err() {
            return WriteBufferError::Closed;
        }
        let mut period = None;
        let mut failing_since = started_at;
        loop {
            let opened = self.open(&mut period).await;
            let from = opened.as_ref().map_or_else(|_| self.uploaded_end(), |stream| stream.end);
            let Some(wal_reader) = wal_reader(from) else { return WriteBufferError::Closed };
            let (wal_reader, error) = match opened {
                Ok(stream) => {
                    let period = period.as_mut().expect("an open stream has a period");
                    self.stream_chunks(stream, period, wal_reader).await
                }
                Err(error) => (wal_reader, error),
            };
            if matches!(error, WriteBufferError::Fenced) {
                // Acknowledge nothing, even with `fails_closed` off: the topic may now belong to
                // another broker.
                wal_reader.detach();
                return error;
            }
            let why = error.to_string();
            let previous = self.error_tx.send_replace(Some(why.clone()));
            if previous.as_ref() != Some(&why) {
                tracing::warn!(why, "the write buffer is unavailable; retrying");
            }
            wal_reader.stop_and_complete_waiters(!self.buffer.fails_closed);
            if previous.is_none() {
                failing_since = Instant::now();
            }
            if failing_since.elapsed() >= OUTAGE_TIMEOUT && self.is_store_current() {
                period.take_if(|period| period.acknowledged_end() <= self.uploaded_end());
            }
            tokio::time::sleep(RECONNECT_DELAY).await;
        }
    }

    fn uploaded_end(&self) -> u64 {
        self.progress.borrow().end
    }

    fn is_store_current(&self) -> bool {
        self.progress.borrow().safe_at.is_some_and(|at| at.elapsed() < OUTAGE_TIMEOUT)
    }

    /// Opens the stream on the first usable primary, and begins a period if there is none.
    async fn open(
        &self,
        period: &mut Option<BufferPeriod>,
    ) -> Result<OpenStream, WriteBufferError> {
        let mut primaries = PrimarySearch::new(&self.buffer, &self.keys);
        while let Some(mut server) = primaries.next().await {
            match self.open_on(&mut server, period).await {
                Ok(end) => return Ok(OpenStream { server, end }),
                Err(error @ (WriteBufferError::Fenced | WriteBufferError::PeriodRecord(_))) => {
                    return Err(error);
                }
                Err(error) => primaries.reject(error),
            }
        }
        Err(primaries.into_error())
    }

    async fn open_on(
        &self,
        server: &mut Server,
        period: &mut Option<BufferPeriod>,
    ) -> Result<u64, WriteBufferError> {
        // Free memory first: a full server still accepts removals.
        server.delete_earlier_generations(&self.keys).await?;
        server.trim(&self.keys, self.uploaded_end()).await?;
        self.check_eviction_policy(server).await?;
        // Leave no marker on a primary that cannot be used. A recovery would trust it.
        server.require_replicas(&self.buffer).await?;
        let period = match period {
            Some(period) => period,
            None => {
                period.insert(BufferPeriod::next(self.store.clone(), self.keys.generation).await?)
            }
        };
        let end = server.open_stream(&self.keys, period.marker(0), self.uploaded_end()).await?;
        server.require_replicas(&self.buffer).await?;
        period.record().await?;
        Ok(end)
    }

    /// Rejects a server that evicts keys. Without `fails_closed` it only warns, because such a
    /// server is still better than none.
    async fn check_eviction_policy(&self, server: &mut Server) -> Result<(), WriteBufferError> {
        let warning = match server.eviction_policy().await.map(require_no_eviction) {
            Some(Ok(())) => return Ok(()),
            Some(Err(error)) if self.buffer.fails_closed => return Err(error),
            Some(Err(error)) => error.to_string(),
            None => UNKNOWN_POLICY.to_owned(),
        };
        if !self.has_warned_of_eviction.swap(true, Ordering::Relaxed) {
            tracing::warn!(server = server.address, "{warning}");
        }
        Ok(())
    }

    /// Appends WAL chunks to the stream and acknowledges them until an error occurs.
    async fn stream_chunks(
        &self,
        OpenStream { mut server, end }: OpenStream,
        period: &mut BufferPeriod,
        mut wal_reader: WalReader,
    ) -> (WalReader, WriteBufferError) {
        period.acknowledge(end);
        wal_reader.mark_restorable(end);
        let flush_requested = Arc::new(Notify::new());
        let notifier = Arc::clone(&flush_requested);
        wal_reader.on_waiter(move || notifier.notify_one());
        let mut number = 0;
        let mut is_caught_up = false;
        let mut trim_at = Instant::now() + TRIM_INTERVAL;
        loop {
            let catalog_snapshot = Arc::clone(&self.catalog_snapshot);
            let request = if !is_caught_up && number == 0 {
                CatalogRequest::Snapshot
            } else {
                CatalogRequest::UpdateIfNeeded
            };
            let read = tokio::task::spawn_blocking(move || {
                let chunk = wal_reader.next_chunk(number, random_write_id().0, CHUNK_BYTES);
                // Take the catalog snapshot after reading the chunk and store it before the chunk,
                // so that it covers every topic in the chunk.
                (wal_reader, chunk, catalog_snapshot(request))
            });
            // The blocking task is never cancelled.
            let (returned_reader, chunk, catalog_snapshot) =
                read.await.expect("the WAL reader task does not panic");
            wal_reader = returned_reader;
            match self.send(&mut server, period, catalog_snapshot, chunk).await {
                Ok(Some(end)) => {
                    number += 1;
                    period.acknowledge(end);
                    wal_reader.mark_restorable(end);
                }
                Ok(None) if !is_caught_up => {
                    // The stream now holds everything that the object store lacks.
                    is_caught_up = true;
                    self.error_tx.send_replace(None);
                }
                Ok(None) => {
                    let _ = tokio::time::timeout_at(trim_at, flush_requested.notified()).await;
                }
                Err(error) => return (wal_reader, error),
            }
            if Instant::now() >= trim_at {
                trim_at = Instant::now() + TRIM_INTERVAL;
                if let Err(error) = server.trim_and_renew(&self.keys, self.uploaded_end()).await {
                    return (wal_reader, error);
                }
            }
        }
    }

    /// Sends a catalog snapshot and then a WAL chunk, each if present. Returns the chunk's end once
    /// the replicas have it.
    async fn send(
        &self,
        server: &mut Server,
        period: &BufferPeriod,
        catalog_snapshot: Option<CatalogUpdate>,
        chunk: Result<Option<WalChunk>, MaintenanceError>,
    ) -> Result<Option<u64>, WriteBufferError> {
        if let Some(catalog_snapshot) = catalog_snapshot {
            server.update_catalog(&self.keys, &catalog_snapshot).await?;
        }
        let Some(WalChunk { bytes, end, .. }) = chunk? else { return Ok(None) };
        server.append_chunk(&self.keys, period.marker(end), end, &bytes).await?;
        server.require_replicas(&self.buffer).await?;
        Ok(Some(end))
    }
}
