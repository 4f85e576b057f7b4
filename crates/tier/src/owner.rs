//! Ownership of a remote storage location.
//!
//! On each start a broker fences the previous log generation and begins a new one. It may do so
//! only if a local ownership file shows that the previous generation was its own. A broker that
//! restores the log elsewhere begins a newer generation, so the former owner is rejected.
//!
//! Invariant: a generation is begun only after the previous one is fenced.

use crate::location::RemoteStore;
use crate::objects::{
    self, CHECKPOINTS, LOGS, ObjectKind, RETRY_DELAY, RemoteCheckpoint, create, create_with_retry,
    decode_object, encode_object, identify_object, log_object_path, random_write_id,
};
use crate::pack;
use danube_core::upload::{LogFencer, ObjectContent, ObjectRequest, WriteId};
use futures::TryStreamExt;
use object_store::path::Path;
use object_store::{Error, ObjectStoreExt};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::SystemTime;
use std::{fs, io};

/// Name of the file in the journal directory that records which remote log generations this broker
/// owns.
pub const OWNER_FILE: &str = "shipped-to";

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
    #[error("failed to read the log's owner from the object store: {0}")]
    Store(#[from] Error),
    #[error("cannot write {}: {error}", path.display())]
    Disk { path: PathBuf, error: io::Error },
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
}

/// Body of an ownership claim: the owner's host name and the start time in Unix milliseconds.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ClaimBody {
    pub host: String,
    pub at: u64,
}

impl ClaimBody {
    pub(crate) fn read(body: &[u8]) -> Option<ClaimBody> {
        serde_json::from_slice(body).ok()
    }
}

impl GenerationClaim {
    fn new(log: u64, WriteId(id): WriteId) -> GenerationClaim {
        GenerationClaim { log, id: format!("{id:032x}") }
    }
}

impl OwnershipFile {
    /// Reads the ownership file in `dir`. Returns no claims if it is missing, unreadable or for
    /// another location.
    fn read(dir: &std::path::Path, location: &str) -> OwnershipFile {
        let read = fs::read(dir.join(OWNER_FILE)).ok();
        let owned = read.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        owned
            .filter(|owned: &OwnershipFile| owned.place == location)
            .unwrap_or_else(|| OwnershipFile { place: location.to_owned(), claims: Vec::new() })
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
    let mut next = listed.unwrap_or(0).max(1);
    while identify_object(store, &log_object_path(next, 0)).await.is_some() {
        next += 1;
    }
    Ok((next > 1).then_some(next - 1))
}

/// Returns the newest readable remote checkpoint with its generation and upload time.
pub(crate) async fn newest_checkpoint(
    store: &RemoteStore,
) -> Result<Option<(u64, SystemTime, RemoteCheckpoint)>, Error> {
    let paths = store.list(Some(&Path::from(CHECKPOINTS))).map_ok(|object| object.location);
    let paths: BTreeSet<Path> = paths.try_collect().await?;
    for path in paths.iter().rev() {
        let Some((generation, _)) = objects::parse_checkpoint_path(path) else { continue };
        let object = store.get(path).await?;
        let (stored, bytes) = (object.meta.last_modified.into(), object.bytes().await?);
        let checkpoint = decode_object(&bytes).filter(|(kind, _)| *kind == ObjectKind::Checkpoint);
        match checkpoint.and_then(|(_, body)| RemoteCheckpoint::decode(&body)) {
            Some(checkpoint) => return Ok(Some((generation, stored, checkpoint))),
            None => {
                tracing::warn!(%path, "a remote checkpoint is damaged; falling back to an earlier one")
            }
        }
    }
    Ok(None)
}

/// Fences a log generation by creating a fence object at its first free number. Anything that its
/// owner uploads afterwards is ignored.
pub(crate) async fn fence_generation(store: &RemoteStore, generation: u64) -> Result<(), Error> {
    let newest = newest_checkpoint(store)
        .await?
        .filter(|(checkpoint_generation, ..)| *checkpoint_generation == generation);
    let from = newest.map_or(1, |(.., checkpoint)| checkpoint.from);
    // Start at the checkpoint, because garbage collection may have deleted earlier objects.
    let last_stored = pack::first_missing(store, generation, from).await?.saturating_sub(1);
    let fence = encode_object(ObjectKind::Fence, WriteId(0), &[]);
    let (mut fencer, mut request) = LogFencer::after(last_stored);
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
            None => return Ok(()),
        }
    }
}

/// Fences the previous log generation at `location`, begins a new one for the broker whose journal
/// is in `dir`, and returns its number.
///
/// # Errors
/// Fails if another broker owns the location, if this broker's log has disappeared from it, or on
/// an I/O error.
pub async fn begin_generation(
    store: &RemoteStore,
    location: &str,
    dir: &std::path::Path,
    now_ms: u64,
) -> Result<u64, OwnershipError> {
    let mut owned = OwnershipFile::read(dir, location);
    let newest = newest_generation(store).await?;
    if newest.is_none() && !owned.claims.is_empty() {
        return Err(OwnershipError::Missing {
            location: location.to_owned(),
            path: dir.join(OWNER_FILE),
        });
    }
    let mut before = Vec::new();
    if let Some(generation) = newest {
        let id = match identify_object(store, &log_object_path(generation, 0)).await {
            Some(ObjectContent::Batch(id)) => id,
            _ => WriteId(0),
        };
        let claim = GenerationClaim::new(generation, id);
        if !owned.claims.contains(&claim) {
            return Err(taken_error(store, location, generation).await);
        }
        fence_generation(store, generation).await?;
        before.push(claim);
    }
    let (generation, id) = (newest.unwrap_or(0) + 1, random_write_id());
    // Record the claim locally first, so that after a crash between the two writes this broker owns
    // whichever generation is newest.
    owned.claims = before;
    owned.claims.push(GenerationClaim::new(generation, id));
    owned.write(dir)?;
    let owner = serde_json::to_vec(&ClaimBody { host: host(), at: now_ms })
        .expect("a claim serializes to JSON");
    match create_with_retry(
        store,
        &log_object_path(generation, 0),
        id,
        encode_object(ObjectKind::Claim, id, &owner).into(),
    )
    .await
    {
        true => Ok(generation),
        false => Err(taken_error(store, location, generation).await),
    }
}

/// Writes the ownership file in `dir`, so that the broker using that directory may continue after
/// the fenced `generation`.
pub(crate) async fn take_ownership(
    store: &RemoteStore,
    location: &str,
    dir: &std::path::Path,
    generation: u64,
) -> Result<(), OwnershipError> {
    let Some(ObjectContent::Batch(id)) =
        identify_object(store, &log_object_path(generation, 0)).await
    else {
        return Ok(());
    };
    OwnershipFile { place: location.to_owned(), claims: vec![GenerationClaim::new(generation, id)] }
        .write(dir)
}

async fn taken_error(store: &RemoteStore, location: &str, generation: u64) -> OwnershipError {
    let read =
        async { store.get(&log_object_path(generation, 0)).await.ok()?.bytes().await.ok() }.await;
    let owner = read.and_then(|bytes| ClaimBody::read(&decode_object(&bytes)?.1));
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
