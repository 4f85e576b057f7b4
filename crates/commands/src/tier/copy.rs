//! Restores a log from an object store into a temporary directory for inspection.

use super::{ObjectStoreArguments, backups};
use crate::failure::Failure;
use danube_catalog::Catalog;
use danube_core::{Incarnation, NodeId};
use danube_store::{Store, StoreOptions};
use danube_tier::{BackupManifest, BackupStore, RestoreMode, Retries, StorageLocation, restore};
use std::collections::BTreeMap;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use tempfile::TempDir;

#[derive(Debug, clap::Args)]
pub(super) struct Source {
    #[command(flatten)]
    at: ObjectStoreArguments,
    /// Directory with enough space for a temporary copy of the log [default: the system's temporary
    /// directory]
    #[arg(long, value_name = "DIR")]
    scratch: Option<PathBuf>,
    /// Use this backup, as `danube tier ls` numbers them [default: the newest]
    #[arg(long, value_name = "NUMBER")]
    backup: Option<u64>,
}

/// One complete backup.
pub(super) struct Backup {
    pub store: BackupStore,
    pub manifest: BackupManifest,
}

/// A restored copy of a log, deleted on drop.
pub(super) struct RestoredLog {
    pub dir: TempDir,
    pub catalog: Catalog,
    pub bytes: u64,
    /// The object name of each sealed segment, by its path in `dir`.
    pub segments: BTreeMap<PathBuf, String>,
    last_start: Incarnation,
}

impl Source {
    pub(super) async fn take(&self) -> Result<RestoredLog, Failure> {
        self.take_at(&self.at.location()?).await
    }

    /// Returns the location of each broker's log if this is the root of a cluster's storage.
    pub(super) async fn cluster_logs(&self) -> Result<Vec<StorageLocation>, Failure> {
        let root = self.at.location()?;
        let store =
            root.open_with(Retries::Long).map_err(|error| Failure::refused(error.to_string()))?;
        let prefixes = danube_tier::prefixes(&store)
            .await
            .map_err(|error| Failure::refused(error.to_string()))?;
        let mut logs = Vec::new();
        for prefix in prefixes.iter().filter(|prefix| prefix.starts_with("broker-")) {
            let url = format!("{}/{prefix}", self.at.url.trim_end_matches('/'));
            let log = super::location(&url, &self.at.options)?;
            // The log of a removed broker is no longer needed, and is deleted after an hour.
            let store = log
                .open_with(Retries::Long)
                .map_err(|error| Failure::refused(error.to_string()))?;
            if !danube_tier::is_retired(&store).await {
                logs.push(log);
            }
        }
        // A broker that used to be standalone keeps its log at the root.
        if !logs.is_empty()
            && prefixes.iter().any(|prefix| prefix == "log")
            && !danube_tier::is_retired(&store).await
        {
            logs.push(root);
        }
        Ok(logs)
    }

    /// Returns the selected backup, or `None` if the location is not used for backups.
    pub(super) async fn backup(&self) -> Result<Option<Backup>, Failure> {
        let Some(store) = self.at.backups().await? else {
            return match self.backup {
                Some(_) => {
                    Err(Failure::refused(format!("{} holds no backups", self.at.location()?)))
                }
                None => Ok(None),
            };
        };
        let manifest = store.manifest(self.backup).await.map_err(backups::refused)?;
        Ok(Some(Backup { store, manifest }))
    }

    pub(super) async fn take_from_backup(
        &self,
        backup: &Backup,
        broker: NodeId,
    ) -> Result<RestoredLog, Failure> {
        let dir = self.scratch_dir()?;
        let log =
            backup.store.download_log(&backup.manifest, broker, dir.path(), false, |_| {}).await;
        RestoredLog::new(dir, log.map_err(backups::refused)?)
    }

    pub(super) fn scratch_dir(&self) -> Result<TempDir, Failure> {
        let scratch = self.scratch.clone().unwrap_or_else(std::env::temp_dir);
        let dir = tempfile::Builder::new()
            .prefix("danube-tier-")
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(&scratch);
        dir.map_err(|error| {
            Failure::refused(format!("cannot create a directory in {}: {error}", scratch.display()))
        })
    }

    pub(super) async fn take_at(&self, location: &StorageLocation) -> Result<RestoredLog, Failure> {
        let dir = self.scratch_dir()?;
        let refused = |error: String| Failure::refused(error);
        let store =
            location.open_with(Retries::Long).map_err(|error| refused(error.to_string()))?;
        let restored =
            restore(&store, &location.to_string(), dir.path(), RestoreMode::Copy, |_| None, |_| {})
                .await;
        let restored = restored.map_err(|error| refused(error.to_string()))?;
        RestoredLog::new(dir, restored)
    }
}

impl RestoredLog {
    fn new(dir: TempDir, restored: danube_tier::RestoredLog) -> Result<RestoredLog, Failure> {
        let catalog = Catalog::decode(&restored.catalog_snapshot)
            .map_err(|fault| Failure::refused(fault.to_string()))?;
        let danube_tier::RestoredLog { bytes, segments, last_start, .. } = restored;
        Ok(RestoredLog { dir, catalog, bytes, segments, last_start })
    }

    /// Opens the restored copy as a local log.
    pub(super) fn open(&self) -> Result<Store, Failure> {
        let start = Incarnation(self.last_start.0.saturating_add(1));
        Store::open(StoreOptions::new(self.dir.path(), start), &mut |_| {})
            .map_err(|error| Failure::refused(error.to_string()))
    }
}
