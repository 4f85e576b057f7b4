//! Downloads one broker's log from a backup into a directory that opens as after a crash.

use super::format::matches_chunk_name;
use super::{BackupError, BackupManifest, BackupStore, index_path, log_prefix, read};
use crate::lifecycle::is_read_refused;
use crate::restore::{RestoreError, RestoreMode, RestoredLog, segments};
use danube_core::NodeId;
use danube_store::LogRebuilder;
use object_store::path::Path;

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
        let mut damage = segments::place_all(&self.store, &segments, RestoreMode::Copy, |len| {
            bytes += len;
            progress(bytes);
        })
        .await
        .map_err(|error| match error {
            RestoreError::Store(error) if is_read_refused(&error) => BackupError::Unreadable(error),
            error => error.into(),
        })?;
        for name in &index.chunks {
            let chunk = read(&self.store, &Path::from(full_name(name))).await?;
            let Some(chunk) = chunk.filter(|chunk| matches_chunk_name(name, chunk)) else {
                damage.get_or_insert(format!("object `{}` is missing or corrupt", full_name(name)));
                break;
            };
            rebuilder.append_chunk(&chunk).map_err(unusable(name))?;
            bytes += chunk.len() as u64;
            progress(bytes);
        }
        if !accepts_loss && let Some(damage) = damage {
            return Err(BackupError::Damaged { number, damage });
        }
        let end = rebuilder.next_lsn();
        let last_start = rebuilder.finish().map_err(unusable(&index_name))?;
        let mut lost = Vec::new();
        if accepts_loss {
            lost = segments::salvage(&self.store, dir, RestoreMode::Copy).await?;
        }
        let catalog_snapshot = manifest.catalog_snapshot.clone();
        Ok(RestoredLog { catalog_snapshot, last_start, end, bytes, damage, lost, segments })
    }
}
