//! A second record that a log generation is fenced, in case the fence object is lost.
//!
//! The fence stops an owner only by taking the name of its next object. If the fence is deleted
//! while the owner is paused or idle, the owner's next upload succeeds. The owner therefore also
//! looks for this record, at most every few seconds and only while it uploads.

use crate::objects::{REQUEST_TIMEOUT, generation_prefix};
use crate::remote_store::RemoteStore;
use object_store::path::Path;
use object_store::{Error, ObjectStoreExt};
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Age of the last check from which the next one runs alongside an upload, adding no latency.
const REFRESH_AGE: Duration = Duration::from_secs(2);
/// Age of the last check from which a finished upload waits for a new one.
const EXPIRY_AGE: Duration = Duration::from_secs(4);

fn record_path(generation: u64) -> Path {
    generation_prefix(generation).join("fenced")
}

/// Records that `generation` has been fenced. A failure is only logged, because the fence holds
/// without the record.
pub(crate) async fn record_fence(store: &RemoteStore, generation: u64) {
    let at = record_path(generation);
    // Some object stores limit the rate of writes to one name, and a failover may be retried often.
    if let Ok(false) = is_fence_recorded(store, generation).await
        && let Err(error) = store.put(&at, Default::default()).await
    {
        tracing::warn!(%at, %error, "failed to store the second record of a fence");
    }
}

pub(crate) async fn is_fence_recorded(store: &RemoteStore, generation: u64) -> Result<bool, Error> {
    match store.head(&record_path(generation)).await {
        Ok(_) => Ok(true),
        Err(Error::NotFound { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Looks for the record on behalf of a generation's owner.
pub(crate) struct FenceWatch {
    store: RemoteStore,
    generation: u64,
    /// When the last check that did not find the record was sent.
    checked_at: Mutex<Option<Instant>>,
}

impl FenceWatch {
    pub(crate) fn new(store: RemoteStore, generation: u64) -> FenceWatch {
        FenceWatch { store, generation, checked_at: Mutex::default() }
    }

    /// Runs `request` and returns its response, or `None` if the generation is fenced.
    pub(crate) async fn unless_fenced<T>(&self, request: impl Future<Output = T>) -> Option<T> {
        let (response, is_fenced) = tokio::join!(request, self.is_fenced(REFRESH_AGE));
        (!is_fenced && !self.is_fenced(EXPIRY_AGE).await).then_some(response)
    }

    async fn is_fenced(&self, valid_for: Duration) -> bool {
        let sent_at = Instant::now();
        if self.checked_at.lock().is_some_and(|at| at.elapsed() < valid_for) {
            return false;
        }
        let check = timeout(REQUEST_TIMEOUT / 2, is_fence_recorded(&self.store, self.generation));
        let checked_at = match check.await {
            Ok(Ok(true)) => return true,
            Ok(Ok(false)) => sent_at,
            // Failing reads must not stop uploads, which the fence itself still guards.
            Ok(Err(_)) | Err(_) => Instant::now(),
        };
        *self.checked_at.lock() = Some(checked_at);
        false
    }
}
