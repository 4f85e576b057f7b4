//! Restores a log from remote storage into a local directory.
//!
//! The remote log is fenced first, so that its owner cannot append. The newest remote checkpoint
//! and the WAL chunks after it are then written to a directory that opens as after a crash. Older
//! segments stay offloaded, so restore time does not depend on the length of the history; only a
//! copy downloads them.
//!
//! Invariant: an unfinished directory is not a log. The caller writes the marker that makes it one
//! last.

use crate::away;
use crate::buffer::{Buffer, BufferError};
use crate::objects::{Entry, LOGS, entry, read_entry};
use crate::owner::{self, OwnerError, newest, newest_state};
use crate::pack;
use crate::place::Store;
use bytes::Bytes;
use danube_core::Incarnation;
use danube_store::disk::{Disk, OsDisk, ScratchDisk};
use danube_store::{Rebuild, RebuildError};
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{Error, ObjectStoreExt};
use std::io;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};
use tokio::io::AsyncWriteExt;

/// Segments downloaded concurrently when copying a log.
const FILES: usize = 4;
/// Stubs of offloaded segments created concurrently. Each reads only the first and last bytes of
/// its segment.
pub(crate) const NOTES: usize = 64;
/// An owner that uploaded within this period is assumed to be still running.
const ALIVE: Duration = Duration::from_mins(1);

/// How a restore treats the broker that currently owns the remote log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owner {
    /// Fence the owner and take over its log, but fail if it has uploaded within the last minute.
    Gone,
    /// Fence the owner and take over its log, even if it is still running.
    Ended,
    /// Fence the owner and restore into scratch files without fsync. For a successor that only
    /// reads the result and starts over after a crash.
    Away,
    /// Leave the owner running and download a full copy of its log.
    Stays,
}

/// Result of restoring a log from remote storage.
#[derive(Debug, Clone)]
pub struct Restored {
    /// The newest catalog snapshot stored with the log.
    pub beside: Bytes,
    /// The highest broker incarnation that wrote to the restored log.
    pub last_start: Incarnation,
    /// Bytes downloaded from the object store.
    pub bytes: u64,
}

/// Why a log cannot be restored from remote storage.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("there is no log at {0}; check the bucket, the prefix and the storage options")]
    Nothing(String),
    #[error(
        "the broker that owns {place} wrote to it {seconds} s ago and may be alive. Stop it \
         and wait a minute, or pass --restore-owner ended to fence it, or --restore-owner \
         stays to make a copy"
    )]
    Alive {
        place: String,
        /// Seconds since the owner's last upload.
        seconds: u64,
    },
    #[error("failed to read the log from the object store: {0}")]
    Store(#[from] Error),
    #[error("cannot restore from object `{at}`: {error}")]
    Object { at: Path, error: RebuildError },
    /// The write buffer, which holds the newest messages, cannot be read.
    #[error(
        "{0}. Make the write buffer available, give its new address with --restore-buffer \
         URL, or restore without its messages: --restore-buffer none"
    )]
    Buffer(#[from] BufferError),
    #[error("cannot write {}: {error}", path.display())]
    Disk { path: PathBuf, error: io::Error },
    /// The local ownership file could not be written.
    #[error(transparent)]
    Owner(#[from] OwnerError),
}

/// Restores the log at `location` into `dir`, which must not contain a log. `buffer` extracts the
/// write buffer's settings from a catalog snapshot. `progress` receives the number of bytes
/// downloaded so far.
///
/// # Errors
/// See [`RestoreError`]. After an error, `dir` does not hold a usable log.
pub async fn restore(
    store: &Store,
    place: &str,
    dir: &std::path::Path,
    owner: Owner,
    buffer: impl FnOnce(&[u8]) -> Option<Buffer>,
    mut progress: impl FnMut(u64),
) -> Result<Restored, RestoreError> {
    let nothing = || RestoreError::Nothing(place.to_owned());
    let run = newest(store).await?.ok_or_else(nothing)?;
    check_gone(store, place, owner).await?;
    if owner != Owner::Stays {
        // Fence before listing checkpoints: the owner acknowledges no write on the basis of a
        // checkpoint that it uploads after the fence.
        owner::seal(store, run).await?;
    }
    let (begun, _, state) = newest_state(store).await?.ok_or_else(nothing)?;
    let taken = |at: Path| move |error| RestoreError::Object { at, error };
    let disk: &dyn Disk = if owner == Owner::Away { &ScratchDisk } else { &OsDisk };
    let new = Rebuild::begin(dir, &state.checkpoint);
    let new = new.map_err(taken(crate::objects::state(begun, 0)))?;
    let mut new = if owner == Owner::Away { new.as_scratch() } else { new };
    let mut bytes = state.checkpoint.len() as u64;
    let files = state.files.iter().map(|(number, at)| (new.path(*number), Path::from(&**at)));
    let files = futures::stream::iter(files.collect::<Vec<_>>());
    match owner {
        Owner::Stays => {
            let mut files =
                files.map(|(path, at)| download(store, at, path)).buffer_unordered(FILES);
            while let Some(len) = files.try_next().await? {
                bytes += len;
                progress(bytes);
            }
        }
        Owner::Gone | Owner::Ended | Owner::Away => {
            let files =
                files.map(|(path, at)| leave(store, at, path, disk)).buffer_unordered(NOTES);
            files.try_collect::<()>().await?;
        }
    }
    let mut beside = state.beside;
    let mut entries = pack::objects(store, begun, state.from).await?;
    while let Some(found) = entries.next().await {
        let (number, found) = match found {
            // A copy does not fence, so it ends at the owner's latest object.
            Err(Error::NotFound { .. }) if owner == Owner::Stays => break,
            found => found?,
        };
        bytes += found.len() as u64;
        match read_entry(found) {
            Entry::Fence => break,
            Entry::Beside(newer) => beside = newer,
            Entry::Cut(cut) => {
                new.take(&cut).map_err(|error| taken(entry(begun, number))(error))?
            }
        }
        progress(bytes);
    }
    // A copy skips the write buffer, because reading it would fence the owner.
    if owner != Owner::Stays
        && let Some(buffer) = buffer(&beside)
    {
        beside = buffer.recover(place, begun, &mut new).await?.unwrap_or(beside);
    }
    let last_start = new.finish().map_err(taken(crate::objects::log(begun)))?;
    if matches!(owner, Owner::Gone | Owner::Ended) {
        owner::inherit(store, place, dir, run).await?;
    }
    Ok(Restored { beside, last_start, bytes })
}

/// Returns the most recently uploaded catalog snapshot among `logs`, each given with its location.
/// Changes nothing in remote storage.
///
/// # Errors
/// See [`RestoreError`]. `OwnerAlive` occurs only with [`RestoreMode::TakeOverIfIdle`].
pub async fn newest_beside(
    logs: &[(Store, String)],
    owner: Owner,
) -> Result<Option<Bytes>, RestoreError> {
    let mut found = Vec::new();
    for (store, place) in logs {
        check_gone(store, place, owner).await?;
        let Some((run, stored, state)) = newest_state(store).await? else { continue };
        found.push((stored, state.beside));
        let (mut entries, mut last) = (pack::objects(store, run, state.from).await?, None);
        while let Some(object) = entries.next().await {
            let (number, object) = match object {
                Err(Error::NotFound { .. }) => break,
                object => object?,
            };
            match read_entry(object) {
                Entry::Fence => break,
                Entry::Beside(beside) => last = Some((number, beside)),
                Entry::Cut(_) => {}
            }
        }
        if let Some((number, beside)) = last {
            found.push((store.head(&entry(run, number)).await?.last_modified.into(), beside));
        }
    }
    Ok(found.into_iter().max_by_key(|(stored, _)| *stored).map(|(_, beside)| beside))
}

async fn check_gone(store: &Store, place: &str, owner: Owner) -> Result<(), RestoreError> {
    if owner == Owner::Gone
        && let Some(seconds) = written_ago(store).await?
    {
        return Err(RestoreError::Alive { place: place.to_owned(), seconds });
    }
    Ok(())
}

/// Lists the top-level prefixes (directories) of `store`.
///
/// # Errors
/// Fails if the object store cannot be listed.
pub async fn prefixes(store: &Store) -> Result<Vec<String>, RestoreError> {
    let listed = store.list_with_delimiter(None).await?.common_prefixes;
    Ok(listed.iter().filter_map(|path| path.filename().map(str::to_owned)).collect())
}

/// Returns the seconds since the last log object was uploaded, if that was within
/// [`OWNER_ALIVE_WINDOW`].
async fn written_ago(store: &Store) -> Result<Option<u64>, Error> {
    let listed = store.list(Some(&Path::from(LOGS)));
    let last = listed.try_fold(0, |last, object| async move {
        Ok(last.max(object.last_modified.timestamp_millis().try_into().unwrap_or(0)))
    });
    let last = SystemTime::UNIX_EPOCH + Duration::from_millis(last.await?);
    let ago = SystemTime::now().duration_since(last).unwrap_or_default();
    Ok((ago < ALIVE).then_some(ago.as_secs()))
}

/// Writes a local stub for the segment at `path` that points to the object `at`, instead of
/// downloading the segment.
pub(crate) async fn leave(
    store: &Store,
    at: Path,
    path: PathBuf,
    disk: &'static dyn Disk,
) -> Result<(), RestoreError> {
    let (note, path) = (away::stand_in(store, &at).await?, away::note_path(&path));
    let to = path.clone();
    let written = tokio::task::spawn_blocking(move || {
        // A successor that crashed may have left a stub behind.
        let _ = disk.remove(&to);
        let file = disk.create(&to)?;
        file.write_at(0, &mut [io::IoSlice::new(&note)]).and_then(|()| file.sync_data())
    });
    written
        .await
        .unwrap_or_else(|error| Err(error.into()))
        .map_err(|error| RestoreError::Disk { path, error })
}

async fn download(store: &Store, at: Path, path: PathBuf) -> Result<u64, RestoreError> {
    let mut pieces = store.get(&at).await?.into_stream();
    let failed = |error| RestoreError::Disk { path: path.clone(), error };
    let mut file = tokio::fs::File::create(&path).await.map_err(failed)?;
    let mut len = 0;
    while let Some(piece) = pieces.try_next().await? {
        len += piece.len() as u64;
        file.write_all(&piece).await.map_err(failed)?;
    }
    file.sync_all().await.map_err(failed)?;
    Ok(len)
}
