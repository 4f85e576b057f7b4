//! Downloads one broker's log from a backup into a directory that opens as after a crash.

use super::format::matches_chunk_name;
use super::{BackupError, BackupManifest, BackupStore, index_path, log_prefix, read};
use crate::lifecycle::is_read_refused;
use crate::restore::{RestoreError, RestoreMode, RestoredLog, segments};
use crate::tiered_disk::TieredDisk;
use danube_core::{Incarnation, NodeId};
use danube_store::disk::ScratchDisk;
use danube_store::{LogRebuilder, Store, StoreOptions};
use object_store::path::Path;
use std::sync::Arc;
use tokio::runtime::Handle;

impl BackupStore {
    /// Downloads the log of `broker` into `dir`, which must not contain a log. With `accepts_loss`,
    /// messages in missing or corrupt objects are left out. `progress` receives the number of bytes
    /// downloaded so far.
    ///
    /// # Errors
    /// See [`BackupError`]. After an error, `dir` does not hold a usable log.
    pub async fn download_log(
        &self,
        manifest: &BackupManifest,
        broker: NodeId,
        dir: &std::path::Path,
        accepts_loss: bool,
        progress: impl FnMut(u64),
    ) -> Result<RestoredLog, BackupError> {
        self.rebuild_log(manifest, broker, dir, RestoreMode::Copy, accepts_loss, progress).await
    }

    /// Opens the log of `broker` for reading. Only its unsealed journal is downloaded into `dir`,
    /// and segments are read from the location as they are needed. Dropping the log blocks.
    /// A lost segment shows as damage of the topics that have messages in it.
    ///
    /// # Errors
    /// See [`BackupError`].
    pub async fn open_log(
        &self,
        manifest: &BackupManifest,
        broker: NodeId,
        dir: &std::path::Path,
    ) -> Result<Store, BackupError> {
        let mode = RestoreMode::FailoverWithoutSalvage;
        let log = self.rebuild_log(manifest, broker, dir, mode, false, |_| {}).await?;
        let disk = TieredDisk::new(Arc::new(ScratchDisk), Handle::current());
        disk.set_remote_store(self.store.clone());
        let start = Incarnation(log.last_start.0.saturating_add(1));
        let options = StoreOptions { background: false, ..StoreOptions::new(dir, start) };
        let open = move || Store::open_on(Arc::new(disk), options, &mut |_| {});
        let opened = tokio::task::spawn_blocking(open).await;
        let opened = opened.map_err(|error| BackupError::LocalLog(error.to_string()))?;
        opened.map_err(|error| BackupError::LocalLog(error.to_string()))
    }

    /// Rebuilds the log of `broker` in `dir` from a backup. `mode` decides whether segments are
    /// downloaded, in which case all of them are needed. No mode fences the log.
    async fn rebuild_log(
        &self,
        manifest: &BackupManifest,
        broker: NodeId,
        dir: &std::path::Path,
        mode: RestoreMode,
        accepts_loss: bool,
        mut progress: impl FnMut(u64),
    ) -> Result<RestoredLog, BackupError> {
        let number = manifest.number;
        let (index, checkpoint) = self.index(broker, number).await?;
        let full_name = |name: &str| format!("{}/{name}", log_prefix(broker));
        let unusable = |name: &str| {
            let at = Path::from(full_name(name));
            move |error| RestoreError::Object { at, error }
        };
        let index_name = index_path(number).to_string();
        let mut rebuilder = LogRebuilder::begin(dir, &checkpoint).map_err(unusable(&index_name))?;
        let files = index.files.iter();
        let segments = files.map(|(file, name)| (rebuilder.path(*file), full_name(name))).collect();
        let mut bytes = checkpoint.len() as u64;
        let mut damage = segments::place_all(&self.store, &segments, mode, |len| {
            bytes += len;
            progress(bytes);
        })
        .await
        .map_err(|error| match error {
            RestoreError::Store(error) if is_read_refused(&error) => BackupError::Unreadable(error),
            error => error.into(),
        })?;
        let is_download = mode == RestoreMode::Copy;
        for name in &index.chunks {
            let chunk = read(&self.store, &Path::from(full_name(name))).await?;
            let Some(chunk) = chunk.filter(|chunk| matches_chunk_name(name, chunk)) else {
                if !is_download {
                    return Err(BackupError::Unusable { number, object: full_name(name).into() });
                }
                damage.get_or_insert(format!("object `{}` is missing or corrupt", full_name(name)));
                break;
            };
            rebuilder.append_chunk(&chunk).map_err(unusable(name))?;
            bytes += chunk.len() as u64;
            progress(bytes);
        }
        if is_download
            && !accepts_loss
            && let Some(damage) = damage
        {
            return Err(BackupError::Damaged { number, damage });
        }
        let end = rebuilder.next_lsn();
        let last_start = rebuilder.finish().map_err(unusable(&index_name))?;
        let mut lost = Vec::new();
        if accepts_loss {
            lost = segments::salvage(&self.store, dir, mode).await?;
        }
        let catalog_snapshot = manifest.catalog_snapshot.clone();
        Ok(RestoredLog { catalog_snapshot, last_start, end, bytes, damage, lost, segments })
    }
}
