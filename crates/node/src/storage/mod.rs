//! Remote storage of this broker's log: where it is, the upload task, and its status.

mod destination;
mod location;
mod ownership;
mod space;
mod status;
mod uploader;

pub use danube_protocol::claim::STANDALONE_NAME;
pub use destination::{Destination, protected_topics};
pub use location::{brokers, buffer, log_location, prefix, prepare_log_location, storage_at};
pub use ownership::{ClaimError, StorageRoot, latest_catalog};
pub use space::{SpaceGate, SpaceMonitor, initial_space_limits, release_reserves};
pub use status::{FENCED_AND_ISOLATED, RemoteStorage, UploadStatus};
pub use uploader::UploadSupervisor;

use crate::CALL_TIMEOUT;
use danube_core::Fault;
use danube_store::Store;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// How long to wait for the upload of one log object, as long as remote storage reports no errors.
const OBJECT_TIMEOUT: Duration = Duration::from_mins(2);

/// Waits until everything written to the log so far is in remote storage.
///
/// # Errors
/// `Retry` if the upload does not complete within the call timeout.
pub async fn wait_until_uploaded(store: &Store) -> Result<(), Fault> {
    let (tx, rx) = oneshot::channel();
    store.when_uploaded(move |outcome| drop(tx.send(outcome)));
    let Ok(Ok(outcome)) = timeout(CALL_TIMEOUT, rx).await else { return Err(too_slow()) };
    Ok(outcome?)
}

/// Waits until the log is uploaded. Unlike [`wait_until_uploaded`], it does not time out while the
/// upload advances. It is for callers whose retry would write their data to the log again.
///
/// # Errors
/// `Retry` if the upload fails or stalls.
pub async fn wait_while_uploading(store: &Store, storage: &RemoteStorage) -> Result<(), Fault> {
    let (tx, mut rx) = oneshot::channel();
    store.when_uploaded(move |outcome| drop(tx.send(outcome)));
    loop {
        if let Ok(outcome) = timeout(CALL_TIMEOUT, &mut rx).await {
            return Ok(outcome.map_err(|_| too_slow())??);
        }
        let limit = if storage.phase().is_broken() { CALL_TIMEOUT } else { OBJECT_TIMEOUT };
        let advanced_at = storage.status().shipped.advanced_at;
        if advanced_at.is_none_or(|at| at.elapsed() >= limit) {
            return Err(too_slow());
        }
    }
}

fn too_slow() -> Fault {
    Fault::retry("cannot upload the log in time; see danube ctl cluster storage status")
}
