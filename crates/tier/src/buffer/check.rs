//! Tests a write buffer before it is accepted, by running the real commands on trial keys.

use super::connection::{PrimarySearch, Server, UNKNOWN_POLICY, require_no_eviction};
use super::keys::{PeriodMarker, STREAM_NUMBER, ValkeyKeys};
use super::{ValkeyBuffer, WriteBufferError};
use crate::catalog_update::CatalogUpdate;
use crate::objects::random_write_id;

impl ValkeyBuffer {
    /// Checks that a Valkey primary is reachable, does not evict keys and runs the commands of a
    /// writer and of a recovery. With `fails_closed`, also checks that it has free memory and that
    /// enough replicas respond. Logs a warning if the server hides its eviction policy.
    ///
    /// # Errors
    /// Returns the first check that failed.
    pub async fn check(&self) -> Result<(), WriteBufferError> {
        let keys = ValkeyKeys::trial(random_write_id().0 as u64);
        let mut primaries = PrimarySearch::new(self, &keys);
        while let Some(mut server) = primaries.next().await {
            match self.check_primary(&mut server, &keys).await {
                Ok(()) => return Ok(()),
                Err(error) => primaries.reject(error),
            }
        }
        Err(primaries.into_error())
    }

    async fn check_primary(
        &self,
        server: &mut Server,
        keys: &ValkeyKeys,
    ) -> Result<(), WriteBufferError> {
        match server.eviction_policy().await {
            Some(policy) => require_no_eviction(policy)?,
            None => tracing::warn!(server = server.address, "{UNKNOWN_POLICY}"),
        }
        let trial = match run_trial(server, keys).await {
            // An operator must be able to switch to acknowledging without a full buffer.
            Err(WriteBufferError::Full) if !self.fails_closed => Ok(()),
            trial => trial,
        };
        trial.and(server.delete_generation(keys, STREAM_NUMBER).await)?;
        server.require_replicas(self).await
    }
}

async fn run_trial(server: &mut Server, keys: &ValkeyKeys) -> Result<(), WriteBufferError> {
    let marker = PeriodMarker { period: 1, id: 0, end: 1 };
    server.open_stream(keys, marker, 0).await?;
    server.update_catalog(keys, &CatalogUpdate::Snapshot(b"trial".to_vec())).await?;
    server.update_catalog(keys, &CatalogUpdate::Delta(b"trial".to_vec())).await?;
    server.append_chunk(keys, marker, marker.end, b"trial").await?;
    server.read_chunks(&keys.stream(STREAM_NUMBER), 0).await?;
    server.trim_and_renew(keys, marker.end).await
}
