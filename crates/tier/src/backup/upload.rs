//! Uploads one broker's log for a backup, skipping the objects that can be read from the location.

use super::format::{self, LogIndex, chunk_name};
use super::{BackupError, BackupStore, DirectoryId, create, index_path};
use crate::lifecycle::{is_read_refused, read_first_byte};
use crate::objects::{ObjectKind, segment_path};
use crate::remote_checkpoint::delete_all;
use crate::remote_store::RemoteStore;
use crate::segment_upload::upload_segment;
use danube_core::NodeId;
use danube_store::{JournalSnapshot, LogSnapshot, SnapshotSegment, WalChunk};
use futures::future::try_join_all;
use object_store::path::Path;
use object_store::{Error, ObjectStoreExt};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How many of the segments already in backup storage are checked concurrently.
const CONCURRENT_CHECKS: usize = 16;

/// The size of an uploaded log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct UploadedLog {
    pub bytes: u64,
    /// The part of `bytes` that the location did not have yet.
    pub uploaded_bytes: u64,
}

impl BackupStore {
    /// Stores the log of `broker` as its part of backup `number`, one object at a time.
    ///
    /// Objects that failed backups of this log left behind are first reused or deleted, so that
    /// repeated failures do not fill the backup storage.
    ///
    /// # Errors
    /// `LocalLog` if the log is damaged, or the object store's error.
    pub async fn upload_log(
        &self,
        broker: NodeId,
        directory: DirectoryId,
        number: u64,
        snapshot: LogSnapshot,
        mut journal: JournalSnapshot,
    ) -> Result<UploadedLog, BackupError> {
        let snapshot = Arc::new(snapshot);
        check_for_damage(&snapshot, None).await?;
        let store = self.log_store(broker);
        let files = snapshot.files.iter().map(|file| (file.number, segment_path(file).to_string()));
        let mut index =
            LogIndex { files: files.collect(), chunks: Vec::new(), directory: Some(directory) };

        let stored = self.list_log(broker).await?;
        // Delete the leftovers of failed backups only if there is no sign of a second deployment,
        // whose backup in progress would look the same.
        if self.newest_usable().await?.is_none_or(|last| last.writer.is_only(broker, directory)) {
            let mut unneeded = self.unneeded(broker, &stored, &BTreeSet::new()).await?;
            for name in index.objects() {
                unneeded.remove(&Path::from(name.as_str()));
            }
            // A bucket with a retention period may refuse the deletion. The expiry of old backups
            // tries again, and reports the error.
            let _ = delete_all(&store, unneeded.into_iter()).await;
        }

        let mut size = UploadedLog::default();
        // The journal goes first, because maintenance deletes its files soonest.
        loop {
            let chunk;
            (journal, chunk) = read_chunk(journal).await?;
            let Some(chunk) = chunk else { break };
            let name = chunk_name(&chunk);
            let at = Path::from(name.as_str());
            let len = chunk.bytes.len() as u64;
            if !is_reusable(&store, &stored, at.clone(), len).await? {
                store.put(&at, chunk.bytes.into()).await?;
                check_readable(&store, &at).await?;
                size.uploaded_bytes += len;
            }
            size.bytes += len;
            index.chunks.push(name);
        }
        for files in snapshot.files.chunks(CONCURRENT_CHECKS) {
            let mut checks = Vec::new();
            for file in files {
                checks.push(is_reusable(&store, &stored, segment_path(file), file.len));
            }
            for (file, is_reused) in files.iter().zip(try_join_all(checks).await?) {
                if !is_reused {
                    check_for_damage(&snapshot, Some(file.clone())).await?;
                    upload_segment(&store, file).await?;
                    check_readable(&store, &segment_path(file)).await?;
                    size.uploaded_bytes += file.len;
                }
                size.bytes += file.len;
            }
        }
        let index = format::encode(ObjectKind::BackupIndex, &index, &snapshot.checkpoint);
        size.bytes += index.len() as u64;
        size.uploaded_bytes += index.len() as u64;
        create(&store, &index_path(number), index).await?;
        Ok(size)
    }
}

/// Returns whether a new backup can reuse a stored object. It tries a read, because a listed object
/// may be archived and unreadable.
async fn is_reusable(
    store: &RemoteStore,
    listed: &BTreeMap<Path, u64>,
    at: Path,
    len: u64,
) -> Result<bool, Error> {
    if listed.get(&at) != Some(&len) {
        return Ok(false);
    }
    match read_first_byte(store, &at).await {
        Err(Error::NotFound { .. }) => Ok(false),
        Err(error) if is_read_refused(&error) => Ok(false),
        is_lasting => is_lasting,
    }
}

async fn check_readable(store: &RemoteStore, at: &Path) -> Result<(), BackupError> {
    read_first_byte(store, at).await.map(drop).map_err(BackupError::Unreadable)
}

/// Fails if a topic is known to be damaged, or if reading `file` finds damage.
async fn check_for_damage(
    snapshot: &Arc<LogSnapshot>,
    file: Option<SnapshotSegment>,
) -> Result<(), BackupError> {
    let snapshot = Arc::clone(snapshot);
    let found = tokio::task::spawn_blocking(move || snapshot.find_damage(file.iter(), |_| true));
    match found.await.map_err(unreadable)?.map_err(unreadable)? {
        Some(damage) => Err(BackupError::LocalLog(damage)),
        None => Ok(()),
    }
}

async fn read_chunk(
    mut journal: JournalSnapshot,
) -> Result<(JournalSnapshot, Option<WalChunk>), BackupError> {
    let read = move || journal.next_chunk().map(|chunk| (journal, chunk));
    tokio::task::spawn_blocking(read).await.map_err(unreadable)?.map_err(unreadable)
}

fn unreadable(error: impl std::fmt::Display) -> BackupError {
    BackupError::LocalLog(error.to_string())
}
