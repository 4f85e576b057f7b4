//! Ownership of a remote storage location.
//!
//! On each start a broker fences the previous log generation and begins a new one. It may do so
//! only if a local ownership file shows that the previous generation was its own. A broker that
//! restores the log elsewhere begins a newer generation, so the former owner is rejected.
//!
//! Invariant: a generation is begun only after the previous one is fenced.

use crate::objects::{
    self, Kind, LOGS, PAUSE, STATES, State, create, entry, look, open, put, random, seal_up,
};
use crate::pack;
use crate::place::Store;
use danube_core::shipping::{Ask, Heir, Object, WriteId};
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
pub enum OwnerError {
    /// The location holds another broker's log.
    #[error(
        "the log at {place} belongs to {who}, not to this broker; choose an empty location, \
         or restore that log on an empty machine: danube up --restore-from {place}"
    )]
    Taken {
        place: String,
        /// The owner's host and start time, as text for the error message.
        who: String,
    },
    /// The location is empty although this broker has written a log there.
    #[error(
        "{place} has no log, although this broker began one there; check that its volume is \
         mounted. If it was emptied on purpose, remove {} to begin a new log", path.display()
    )]
    Missing {
        place: String,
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
struct Claim {
    log: u64,
    id: String,
}

/// Content of the local ownership file: the generation that this broker last began, or was about to
/// begin, and the one before it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Owned {
    place: String,
    claims: Vec<Claim>,
}

/// Body of an ownership claim: the owner's host name and the start time in Unix milliseconds.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Who {
    pub host: String,
    pub at: u64,
}

impl Who {
    pub(crate) fn read(body: &[u8]) -> Option<Who> {
        serde_json::from_slice(body).ok()
    }
}

impl Claim {
    fn new(log: u64, WriteId(id): WriteId) -> Claim {
        Claim { log, id: format!("{id:032x}") }
    }
}

impl Owned {
    /// Reads the ownership file in `dir`. Returns no claims if it is missing, unreadable or for
    /// another location.
    fn read(dir: &std::path::Path, place: &str) -> Owned {
        let read = fs::read(dir.join(OWNER_FILE)).ok();
        let owned = read.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        owned
            .filter(|owned: &Owned| owned.place == place)
            .unwrap_or_else(|| Owned { place: place.to_owned(), claims: Vec::new() })
    }

    fn write(&self, dir: &std::path::Path) -> Result<(), OwnerError> {
        let path = dir.join(OWNER_FILE);
        let temporary = path.with_extension("new");
        let bytes = serde_json::to_vec(self).expect("the ownership file serializes to JSON");
        let written = fs::write(&temporary, bytes)
            .and_then(|()| fs::File::open(&temporary)?.sync_all())
            .and_then(|()| fs::rename(&temporary, &path))
            .and_then(|()| fs::File::open(dir)?.sync_all());
        written.map_err(|error| OwnerError::Disk { path, error })
    }
}

/// Returns the number of the newest log generation in the object store.
pub(crate) async fn newest(store: &Store) -> Result<Option<u64>, Error> {
    let listed = store.list_with_delimiter(Some(&Path::from(LOGS))).await?.common_prefixes;
    let listed = listed.iter().filter_map(|path| path.filename()?.parse::<u64>().ok()).max();
    // Listings may lag, and a crash may leave a generation's directory without its claim, so probe
    // the claims directly.
    let mut next = listed.unwrap_or(0).max(1);
    while look(store, &entry(next, 0)).await.is_some() {
        next += 1;
    }
    Ok((next > 1).then_some(next - 1))
}

/// Returns the newest readable remote checkpoint with its generation and upload time.
pub(crate) async fn newest_state(store: &Store) -> Result<Option<(u64, SystemTime, State)>, Error> {
    let states = store.list(Some(&Path::from(STATES))).map_ok(|object| object.location);
    let states: BTreeSet<Path> = states.try_collect().await?;
    for path in states.iter().rev() {
        let Some((run, _)) = objects::state_of(path) else { continue };
        let object = store.get(path).await?;
        let (stored, bytes) = (object.meta.last_modified.into(), object.bytes().await?);
        let state = open(&bytes).filter(|(kind, _)| *kind == Kind::State);
        match state.and_then(|(_, body)| State::decode(&body)) {
            Some(state) => return Ok(Some((run, stored, state))),
            None => {
                tracing::warn!(%path, "a remote checkpoint is damaged; falling back to an earlier one")
            }
        }
    }
    Ok(None)
}

/// Fences a log generation by creating a fence object at its first free number. Anything that its
/// owner uploads afterwards is ignored.
pub(crate) async fn seal(store: &Store, run: u64) -> Result<(), Error> {
    let begun = newest_state(store).await?.filter(|(of, ..)| *of == run);
    let from = begun.map_or(1, |(.., state)| state.from);
    // Start at the checkpoint, because garbage collection may have deleted earlier objects.
    let known = pack::first_missing(store, run, from).await?.saturating_sub(1);
    let fence = seal_up(Kind::Fence, WriteId(0), &[]);
    let (mut heir, mut ask) = Heir::after(known);
    loop {
        let next = match ask {
            Ask::Create(number) => {
                heir.created(create(store, &entry(run, number), fence.clone().into()).await)
            }
            Ask::Look(number) => {
                let found = look(store, &entry(run, number)).await;
                if found.is_none() {
                    tokio::time::sleep(PAUSE).await;
                }
                heir.looked(found)
            }
        };
        match next {
            Some(next) => ask = next,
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
pub async fn begin(
    store: &Store,
    place: &str,
    dir: &std::path::Path,
    now_ms: u64,
) -> Result<u64, OwnerError> {
    let mut owned = Owned::read(dir, place);
    let newest = newest(store).await?;
    if newest.is_none() && !owned.claims.is_empty() {
        return Err(OwnerError::Missing { place: place.to_owned(), path: dir.join(OWNER_FILE) });
    }
    let mut before = Vec::new();
    if let Some(run) = newest {
        let id = match look(store, &entry(run, 0)).await {
            Some(Object::Batch(id)) => id,
            _ => WriteId(0),
        };
        let claim = Claim::new(run, id);
        if !owned.claims.contains(&claim) {
            return Err(taken(store, place, run).await);
        }
        seal(store, run).await?;
        before.push(claim);
    }
    let (run, id) = (newest.unwrap_or(0) + 1, random());
    // Record the claim locally first, so that after a crash between the two writes this broker owns
    // whichever generation is newest.
    owned.claims = before;
    owned.claims.push(Claim::new(run, id));
    owned.write(dir)?;
    let who =
        serde_json::to_vec(&Who { host: host(), at: now_ms }).expect("a claim serializes to JSON");
    match put(store, &entry(run, 0), id, seal_up(Kind::Claim, id, &who).into()).await {
        true => Ok(run),
        false => Err(taken(store, place, run).await),
    }
}

/// Writes the ownership file in `dir`, so that the broker using that directory may continue after
/// the fenced `generation`.
pub(crate) async fn inherit(
    store: &Store,
    place: &str,
    dir: &std::path::Path,
    run: u64,
) -> Result<(), OwnerError> {
    let Some(Object::Batch(id)) = look(store, &entry(run, 0)).await else { return Ok(()) };
    Owned { place: place.to_owned(), claims: vec![Claim::new(run, id)] }.write(dir)
}

async fn taken(store: &Store, place: &str, run: u64) -> OwnerError {
    let read = async { store.get(&entry(run, 0)).await.ok()?.bytes().await.ok() }.await;
    let who = read.and_then(|bytes| Who::read(&open(&bytes)?.1));
    let who = who.map_or("an unknown broker".to_owned(), |who| {
        let at = danube_core::position::Rfc3339(danube_core::WallMs(who.at));
        format!("a broker on {} (started at {at})", who.host)
    });
    OwnerError::Taken { place: place.to_owned(), who }
}

fn host() -> String {
    let name = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    match name.trim() {
        "" => "an unknown machine".to_owned(),
        name => name.to_owned(),
    }
}
