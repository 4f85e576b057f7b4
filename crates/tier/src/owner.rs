//! Ownership of a remote storage location.
//!
//! On each start a broker fences the previous log generation and begins a new one. It may do so
//! only if a local ownership file shows that the previous generation was its own. A broker that
//! restores the log elsewhere begins a newer generation, so the former owner is rejected.
//!
//! Invariant: a generation is begun only after the previous one is fenced.

use crate::committed::{self, GenerationEnd};
use crate::directory_io::run_in_order;
use crate::fence_record::record_fence;
use crate::objects::{
    LOGS, ObjectKind, RETRY_DELAY, create, create_with_retry, decode_object, encode_object,
    identify_object, log_object_path, random_write_id,
};
use crate::remote_checkpoint::{find_newest_checkpoint, is_collected, overtaken};
use crate::remote_store::RemoteStore;
use crate::survey::{remote_log_end, unsynced_chunk};
use bytes::Bytes;
use danube_core::Incarnation;
use danube_core::upload::{LogFencer, ObjectContent, ObjectRequest, WriteId};
use danube_store::disk::read_if_present;
use futures::future::BoxFuture;
use object_store::path::Path;
use object_store::{Error, ObjectStoreExt};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::{fs, io};

/// Name of the file in the journal directory that records which remote log generations this broker
/// owns.
pub const OWNER_FILE: &str = "shipped-to";
/// Name of an empty file that stays in a restored log's directory until its first remote checkpoint
/// is uploaded.
pub const RESTORED_FILE: &str = "restored";
/// How often a fence is placed while the owner's garbage collection keeps overtaking it.
const FENCE_ATTEMPTS: u32 = 4;

/// Why a broker cannot begin a log generation at a storage location.
#[derive(Debug, thiserror::Error)]
pub enum OwnershipError {
    /// The location holds another broker's log.
    #[error(
        "the log at {location} belongs to {owner}, not to this broker; choose an empty location, \
         or restore that log on an empty machine: danube up --restore-from {location}"
    )]
    Taken {
        location: String,
        /// The owner's host and start time, as text for the error message.
        owner: String,
    },
    /// The location is empty although this broker has written a log there.
    #[error(
        "{location} has no log, although this broker began one there; check that its volume is \
         mounted. If it was emptied on purpose, remove {} to begin a new log", path.display()
    )]
    Missing {
        location: String,
        /// Path of the local ownership file.
        path: PathBuf,
    },
    /// The remote log has frames that this broker's disk lacked when the broker started.
    #[error(
        "the log at {location} is newer than this broker's disk, which was probably put back from \
         a snapshot; restart the broker while that storage is reachable, and it catches up or \
         says what to do"
    )]
    Outdated { location: String },
    #[error("failed to read the log's owner from the object store: {0}")]
    Store(#[from] Error),
    #[error("cannot write {}: {error}", path.display())]
    Disk { path: PathBuf, error: io::Error },
    #[error("cannot read {}: {error}", path.display())]
    Unreadable { path: PathBuf, error: io::Error },
}

/// Identifies a log generation's ownership claim by generation number and write id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct GenerationClaim {
    log: u64,
    id: String,
}

/// Content of the local ownership file: the generation that this broker last began, or was about to
/// begin, and the one before it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct OwnershipFile {
    place: String,
    claims: Vec<GenerationClaim>,
    /// The end of the local log at the first start after the last claim, before any new write. Set
    /// until the local log has been compared with the remote one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    resumed_at: Option<u64>,
    /// Set while the only claim may not have been created, because a crash interrupted that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_unconfirmed: bool,
    /// The local log replaces a remote one that only starts before this one have written to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    replaces_before: Option<Incarnation>,
    /// Whether generations that another copy of this broker's disk has begun count as its own.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    overrides_claims: bool,
}

/// Body of an ownership claim: the owner's host name and the start time in Unix milliseconds.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ClaimBody {
    pub host: String,
    pub at: u64,
    /// No restore has taken the log to another disk after this generation began.
    pub same_disk_since: Option<u64>,
}

impl ClaimBody {
    pub(crate) fn read(body: &[u8]) -> Option<ClaimBody> {
        serde_json::from_slice(body).ok()
    }

    /// Returns `None` if the claim is missing or corrupt.
    async fn fetch(store: &RemoteStore, generation: u64) -> Result<Option<ClaimBody>, Error> {
        let object = match store.get(&log_object_path(generation, 0)).await {
            Err(Error::NotFound { .. }) => return Ok(None),
            object => object?.bytes().await?,
        };
        Ok(decode_object(&object).and_then(|decoded| ClaimBody::read(&decoded.1)))
    }
}

impl GenerationClaim {
    fn new(log: u64, WriteId(id): WriteId) -> GenerationClaim {
        GenerationClaim { log, id: format!("{id:032x}") }
    }
}

impl OwnershipFile {
    /// Reads the ownership file in `dir`. Returns no claims if it is missing, corrupt or for
    /// another location. Blocks on the disk.
    fn read(dir: &std::path::Path, location: &str) -> Result<OwnershipFile, OwnershipError> {
        let path = dir.join(OWNER_FILE);
        let read =
            read_if_present(&path).map_err(|error| OwnershipError::Unreadable { path, error })?;
        let owned = read.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        Ok(owned
            .filter(|owned: &OwnershipFile| owned.place == location)
            .unwrap_or_else(|| OwnershipFile::new(location, Vec::new())))
    }

    /// Like [`read`](Self::read), on another thread.
    async fn load(dir: &std::path::Path, location: &str) -> Result<OwnershipFile, OwnershipError> {
        let location = location.to_owned();
        run_in_order(dir, move |dir| OwnershipFile::read(dir, &location)).await
    }

    /// Like [`write`](Self::write), on another thread.
    async fn store(self, dir: &std::path::Path) -> Result<(), OwnershipError> {
        run_in_order(dir, move |dir| self.write(dir)).await
    }

    fn check_never_begun(&self, dir: &std::path::Path) -> Result<(), OwnershipError> {
        if self.claims.is_empty() || self.is_unconfirmed {
            return Ok(());
        }
        Err(OwnershipError::Missing { location: self.place.clone(), path: dir.join(OWNER_FILE) })
    }

    fn new(location: &str, claims: Vec<GenerationClaim>) -> OwnershipFile {
        OwnershipFile { place: location.to_owned(), claims, ..OwnershipFile::default() }
    }

    /// Returns the claim of `generation` if this broker made it. If the claim's object is lost, the
    /// generation's number decides.
    async fn own_claim(&self, store: &RemoteStore, generation: u64) -> Option<GenerationClaim> {
        let stored = match identify_object(store, &log_object_path(generation, 0)).await {
            Some(ObjectContent::Batch(id)) => GenerationClaim::new(generation, id),
            _ => {
                let own = self.claims.iter().any(|claim| claim.log == generation);
                return (own || self.overrides_claims)
                    .then(|| GenerationClaim::new(generation, WriteId(0)));
            }
        };
        (self.overrides_claims || self.claims.contains(&stored)).then_some(stored)
    }

    fn write(&self, dir: &std::path::Path) -> Result<(), OwnershipError> {
        let path = dir.join(OWNER_FILE);
        let temporary = path.with_extension("new");
        let bytes = serde_json::to_vec(self).expect("the ownership file serializes to JSON");
        let written = fs::write(&temporary, bytes)
            .and_then(|()| fs::File::open(&temporary)?.sync_all())
            .and_then(|()| fs::rename(&temporary, &path))
            .and_then(|()| fs::File::open(dir)?.sync_all());
        written.map_err(|error| OwnershipError::Disk { path, error })
    }
}

/// Returns the number of the newest log generation in the object store.
pub(crate) async fn newest_generation(store: &RemoteStore) -> Result<Option<u64>, Error> {
    let listed = store.list_with_delimiter(Some(&Path::from(LOGS))).await?.common_prefixes;
    let listed = listed.iter().filter_map(|path| path.filename()?.parse::<u64>().ok()).max();
    // Listings may lag, and a crash may leave a generation's directory without its claim, so probe
    // the claims directly.
    let marked = committed::read_marker(store).await?.map_or(0, |marker| marker.generation);
    let mut next = listed.unwrap_or(0).max(marked.saturating_add(1));
    while identify_object(store, &log_object_path(next, 0)).await.is_some() {
        next += 1;
    }
    Ok((next > 1).then_some(next - 1))
}

/// Fences a log generation by creating a fence object at its first free number. Anything that its
/// owner uploads afterwards is ignored. The number of a lost object does not count as free.
pub(crate) fn fence_generation(
    store: &RemoteStore,
    generation: u64,
) -> BoxFuture<'_, Result<GenerationEnd, Error>> {
    Box::pin(async move {
        for _ in 0..FENCE_ATTEMPTS {
            let newest = find_newest_checkpoint(store).await?;
            let Some(newest) = newest.filter(|found| found.generation == generation) else {
                return fence_from(store, generation, 1).await;
            };
            // Start at the checkpoint, because garbage collection may have deleted earlier objects.
            let end = fence_from(store, generation, newest.checkpoint.from).await?;
            // If it has deleted later ones meanwhile, the fence may have taken the place of one.
            if !is_collected(store, &newest.at).await? {
                return Ok(end);
            }
        }
        Err(overtaken())
    })
}

/// Creates a fence at the first free number of `generation`, searching from object `from`.
fn fence_from(
    store: &RemoteStore,
    generation: u64,
    from: u64,
) -> BoxFuture<'_, Result<GenerationEnd, Error>> {
    Box::pin(async move {
        let end = committed::find_end(store, generation, from).await?;
        let last = end.next.saturating_sub(1);
        if last > end.committed
            && identify_object(store, &log_object_path(generation, last)).await
                == Some(ObjectContent::Fence)
        {
            return Ok(end);
        }
        let fence = encode_object(ObjectKind::Fence, WriteId(0), &[]);
        let (mut fencer, mut request) = LogFencer::after(last);
        loop {
            let next = match request {
                ObjectRequest::Create(number) => fencer.on_create(
                    create(store, &log_object_path(generation, number), fence.clone().into()).await,
                ),
                ObjectRequest::Read(number) => {
                    let found = identify_object(store, &log_object_path(generation, number)).await;
                    if found.is_none() {
                        tokio::time::sleep(RETRY_DELAY).await;
                    }
                    fencer.on_read(found)
                }
            };
            match next {
                Some(next) => request = next,
                None => return Ok(end),
            }
        }
    })
}

/// Fences the newest generation of the log in `store`, if there is a log.
///
/// # Errors
/// Returns the first object store error.
pub async fn fence_log(store: &RemoteStore) -> Result<(), Error> {
    if let Some(generation) = newest_generation(store).await? {
        fence_generation(store, generation).await?;
        record_fence(store, generation).await;
    }
    Ok(())
}

/// Fences the broker's remote log in `store`. Returns its last WAL chunk if that may have been
/// uploaded during a local fsync that never completed. The local log ends at `local_end`.
///
/// # Errors
/// Returns the first object store error.
pub async fn fetch_tail(store: &RemoteStore, local_end: u64) -> Result<Option<Bytes>, Error> {
    if let Some(generation) = newest_generation(store).await? {
        fence_generation(store, generation).await?;
    }
    unsynced_chunk(store, local_end).await
}

/// Which disk began the newest generation of a remote log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogOwner {
    ThisDisk,
    /// A later start of this broker, so this disk is an older copy.
    LaterStart,
    /// Another broker, or there is no log.
    Other,
}

/// Returns who began the newest generation at `location`, as seen from the journal in `dir`.
///
/// # Errors
/// Returns the first error of the object store or the disk.
pub async fn log_owner(
    store: &RemoteStore,
    location: &str,
    dir: &std::path::Path,
) -> Result<LogOwner, OwnershipError> {
    let Some(generation) = newest_generation(store).await? else { return Ok(LogOwner::Other) };
    let owned = OwnershipFile::load(dir, location).await?;
    if owned.own_claim(store, generation).await.is_some() {
        return Ok(LogOwner::ThisDisk);
    }
    let since = ClaimBody::fetch(store, generation).await?.and_then(|claim| claim.same_disk_since);
    for claim in owned.claims.iter().filter(|claim| since.is_some_and(|since| claim.log >= since)) {
        if owned.own_claim(store, claim.log).await.is_some() {
            return Ok(LogOwner::LaterStart);
        }
    }
    Ok(LogOwner::Other)
}

/// Records `end` as the end of the local log in `dir` before this start's first write, so that
/// [`begin_generation`] can check it later. An earlier start's record that was never checked stays.
/// Returns the end that is on record.
///
/// With `is_sole_writer`, no other broker can have written to `location`. That check then decides
/// alone, whichever copy of the disk began the newest generation.
///
/// # Errors
/// Fails if the ownership file cannot be read or written.
pub fn record_local_end(
    location: &str,
    dir: &std::path::Path,
    end: u64,
    is_sole_writer: bool,
) -> Result<u64, OwnershipError> {
    let mut owned = OwnershipFile::read(dir, location)?;
    if owned.resumed_at.is_none() && (is_sole_writer || !owned.claims.is_empty()) {
        owned.resumed_at = Some(end);
        owned.overrides_claims = is_sole_writer;
        owned.write(dir)?;
    }
    Ok(owned.resumed_at.unwrap_or(end))
}

/// Clears the log end that [`record_local_end`] saved. The log must not have been written to since
/// that call.
///
/// # Errors
/// Fails if the ownership file cannot be read or written.
pub fn forget_local_end(location: &str, dir: &std::path::Path) -> Result<(), OwnershipError> {
    OwnershipFile { resumed_at: None, ..OwnershipFile::read(dir, location)? }.write(dir)
}

/// Returns the end that [`record_local_end`] recorded, while the log at `location` may still be
/// newer than the local one in `dir` because no generation has been begun since.
///
/// # Errors
/// Fails if the ownership file cannot be read.
pub async fn uncompared_end(
    location: &str,
    dir: &std::path::Path,
) -> Result<Option<u64>, OwnershipError> {
    Ok(OwnershipFile::load(dir, location).await?.resumed_at)
}

/// Allows the local log in `dir`, which ends at `end`, to replace what the broker uploaded to
/// `location` before its incarnation `start`. With `overrides_claims`, that includes uploads begun
/// from another disk. Later uploads stay protected, because restoring a disk snapshot could bring
/// this permission back.
///
/// # Errors
/// Fails if the ownership file cannot be read or written.
pub fn accept_local_log(
    location: &str,
    dir: &std::path::Path,
    end: u64,
    start: Incarnation,
    overrides_claims: bool,
) -> Result<(), OwnershipError> {
    let mut owned = OwnershipFile::read(dir, location)?;
    owned.resumed_at = Some(end);
    owned.replaces_before = Some(start);
    owned.overrides_claims |= overrides_claims;
    owned.write(dir)
}

/// Lets the broker whose journal is in `dir` continue at a `location` that only it writes to, and
/// that is known to have lost some or all of its generations.
///
/// # Errors
/// Fails if the ownership file cannot be read or written.
pub async fn forget_claims(location: &str, dir: &std::path::Path) -> Result<(), OwnershipError> {
    let owned = OwnershipFile::load(dir, location).await?;
    OwnershipFile { claims: Vec::new(), overrides_claims: true, ..owned }.store(dir).await
}

/// Returns whether [`accept_local_log`] has allowed the local log to replace a remote log that was
/// last written by the broker incarnation `last_start`.
///
/// # Errors
/// Fails if the ownership file cannot be read.
pub async fn is_given_up(
    location: &str,
    dir: &std::path::Path,
    last_start: Incarnation,
) -> Result<bool, OwnershipError> {
    Ok(OwnershipFile::load(dir, location).await?.replaces_before > Some(last_start))
}

/// Checks that the broker whose journal is in `dir` has never begun a remote log at `location`.
/// Call it when no log is found there.
///
/// # Errors
/// Returns [`OwnershipError::Missing`] if it has, or an error from reading the ownership file.
pub fn check_never_begun(location: &str, dir: &std::path::Path) -> Result<(), OwnershipError> {
    OwnershipFile::read(dir, location)?.check_never_begun(dir)
}

/// Fences the previous log generation at `location`, begins a new one for the broker whose journal
/// is in `dir`, and returns its number.
///
/// # Errors
/// Fails if another broker owns the location, if this broker's log has disappeared from it or is
/// newer than the local one, or on an I/O error.
pub async fn begin_generation(
    store: &RemoteStore,
    location: &str,
    dir: &std::path::Path,
    now_ms: u64,
) -> Result<u64, OwnershipError> {
    let owned = OwnershipFile::load(dir, location).await?;
    let is_restored = is_restored(dir).await?;
    let newest = newest_generation(store).await?;
    if newest.is_none() {
        owned.check_never_begun(dir)?;
    }
    let mut before = Vec::new();
    if let Some(generation) = newest {
        let Some(claim) = owned.own_claim(store, generation).await else {
            return Err(taken_error(store, location, generation).await);
        };
        fence_generation(store, generation).await?;
        // A starting broker fetches the frames that it had uploaded but not synced. If the local
        // log still ends before the remote one, the disk has been rolled back, and a new generation
        // would discard the frames that the disk lacks.
        if let Some(local_end) = owned.resumed_at
            && remote_log_end(store).await?.is_some_and(|remote| {
                remote.end > local_end && owned.replaces_before <= Some(remote.last_start)
            })
        {
            return Err(OwnershipError::Outdated { location: location.to_owned() });
        }
        before.push(claim);
    }
    let generation = newest.unwrap_or(0) + 1;
    let same_disk_since = Some(match newest.filter(|_| !is_restored) {
        Some(previous) => {
            let claim = ClaimBody::fetch(store, previous).await?;
            claim.and_then(|claim| claim.same_disk_since).unwrap_or(previous)
        }
        None => generation,
    });
    let owner = serde_json::to_vec(&ClaimBody { host: host(), at: now_ms, same_disk_since })
        .expect("a claim serializes to JSON");
    let id = random_write_id();
    // Record the claim locally first, so that after a crash between the two writes this broker owns
    // whichever generation is newest.
    before.push(GenerationClaim::new(generation, id));
    let owned = OwnershipFile::new(location, before);
    OwnershipFile { is_unconfirmed: newest.is_none(), ..owned.clone() }.store(dir).await?;
    let claim = encode_object(ObjectKind::Claim, id, &owner).into();
    if !create_with_retry(store, &log_object_path(generation, 0), id, claim).await {
        return Err(taken_error(store, location, generation).await);
    }
    if newest.is_none() {
        owned.store(dir).await?;
    }
    Ok(generation)
}

async fn is_restored(dir: &std::path::Path) -> Result<bool, OwnershipError> {
    let path = dir.join(RESTORED_FILE);
    let found = run_in_order(dir, |dir| dir.join(RESTORED_FILE).try_exists()).await;
    found.map_err(|error| OwnershipError::Unreadable { path, error })
}

/// Writes the ownership file in `dir`, so that the broker using that directory may continue after
/// the fenced `generation`.
pub(crate) async fn take_ownership(
    store: &RemoteStore,
    location: &str,
    dir: &std::path::Path,
    generation: u64,
) -> Result<(), OwnershipError> {
    let id = match identify_object(store, &log_object_path(generation, 0)).await {
        Some(ObjectContent::Batch(id)) => id,
        _ => WriteId(0),
    };
    OwnershipFile::new(location, vec![GenerationClaim::new(generation, id)]).store(dir).await
}

async fn taken_error(store: &RemoteStore, location: &str, generation: u64) -> OwnershipError {
    let owner = ClaimBody::fetch(store, generation).await.ok().flatten();
    let owner = owner.map_or("an unknown broker".to_owned(), |owner| {
        let at = danube_core::position::Rfc3339(danube_core::WallMs(owner.at));
        format!("a broker on {} (started at {at})", owner.host)
    });
    OwnershipError::Taken { location: location.to_owned(), owner }
}

fn host() -> String {
    let name = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    match name.trim() {
        "" => "an unknown machine".to_owned(),
        name => name.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use object_store::memory::InMemory;
    use std::sync::Arc;

    #[tokio::test]
    async fn an_unreadable_ownership_file_is_not_taken_for_that_of_another_broker() {
        let dir = tempfile::tempdir().unwrap();
        let store: RemoteStore = Arc::new(InMemory::new());
        let path = dir.path().join(OWNER_FILE);
        assert_eq!(begin_generation(&store, "at", dir.path(), 1).await.unwrap(), 1);
        let content = fs::read(&path).unwrap();
        fs::remove_file(&path).and_then(|()| fs::create_dir(&path)).unwrap();
        let errors = [
            begin_generation(&store, "at", dir.path(), 2).await.unwrap_err(),
            log_owner(&store, "at", dir.path()).await.unwrap_err(),
            uncompared_end("at", dir.path()).await.unwrap_err(),
            is_given_up("at", dir.path(), Incarnation(1)).await.unwrap_err(),
            check_never_begun("at", dir.path()).unwrap_err(),
            record_local_end("at", dir.path(), 5, false).unwrap_err(),
        ];
        for error in errors {
            assert!(matches!(error, OwnershipError::Unreadable { .. }), "{error}");
        }
        fs::remove_dir(&path).and_then(|()| fs::write(&path, content)).unwrap();
        assert_eq!(begin_generation(&store, "at", dir.path(), 3).await.unwrap(), 2);
    }

    #[tokio::test]
    async fn a_crash_before_the_first_claim_is_not_taken_for_a_missing_volume() {
        let dir = tempfile::tempdir().unwrap();
        let empty = || Arc::new(InMemory::new()) as _;
        let interrupted = OwnershipFile::new("at", vec![GenerationClaim::new(1, WriteId(7))]);
        OwnershipFile { is_unconfirmed: true, ..interrupted }.write(dir.path()).unwrap();
        assert_eq!(begin_generation(&empty(), "at", dir.path(), 1).await.unwrap(), 1);
        let unmounted = begin_generation(&empty(), "at", dir.path(), 2).await;
        assert!(matches!(unmounted, Err(OwnershipError::Missing { .. })), "{unmounted:?}");
    }
}
