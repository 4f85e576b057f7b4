//! Adopts another broker's sealed segments into this broker's log without downloading them.
//!
//! Segments are hard-linked in a shared directory or copied server-side in a bucket; those that the
//! successor built locally from the end of the failed broker's journal are uploaded. No log
//! references another broker's objects, so each runs garbage collection independently.
//!
//! Invariant: garbage collection is paused between copying a segment and uploading a checkpoint
//! that references it. A hard link keeps its source's age, so the grace period would not protect
//! it.

use crate::monitored::RemoteStoreHealth;
use crate::objects::{
    ObjectKind, RemoteCheckpoint, decode_object, renumbered_segment_path, segment_path,
};
use crate::read_back::SegmentVerifier;
use crate::remote_checkpoint::{GC_GRACE_PERIOD, GcRules, SparedSegments, run_gc};
use crate::remote_store::RemoteStore;
use crate::restore::{CONCURRENT_STUBS, RestoreError, write_stub};
use crate::segment_upload::upload_segment;
use danube_store::disk::OsDisk;
use danube_store::{AdoptedSegment, SnapshotSegment};
use futures::future::LocalBoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt};
use object_store::ObjectStoreExt;
use object_store::path::Path;
use parking_lot::Mutex;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::Poll;
use std::time::Duration;
use tokio::sync::{OwnedRwLockReadGuard, RwLock, Semaphore, mpsc, oneshot, watch};

/// Locally built segments uploaded concurrently during adoption.
const CONCURRENT_UPLOADS: usize = 8;

/// Copies an object from another broker's remote log to this broker's.
pub type ObjectCopier<'a> =
    Box<dyn Fn(Path, Path) -> LocalBoxFuture<'a, object_store::Result<()>> + 'a>;

/// Returns a function that copies objects within the store `root`, from the former owner's prefix
/// `former` to this broker's prefix `own`.
pub fn copier_within<'a>(root: RemoteStore, former: String, own: String) -> ObjectCopier<'a> {
    Box::new(move |from, to| {
        let root = Arc::clone(&root);
        let from = Path::from(format!("{former}/{from}"));
        let to = Path::from(format!("{own}/{to}"));
        async move { root.copy(&from, &to).await }.boxed_local()
    })
}

/// A remote checkpoint that a running broker offers to the target broker of a topic move, which may
/// adopt the segments that it lists.
pub struct OfferedCheckpoint(RemoteCheckpoint);

impl OfferedCheckpoint {
    /// Reads a remote checkpoint from the remote log `log`. `name` is the object name that
    /// [`SegmentAdoption::publish`] has returned.
    ///
    /// # Errors
    /// Fails if the object cannot be read or is not an intact checkpoint.
    pub async fn read(log: &RemoteStore, name: &str) -> object_store::Result<OfferedCheckpoint> {
        let bytes = log.get(&Path::from(name)).await?.bytes().await?;
        let object = decode_object(&bytes).filter(|(kind, _)| *kind == ObjectKind::Checkpoint);
        let checkpoint = object.and_then(|(_, body)| RemoteCheckpoint::decode(&body));
        checkpoint.map(OfferedCheckpoint).ok_or_else(damaged_checkpoint)
    }

    /// Returns the checkpoint of the log.
    pub fn encoded(&self) -> &[u8] {
        &self.0.checkpoint
    }
}

fn damaged_checkpoint() -> object_store::Error {
    object_store::Error::Generic { store: "checkpoint", source: "it is damaged".into() }
}

/// Handle for requesting remote checkpoints from a running uploader.
#[derive(Clone)]
pub struct RemoteCheckpoints {
    store: RemoteStore,
    /// Checkpoint requests. Each sender gets the object name of the uploaded checkpoint.
    requests: mpsc::Sender<oneshot::Sender<Path>>,
    gc_lock: Arc<GcLock>,
    spared: Arc<SparedSegments>,
    /// How long garbage collection keeps an object that is no longer needed.
    pub(crate) gc_grace: Duration,
    /// Verifies segments before garbage collection deletes what they replace.
    pub(crate) verifier: Option<Arc<SegmentVerifier>>,
    /// Whether the last garbage collection was skipped, has failed or was interrupted.
    is_gc_unfinished: Arc<AtomicBool>,
    /// The oldest checkpoint that the last garbage collection has kept, once that has finished.
    oldest_after_gc: Arc<Mutex<Option<Path>>>,
    /// Counts the copies of adopted segments, which do not go through `store`.
    pub(crate) health: Arc<RemoteStoreHealth>,
}

/// Keeps garbage collection and segment adoption apart.
#[derive(Default)]
struct GcLock {
    /// Write-locked by garbage collection and read-locked by segment adoption.
    lock: Arc<RwLock<()>>,
    /// Interrupts garbage collection when it is sent to or dropped.
    interrupt: watch::Sender<()>,
}

/// A segment adoption in progress. Garbage collection of this broker's remote log is paused while
/// it exists.
pub struct SegmentAdoption {
    checkpoints: RemoteCheckpoints,
    _gc_paused: OwnedRwLockReadGuard<()>,
}

impl RemoteCheckpoints {
    pub(crate) fn new(
        store: RemoteStore,
        requests: mpsc::Sender<oneshot::Sender<Path>>,
    ) -> RemoteCheckpoints {
        RemoteCheckpoints {
            store,
            requests,
            gc_lock: Arc::default(),
            spared: Arc::default(),
            gc_grace: GC_GRACE_PERIOD,
            verifier: None,
            is_gc_unfinished: Arc::default(),
            oldest_after_gc: Arc::default(),
            health: Arc::default(),
        }
    }

    /// Starts garbage collection in a task of its own, unless one is running or segments are being
    /// adopted. Do not call it while a checkpoint is being uploaded.
    pub(crate) fn start_gc(&self, rules: GcRules) {
        // Subscribe first, so that an adoption that finds the lock taken always reaches this run.
        let interrupt = self.gc_lock.interrupt.subscribe();
        let running = Arc::clone(&self.gc_lock.lock).try_write_owned();
        self.is_gc_unfinished.store(running.is_err(), Relaxed);
        *self.oldest_after_gc.lock() = None;
        let Ok(running) = running else { return };
        let is_unfinished = Arc::clone(&self.is_gc_unfinished);
        let store = self.store.clone();
        let oldest = Arc::clone(&self.oldest_after_gc);
        let verifier = self.verifier.clone();
        let spared = Arc::clone(&self.spared);
        spared.lock().clear();
        tokio::spawn(async move {
            let finished = run_gc(&store, rules, verifier.as_deref(), &spared, interrupt).await;
            is_unfinished.fetch_or(finished.is_none(), Relaxed);
            *oldest.lock() = finished.and_then(|collected| collected.oldest_checkpoint);
            drop(running);
        });
    }

    /// Keeps a running garbage collection from deleting `segments`. Call it before uploading them.
    pub(crate) fn spare(&self, segments: impl Iterator<Item = Path>) {
        if self.gc_lock.lock.try_read().is_err() {
            self.spared.lock().extend(segments);
        }
    }

    pub(crate) fn is_gc_unfinished(&self) -> bool {
        self.is_gc_unfinished.load(Relaxed)
    }

    pub(crate) fn oldest_after_gc(&self) -> Option<Path> {
        self.oldest_after_gc.lock().clone()
    }

    /// Interrupts and pauses garbage collection, and starts adopting segments from another broker's
    /// log. Waits only for the delete requests that have already been sent.
    pub async fn begin_adoption(self) -> SegmentAdoption {
        // Queue for the lock before interrupting, so that no new run can start in between.
        let mut paused =
            pin!(tokio::task::unconstrained(Arc::clone(&self.gc_lock.lock).read_owned()));
        let paused = match std::future::poll_fn(|cx| Poll::Ready(paused.as_mut().poll(cx))).await {
            Poll::Ready(paused) => paused,
            Poll::Pending => {
                self.gc_lock.interrupt.send_replace(());
                paused.await
            }
        };
        SegmentAdoption { _gc_paused: paused, checkpoints: self }
    }

    /// Requests a remote checkpoint without waiting for it, so that newly sealed segments are
    /// uploaded even if the log is idle.
    pub fn refresh(&self) {
        // A full channel means that a request is already pending.
        let _ = self.requests.try_send(oneshot::channel().0);
    }
}

impl SegmentAdoption {
    /// Copies the segments `files` of another broker's checkpoint to this broker's remote log, and
    /// writes for each a local stub file that points to the copy.
    ///
    /// # Errors
    /// Returns the first object store or disk error.
    pub async fn copy_offered(
        &self,
        copy: &ObjectCopier<'_>,
        offered: &OfferedCheckpoint,
        files: &[AdoptedSegment],
    ) -> Result<(), RestoreError> {
        let copies = futures::stream::iter(files).map(|file| async move {
            let from = offered.0.files.get(&file.source).ok_or_else(damaged_checkpoint)?;
            let to = renumbered_segment_path(from, file.number).ok_or_else(damaged_checkpoint)?;
            self.checkpoints.health.count_copy();
            copy(Path::from(from.as_str()), to.clone()).await?;
            write_stub(&self.checkpoints.store, to, file.path.clone(), &OsDisk).await
        });
        copies.buffer_unordered(CONCURRENT_STUBS).try_collect().await
    }

    /// Copies the segments of a restored log, and writes a local stub for each. Each pair in
    /// `files` is a source and its destination.
    ///
    /// # Errors
    /// Returns the first object store or disk error.
    pub async fn copy_segments(
        &self,
        copy: &ObjectCopier<'_>,
        files: &[(SnapshotSegment, SnapshotSegment)],
    ) -> Result<(), RestoreError> {
        let uploads = &Semaphore::new(CONCURRENT_UPLOADS);
        let copies = futures::stream::iter(files).map(|(source, target)| async move {
            if !matches!(tokio::fs::try_exists(&source.path).await, Ok(false)) {
                let _permit = uploads.acquire().await;
                upload_segment(&self.checkpoints.store, target).await?;
            } else {
                self.checkpoints.health.count_copy();
                copy(segment_path(source), segment_path(target)).await?;
            }
            write_stub(&self.checkpoints.store, segment_path(target), target.path.clone(), &OsDisk)
                .await
        });
        copies.buffer_unordered(CONCURRENT_STUBS).try_collect().await
    }

    /// Requests a remote checkpoint that includes the adopted segments and waits for its upload.
    /// Returns its object name, or `None` if the uploader has stopped.
    pub async fn publish(&self) -> Option<String> {
        let (tx, rx) = oneshot::channel();
        self.checkpoints.requests.send(tx).await.ok()?;
        rx.await.ok().map(String::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::{checkpoint_path, encode_object};
    use crate::remote_checkpoint::GC_GRACE_PERIOD;
    use std::fs;
    use std::time::SystemTime;

    const GARBAGE: usize = 2000;
    const RULES: GcRules = GcRules::with_grace(GC_GRACE_PERIOD);

    /// Returns a handle for a log in `dir` that has `GARBAGE` old, unreferenced segments.
    async fn log_with_garbage(dir: &std::path::Path) -> RemoteCheckpoints {
        let location =
            crate::StorageLocation::parse(&format!("file://{}", dir.display()), [].into());
        let store = location.unwrap().open().unwrap();
        let (files, checkpoint, catalog_snapshot) = Default::default();
        let body = RemoteCheckpoint { from: 1, files, checkpoint, catalog_snapshot }.encode();
        let object =
            encode_object(ObjectKind::Checkpoint, crate::objects::random_write_id(), &body);
        store.put(&checkpoint_path(1, 1), object.into()).await.unwrap();
        fs::create_dir(dir.join("data")).unwrap();
        for name in 0..GARBAGE {
            let file = fs::File::create(dir.join(format!("data/{name}"))).unwrap();
            file.set_modified(SystemTime::now() - 2 * GC_GRACE_PERIOD).unwrap();
        }
        RemoteCheckpoints::new(store, mpsc::channel(1).0)
    }

    #[tokio::test]
    async fn gc_yields_to_an_adoption_and_ends_with_the_last_handle() {
        let dir = tempfile::tempdir().unwrap();
        let checkpoints = log_with_garbage(dir.path()).await;
        let lock = Arc::clone(&checkpoints.gc_lock.lock);
        let left = || fs::read_dir(dir.path().join("data")).unwrap().count();
        // The runtime has one thread, so garbage collection advances only while this test waits.
        let start_deleting = async |checkpoints: &RemoteCheckpoints| {
            let before = left();
            checkpoints.start_gc(RULES);
            while left() == before {
                tokio::task::yield_now().await;
            }
        };

        start_deleting(&checkpoints).await;
        let adoption = checkpoints.clone().begin_adoption().await;
        let interrupted_at = left();
        assert!(interrupted_at > 0);
        checkpoints.start_gc(RULES);
        drop(adoption);
        drop(lock.try_write().expect("no run starts during an adoption"));
        assert_eq!(left(), interrupted_at);

        start_deleting(&checkpoints).await;
        let successor = RemoteCheckpoints::new(checkpoints.store.clone(), mpsc::channel(1).0);
        drop(checkpoints);
        drop(lock.read().await);
        assert!(left() > 0);

        successor.start_gc(RULES);
        drop(successor.gc_lock.lock.read().await);
        assert_eq!(left(), 0);
    }

    #[tokio::test]
    async fn gc_spares_a_segment_that_awaits_its_checkpoint_and_looks_old_after_a_clock_jump() {
        let dir = tempfile::tempdir().unwrap();
        let checkpoints = log_with_garbage(dir.path()).await;
        let left = async || {
            drop(checkpoints.gc_lock.lock.read().await);
            fs::read_dir(dir.path().join("data")).unwrap().count()
        };
        checkpoints.start_gc(RULES);
        checkpoints.spare([Path::from("data/7")].into_iter());
        assert_eq!(left().await, 1);
        assert!(dir.path().join("data/7").exists());
        checkpoints.start_gc(RULES);
        assert_eq!(left().await, 0, "no checkpoint has come to reference it");
    }
}
