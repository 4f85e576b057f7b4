//! Who writes to a place.
//!
//! Each start of a broker begins a log of its own there, after it has ended the one before. It may do so where that one
//! was its own: a small file beside its journal says so. Whoever went on with a log elsewhere has begun another one, so the
//! former owner finds that it is none any more.
//!
//! Law: where a log was begun, the one before has its end.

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

/// Name of the file that says which logs a broker has begun, beside its journal.
pub const OWNER_FILE: &str = "shipped-to";

/// Why a broker cannot write to a place.
#[derive(Debug, thiserror::Error)]
pub enum OwnerError {
    /// Somebody else's log is there.
    #[error(
        "the log at {place} is that of {who}, and not this broker's; choose a place that is empty, or go on with \
         that log on an empty machine: danube up --restore-from {place}"
    )]
    Taken {
        /// Where.
        place: String,
        /// Who has begun it, and when.
        who: String,
    },
    /// There is none, and there was one.
    #[error(
        "{place} has no log, and this broker has begun one there; is its volume mounted? If it was emptied on purpose, \
         remove {}, and another one begins", path.display()
    )]
    Missing {
        /// Where.
        place: String,
        /// The file that says so.
        path: PathBuf,
    },
    /// The store refuses.
    #[error("the store does not say what it has: {0}")]
    Store(#[from] Error),
    /// This machine's disk refuses.
    #[error("cannot write {}: {error}", path.display())]
    Disk {
        /// The file.
        path: PathBuf,
        /// What the system says.
        error: io::Error,
    },
}

/// A log that was begun, by whom it was.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Claim {
    log: u64,
    id: String,
}

/// What the file says: the last log that this broker has begun there, or was about to, and the one before.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Owned {
    place: String,
    claims: Vec<Claim>,
}

/// What the first object of a log says.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Who {
    pub host: String,
    pub at: u64,
}

impl Who {
    /// Reads the body of a claim.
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
    /// What `dir` says of `place`.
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
        let bytes = serde_json::to_vec(self).expect("plain data with text keys is JSON");
        let written = fs::write(&temporary, bytes)
            .and_then(|()| fs::File::open(&temporary)?.sync_all())
            .and_then(|()| fs::rename(&temporary, &path))
            .and_then(|()| fs::File::open(dir)?.sync_all());
        written.map_err(|error| OwnerError::Disk { path, error })
    }
}

/// The last log that anybody has begun.
pub(crate) async fn newest(store: &Store) -> Result<Option<u64>, Error> {
    let listed = store.list_with_delimiter(Some(&Path::from(LOGS))).await?.common_prefixes;
    let listed = listed.iter().filter_map(|path| path.filename()?.parse::<u64>().ok()).max();
    // Lists may lag; and a directory may be there without its claim, where a broker died between the two.
    let mut next = listed.unwrap_or(0).max(1);
    while look(store, &entry(next, 0)).await.is_some() {
        next += 1;
    }
    Ok((next > 1).then_some(next - 1))
}

/// The newest state that there is, with its log and when it was stored.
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
            None => tracing::warn!(%path, "a state of a log is damaged; an earlier one is taken"),
        }
    }
    Ok(None)
}

/// Ends log `run`: nothing counts that its owner adds from now on.
pub(crate) async fn seal(store: &Store, run: u64) -> Result<(), Error> {
    let begun = newest_state(store).await?.filter(|(of, ..)| *of == run);
    let from = begun.map_or(1, |(.., state)| state.from);
    // What was deleted is below where a restore begins.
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

/// Begins a log at `place` for the broker whose journal is in `dir`, and ends the one before; its number.
///
/// # Errors
/// See [`OwnerError`].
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
    // First here: a process that dies in between is the owner of either.
    owned.claims = before;
    owned.claims.push(Claim::new(run, id));
    owned.write(dir)?;
    let who = serde_json::to_vec(&Who { host: host(), at: now_ms }).expect("plain data is JSON");
    match put(store, &entry(run, 0), id, seal_up(Kind::Claim, id, &who).into()).await {
        true => Ok(run),
        false => Err(taken(store, place, run).await),
    }
}

/// Notes in `dir` that whoever has its journal may go on with log `run`, which has its end.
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
    let who = who.map_or("somebody else".to_owned(), |who| {
        let at = danube_core::position::Rfc3339(danube_core::WallMs(who.at));
        format!("a broker on {}, which began it at {at}", who.host)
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
