//! An object store wrapper that tracks health and counts billable requests.
//!
//! Expected errors such as "already exists" count as healthy responses.

use crate::causes::with_causes;
use crate::location::{StorageLocation, StorageLocationError};
use crate::objects::REQUEST_TIMEOUT;
use crate::redacted::RedactingStore;
use crate::remote_store::RemoteStore;
use async_trait::async_trait;
use futures::StreamExt;
use futures::stream::BoxStream;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result as StoreResult,
    UploadPart,
};
use parking_lot::Mutex;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// Age from which a dropped request counts as timed out. It is below the callers' timeout, whose
/// timer starts before the request does.
const OVERDUE: Duration = REQUEST_TIMEOUT.saturating_sub(Duration::from_secs(1));

/// Health and request counters of an object store since it was opened.
#[derive(Debug, Default)]
pub struct RemoteStoreHealth {
    writes: AtomicU64,
    bytes_written: AtomicU64,
    reads: AtomicU64,
    /// Start time and latest cause of the current failure, indexed by [`RequestKind`]. Writes and
    /// reads are tracked separately because a full object store still serves reads.
    failing: [Mutex<Option<(Instant, String)>>; 2],
    damage: Mutex<Option<String>>,
    /// Whether the store itself fails requests when its servers stop responding. If so, a request
    /// that its caller abandons is no sign of an outage: it was only queued behind others.
    detects_silence: bool,
}

#[derive(Debug, Clone, Copy)]
enum RequestKind {
    Writing,
    Reading,
}

/// Counts of the requests sent to an object store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RemoteRequestCounts {
    /// Requests that providers bill at the higher rate: writes, upload parts, copies and listings.
    pub writes: u64,
    /// Bytes written by successful writes and upload parts.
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

    /// Returns how long writes have been failing, whether or not reads work.
    pub fn writes_failing_for(&self) -> Option<Duration> {
        let failure = self.failing[RequestKind::Writing as usize].lock();
        failure.as_ref().map(|(since, _)| since.elapsed())
    }

    /// Returns what the [scrub](crate::ScrubOptions) found missing from this broker's log, until
    /// it is repaired. Requests may succeed meanwhile.
    pub fn damage(&self) -> Option<String> {
        self.damage.lock().clone()
    }

    /// Keeps reporting the damage that the previous generation at this location found, until the
    /// scrub of the new one finds none. Call it before the uploader is created.
    pub fn inherit_damage(&self, previous: &RemoteStoreHealth) {
        self.replace_damage(previous.damage());
    }

    pub(crate) fn replace_damage(&self, damage: Option<String>) -> Option<String> {
        std::mem::replace(&mut self.damage.lock(), damage)
    }

    /// Counts a copy into this store that was requested through another client.
    pub(crate) fn count_copy(&self) {
        self.writes.fetch_add(1, Relaxed);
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

/// Guard for a request in flight. Dropping it records a timeout only if the request is overdue,
/// because a caller also drops requests that it no longer needs, such as read-ahead.
struct RequestGuard {
    /// `None` once the request has ended.
    health: Option<Arc<RemoteStoreHealth>>,
    kind: RequestKind,
    began: Instant,
}

impl RequestGuard {
    fn begin(health: &Arc<RemoteStoreHealth>, kind: RequestKind) -> RequestGuard {
        RequestGuard { health: Some(Arc::clone(health)), kind, began: Instant::now() }
    }

    /// Counts and begins a write request.
    fn write(health: &Arc<RemoteStoreHealth>) -> RequestGuard {
        health.writes.fetch_add(1, Relaxed);
        RequestGuard::begin(health, RequestKind::Writing)
    }

    fn end<T>(self, result: StoreResult<T>) -> StoreResult<T> {
        self.end_upload(0, result)
    }

    /// Records the result, and `len` bytes as written if it is a success.
    fn end_upload<T>(mut self, len: usize, result: StoreResult<T>) -> StoreResult<T> {
        if let Some(health) = self.health.take() {
            health.record(self.kind, &result);
            health.bytes_written.fetch_add(if result.is_ok() { len as u64 } else { 0 }, Relaxed);
        }
        result
    }
}

impl Drop for RequestGuard {
    fn drop(&mut self) {
        if let Some(health) = self.health.take()
            && !health.detects_silence
            && self.began.elapsed() >= OVERDUE
        {
            health.fail(self.kind, "the request timed out");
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
    Ok(monitor(store, RemoteStoreHealth::default()))
}

/// Adds health tracking to the store of a replicated log. Its errors contain no secrets.
pub fn monitor_replicas(store: RemoteStore) -> (RemoteStore, Arc<RemoteStoreHealth>) {
    monitor(store, RemoteStoreHealth { detects_silence: true, ..RemoteStoreHealth::default() })
}

fn monitor(store: RemoteStore, health: RemoteStoreHealth) -> (RemoteStore, Arc<RemoteStoreHealth>) {
    let health = Arc::new(health);
    (Arc::new(MonitoredStore { store, health: Arc::clone(&health) }), health)
}

#[derive(Debug)]
struct MonitoredStore {
    store: RemoteStore,
    health: Arc<RemoteStoreHealth>,
}

impl MonitoredStore {
    fn monitor_listing(
        &self,
        listing: BoxStream<'static, StoreResult<ObjectMeta>>,
    ) -> BoxStream<'static, StoreResult<ObjectMeta>> {
        let health = Arc::clone(&self.health);
        health.writes.fetch_add(1, Relaxed);
        listing.inspect(move |result| health.record(RequestKind::Reading, result)).boxed()
    }
}

#[derive(Debug)]
struct MonitoredUpload {
    upload: Box<dyn MultipartUpload>,
    health: Arc<RemoteStoreHealth>,
}

#[async_trait]
impl MultipartUpload for MonitoredUpload {
    fn put_part(&mut self, part: PutPayload) -> UploadPart {
        let len = part.content_length();
        let guard = RequestGuard::write(&self.health);
        let put = self.upload.put_part(part);
        Box::pin(async move { guard.end_upload(len, put.await) })
    }

    async fn complete(&mut self) -> StoreResult<PutResult> {
        RequestGuard::write(&self.health).end(self.upload.complete().await)
    }

    /// Records nothing: an abort is free, and its success must not hide the failure before it.
    async fn abort(&mut self) -> StoreResult<()> {
        self.upload.abort().await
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
        let len = bytes.content_length();
        RequestGuard::write(&self.health)
            .end_upload(len, self.store.put_opts(at, bytes, options).await)
    }

    async fn put_multipart_opts(
        &self,
        at: &Path,
        options: PutMultipartOptions,
    ) -> StoreResult<Box<dyn MultipartUpload>> {
        let guard = RequestGuard::write(&self.health);
        let upload = guard.end(self.store.put_multipart_opts(at, options).await)?;
        Ok(Box::new(MonitoredUpload { upload, health: Arc::clone(&self.health) }))
    }

    async fn get_opts(&self, at: &Path, options: GetOptions) -> StoreResult<GetResult> {
        self.health.reads.fetch_add(1, Relaxed);
        let guard = RequestGuard::begin(&self.health, RequestKind::Reading);
        guard.end(self.store.get_opts(at, options).await)
    }

    fn delete_stream(
        &self,
        objects: BoxStream<'static, StoreResult<Path>>,
    ) -> BoxStream<'static, StoreResult<Path>> {
        self.store.delete_stream(objects)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, StoreResult<ObjectMeta>> {
        self.monitor_listing(self.store.list(prefix))
    }

    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        offset: &Path,
    ) -> BoxStream<'static, StoreResult<ObjectMeta>> {
        self.monitor_listing(self.store.list_with_offset(prefix, offset))
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> StoreResult<ListResult> {
        self.health.writes.fetch_add(1, Relaxed);
        let guard = RequestGuard::begin(&self.health, RequestKind::Reading);
        guard.end(self.store.list_with_delimiter(prefix).await)
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> StoreResult<()> {
        RequestGuard::write(&self.health).end(self.store.copy_opts(from, to, options).await)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use object_store::ObjectStoreExt;
    use object_store::memory::InMemory;

    #[test]
    fn dropped_request_is_a_failure_only_if_it_is_overdue() {
        let health = Arc::default();
        drop(RequestGuard::begin(&health, RequestKind::Reading));
        assert!(health.failing().is_none());
        let mut overdue = RequestGuard::begin(&health, RequestKind::Reading);
        overdue.began -= OVERDUE;
        drop(overdue);
        assert_eq!(health.failing().unwrap().1, "the request timed out");
    }

    #[test]
    fn an_overdue_request_to_replicas_is_no_failure() {
        let (_, health) = monitor_replicas(Arc::new(InMemory::new()));
        let mut overdue = RequestGuard::write(&health);
        overdue.began -= OVERDUE;
        drop(overdue);
        assert!(health.failing().is_none());
    }

    #[tokio::test]
    async fn parts_and_copies_are_counted() {
        let store = MonitoredStore { store: Arc::new(InMemory::new()), health: Arc::default() };
        let mut upload = store.put_multipart(&"a".into()).await.unwrap();
        for part in ["one", "three"] {
            upload.put_part(part.into()).await.unwrap();
        }
        upload.complete().await.unwrap();
        store.copy(&"a".into(), &"b".into()).await.unwrap();
        let expected = RemoteRequestCounts { writes: 5, bytes_written: 8, reads: 0 };
        assert_eq!(store.health.requests(), expected);
    }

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
