//! Takes and uploads remote checkpoints, and serves the requests for them.

use super::error::UploadError;
use super::options::UploadMode;
use crate::adopt::RemoteCheckpoints;
use crate::catalog_update::{CatalogRequest, CatalogSnapshotFn, CatalogUpdate};
use crate::local_damage::{check_snapshot, unreadable_segment};
use crate::monitored::RemoteStoreHealth;
use crate::objects::segment_path;
use crate::read_back::SegmentVerifier;
use crate::remote_checkpoint::{CheckpointName, UploadedCheckpoint, upload_checkpoint};
use crate::remote_store::RemoteStore;
use crate::tiered_disk::retention::UploadedSegment;
use danube_store::{LogSnapshot, LogSnapshotter};
use futures::future::BoxFuture;
use object_store::path::Path;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};

/// A local checkpoint, and a catalog snapshot that was taken after it.
pub(super) struct TakenCheckpoint {
    pub snapshot: LogSnapshot,
    pub catalog_snapshot: Vec<u8>,
}

/// A completed step of taking a remote checkpoint.
pub(super) enum CheckpointStep {
    Taken(TakenCheckpoint),
    Uploaded(UploadedCheckpoint),
    /// The upload was given up in favour of a newer checkpoint.
    GivenUp,
}

/// The capture or the upload of a checkpoint, in progress. It advances only while it is polled.
pub(super) type PendingStep = BoxFuture<'static, Result<CheckpointStep, UploadError>>;

/// Creates the futures that capture a checkpoint of the log and upload it to remote storage. It
/// serves one log generation, and the caller runs one future at a time.
pub(super) struct Checkpointer {
    store: RemoteStore,
    generation: u64,
    catalog_snapshot: CatalogSnapshotFn,
    /// Segments known to be in the object store. `None` before the first checkpoint and while one
    /// is being uploaded.
    uploaded_segments: Option<BTreeSet<Path>>,
    /// Number in the object name of the last remote checkpoint.
    last_number: u64,
    handle: RemoteCheckpoints,
    requests: mpsc::Receiver<oneshot::Sender<Path>>,
    /// Notified when the requested remote checkpoint has been uploaded.
    waiter: Option<oneshot::Sender<Path>>,
    /// Segments referenced by the newest remote checkpoint, published for local retention.
    files: watch::Sender<Vec<UploadedSegment>>,
}

impl Checkpointer {
    /// Creates the checkpointer of `generation`. `health` counts the copies of adopted segments.
    pub(super) fn new(
        store: RemoteStore,
        generation: u64,
        catalog_snapshot: CatalogSnapshotFn,
        mode: &UploadMode,
        health: Option<Arc<RemoteStoreHealth>>,
    ) -> Checkpointer {
        let (requests_tx, requests) = mpsc::channel(1);
        let mut handle = RemoteCheckpoints::new(store.clone(), requests_tx);
        if let Some(health) = health {
            handle.health = health;
        }
        if mode.is_replicas() {
            handle.gc_grace = Duration::ZERO;
        }
        Checkpointer {
            store,
            generation,
            catalog_snapshot,
            uploaded_segments: None,
            last_number: 0,
            handle,
            requests,
            waiter: None,
            files: watch::Sender::default(),
        }
    }

    /// Returns the handle that requests checkpoints and runs garbage collection.
    pub(super) fn handle(&self) -> &RemoteCheckpoints {
        &self.handle
    }

    /// Makes garbage collection read new segments back before it deletes anything.
    pub(super) fn verify_before_gc(&mut self, snapshotter: &Arc<LogSnapshotter>) {
        let verifier = SegmentVerifier::new(self.store.clone(), Arc::downgrade(snapshotter));
        self.handle.verifier = Some(Arc::new(verifier));
    }

    /// Subscribes to the segments that the newest remote checkpoint references.
    pub(super) fn watch_files(&self) -> watch::Receiver<Vec<UploadedSegment>> {
        self.files.subscribe()
    }

    /// Waits for a request for a checkpoint. Cancel safe.
    pub(super) async fn next_request(&mut self) -> Option<oneshot::Sender<Path>> {
        self.requests.recv().await
    }

    /// Notifies `waiter` when the next checkpoint is uploaded. No checkpoint may be in progress,
    /// because it could be older than the request.
    pub(super) fn accept_request(&mut self, waiter: oneshot::Sender<Path>) {
        self.waiter = Some(waiter);
    }

    pub(super) fn is_requested(&self) -> bool {
        self.waiter.is_some()
    }

    /// Returns a future that captures a checkpoint. If the log is uploaded to replicas, the future
    /// fails when the local log is damaged.
    pub(super) fn take(&self, snapshotter: &Arc<LogSnapshotter>, mode: &UploadMode) -> PendingStep {
        let snapshotter = Arc::clone(snapshotter);
        let store = self.store.clone();
        let mode = mode.clone();
        let catalog_snapshot = Arc::clone(&self.catalog_snapshot);
        Box::pin(async move {
            let is_replicas = mode.is_replicas();
            let take = move || match snapshotter.take() {
                // Snapshot the catalog second, so that it covers every topic in the checkpoint.
                Ok(snapshot) => Ok((snapshot, catalog_snapshot(CatalogRequest::Snapshot))),
                Err(error) => {
                    let damage = unreadable_segment(&error).filter(|_| is_replicas);
                    Err(damage.map_or_else(|| error.into(), UploadError::LocalDamage))
                }
            };
            let taken = tokio::task::spawn_blocking(take).await;
            // A panic in the task is a bug, so propagate it.
            let (mut snapshot, catalog_snapshot) =
                taken.expect("the checkpoint task does not panic")?;
            if let UploadMode::Replicas { protected } = mode {
                snapshot = check_snapshot(&store, snapshot, protected)
                    .await?
                    .map_err(UploadError::LocalDamage)?;
            }
            let catalog_snapshot =
                catalog_snapshot.map(CatalogUpdate::into_bytes).unwrap_or_default();
            Ok(CheckpointStep::Taken(TakenCheckpoint { snapshot, catalog_snapshot }))
        })
    }

    /// Makes the next checkpoint upload the `lost` segments again.
    pub(super) fn forget_segments(&mut self, lost: &[Path]) {
        let Some(uploaded) = &mut self.uploaded_segments else { return };
        for segment in lost {
            uploaded.remove(segment);
        }
    }

    /// Returns a future that uploads the checkpoint `taken`. A restore from it replays the log
    /// objects numbered `from` and higher. `next_number` is the number that the next log object
    /// will get.
    pub(super) fn upload(
        &mut self,
        taken: TakenCheckpoint,
        from: u64,
        next_number: u64,
        has_journal: impl Future<Output = bool> + Send + 'static,
    ) -> PendingStep {
        let TakenCheckpoint { snapshot, catalog_snapshot } = taken;
        self.handle.spare(snapshot.files.iter().map(segment_path));
        let uploaded_segments = self.uploaded_segments.take();
        self.last_number = next_number.max(self.last_number + 1);
        let name = CheckpointName { generation: self.generation, next: self.last_number };
        let store = self.store.clone();
        Box::pin(async move {
            let stored = upload_checkpoint(
                &store,
                name,
                from,
                catalog_snapshot,
                snapshot,
                uploaded_segments,
                has_journal,
            )
            .await;
            Ok(stored.map_or(CheckpointStep::GivenUp, CheckpointStep::Uploaded))
        })
    }

    /// Publishes the `files` of an uploaded checkpoint, which are stored as `objects`, and notifies
    /// the caller that requested it.
    pub(super) fn finish(
        &mut self,
        at: Path,
        files: Vec<UploadedSegment>,
        objects: BTreeSet<Path>,
    ) {
        self.files.send_replace(files);
        self.uploaded_segments = Some(objects);
        if let Some(waiter) = self.waiter.take() {
            // The caller that requested the checkpoint may have stopped waiting.
            let _ = waiter.send(at);
        }
    }
}
