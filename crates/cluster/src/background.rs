//! Helpers for the cluster's background tasks.

use danube_core::Fault;
use std::time::Duration;

/// Delay before a failed background operation is retried.
pub(crate) const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Runs blocking disk work on tokio's blocking thread pool.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Fault> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Fault::internal(error.to_string()))
}
