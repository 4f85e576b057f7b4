//! Helpers for the cluster's background tasks.

use danube_core::Fault;
use std::time::Duration;

/// Pause before work in the background is tried again.
pub(crate) const AGAIN: Duration = Duration::from_secs(1);

/// Does what waits for a disk on a thread for that.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Fault> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Fault::internal(error.to_string()))
}
