//! Adopts a failed broker's sealed segments into this broker's log without downloading them.
//!
//! Segments are hard-linked in a shared directory or copied server-side in a bucket; those that the
//! successor built locally from the end of the failed broker's journal are uploaded. No log
//! references another broker's objects, so each runs garbage collection independently.
//!
//! Invariant: garbage collection is paused between copying a segment and uploading a checkpoint
//! that references it. A hard link keeps its source's age, so the grace period would not protect
//! it.

use crate::base::upload;
use crate::objects::data;
use crate::place::Store;
use crate::restore::{NOTES, RestoreError, leave};
use danube_store::BaseFile;
use danube_store::disk::OsDisk;
use futures::{StreamExt, TryStreamExt};
use object_store::ObjectStoreExt;
use object_store::path::Path;
use std::sync::Arc;
use tokio::sync::{OwnedRwLockReadGuard, RwLock, Semaphore, mpsc, oneshot};

/// Locally built segments uploaded concurrently during adoption.
const UPLOADS: usize = 8;

/// Handle for requesting remote checkpoints from a running uploader.
#[derive(Clone)]
pub struct States {
    pub(crate) store: Store,
    /// Checkpoint requests. Each sender is notified when the checkpoint has been uploaded.
    pub(crate) wanted: mpsc::Sender<oneshot::Sender<()>>,
    /// Write-locked by garbage collection and read-locked by segment adoption.
    pub(crate) deleting: Arc<RwLock<()>>,
}

/// A segment adoption in progress. Garbage collection of this broker's remote log is paused while
/// it exists.
pub struct Inheritance {
    states: States,
    _no_deleting: OwnedRwLockReadGuard<()>,
}

impl States {
    /// Pauses garbage collection and starts adopting segments from another broker's log.
    pub async fn inherit(self) -> Inheritance {
        Inheritance { _no_deleting: Arc::clone(&self.deleting).read_owned().await, states: self }
    }

    /// Requests a remote checkpoint without waiting for it, so that newly sealed segments are
    /// uploaded even if the log is idle.
    pub fn refresh(&self) {
        // A full channel means that a request is already pending.
        let _ = self.wanted.try_send(oneshot::channel().0);
    }
}

impl Inheritance {
    /// Copies segments from the `former` owner's prefix of `root` to this broker's `own` prefix,
    /// and writes a local stub for each. Each pair in `files` is a source and its destination.
    ///
    /// # Errors
    /// Returns the first object store or disk error.
    pub async fn bring(
        &self,
        root: &Store,
        [former, own]: [&str; 2],
        files: &[(BaseFile, BaseFile)],
    ) -> Result<(), RestoreError> {
        let below = |prefix: &str, file| Path::from(format!("{prefix}/{}", data(file)));
        let uploads = &Semaphore::new(UPLOADS);
        let copies = futures::stream::iter(files).map(|(there, here)| async move {
            if there.path.exists() {
                let _turn = uploads.acquire().await;
                upload(&self.states.store, here).await?;
            } else {
                root.copy(&below(former, there), &below(own, here)).await?;
            }
            leave(&self.states.store, data(here), here.path.clone(), &OsDisk).await
        });
        copies.buffer_unordered(NOTES).try_collect().await
    }

    /// Requests a remote checkpoint that includes the adopted segments and waits for its upload.
    /// Returns `false` if the uploader has stopped.
    pub async fn publish(self) -> bool {
        let (tell, told) = oneshot::channel();
        self.states.wanted.send(tell).await.is_ok() && told.await.is_ok()
    }
}
