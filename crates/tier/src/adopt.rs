//! Adopts a failed broker's sealed segments into this broker's log without downloading them.
//!
//! Segments are hard-linked in a shared directory or copied server-side in a bucket; those that the
//! successor built locally from the end of the failed broker's journal are uploaded. No log
//! references another broker's objects, so each runs garbage collection independently.
//!
//! Invariant: garbage collection is paused between copying a segment and uploading a checkpoint
//! that references it. A hard link keeps its source's age, so the grace period would not protect
//! it.

use crate::location::RemoteStore;
use crate::objects::segment_path;
use crate::remote_checkpoint::upload_segment;
use crate::restore::{CONCURRENT_STUBS, RestoreError, write_stub};
use danube_store::SnapshotSegment;
use danube_store::disk::OsDisk;
use futures::{StreamExt, TryStreamExt};
use object_store::ObjectStoreExt;
use object_store::path::Path;
use std::sync::Arc;
use tokio::sync::{OwnedRwLockReadGuard, RwLock, Semaphore, mpsc, oneshot};

/// Locally built segments uploaded concurrently during adoption.
const CONCURRENT_UPLOADS: usize = 8;

/// Handle for requesting remote checkpoints from a running uploader.
#[derive(Clone)]
pub struct RemoteCheckpoints {
    pub(crate) store: RemoteStore,
    /// Checkpoint requests. Each sender is notified when the checkpoint has been uploaded.
    pub(crate) requests: mpsc::Sender<oneshot::Sender<()>>,
    /// Write-locked by garbage collection and read-locked by segment adoption.
    pub(crate) gc_lock: Arc<RwLock<()>>,
}

/// A segment adoption in progress. Garbage collection of this broker's remote log is paused while
/// it exists.
pub struct SegmentAdoption {
    checkpoints: RemoteCheckpoints,
    _gc_paused: OwnedRwLockReadGuard<()>,
}

impl RemoteCheckpoints {
    /// Pauses garbage collection and starts adopting segments from another broker's log.
    pub async fn begin_adoption(self) -> SegmentAdoption {
        SegmentAdoption {
            _gc_paused: Arc::clone(&self.gc_lock).read_owned().await,
            checkpoints: self,
        }
    }

    /// Requests a remote checkpoint without waiting for it, so that newly sealed segments are
    /// uploaded even if the log is idle.
    pub fn refresh(&self) {
        // A full channel means that a request is already pending.
        let _ = self.requests.try_send(oneshot::channel().0);
    }
}

impl SegmentAdoption {
    /// Copies segments from the `former` owner's prefix of `root` to this broker's `own` prefix,
    /// and writes a local stub for each. Each pair in `files` is a source and its destination.
    ///
    /// # Errors
    /// Returns the first object store or disk error.
    pub async fn copy_segments(
        &self,
        root: &RemoteStore,
        [former, own]: [&str; 2],
        files: &[(SnapshotSegment, SnapshotSegment)],
    ) -> Result<(), RestoreError> {
        let below = |prefix: &str, file| Path::from(format!("{prefix}/{}", segment_path(file)));
        let uploads = &Semaphore::new(CONCURRENT_UPLOADS);
        let copies = futures::stream::iter(files).map(|(source, target)| async move {
            if source.path.exists() {
                let _permit = uploads.acquire().await;
                upload_segment(&self.checkpoints.store, target).await?;
            } else {
                root.copy(&below(former, source), &below(own, target)).await?;
            }
            write_stub(&self.checkpoints.store, segment_path(target), target.path.clone(), &OsDisk)
                .await
        });
        copies.buffer_unordered(CONCURRENT_STUBS).try_collect().await
    }

    /// Requests a remote checkpoint that includes the adopted segments and waits for its upload.
    /// Returns `false` if the uploader has stopped.
    pub async fn publish(self) -> bool {
        let (tx, rx) = oneshot::channel();
        self.checkpoints.requests.send(tx).await.is_ok() && rx.await.is_ok()
    }
}
