//! Sealed files of one broker become another's within the store: by a link in a directory, by the server's own copy in a bucket.
//! Those that the heir has made of the end of that broker's journal are uploaded.
//!
//! So no log names an object of another broker, and each goes on deleting by its own states alone.
//!
//! Law: between the copy of a file and a state that names it, its heir deletes nothing. A link is as old as its source, so the
//! grace would not protect it.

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

/// Files that are uploaded at a time.
const UPLOADS: usize = 8;

/// The states of a log that is shipped.
#[derive(Clone)]
pub struct States {
    pub(crate) store: Store,
    /// Who waits for a new one.
    pub(crate) wanted: mpsc::Sender<oneshot::Sender<()>>,
    /// Written by whoever deletes.
    pub(crate) deleting: Arc<RwLock<()>>,
}

/// Files on their way into that log.
pub struct Inheritance {
    states: States,
    _no_deleting: OwnedRwLockReadGuard<()>,
}

impl States {
    /// Begins to take over files of another log.
    pub async fn inherit(self) -> Inheritance {
        Inheritance { _no_deleting: Arc::clone(&self.deleting).read_owned().await, states: self }
    }

    /// Has a state stored soon, though nothing was written: it names files that were sealed since.
    pub fn refresh(&self) {
        // If somebody has asked already, that will do.
        let _ = self.wanted.try_send(oneshot::channel().0);
    }
}

impl Inheritance {
    /// Copies `files` from below the first prefix of `root` to below the second, which is this log's, and notes on this disk that
    /// they are there.
    ///
    /// # Errors
    /// As the store or the disk says.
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

    /// Waits until a state is stored of what the log has now; false if it is not shipped any more.
    pub async fn publish(self) -> bool {
        let (tell, told) = oneshot::channel();
        self.states.wanted.send(tell).await.is_ok() && told.await.is_ok()
    }
}
