//! Finds and deletes the objects that no kept backup needs.

use super::{BackupError, BackupStore, INDEXES, LOGS, index_path, log_prefix, manifest_path};
use crate::lifecycle::is_read_refused;
use crate::remote_checkpoint::delete_all;
use crate::sweep::sweep_backups;
use danube_core::NodeId;
use futures::TryStreamExt;
use object_store::path::Path;
use object_store::{Error, ObjectStoreExt};
use std::collections::{BTreeMap, BTreeSet};

/// The backups that a location no longer keeps, and the objects that only they need.
#[derive(Debug, Default)]
pub struct BackupGarbage {
    expired: BTreeSet<u64>,
    objects: Vec<Path>,
}

impl BackupStore {
    /// Finds what may be deleted if only the newest `keep` backups stay. Logs of the brokers that
    /// `is_spared` accepts are left alone.
    ///
    /// No other backup may be in progress during this call. A later backup needs none of the
    /// returned objects, because a file that has left a broker's log never returns to it.
    ///
    /// # Errors
    /// Returns the first object store error.
    pub async fn find_garbage(
        &self,
        keep: u32,
        is_spared: impl Fn(NodeId) -> bool,
    ) -> Result<BackupGarbage, BackupError> {
        let expired: BTreeSet<u64> =
            self.numbers().await?.into_iter().rev().skip(keep as usize).collect();
        let logs = self.store.list_with_delimiter(Some(&Path::from(LOGS))).await?.common_prefixes;
        let brokers: Vec<NodeId> =
            logs.iter().filter_map(|log| log.filename()?.parse().ok().map(NodeId)).collect();
        let mut objects = Vec::new();
        for broker in brokers {
            if is_spared(broker) {
                continue;
            }
            let stored = self.list_log(broker).await?;
            for at in self.unneeded(broker, &stored, &expired).await? {
                objects.push(log_prefix(broker).parts().chain(at.parts()).collect());
            }
        }
        Ok(BackupGarbage { expired, objects })
    }

    /// Deletes the garbage. What is left after a failure is found again after the next backup.
    ///
    /// # Errors
    /// Returns the first object store error.
    pub async fn delete_garbage(&self, garbage: BackupGarbage) -> Result<(), BackupError> {
        // Manifests go first, so that no backup is listed while it lacks an object.
        delete_all(&self.store, garbage.expired.into_iter().map(manifest_path)).await?;
        delete_all(&self.store, garbage.objects.into_iter()).await?;
        sweep_backups(&self.location).await;
        Ok(())
    }

    /// Returns the size of each object of the log of `broker`.
    pub(super) async fn list_log(&self, broker: NodeId) -> Result<BTreeMap<Path, u64>, Error> {
        let store = self.log_store(broker);
        store.list(None).map_ok(|object| (object.location, object.size)).try_collect().await
    }

    /// Returns those `stored` objects of the log of `broker` that no complete backup needs, not
    /// counting the `expired` ones.
    pub(super) async fn unneeded(
        &self,
        broker: NodeId,
        stored: &BTreeMap<Path, u64>,
        expired: &BTreeSet<u64>,
    ) -> Result<BTreeSet<Path>, BackupError> {
        // An object store's listing may be stale, so confirm with a direct request that a backup or
        // an index is absent.
        let mut numbers = self.numbers().await?;
        for at in stored.keys().filter(|at| at.prefix_matches(&Path::from(INDEXES))) {
            let Some(number) = at.filename().and_then(|name| name.parse().ok()) else { continue };
            if !numbers.contains(&number) {
                match self.store.head(&manifest_path(number)).await {
                    Ok(_) => _ = numbers.insert(number),
                    Err(Error::NotFound { .. }) => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        let mut unneeded: BTreeSet<Path> = stored.keys().cloned().collect();
        for number in numbers.difference(expired) {
            let is_listed = unneeded.remove(&index_path(*number));
            match self.index(broker, *number).await {
                Ok((index, _)) => {
                    for name in index.objects() {
                        unneeded.remove(&Path::from(name.as_str()));
                    }
                }
                // Delete nothing if a backup's index is corrupt or in archive storage, because it
                // could refer to any object.
                Err(BackupError::Store(error)) if is_read_refused(&error) => {
                    return Ok(BTreeSet::new());
                }
                Err(BackupError::Unusable { .. }) if is_listed => return Ok(BTreeSet::new()),
                // The backup has no index for this broker, and therefore needs none of its objects.
                Err(BackupError::Unusable { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(unneeded)
    }
}
