//! Erases expired data from this broker's log before a backup takes its snapshot.

use crate::background::blocking;
use danube_core::Fault;
use danube_store::{ErasureTicket, Store};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

/// How long the coordinator's request waits before the response says that the erasure is still
/// running.
const RESPONSE_WAIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs one erasure for each backup.
#[derive(Default)]
pub(super) struct BackupErasure {
    /// The number of the latest backup, and its erasure.
    requested: Arc<Mutex<Option<(u64, ErasureTicket)>>>,
}

impl BackupErasure {
    /// Starts the erasure for the backup `number` unless it has started, and waits briefly. Returns
    /// whether it has finished.
    pub(super) async fn follow(&self, store: &Arc<Store>, number: u64) -> Result<bool, Fault> {
        timeout(RESPONSE_WAIT, self.until_erased(store, number)).await.unwrap_or(Ok(false))
    }

    async fn until_erased(&self, store: &Arc<Store>, number: u64) -> Result<bool, Fault> {
        // The blocking task keeps the lock, so that a stalled disk blocks only one thread.
        let mut requested = Arc::clone(&self.requested).lock_owned().await;
        let log = Arc::clone(store);
        let request = blocking(move || {
            if requested.is_none_or(|(backup, _)| backup != number) {
                *requested = log.erase_soon().map(|ticket| (number, ticket));
            }
            *requested
        });
        // The setting may not have reached this broker's log yet.
        let Some((_, ticket)) = request.await? else { return Ok(false) };
        while !store.has_erased(ticket) {
            sleep(POLL_INTERVAL).await;
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_core::Incarnation;
    use danube_store::{StoreOptions, Tuning};

    #[tokio::test]
    async fn each_backup_waits_for_one_erasure_of_its_own() {
        let dir = tempfile::tempdir().unwrap();
        let mut options = StoreOptions::new(dir.path(), Incarnation(1));
        options.background = false;
        let store = Arc::new(Store::open(options, &mut |_| {}).unwrap());
        let erasure = BackupErasure::default();
        assert_eq!(erasure.until_erased(&store, 1).await, Ok(false));
        store.tune(Tuning { erase_after_ms: Some(3_600_000), ..Tuning::default() });
        for number in 1..=2 {
            while erasure.requested.lock().await.is_none_or(|(backup, _)| backup != number) {
                assert!(timeout(POLL_INTERVAL, erasure.follow(&store, number)).await.is_err());
            }
            store.run_maintenance().unwrap();
            assert_eq!(erasure.until_erased(&store, number).await, Ok(true));
        }
    }
}
