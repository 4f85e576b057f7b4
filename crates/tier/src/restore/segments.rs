//! Restores a checkpoint's sealed segments from remote storage, and skips those that are lost.

use super::{RestoreError, RestoreMode};
use crate::objects::{self, DownloadError};
use crate::remote_store::RemoteStore;
use crate::tiered_disk::{self, TieredDisk};
use danube_store::disk::{Disk, OsDisk, ScratchDisk};
use danube_store::doctor;
use futures::{StreamExt, TryStreamExt};
use object_store::Error;
use object_store::path::Path;
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::runtime::Handle;

/// Segments downloaded concurrently when copying a log.
const CONCURRENT_DOWNLOADS: usize = 4;
/// Stubs of offloaded segments created concurrently. Each reads only the first and last bytes of
/// its segment.
pub(crate) const CONCURRENT_STUBS: usize = 64;
/// How many damaged segments a report names.
const NAMED_SEGMENTS: usize = 3;

/// The result of restoring one segment.
enum PlacedSegment {
    Intact { downloaded: u64 },
    Damaged(String),
}

/// Downloads each segment, or writes a stub for it, depending on `mode`. `segments` maps local
/// paths to object names, and `progress` receives the size of each download. Returns a description
/// of the segments that are missing or truncated.
pub(crate) async fn place_all(
    store: &RemoteStore,
    segments: &BTreeMap<PathBuf, String>,
    mode: RestoreMode,
    mut progress: impl FnMut(u64),
) -> Result<Option<String>, RestoreError> {
    let at_once = if mode == RestoreMode::Copy { CONCURRENT_DOWNLOADS } else { CONCURRENT_STUBS };
    let mut placed = futures::stream::iter(segments.clone())
        .map(|(path, at)| place(store, Path::from(at), path, mode))
        .buffer_unordered(at_once);
    let mut damaged = Vec::new();
    while let Some(segment) = placed.try_next().await? {
        match segment {
            PlacedSegment::Intact { downloaded } => progress(downloaded),
            PlacedSegment::Damaged(problem) => damaged.push(problem),
        }
    }
    damaged.sort();
    let unnamed = damaged.len().saturating_sub(NAMED_SEGMENTS);
    damaged.truncate(NAMED_SEGMENTS);
    damaged.extend((unnamed > 0).then(|| format!("{unnamed} more segments are damaged")));
    Ok((!damaged.is_empty()).then(|| damaged.join(", ")))
}

async fn place(
    store: &RemoteStore,
    at: Path,
    path: PathBuf,
    mode: RestoreMode,
) -> Result<PlacedSegment, RestoreError> {
    let is_needed_here = !mode.is_failover() && tiered_disk::must_stay_local(&path);
    match tiered_disk::build_stub(store, &at).await {
        Ok(Some(_)) if mode == RestoreMode::Copy || is_needed_here => {
            Ok(PlacedSegment::Intact { downloaded: download(store, &at, path).await? })
        }
        Ok(Some(stub)) => {
            let disk: &dyn Disk = if mode.is_failover() { &ScratchDisk } else { &OsDisk };
            store_stub(stub, &path, disk).await?;
            Ok(PlacedSegment::Intact { downloaded: 0 })
        }
        Ok(None) => {
            if mode.salvages() {
                download(store, &at, path).await?;
            }
            Ok(PlacedSegment::Damaged(format!("segment `{at}` is truncated or corrupt")))
        }
        Err(Error::NotFound { .. }) => {
            Ok(PlacedSegment::Damaged(format!("segment `{at}` is missing")))
        }
        Err(error) => Err(error.into()),
    }
}

/// Removes the unreadable messages from the restored log in `dir`, so that their topics are usable
/// with the rest, and returns what was removed. Reads every segment of the log.
///
/// # Errors
/// Fails if the log cannot be read or repaired.
pub async fn salvage(
    store: &RemoteStore,
    dir: &std::path::Path,
    mode: RestoreMode,
) -> Result<Vec<doctor::LostRange>, RestoreError> {
    let local: Arc<dyn Disk> =
        if mode.is_failover() { Arc::new(ScratchDisk) } else { Arc::new(OsDisk) };
    let disk = TieredDisk::new(local, Handle::current());
    disk.set_remote_store(store.clone());
    let disk: Arc<dyn Disk> = Arc::new(disk);
    let path = dir.to_owned();
    let repair = move || doctor::repair(&disk, &path).map_err(|error| error.to_string());
    let repaired = tokio::task::spawn_blocking(repair).await;
    let outcome = repaired.unwrap_or_else(|error| Err(error.to_string()));
    let outcome = outcome.map_err(RestoreError::Salvage)?;
    if !outcome.unrepaired.is_empty() {
        return Err(RestoreError::Salvage(outcome.unrepaired.join("; ")));
    }
    let all_lost: Vec<_> =
        outcome.before.problems.into_iter().flat_map(|problem| problem.lost).collect();
    for lost in &all_lost {
        let first = lost.first;
        let end = lost.end;
        tracing::warn!(topic_id = %lost.topic, first, end, "the restored log lacks these offsets");
    }
    Ok(all_lost)
}

/// Writes a local stub for the segment at `path` that points to the object `at`, instead of
/// downloading the segment.
pub(crate) async fn write_stub(
    store: &RemoteStore,
    at: Path,
    path: PathBuf,
    disk: &'static dyn Disk,
) -> Result<(), RestoreError> {
    let Some(stub) = tiered_disk::build_stub(store, &at).await? else {
        let why = format!("segment `{at}` is truncated or corrupt");
        return Err(Error::Generic { store: "segment", source: why.into() }.into());
    };
    store_stub(stub, &path, disk).await
}

async fn store_stub(
    stub: Vec<u8>,
    segment: &std::path::Path,
    disk: &'static dyn Disk,
) -> Result<(), RestoreError> {
    let path = tiered_disk::stub_path(segment);
    let to = path.clone();
    let written = tokio::task::spawn_blocking(move || {
        // A successor that crashed may have left a stub behind.
        let _ = disk.remove(&to);
        let file = disk.create(&to)?;
        file.write_at(0, &mut [io::IoSlice::new(&stub)]).and_then(|()| file.sync_data())
    });
    written
        .await
        .unwrap_or_else(|error| Err(error.into()))
        .map_err(|error| RestoreError::Disk { path, error })
}

async fn download(store: &RemoteStore, at: &Path, path: PathBuf) -> Result<u64, RestoreError> {
    objects::download(store, at, &path).await.map_err(|error| match error {
        DownloadError::Store(error) => RestoreError::Store(error),
        DownloadError::Disk(error) => RestoreError::Disk { path, error },
    })
}
