//! An object store wrapper that tracks health and counts billable requests.
//!
//! Expected errors such as "already exists" count as healthy responses. For a shared directory,
//! requests fail once the volume is unmounted, because writes below the mount point would go to the
//! local disk.

use crate::causes::with_causes;
use crate::location::{RemoteBackend, RemoteStore, StorageLocation, StorageLocationError};
use crate::redacted::RedactingStore;
use async_trait::async_trait;
use futures::StreamExt;
use futures::stream::BoxStream;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result as StoreResult,
};
use parking_lot::Mutex;
use std::fmt;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// Health and request counters of an object store since it was opened.
#[derive(Debug, Default)]
pub struct RemoteStoreHealth {
    writes: AtomicU64,
    bytes_written: AtomicU64,
    reads: AtomicU64,
    /// Start time and latest cause of the current failure, indexed by [`RequestKind`]. Writes and
    /// reads are tracked separately because a full object store still serves reads.
    failing: [Mutex<Option<(Instant, String)>>; 2],
}

#[derive(Debug, Clone, Copy)]
enum RequestKind {
    Writing,
    Reading,
}

/// Counts of the requests sent to an object store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RemoteRequestCounts {
    /// PUT and LIST requests, which providers bill at the higher rate.
    pub writes: u64,
    /// Bytes written by successful single-part PUT requests.
    pub bytes_written: u64,
    /// GET requests, including ranged reads.
    pub reads: u64,
}

impl RemoteStoreHealth {
    /// Returns how long the object store has been failing and the latest error, or `None` if it is
    /// healthy.
    pub fn failing(&self) -> Option<(Duration, String)> {
        let failure = self.failing.iter().find_map(|failing| failing.lock().clone());
        failure.map(|(since, why)| (since.elapsed(), why))
    }

    pub fn requests(&self) -> RemoteRequestCounts {
        RemoteRequestCounts {
            writes: self.writes.load(Relaxed),
            bytes_written: self.bytes_written.load(Relaxed),
            reads: self.reads.load(Relaxed),
        }
    }

    fn record<T>(&self, kind: RequestKind, result: &StoreResult<T>) {
        let is_healthy = matches!(
            result,
            Ok(_)
                | Err(Error::AlreadyExists { .. }
                    | Error::Precondition { .. }
                    | Error::NotFound { .. }
                    | Error::NotModified { .. })
        );
        match result {
            _ if is_healthy => *self.failing[kind as usize].lock() = None,
            Err(error) => self.fail(kind, &with_causes(error)),
            Ok(_) => {}
        }
    }

    fn fail(&self, kind: RequestKind, why: &str) {
        let mut failing = self.failing[kind as usize].lock();
        let since = failing.as_ref().map_or_else(Instant::now, |(since, _)| *since);
        *failing = Some((since, why.to_owned()));
    }
}

/// Guard for a request in flight. Dropping it before completion records a timeout.
struct RequestGuard<'a>(Option<&'a RemoteStoreHealth>, RequestKind);

impl RequestGuard<'_> {
    fn end<T>(mut self, result: StoreResult<T>) -> StoreResult<T> {
        if let Some(health) = self.0.take() {
            health.record(self.1, &result);
        }
        result
    }
}

impl Drop for RequestGuard<'_> {
    fn drop(&mut self) {
        if let Some(health) = self.0 {
            health.fail(self.1, "the request timed out");
        }
    }
}

/// Opens the object store at `location` with health tracking. Errors pass through `redact`, because
/// a server may echo a request's credentials.
///
/// # Errors
/// As [`StorageLocation::open`].
pub fn open_monitored(
    location: &StorageLocation,
    redact: impl Fn(&str) -> String + Send + Sync + 'static,
) -> Result<(RemoteStore, Arc<RemoteStoreHealth>), StorageLocationError> {
    let store = Arc::new(RedactingStore::new(location.open()?, redact));
    let directory = (location.backend() == RemoteBackend::Filesystem).then(|| {
        let path = PathBuf::from(location.root());
        (identity(&path), path)
    });
    let health = Arc::new(RemoteStoreHealth::default());
    Ok((Arc::new(MonitoredStore { store, health: Arc::clone(&health), directory }), health))
}

/// Returns the device and inode numbers of a directory, which change when its volume is unmounted.
fn identity(path: &std::path::Path) -> Option<(u64, u64)> {
    let found = std::fs::metadata(path).ok()?;
    Some((found.dev(), found.ino()))
}

#[derive(Debug)]
struct MonitoredStore {
    store: RemoteStore,
    health: Arc<RemoteStoreHealth>,
    /// For a shared directory: its device and inode numbers when it was opened, and its path.
    directory: Option<(Option<(u64, u64)>, PathBuf)>,
}

impl MonitoredStore {
    fn begin_request(&self, kind: RequestKind) -> StoreResult<RequestGuard<'_>> {
        let guard = RequestGuard(Some(&self.health), kind);
        match &self.directory {
            Some((original, path)) if identity(path) != *original => {
                let why = format!(
                    "directory {} was removed or replaced since it was opened; is its volume \
                     mounted?",
                    path.display()
                );
                guard.end(Err(Error::Generic { store: "directory", source: why.into() }))
            }
            _ => Ok(guard),
        }
    }
}

impl fmt::Display for MonitoredStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.store.fmt(f)
    }
}

#[async_trait]
impl ObjectStore for MonitoredStore {
    async fn put_opts(
        &self,
        at: &Path,
        bytes: PutPayload,
        options: PutOptions,
    ) -> StoreResult<PutResult> {
        self.health.writes.fetch_add(1, Relaxed);
        let len = bytes.content_length() as u64;
        let guard = self.begin_request(RequestKind::Writing)?;
        let result = guard.end(self.store.put_opts(at, bytes, options).await)?;
        self.health.bytes_written.fetch_add(len, Relaxed);
        Ok(result)
    }

    /// Counts the requests that start and complete a multipart upload, but not its parts.
    async fn put_multipart_opts(
        &self,
        at: &Path,
        options: PutMultipartOptions,
    ) -> StoreResult<Box<dyn MultipartUpload>> {
        self.health.writes.fetch_add(2, Relaxed);
        let guard = self.begin_request(RequestKind::Writing)?;
        guard.end(self.store.put_multipart_opts(at, options).await)
    }

    async fn get_opts(&self, at: &Path, options: GetOptions) -> StoreResult<GetResult> {
        self.health.reads.fetch_add(1, Relaxed);
        let guard = self.begin_request(RequestKind::Reading)?;
        guard.end(self.store.get_opts(at, options).await)
    }

    fn delete_stream(
        &self,
        objects: BoxStream<'static, StoreResult<Path>>,
    ) -> BoxStream<'static, StoreResult<Path>> {
        self.store.delete_stream(objects)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, StoreResult<ObjectMeta>> {
        let health = Arc::clone(&self.health);
        health.writes.fetch_add(1, Relaxed);
        self.store
            .list(prefix)
            .inspect(move |result| health.record(RequestKind::Reading, result))
            .boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> StoreResult<ListResult> {
        self.health.writes.fetch_add(1, Relaxed);
        let guard = self.begin_request(RequestKind::Reading)?;
        guard.end(self.store.list_with_delimiter(prefix).await)
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> StoreResult<()> {
        self.store.copy_opts(from, to, options).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_store_is_reported_as_failing_although_reads_succeed() {
        let health = RemoteStoreHealth::default();
        let full = || Error::Generic { store: "s", source: "no space left".into() };
        health.record::<()>(RequestKind::Writing, &Err(full()));
        health.record(RequestKind::Reading, &Ok(()));
        assert_eq!(health.failing().map(|(_, why)| why.contains("no space left")), Some(true));
        health.record(RequestKind::Writing, &Ok(()));
        assert!(health.failing().is_none());
    }
}
