//! Restores a log from remote storage into a local directory.
//!
//! The remote log is fenced first, so that its owner cannot append. The newest remote checkpoint
//! and the WAL chunks after it are then written to a directory that opens as after a crash. Older
//! segments stay offloaded, so restore time does not depend on the length of the history; only a
//! copy downloads them.
//!
//! Invariant: an unfinished directory is not a log. The caller writes the marker that makes it one
//! last.

pub(crate) mod segments;

pub use segments::salvage;
pub(crate) use segments::{CONCURRENT_STUBS, write_stub};

use crate::buffer::{ValkeyBuffer, WriteBufferError};
use crate::committed;
use crate::fence_record::record_fence;
use crate::objects::{self, CHECKPOINTS, LOGS, LogObject, decode_log_object, log_object_path};
use crate::owner::{self, OwnershipError, newest_generation};
use crate::pack;
use crate::remote_checkpoint::{
    FoundCheckpoint, find_newest_checkpoint, is_collected, is_fence_or_claim, overtaken,
};
use crate::remote_store::RemoteStore;
use bytes::Bytes;
use danube_core::Incarnation;
use danube_store::doctor::LostRange;
use danube_store::{LogRebuilder, RebuildError};
use futures::{StreamExt, TryStreamExt};
use object_store::Error;
use object_store::path::Path;
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

/// Unusable objects in a row after which replay gives up. Replay can continue after an object only
/// if the log does not depend on its content.
const SKIPPED_OBJECTS: u32 = 4;
/// An owner that uploaded within this period is assumed to be still running.
const OWNER_ALIVE_WINDOW: Duration = Duration::from_mins(1);

/// How a restore treats the broker that currently owns the remote log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestoreMode {
    /// Fence the owner and take over its log, but fail if it has uploaded within the last minute.
    TakeOverIfIdle,
    /// Fence the owner and take over its log, even if it is still running.
    ForceTakeOver,
    /// Like `ForceTakeOver`, but restore what is left of a damaged log.
    TakeOverDamaged,
    /// Fence the owner and restore into scratch files without fsync. For a successor that only
    /// reads the result and starts over after a crash. Restores what is left of a damaged log.
    Failover,
    /// Like `Failover`, but leave the topics in a lost segment stopped, which avoids reading all
    /// other segments. For a successor that will not use a damaged log.
    FailoverWithoutSalvage,
    /// Leave the owner running and download a full copy of its log.
    Copy,
}

impl RestoreMode {
    fn is_failover(self) -> bool {
        matches!(self, RestoreMode::Failover | RestoreMode::FailoverWithoutSalvage)
    }

    fn accepts_damage(self) -> bool {
        self.is_failover() || self == RestoreMode::TakeOverDamaged
    }

    fn salvages(self) -> bool {
        matches!(self, RestoreMode::Failover | RestoreMode::TakeOverDamaged)
    }
}

/// Result of restoring a log from remote storage.
#[derive(Debug, Clone)]
pub struct RestoredLog {
    /// The newest catalog snapshot stored with the log, followed by its deltas.
    pub catalog_snapshot: Bytes,
    /// The highest broker incarnation that wrote to the restored log.
    pub last_start: Incarnation,
    /// The log sequence number after the last restored frame.
    pub end: u64,
    /// Bytes downloaded from the object store.
    pub bytes: u64,
    /// Which objects are missing or corrupt, in the modes that accept a damaged log.
    pub damage: Option<String>,
    /// The messages that were in missing or corrupt objects, in the restore modes that salvage the
    /// rest of the log.
    pub lost: Vec<LostRange>,
    /// The object name of each sealed segment, by its local path.
    pub segments: BTreeMap<PathBuf, String>,
}

/// Why a log cannot be restored from remote storage.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("there is no log at {0}; check the bucket, the prefix and the storage options")]
    NoLog(String),
    #[error(
        "the broker that owns {location} wrote to it {seconds} s ago and may be alive. Stop it \
         and wait a minute, or pass --restore-owner ended to fence it, or --restore-owner \
         stays to make a copy"
    )]
    OwnerAlive {
        location: String,
        /// Seconds since the owner's last upload.
        seconds: u64,
    },
    #[error("failed to read the log from the object store: {0}")]
    Store(#[from] Error),
    /// A part of the log that may hold acknowledged messages is missing or corrupt.
    #[error(
        "the log at {location} is damaged: {damage}. Put the object back, or start the broker that \
         has the log on its disk. To restore what is left of it, pass --restore-accept-loss"
    )]
    Damaged { location: String, damage: String },
    #[error("cannot restore from object `{at}`: {error}")]
    Object { at: Path, error: RebuildError },
    #[error("cannot restore the log without its damaged segments: {0}")]
    Salvage(String),
    /// The write buffer, which holds the newest messages, cannot be read.
    #[error(
        "{0}. Make the write buffer available, give its new address with --restore-buffer \
         URL, or restore without its messages: --restore-buffer none"
    )]
    Buffer(#[from] WriteBufferError),
    #[error("cannot write {}: {error}", path.display())]
    Disk { path: PathBuf, error: io::Error },
    /// The local ownership file could not be written.
    #[error(transparent)]
    Owner(#[from] OwnershipError),
}

/// Restores the log at `location` into `dir`, which must not contain a log. `buffer` extracts the
/// write buffer's settings from a catalog snapshot. `progress` receives the number of bytes
/// downloaded so far.
///
/// # Errors
/// See [`RestoreError`]. After an error, `dir` does not hold a usable log.
pub async fn restore(
    store: &RemoteStore,
    location: &str,
    dir: &std::path::Path,
    mode: RestoreMode,
    buffer: impl FnOnce(&[u8]) -> Option<ValkeyBuffer>,
    mut progress: impl FnMut(u64),
) -> Result<RestoredLog, RestoreError> {
    let no_log = || RestoreError::NoLog(location.to_owned());
    let generation = newest_generation(store).await?.ok_or_else(no_log)?;
    check_owner_idle(store, location, mode).await?;
    // Fence before listing checkpoints: the owner acknowledges no write on the basis of a
    // checkpoint that it uploads after the fence.
    let fenced = match mode {
        RestoreMode::Copy => None,
        _ => {
            let end = owner::fence_generation(store, generation).await?;
            record_fence(store, generation).await;
            Some(end)
        }
    };
    let damaged = |damage| RestoreError::Damaged { location: location.to_owned(), damage };
    let marked = committed::read_marker(store).await?.map(|marker| marker.generation);
    let newest = find_newest_checkpoint(store).await?;
    let mut damage = marked
        .filter(|marked| newest.as_ref().is_none_or(|found| found.generation < *marked))
        .map(|marked| format!("the checkpoint `state/{marked:010}-*` is missing or corrupt"));
    let Some(newest) = newest else {
        // Nothing can be restored, so only a failover can continue, with empty topics.
        return Err(damage.filter(|_| !mode.is_failover()).map_or_else(no_log, damaged));
    };
    let FoundCheckpoint {
        at: checkpoint_at,
        generation: checkpoint_generation,
        checkpoint: remote_checkpoint,
        ..
    } = newest;
    let end = match fenced.filter(|_| generation == checkpoint_generation) {
        Some(end) => end,
        None => committed::find_end(store, checkpoint_generation, remote_checkpoint.from).await?,
    };
    // Objects that the running owner has deleted would have looked like the end of its log.
    if mode == RestoreMode::Copy && is_collected(store, &checkpoint_at).await? {
        return Err(overtaken().into());
    }
    let object_error = |at: Path| move |error| RestoreError::Object { at, error };
    let rebuilder = LogRebuilder::begin(dir, &remote_checkpoint.checkpoint);
    let rebuilder =
        rebuilder.map_err(object_error(objects::checkpoint_path(checkpoint_generation, 0)))?;
    let mut rebuilder = if mode.is_failover() { rebuilder.as_scratch() } else { rebuilder };
    let mut bytes = remote_checkpoint.checkpoint.len() as u64;
    let files = remote_checkpoint.files.into_iter();
    let segments = files.map(|(number, at)| (rebuilder.path(number), at)).collect();
    let segment_damage = segments::place_all(store, &segments, mode, |len| {
        bytes += len;
        progress(bytes);
    })
    .await?;
    let mut catalog_snapshot = Vec::from(remote_checkpoint.catalog_snapshot);
    let mut entries = pack::objects(store, checkpoint_generation, remote_checkpoint.from).await?;
    let mut skipped = 0;
    for number in remote_checkpoint.from.. {
        let at = log_object_path(checkpoint_generation, number);
        let found = match entries.next().await {
            Some(Ok((_, found))) => {
                bytes += found.len() as u64;
                Some(decode_log_object(found))
            }
            None | Some(Err(Error::NotFound { .. })) => None,
            Some(Err(error)) => return Err(error.into()),
        };
        let mut has_gap = false;
        let is_last = found.is_none() && number > end.committed;
        let problem = match found {
            Some(LogObject::Fence) if number > end.committed => break,
            // A copy does not fence, so it ends at the owner's latest object.
            None if number >= end.next && mode == RestoreMode::Copy => break,
            None | Some(LogObject::Fence) => Some("is missing".to_owned()),
            Some(LogObject::CatalogSnapshot(newer)) => {
                catalog_snapshot = newer.into();
                None
            }
            Some(LogObject::CatalogDelta(delta)) => {
                catalog_snapshot.extend_from_slice(&delta);
                None
            }
            Some(LogObject::WalChunk(chunk)) => match rebuilder.append_chunk(&chunk) {
                Ok(()) => None,
                Err(error @ RebuildError::Disk(_)) => return Err(object_error(at)(error)),
                Err(error) => {
                    has_gap = matches!(error, RebuildError::Missing { .. });
                    Some(format!("cannot be used ({error})"))
                }
            },
        };
        progress(bytes);
        let Some(problem) = problem else {
            skipped = 0;
            continue;
        };
        damage.get_or_insert(format!("object `{at}` {problem}"));
        skipped += 1;
        // The object may have been a catalog snapshot. If it held frames, the next chunk is
        // rejected.
        if is_last || has_gap || skipped == SKIPPED_OBJECTS || !mode.accepts_damage() {
            break;
        }
        entries = pack::objects(store, checkpoint_generation, number + 1).await?;
    }
    let mut catalog_snapshot = Bytes::from(catalog_snapshot);
    let is_replayed = damage.is_none();
    let lacks_segments = segment_damage.is_some();
    let damage = segment_damage.into_iter().chain(damage).reduce(|a, b| format!("{a}, and {b}"));
    if damage.is_some() && is_collected(store, &checkpoint_at).await? {
        return Err(overtaken().into());
    }
    if !mode.accepts_damage()
        && let Some(damage) = damage
    {
        return Err(damaged(damage));
    }
    // A copy skips the write buffer, because reading it would fence the owner.
    if mode != RestoreMode::Copy
        && is_replayed
        && let Some(buffer) = buffer(&catalog_snapshot)
    {
        catalog_snapshot = buffer
            .recover(store, location, checkpoint_generation, &mut rebuilder)
            .await?
            .unwrap_or(catalog_snapshot);
    }
    let end = rebuilder.next_lsn();
    let last_start = rebuilder
        .finish()
        .map_err(object_error(objects::generation_prefix(checkpoint_generation)))?;
    let mut lost = Vec::new();
    if lacks_segments && mode.salvages() {
        lost = salvage(store, dir, mode).await?;
    }
    if !mode.is_failover() && mode != RestoreMode::Copy {
        owner::take_ownership(store, location, dir, generation).await?;
    }
    Ok(RestoredLog { catalog_snapshot, last_start, end, bytes, damage, lost, segments })
}

/// Checks that the log's owner may be fenced in this `mode`.
///
/// # Errors
/// `OwnerAlive` in mode [`RestoreMode::TakeOverIfIdle`], or an object store error.
pub async fn check_owner_idle(
    store: &RemoteStore,
    location: &str,
    mode: RestoreMode,
) -> Result<(), RestoreError> {
    if mode == RestoreMode::TakeOverIfIdle
        && let Some(seconds) = seconds_since_recent_upload(store).await?
    {
        return Err(RestoreError::OwnerAlive { location: location.to_owned(), seconds });
    }
    Ok(())
}

/// Lists the top-level prefixes (directories) of `store`.
///
/// # Errors
/// Fails if the object store cannot be listed.
pub async fn prefixes(store: &RemoteStore) -> Result<Vec<String>, RestoreError> {
    let listed = store.list_with_delimiter(None).await?.common_prefixes;
    Ok(listed.iter().filter_map(|path| path.filename().map(str::to_owned)).collect())
}

/// Returns the seconds since the last log object was uploaded, if that was within
/// [`OWNER_ALIVE_WINDOW`].
async fn seconds_since_recent_upload(store: &RemoteStore) -> Result<Option<u64>, Error> {
    let mut last = SystemTime::UNIX_EPOCH;
    let mut has_data = false;
    for prefix in [LOGS, CHECKPOINTS] {
        let mut listed = store.list(Some(&Path::from(prefix)));
        while let Some(object) = listed.try_next().await? {
            last = last.max(object.last_modified.into());
            has_data |= !is_fence_or_claim(&object);
        }
        // A log that erases deletes its last objects, soon after a checkpoint has replaced them.
        if has_data {
            break;
        }
    }
    let ago = SystemTime::now().duration_since(last).unwrap_or_default();
    Ok((ago < OWNER_ALIVE_WINDOW).then_some(ago.as_secs()))
}
