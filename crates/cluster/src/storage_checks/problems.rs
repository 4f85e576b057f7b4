//! Reports this broker's problems with remote storage and with failovers, for the cluster's health
//! report.

use super::StorageChecks;
use crate::background::blocking;
use danube_broker_node::set_aside::SetAside;
use danube_broker_node::storage::StorageRoot;
use danube_catalog::Storage;
use danube_core::{Fault, NodeId};
use danube_wire::peer::StorageReport;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How long a broker waits for remote storage while it prepares its report.
const STORAGE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a broker waits for its own disk while it prepares its report.
const LISTING_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a successful read is reused, so that the number of requests to remote storage does not
/// depend on how often health is polled.
const READ_TTL: Duration = Duration::from_secs(5);

/// The id in the cluster's claim if there is one, or why remote storage cannot be read.
type ClaimRead = Result<Option<String>, String>;

/// Reads the cluster's claim to test remote storage. An idle uploader would not notice an outage.
#[derive(Default)]
pub(super) struct ClaimReader {
    /// Locked until a read ends, even after its timeout, so that a hung mount blocks one thread.
    root: Arc<tokio::sync::Mutex<Option<(Storage, StorageRoot)>>>,
    last: Mutex<Option<LastRead>>,
}

struct LastRead {
    storage: Storage,
    at: Instant,
    claim_id: ClaimRead,
}

impl ClaimReader {
    async fn read(&self, storage: Storage) -> ClaimRead {
        let mut cached = Arc::clone(&self.root).lock_owned().await;
        let read = tokio::spawn(async move {
            let opened = match cached.take().filter(|(of, _)| *of == storage) {
                Some(opened) => opened,
                None => blocking(move || StorageRoot::open(&storage).map(|root| (storage, root)))
                    .await
                    .map_err(|fault| fault.message)?
                    .map_err(|error| error.to_string())?,
            };
            let claim = opened.1.claim().await.map_err(|error| error.to_string())?;
            *cached = Some(opened);
            Ok(claim.map(|claim| claim.id))
        });
        read.await.map_err(|error| error.to_string())?
    }
}

impl StorageChecks {
    /// Records the outcome of an attempt to take over the topics of `owner`.
    pub(crate) fn record_failover(&self, owner: NodeId, failure: Option<&Fault>) {
        let mut problems = self.failover_problems.lock();
        match failure {
            Some(fault) => problems.insert(owner, fault.message.clone()),
            None => problems.remove(&owner),
        };
    }

    /// Describes the data that this broker has set aside for an operator to inspect. Returns
    /// nothing if the disk is stalled. At most one thread blocks on a stalled disk.
    pub(crate) async fn describe_set_aside(&self) -> BTreeMap<String, String> {
        let set_aside = SetAside::of_log(&self.log_dir);
        let listed = async {
            let listing = Arc::clone(&self.listing_set_aside).lock_owned().await;
            blocking(move || {
                let _listing = listing;
                set_aside.describe()
            })
            .await
        };
        timeout(LISTING_TIMEOUT, listed).await.ok().and_then(Result::ok).unwrap_or_default()
    }

    /// Reads from remote storage, unless a recent read succeeded.
    pub(crate) async fn read_claim(&self) {
        let Some(storage) = self.catalog.view().storage().cloned() else { return };
        let is_reusable = |last: &LastRead| {
            last.storage == storage && last.claim_id.is_ok() && last.at.elapsed() < READ_TTL
        };
        if self.claim_reader.last.lock().as_ref().is_some_and(is_reusable) {
            return;
        }
        let claim_id = match timeout(STORAGE_TIMEOUT, self.claim_reader.read(storage.clone())).await
        {
            Ok(read) => read.map_err(|why| storage.redact(&why)),
            Err(_) => Err(format!("it did not respond within {} s", STORAGE_TIMEOUT.as_secs())),
        };
        *self.claim_reader.last.lock() = Some(LastRead { storage, at: Instant::now(), claim_id });
    }

    /// Returns this broker's report, with the result of the last read of the current storage.
    pub(crate) fn report(&self) -> StorageReport {
        let view = self.catalog.view();
        let claim_id = match &*self.claim_reader.last.lock() {
            Some(last) if view.storage() == Some(&last.storage) => last.claim_id.clone(),
            _ => Ok(None),
        };
        let failovers = self.failover_problems.lock();
        StorageReport {
            upload_problem: self.storage.problem().or_else(|| claim_id.clone().err()),
            claim_id: claim_id.unwrap_or_default(),
            failover_problems: failovers
                .iter()
                .map(|(owner, why)| (owner.0, why.clone()))
                .collect(),
            ..StorageReport::default()
        }
    }
}
