//! Going on with a log whose machine is gone, on one that has nothing.
//!
//! What a [shared store](danube_tier) has of a log and its catalog becomes a data directory, which starts as after any
//! crash. What was promised and not shipped is passed over, and the broker serves only once the store
//! knows how far: so no offset is given twice, however soon the next machine is lost.
//!
//! Of a whole cluster only the catalog is restored, on one new broker. All others are away for that one, and their topics fail
//! over to it as on any day.
//!
//! Law: a directory that has a log is left as it is, and one that was not finished never starts.

use crate::options::BrokerOptions;
use danube_broker_node::CatalogClient;
use danube_broker_node::data_dir;
use danube_broker_node::storage;
use danube_broker_node::storage::RemoteStorage;
use danube_broker_telemetry::Clock;
use danube_catalog::change::{Command, ConfigureStorage, ConfigureWriteBuffer};
use danube_catalog::{Catalog, Storage, StorageMode, WriteBuffer};
use danube_core::{Fault, Incarnation, NodeId};
use danube_meta::MetaError;
use danube_store::OpenError;
use danube_store::disk::OsDisk;
use danube_store::started::Started;
use danube_tier::{Backend, Owner, Place, PlaceError, RestoreError, Restored};
use std::io;
use std::path::{Path, PathBuf};

/// What a directory says whose log is not whole yet: no catalog ever counts so many starts.
const UNFINISHED: Started = Started { incarnation: Incarnation(u32::MAX), accepted: false };

/// An empty file beside a log that was restored, until the store has the first state of it.
const RESTORED_FILE: &str = "restored";

/// Says instead of a write buffer that what it has is given up.
const NO_BUFFER: &str = "none";

/// Why nothing was brought back.
#[derive(Debug, thiserror::Error)]
pub enum RestoreFailed {
    /// There is something else.
    #[error("{} has files already, and no log that this broker has had open; a log is restored on an empty machine", .0.display())]
    NotEmpty(PathBuf),
    /// It is a cluster's, and this broker cannot go on with one.
    #[error(
        "{0} has the logs of a cluster. One broker goes on with all of them: start it with --mode cluster, without \
         --seed-nodes, --join and --restore-owner stays; others join it afterwards"
    )]
    Cluster(String),
    /// The store cannot be opened.
    #[error(transparent)]
    Place(#[from] PlaceError),
    /// What was shipped cannot be taken.
    #[error(transparent)]
    Log(#[from] RestoreError),
    /// The catalog that was shipped cannot be read.
    #[error("the catalog that was shipped cannot be taken: {0}")]
    Catalog(#[from] Fault),
    /// The catalog cannot be written.
    #[error(transparent)]
    Meta(#[from] MetaError),
    /// The log's directory cannot be written.
    #[error(transparent)]
    Started(#[from] OpenError),
    /// This machine's disk refuses.
    #[error("cannot use {}: {error}", path.display())]
    Disk {
        /// Where.
        path: PathBuf,
        /// What the system says.
        error: io::Error,
    },
}

/// Makes the data directory of a broker that will start with `options` of what is at `place`; how many bytes were read,
/// or `None` if there is a log already. What the store lacks is read from the write buffer that the catalog names, from
/// `buffer` if that is given, or lost if that is `none`. `progress` hears of the bytes so far.
///
/// # Errors
/// See [`RestoreFailed`]; the broker does not start on what was written by then, and it can be tried again.
pub async fn restore(
    options: &BrokerOptions,
    place: &Place,
    owner: Owner,
    buffer: Option<&str>,
    progress: impl FnMut(u64),
) -> Result<Option<u64>, RestoreFailed> {
    let (raft, log) = (options.data_dir.join("raft"), options.log_dir());
    match Started::read(&OsDisk, &log)? {
        Some(UNFINISHED) => {
            for dir in [&raft, &log] {
                clear(dir).map_err(|error| RestoreFailed::Disk { path: dir.clone(), error })?;
            }
        }
        Some(_) => return Ok(None),
        None => {
            if let Some(dir) = [&raft, &log].into_iter().find(|dir| has_files(dir)) {
                return Err(RestoreFailed::NotEmpty(dir.clone()));
            }
        }
    }
    let store = place.open_patiently()?;
    let brokers = storage::brokers(&danube_tier::prefixes(&store).await?);
    let is_first = options.cluster.as_ref().is_some_and(|it| it.seeds.is_empty() && !it.join);
    if !brokers.is_empty() && (!is_first || owner == Owner::Stays) {
        return Err(RestoreFailed::Cluster(place.to_string()));
    }
    data_dir::prepare(&options.data_dir)
        .map_err(|error| RestoreFailed::Disk { path: options.data_dir.clone(), error })?;
    data_dir::create_private(&log)
        .map_err(|error| RestoreFailed::Disk { path: log.clone(), error })?;
    UNFINISHED.write(&OsDisk, &log)?;
    let buffered = |beside: &[u8]| {
        let catalog = Catalog::decode(beside).ok()?;
        let known = catalog.write_buffer().filter(|_| buffer != Some(NO_BUFFER))?;
        Some(storage::buffer(&at(known, buffer)))
    };
    let url = place.to_string();
    let (node, found) = match brokers.is_empty() {
        true => {
            let found = danube_tier::restore(&store, &url, &log, owner, buffered, progress);
            (NodeId::ALONE, found.await?)
        }
        false => {
            (danube_broker_cluster::new_node(), catalog_of_cluster(place, brokers, owner).await?)
        }
    };
    let mut catalog = Catalog::decode(&found.beside)?;
    let known = catalog.write_buffer().map(|known| at(known, buffer));
    let mut configure = |storage| {
        let change = ConfigureStorage { storage, force: true };
        catalog.apply(&Command::new(change.into(), Clock::wall()))
    };
    configure(Some(storage_at(place)))?;
    if owner == Owner::Stays {
        // Its own store is still to be chosen, and no topic can promise anything of that.
        configure(None)?;
    } else if let Some(known) = known {
        let change = ConfigureWriteBuffer { buffer: Some(known) };
        catalog.apply(&Command::new(change.into(), Clock::wall()))?;
    }
    danube_meta::restore(&raft, &catalog, node)?;
    if owner != Owner::Stays {
        // It is synced with its directory, by what follows.
        let path = log.join(RESTORED_FILE);
        std::fs::write(&path, []).map_err(|error| RestoreFailed::Disk { path, error })?;
    }
    // The start that follows passes over what was promised and not shipped; in a cluster each failover does.
    Started { incarnation: found.last_start, accepted: node.is_alone() }.write(&OsDisk, &log)?;
    Ok(Some(found.bytes))
}

/// The newest catalog that any of `brokers` has stored below `root`, or one that was alone before.
async fn catalog_of_cluster(
    root: &Place,
    brokers: Vec<NodeId>,
    owner: Owner,
) -> Result<Restored, RestoreFailed> {
    let mut logs = Vec::new();
    for node in brokers.into_iter().chain([NodeId::ALONE]) {
        let place = storage::place(&storage_at(root), node)?;
        logs.push((place.open_patiently()?, place.to_string()));
    }
    let beside = danube_tier::newest_beside(&logs, owner).await?;
    let beside = beside.ok_or_else(|| RestoreError::Nothing(root.to_string()))?;
    Ok(Restored { bytes: beside.len() as u64, beside, last_start: Incarnation(0) })
}

/// Waits until the store has a log that was restored, if this is one. Until then another restore would begin with the same
/// catalog as this one did, and give the same offsets.
pub(crate) async fn settle(
    log_dir: &Path,
    catalog: &CatalogClient,
    storage: &RemoteStorage,
    mut progress: impl FnMut(String),
) {
    let path = log_dir.join(RESTORED_FILE);
    if path.exists() && catalog.view().storage().is_some() {
        progress("the restored log waits for the shared store to know of it".to_owned());
        if storage.filled().await {
            // If it stays, the next start waits as well.
            let _ = std::fs::remove_file(path);
        }
    }
}

/// The same buffer, where it is now.
fn at(known: &WriteBuffer, buffer: Option<&str>) -> WriteBuffer {
    let url = buffer.filter(|url| *url != NO_BUFFER);
    let endpoints = url.map_or_else(|| known.endpoints.clone(), |url| vec![url.to_owned()]);
    WriteBuffer { endpoints, ..known.clone() }
}

fn storage_at(place: &Place) -> Storage {
    let backend = place.backend();
    Storage {
        mode: match backend {
            Backend::Filesystem => StorageMode::SharedFs,
            _ => StorageMode::ObjectStore,
        },
        backend: backend.as_str().to_owned(),
        root: place.root().to_owned(),
        options: place.options().clone(),
    }
}

/// Whether there is anything but what a new file system has by itself.
fn has_files(dir: &Path) -> bool {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries.into_iter().any(|entry| entry.file_name() != "lost+found")
}

/// Takes away what was written of a log that never was one.
fn clear(dir: &Path) -> io::Result<()> {
    let entries = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
