//! A log made of what was shipped of another, on this machine.
//!
//! First the log gets its end, so that its owner cannot add to it any more; then the newest state and what came after it
//! become a directory, which opens as after any crash. Older messages stay in the store and are read from there, so that it
//! takes no time for a long history; a copy has all of it.
//!
//! Law: a directory that was not finished is none: what says that there is a log in it is written last, by the caller.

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

/// Files that are under way at a time.
const FILES: usize = 4;
/// Files at a time of which nothing is read but their ends.
pub(crate) const NOTES: usize = 64;
/// An owner that has written so lately may be alive.
const ALIVE: Duration = Duration::from_mins(1);

/// What becomes of whoever writes to that log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owner {
    /// It is gone, and this machine goes on with its log. One that has written a moment ago is not gone.
    Gone,
    /// It is not asked: from now on it can add nothing.
    Ended,
    /// The same, for an heir that only reads what is restored, and begins anew after a crash: nothing is synced.
    Away,
    /// It goes on, and this is a copy of what it had.
    Stays,
}

/// What there is now.
#[derive(Debug, Clone)]
pub struct Restored {
    /// What has to be known beside the journal.
    pub beside: Bytes,
    /// The latest process start that wrote any of it.
    pub last_start: Incarnation,
    /// Bytes that were read.
    pub bytes: u64,
}

/// Why a log cannot be brought back.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// There is none.
    #[error(
        "there is no log at {0}; is it the right bucket and prefix, and are the options as they were?"
    )]
    Nothing(String),
    /// Its owner seems to be alive.
    #[error(
        "the broker that writes to {place} did so {seconds} s ago, and may be alive. Stop it, or wait for a minute, or \
         say what is to become of it: --restore-owner ended takes its log away from it, stays makes a copy"
    )]
    Alive {
        /// Where.
        place: String,
        /// How long ago.
        seconds: u64,
    },
    /// The store refuses.
    #[error("what was shipped cannot be read: {0}")]
    Store(#[from] Error),
    /// An object is not what it should be.
    #[error("`{at}` cannot be taken: {error}")]
    Object {
        /// Its name.
        at: Path,
        /// Why.
        error: RebuildError,
    },
    /// The write buffer has the newest messages, and they cannot be had.
    #[error(
        "{0}. Bring it back, or say where it is now with --restore-buffer URL, or go on without what it has: \
         --restore-buffer none"
    )]
    Buffer(#[from] BufferError),
    /// This machine's disk refuses.
    #[error("cannot write {}: {error}", path.display())]
    Disk {
        /// The file.
        path: PathBuf,
        /// What the system says.
        error: io::Error,
    },
    /// Who may go on with it cannot be noted.
    #[error(transparent)]
    Owner(#[from] OwnerError),
}

/// Brings the log at `place` back into `dir`, which has none. `buffer` says by what was known beside the journal where a
/// write buffer is. `progress` hears of the bytes that there are.
///
/// # Errors
/// See [`RestoreError`]; what was written by then is no log.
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
        // Before the states are looked for: one that comes later is of no use to who stores it.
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
            // A copy ends where its owner was just now.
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
    // A copy ends where the store does.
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

/// What was last known beside any of these logs, each with its place; nothing is changed there.
///
/// # Errors
/// See [`RestoreError`]; `Alive` only with [`Owner::Gone`].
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

/// The names of what is right below the root of `store` and has objects below it.
///
/// # Errors
/// The store refuses.
pub async fn prefixes(store: &Store) -> Result<Vec<String>, RestoreError> {
    let listed = store.list_with_delimiter(None).await?.common_prefixes;
    Ok(listed.iter().filter_map(|path| path.filename().map(str::to_owned)).collect())
}

/// How many seconds ago somebody wrote, if that was just now.
async fn written_ago(store: &Store) -> Result<Option<u64>, Error> {
    let listed = store.list(Some(&Path::from(LOGS)));
    let last = listed.try_fold(0, |last, object| async move {
        Ok(last.max(object.last_modified.timestamp_millis().try_into().unwrap_or(0)))
    });
    let last = SystemTime::UNIX_EPOCH + Duration::from_millis(last.await?);
    let ago = SystemTime::now().duration_since(last).unwrap_or_default();
    Ok((ago < ALIVE).then_some(ago.as_secs()))
}

/// Has a file be where it is, and says so on this disk.
pub(crate) async fn leave(
    store: &Store,
    at: Path,
    path: PathBuf,
    disk: &'static dyn Disk,
) -> Result<(), RestoreError> {
    let (note, path) = (away::stand_in(store, &at).await?, away::note_path(&path));
    let to = path.clone();
    let written = tokio::task::spawn_blocking(move || {
        // An heir that has died may have left one.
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
